//! A broker that is cut off from ZooKeeper, and misses a policy, a queue or a peer (guarantee G29).

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bellwether_amqp::{BasicProperties, Method, Table};
use bellwether_integration_tests::amqp::{Event, Route};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::users::run_through;

use super::{TIMEOUT, body, connect, declare, get, publish, setup};

const QUEUE: &str = "orders";
/// Longer than a loaded broker needs to confirm a publish.
const QUIET: Duration = Duration::from_secs(1);
const HOLDING: &str = "holding publishes";

async fn start_with_long_sessions() -> Result<Cluster> {
    let mut setup = Setup { network: true, ..setup() };
    setup.options.session_timeout = Duration::from_secs(20);
    Cluster::start_with(setup).await
}

async fn logged(cluster: &mut Cluster, broker: u32, text: &str, more_than: usize) -> Result<()> {
    let broker = cluster.broker(broker);
    eventually(text, TIMEOUT, async || {
        ensure!(broker.logged()?.matches(text).count() > more_than, "{}", broker.tail());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_drops_nothing_for_a_limit_whose_removal_it_has_missed() -> Result<()> {
    let mut cluster = start_with_long_sessions().await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    run_through(&cluster.broker(follower).address(), "policy set short orders --max-length 1")
        .await?;
    let mut connection = connect(&mut cluster, follower).await?;
    // A queue without a consumer would store nothing meanwhile. This one holds the first message.
    let mut worker = connect(&mut cluster, follower).await?;
    worker.consume(QUEUE, 1).await?;
    publish(&mut connection, "", QUEUE, "held").await?;
    worker.expect_message().await?;

    cluster.network()?.hold_zookeeper(leader, true);
    run_through(&cluster.broker(follower).address(), "policy delete short").await?;
    let bodies = ["first", "second", "third"];
    for body in bodies {
        publish(&mut connection, "", QUEUE, body).await?;
    }
    cluster.network()?.hold_zookeeper(leader, false);
    for body in bodies {
        assert_eq!(get(&mut connection, QUEUE).await?.as_deref(), Some(body));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn message_leaves_a_wait_queue_whose_leader_has_missed_its_ttl() -> Result<()> {
    let mut cluster = start_with_long_sessions().await?;
    declare(&mut cluster, "due").await?;
    let (leader, follower) = declare(&mut cluster, "wait").await?;
    let mut connection = connect(&mut cluster, follower).await?;
    connection.declare_exchange("later", "fanout").await?;
    connection.bind("later", "due", "").await?;
    let mut worker = connect(&mut cluster, follower).await?;
    worker.consume("due", 1).await?;

    cluster.network()?.hold_zookeeper(leader, true);
    let policy = "policy set delay wait --message-ttl 100ms --dead-letter-exchange later";
    run_through(&cluster.broker(follower).address(), policy).await?;
    let mut published =
        tokio::spawn(async move { publish(&mut connection, "", "wait", "job").await });
    let early = tokio::time::timeout(QUIET, &mut published).await;
    ensure!(early.is_err(), "the leader answered without its new TTL: {early:?}");
    cluster.network()?.hold_zookeeper(leader, false);
    published.await??;
    assert_eq!(body(&worker.expect_message().await?), "job");
    Ok(())
}

/// The end of an exclusive queue waits for no other broker.
#[tokio::test(flavor = "multi_thread")]
async fn redeclare_waits_for_a_broker_that_still_routes_to_the_earlier_queue() -> Result<()> {
    let mut cluster = start_with_long_sessions().await?;
    let mut creator = connect(&mut cluster, 1).await?;
    let mut other = connect(&mut cluster, 2).await?;
    let mut publisher = connect(&mut cluster, 3).await?;
    creator.declare_exclusive(QUEUE).await?;
    cluster.network()?.hold_zookeeper(3, true);
    creator.delete_queue(QUEUE).await?;

    let created = tokio::spawn(async move { creator.declare_queue(QUEUE, Table::default()).await });
    eventually("the new queue has a leader", TIMEOUT, async || cluster.leader_of(QUEUE).await)
        .await?;
    other.declare_queue(QUEUE, Table::default()).await?;
    publisher.publish(&Route::new("", QUEUE), &BasicProperties::default(), b"job");
    let held = publisher.expect_event().await?;
    ensure!(matches!(held, Event::Method(Method::ConnectionBlocked { .. })), "{held:?}");
    cluster.network()?.hold_zookeeper(3, false);
    created.await??;
    while !matches!(publisher.expect_event().await?, Event::Method(Method::BasicAck { .. })) {}
    assert_eq!(get(&mut other, QUEUE).await?.as_deref(), Some("job"));
    Ok(())
}

/// Its peers have skipped its predecessor, which says nothing about what it has read since.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_broker_routes_in_an_outage_although_it_was_skipped_while_dead() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { network: true, ..setup() }).await?;
    declare(&mut cluster, QUEUE).await?;
    cluster.broker(3).kill()?;
    connect(&mut cluster, 1).await?.declare_exchange("events", "fanout").await?;
    cluster.broker(3).start()?;
    cluster.whole(&[QUEUE]).await?;
    let mut publisher =
        eventually("a login", TIMEOUT, async || connect(&mut cluster, 3).await).await?;
    publish(&mut publisher, "events", "", "before").await?;
    for broker in 1..=3 {
        cluster.network()?.hold_zookeeper(broker, true);
    }
    // The route lease from ZooKeeper ends meanwhile.
    let until = Instant::now() + 3 * QUIET;
    while Instant::now() < until {
        publish(&mut publisher, "events", "", "during").await?;
    }
    Ok(())
}

/// A restart makes a peer forget which brokers its declarations have skipped.
#[tokio::test(flavor = "multi_thread")]
async fn broker_holds_publishes_once_it_has_missed_the_restart_of_a_peer() -> Result<()> {
    let mut cluster = start_with_long_sessions().await?;
    let earlier = cluster.broker(3).logged()?.matches(HOLDING).count();
    cluster.network()?.hold_zookeeper(3, true);
    cluster.broker(1).terminate()?;
    cluster.broker(1).end(TIMEOUT).await?;
    cluster.broker(1).start()?;
    logged(&mut cluster, 3, HOLDING, earlier).await?;
    cluster.network()?.hold_zookeeper(3, false);
    logged(&mut cluster, 3, "routes publishes again", earlier).await
}
