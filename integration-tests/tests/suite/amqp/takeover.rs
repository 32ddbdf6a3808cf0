//! What a new leader knows about its predecessor's consumers (G13).

use anyhow::Result;
use bellwether_amqp::{Method, Table};
use bellwether_integration_tests::amqp::{Event, Scope};
use bellwether_integration_tests::broker::READY_WITHIN;
use bellwether_integration_tests::cluster::{Cluster, Setup};

use super::{body, closed, connect, declare, publish, setup, start};

const QUEUE: &str = "orders";

fn consume_exclusively() -> Method {
    Method::BasicConsume {
        queue: QUEUE.to_owned(),
        consumer_tag: String::new(),
        no_local: false,
        no_ack: false,
        exclusive: true,
        nowait: false,
        arguments: Table::default(),
    }
}

/// The consumer's broker holds no replica, and is frozen until the new leader has confirmed a
/// publish that was sent after the requests.
#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_for_a_consumer_whose_broker_is_late() -> Result<()> {
    let mut setup: Setup = setup();
    setup.options.session_timeout = std::time::Duration::from_secs(10);
    let mut cluster = Cluster::start_with(setup).await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    let late = cluster.add_broker().await?;
    let mut owner = connect(&mut cluster, late).await?;
    let mut publisher = connect(&mut cluster, follower).await?;
    owner.call(&Method::BasicQos { prefetch_size: 0, prefetch_count: 1, global: false }).await?;
    owner.call(&consume_exclusively()).await?;
    publish(&mut publisher, "", QUEUE, "held").await?;
    let held = owner.expect_message().await?;
    let (queue, nowait) = (QUEUE.to_owned(), false);
    let requests = [
        Method::QueueDelete { queue: queue.clone(), if_unused: true, if_empty: false, nowait },
        consume_exclusively(),
        Method::QueuePurge { queue, nowait },
    ];
    let mut rivals = Vec::new();
    for _ in &requests {
        rivals.push(connect(&mut cluster, follower).await?);
    }

    cluster.broker(late).pause()?;
    cluster.broker(leader).kill()?;
    for (rival, request) in rivals.iter_mut().zip(&requests) {
        rival.send(request);
        rival.transport().flush().await?;
    }
    publish(&mut publisher, "", QUEUE, "ready").await?;
    cluster.broker(late).resume()?;

    assert_eq!(closed(rivals[0].expect_event().await), (Scope::Channel, 406));
    assert_eq!(closed(rivals[1].expect_event().await), (Scope::Channel, 403));
    let purged = rivals[2].expect_event().await?;
    assert!(
        matches!(purged, Event::Method(Method::QueuePurgeOk { message_count: 1 })),
        "{purged:?}"
    );
    owner.send(&Method::BasicReject { delivery_tag: held.tag(), requeue: true });
    assert_eq!(body(&owner.expect_message().await?), "held");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_stop_marks_no_message_beside_a_busy_consumer() -> Result<()> {
    let mut cluster = start().await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    let mut consumer = connect(&mut cluster, follower).await?;
    for number in 0..5 {
        publish(&mut consumer, "", QUEUE, &number.to_string()).await?;
    }
    consumer.consume(QUEUE, 1).await?;
    let mut held = consumer.expect_message().await?;

    cluster.broker(leader).terminate()?;
    assert!(cluster.broker(leader).end(READY_WITHIN).await?.success());
    for number in 1..5 {
        consumer.ack_up_to(held.tag());
        held = consumer.expect_message().await?;
        assert_eq!((body(&held), held.is_redelivered()), (number.to_string(), false));
    }
    Ok(())
}

/// The log line shows that the expiry released it, and not the link's longer heartbeat timeout.
#[tokio::test(flavor = "multi_thread")]
async fn frozen_brokers_consumer_releases_its_message_with_the_session() -> Result<()> {
    let mut cluster = start().await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    let mut frozen = connect(&mut cluster, follower).await?;
    let mut other = connect(&mut cluster, leader).await?;
    frozen.consume(QUEUE, 1).await?;
    publish(&mut other, "", QUEUE, "job").await?;
    frozen.expect_message().await?;
    other.consume(QUEUE, 1).await?;

    cluster.broker(follower).pause()?;
    let again = other.expect_message().await?;
    assert_eq!((body(&again).as_str(), again.is_redelivered()), ("job", true));
    let logged = cluster.broker(leader).logged()?;
    assert!(
        logged.contains("closing the silent relay connection of an expired broker"),
        "{logged}"
    );
    Ok(())
}
