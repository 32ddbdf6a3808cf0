//! Leader failures under clients that are connected to a follower and never reconnect.

use anyhow::Result;
use bellwether_integration_tests::amqp::third_party::{Clients, LeaderFault, Library};
use bellwether_integration_tests::amqp::{Closed, Scope};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::network::Direction;

use super::{connect, declare, get, publish, setup, start};

const QUEUE: &str = "orders";

async fn survives(library: Library, faults: &[LeaderFault]) -> Result<()> {
    // The clients' broker may have to hand over, and only a settled broker can take the leadership.
    let mut setup = setup();
    setup.options.arguments = ["--leader-settle", "1s"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::start_with(setup).await?;
    let mut clients = Clients::start(&mut cluster, library, 1, QUEUE).await?;
    for fault in faults {
        let report = clients.fail_over(&mut cluster, *fault).await?;
        println!("{}, {fault:?}: {report:?}", library.name());
    }
    let report = clients.finish().await?;
    assert_eq!(report.received, report.confirmed);
    assert_eq!(cluster.crashes()?, []);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn pika_does_not_notice_a_killed_or_frozen_leader() -> Result<()> {
    survives(Library::Pika, &[LeaderFault::Kill, LeaderFault::Kill, LeaderFault::Freeze]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn py_amqp_does_not_notice_a_killed_leader() -> Result<()> {
    survives(Library::PyAmqp, &[LeaderFault::Kill, LeaderFault::Kill]).await
}

/// G3 and G6: the new leader gives held messages to no other consumer, and accepts their acks.
#[tokio::test(flavor = "multi_thread")]
async fn delivery_tags_stay_valid_across_a_failover() -> Result<()> {
    let mut cluster = start().await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    let mut publisher = connect(&mut cluster, follower).await?;
    let mut consumer = connect(&mut cluster, follower).await?;
    consumer.consume(QUEUE, 10).await?;
    for body in ["acked", "held"] {
        publish(&mut publisher, "", QUEUE, body).await?;
        assert_eq!(consumer.expect_message().await?.body, body);
    }

    cluster.broker(leader).kill()?;
    publish(&mut publisher, "", QUEUE, "later").await?;
    let later = consumer.expect_message().await?;
    assert_eq!((later.tag(), &later.body[..]), (3, &b"later"[..]));
    assert_eq!(get(&mut publisher, QUEUE).await?, None);

    consumer.ack_up_to(1);
    consumer.close().await?;
    assert_eq!(get(&mut publisher, QUEUE).await?.as_deref(), Some("held"));
    assert_eq!(get(&mut publisher, QUEUE).await?.as_deref(), Some("later"));
    assert_eq!(get(&mut publisher, QUEUE).await?, None);
    Ok(())
}

/// G5: a client may reconnect as soon as it reads `connection.close`, without answering it.
#[tokio::test(flavor = "multi_thread")]
async fn stopping_broker_requeues_before_it_closes_a_connection() -> Result<()> {
    let mut cluster = start().await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    let mut other = connect(&mut cluster, leader).await?;
    let mut consumer = connect(&mut cluster, follower).await?;
    consumer.consume(QUEUE, 1).await?;
    for body in ["held", "later"] {
        publish(&mut other, "", QUEUE, body).await?;
    }
    assert_eq!(consumer.expect_message().await?.body, "held");

    cluster.broker(follower).terminate()?;
    let error = consumer.expect_event().await.expect_err("the connection must end");
    assert_eq!(error.downcast::<Closed>()?.code, 320);
    assert_eq!(get(&mut other, QUEUE).await?.as_deref(), Some("held"));
    assert_eq!(get(&mut other, QUEUE).await?.as_deref(), Some("later"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_broker_closes_its_connections() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { network: true, ..setup() }).await?;
    let (_, follower) = declare(&mut cluster, QUEUE).await?;
    let mut consumer = connect(&mut cluster, follower).await?;
    consumer.consume(QUEUE, 10).await?;
    for direction in [Direction::Out, Direction::In] {
        cluster.network()?.change(follower, |_| true, direction, |lane| lane.held = true);
    }
    let error = consumer.expect_event().await.expect_err("the connection must end");
    let closed = error.downcast::<Closed>()?;
    assert_eq!((closed.scope, closed.code), (Scope::Connection, 320), "{closed}");
    Ok(())
}
