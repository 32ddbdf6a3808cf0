//! Brokers that stall or lose ZooKeeper, while applications declare and publish (guarantee G29).

use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_amqp::Table;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::outage_probe::OutageProbe;
use bellwether_integration_tests::stomp;
use bellwether_integration_tests::users::{output_through, run_through};

use super::{TIMEOUT, connect, declare, get, publish, setup};

const QUEUE: &str = "orders";
const CONNECTED: &str = "bellwether_coordinator_connected";
const SKIPPED: &str = "not all brokers confirmed a declaration";

async fn start_with_sessions_of(seconds: u64) -> Result<Cluster> {
    let mut setup = Setup { network: true, ..setup() };
    setup.options.session_timeout = Duration::from_secs(seconds);
    Cluster::start_with(setup).await
}

async fn await_metric(cluster: &mut Cluster, broker: u32, name: &str, value: f64) -> Result<()> {
    let broker = cluster.broker(broker);
    eventually(name, TIMEOUT, async || {
        ensure!(broker.metric(name).await? == value, "it is not {value}");
        Ok(())
    })
    .await
}

/// Waits until the probe has `more` further confirms through every broker.
async fn await_confirms(probe: &OutageProbe, more: u64) -> Result<()> {
    let before = probe.readings();
    eventually("confirms through every broker", TIMEOUT, async || {
        let now = probe.readings();
        let has_enough = |at: usize| now[at].confirms >= before[at].confirms + more;
        ensure!((0..now.len()).all(has_enough), "{now:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_broker_routes_by_the_binding_that_has_skipped_it() -> Result<()> {
    let mut cluster = start_with_sessions_of(20).await?;
    let (leader, stalled) = declare(&mut cluster, QUEUE).await?;
    let mut service = connect(&mut cluster, leader).await?;
    service.declare_exchange("events", "direct").await?;
    let mut publisher = connect(&mut cluster, stalled).await?;
    publish(&mut publisher, "events", "paid", "unroutable").await?;

    cluster.broker(stalled).pause()?;
    service.bind("events", QUEUE, "paid").await?;
    let resume = async { cluster.broker(stalled).resume() };
    tokio::try_join!(publish(&mut publisher, "events", "paid", "routed"), resume)?;
    assert_eq!(get(&mut service, QUEUE).await?.as_deref(), Some("routed"));
    Ok(())
}

/// A transaction's messages are routed only at its commit.
#[tokio::test(flavor = "multi_thread")]
async fn stomp_commit_on_a_stalled_broker_routes_by_the_binding_that_has_skipped_it() -> Result<()>
{
    let mut setup = Setup { network: true, ..setup() }.with_mqtt_and_stomp();
    setup.options.session_timeout = Duration::from_secs(20);
    let mut cluster = Cluster::start_with(setup).await?;
    let (leader, stalled) = declare(&mut cluster, QUEUE).await?;
    let mut service = connect(&mut cluster, leader).await?;
    service.declare_exchange("events", "direct").await?;
    let mut publisher = stomp::Connection::open(&cluster.broker(stalled).stomp_endpoint()).await?;
    let transaction = ("transaction", "payment");
    publisher.call("BEGIN", &[transaction], b"").await?;
    let send = [transaction, ("destination", "/exchange/events/paid")];
    publisher.call("SEND", &send, b"routed").await?;

    cluster.network()?.hold_zookeeper(stalled, true);
    cluster.broker(stalled).pause()?;
    service.bind("events", QUEUE, "paid").await?;
    let resume = async {
        cluster.broker(stalled).resume()?;
        // The broker serves requests again, and still lacks the binding.
        cluster.broker(stalled).metric(CONNECTED).await?;
        cluster.network()?.hold_zookeeper(stalled, false);
        anyhow::Ok(())
    };
    let commit = [transaction];
    tokio::try_join!(publisher.call("COMMIT", &commit, b""), resume)?;
    assert_eq!(get(&mut service, QUEUE).await?.as_deref(), Some("routed"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn skipped_broker_keeps_confirming_and_delays_no_repeated_declaration() -> Result<()> {
    let mut cluster = start_with_sessions_of(20).await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    let mut service = connect(&mut cluster, follower).await?;
    service.declare_exchange("events", "direct").await?;
    service.bind("events", QUEUE, "paid").await?;
    let mut publisher = connect(&mut cluster, leader).await?;

    cluster.network()?.hold_zookeeper(leader, true);
    service.declare_queue(QUEUE, Table::default()).await?;
    service.declare_exchange("events", "direct").await?;
    service.bind("events", QUEUE, "paid").await?;
    assert!(!cluster.broker(follower).logged()?.contains(SKIPPED));

    run_through(&cluster.broker(follower).address(), "policy set day orders --message-ttl 1d")
        .await?;
    assert!(cluster.broker(follower).logged()?.contains(SKIPPED));
    publish(&mut publisher, "events", "paid", "through the skipped broker").await?;
    publish(&mut service, "events", "paid", "to the skipped leader").await
}

/// The end of an exclusive queue waits for no other broker.
#[tokio::test(flavor = "multi_thread")]
async fn redeclare_waits_for_a_broker_that_still_routes_to_the_earlier_queue() -> Result<()> {
    let mut cluster = start_with_sessions_of(20).await?;
    let mut creator = connect(&mut cluster, 1).await?;
    let mut other = connect(&mut cluster, 2).await?;
    let mut publisher = connect(&mut cluster, 3).await?;
    creator.declare_exclusive(QUEUE).await?;
    cluster.network()?.hold_zookeeper(3, true);
    creator.delete_queue(QUEUE).await?;

    let created = tokio::spawn(async move { creator.declare_queue(QUEUE, Table::default()).await });
    // The queue may have no leader yet, because its first choice may be broker 3.
    let first = cluster.broker(1);
    eventually("the second queue", TIMEOUT, async || {
        ensure!(first.logged()?.contains("queue declared"), "it is not declared yet");
        Ok(())
    })
    .await?;
    let mut redeclared = tokio::spawn(async move {
        other.declare_queue(QUEUE, Table::default()).await?;
        anyhow::Ok(other)
    });
    let early = tokio::time::timeout(Duration::from_secs(1), &mut redeclared).await;
    ensure!(early.is_err(), "the redeclare did not wait for broker 3");
    cluster.network()?.hold_zookeeper(3, false);
    let mut other = redeclared.await??;
    publish(&mut publisher, "", QUEUE, "job").await?;
    assert_eq!(get(&mut other, QUEUE).await?.as_deref(), Some("job"));
    created.await?.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_that_is_left_behind_sends_its_clients_away_until_it_has_registered() -> Result<()> {
    let mut cluster = start_with_sessions_of(2).await?;
    declare(&mut cluster, QUEUE).await?;
    let mut publisher = connect(&mut cluster, 3).await?;
    cluster.network()?.hold_zookeeper(3, true);
    cluster.broker(3).turns_clients_away("left behind").await?;
    await_metric(&mut cluster, 3, "bellwether_left_behind", 1.0).await?;
    assert!(publish(&mut publisher, "", QUEUE, "refused").await.is_err());
    assert!(connect(&mut cluster, 3).await.is_err());
    let native = bellwether_client::Client::connect([cluster.broker(3).address()]);
    let refused = tokio::time::timeout(Duration::from_secs(2), native).await;
    assert!(!matches!(refused, Ok(Ok(_))), "a native client got in");

    // It cannot read that its peers have new incarnations.
    for peer in [1, 2] {
        cluster.broker(peer).kill()?;
        cluster.broker(peer).start()?;
        cluster.broker(peer).ready().await?;
    }
    let address = cluster.broker(1).address();
    eventually("the status names the broker", TIMEOUT, async || {
        let status = output_through(&address, "cluster status").await?;
        ensure!(status.contains("Broker 3 is left behind"), "{status}");
        Ok(())
    })
    .await?;

    cluster.network()?.hold_zookeeper(3, false);
    cluster.broker(3).welcomes_clients().await?;
    let mut publisher =
        eventually("a login", TIMEOUT, async || connect(&mut cluster, 3).await).await?;
    publish(&mut publisher, "", QUEUE, "accepted").await
}

#[tokio::test(flavor = "multi_thread")]
async fn woken_broker_keeps_its_clients_while_it_opens_a_new_session() -> Result<()> {
    let mut cluster = start_with_sessions_of(2).await?;
    let (leader, stalled) = declare(&mut cluster, QUEUE).await?;
    let mut service = connect(&mut cluster, leader).await?;
    service.declare_exchange("events", "direct").await?;
    let mut publisher = connect(&mut cluster, stalled).await?;
    publish(&mut publisher, "events", "paid", "unroutable").await?;

    cluster.freeze_until_expired(stalled, leader).await?;
    service.bind("events", QUEUE, "paid").await?;
    cluster.broker(stalled).resume()?;
    publish(&mut publisher, "events", "paid", "routed").await?;
    assert_eq!(get(&mut publisher, QUEUE).await?.as_deref(), Some("routed"));
    assert!(!cluster.broker(stalled).logged()?.contains("closing its client connections"));
    Ok(())
}

/// Registering takes about 25 round trips, and so outlasts an ordinary hold.
#[tokio::test(flavor = "multi_thread")]
async fn woken_broker_far_from_zookeeper_keeps_its_clients_and_delays_no_policy() -> Result<()> {
    let mut cluster = start_with_sessions_of(4).await?;
    let (leader, stalled) = declare(&mut cluster, QUEUE).await?;
    let mut service = connect(&mut cluster, leader).await?;
    service.declare_exchange("events", "direct").await?;
    let mut publisher = connect(&mut cluster, stalled).await?;

    cluster.freeze_until_expired(stalled, leader).await?;
    cluster.network()?.delay_zookeeper(stalled, Duration::from_millis(125));
    cluster.broker(stalled).resume()?;
    cluster.broker(stalled).turns_clients_away("resyncing").await?;
    service.bind("events", QUEUE, "paid").await?;
    // A policy names no document, so a broker that served would first finish reading the tree.
    run_through(&cluster.broker(leader).address(), "policy set day orders --message-ttl 1d")
        .await?;
    assert!(!cluster.broker(stalled).logged()?.contains("has resynced"));

    publish(&mut publisher, "events", "paid", "routed").await?;
    assert_eq!(get(&mut service, QUEUE).await?.as_deref(), Some("routed"));
    assert!(!cluster.broker(stalled).logged()?.contains("closing its client connections"));
    cluster.broker(stalled).ready().await
}

#[tokio::test(flavor = "multi_thread")]
async fn zookeeper_without_persistent_watches_is_named_and_counts_as_an_outage() -> Result<()> {
    let mut setup = Setup { shared_zookeeper: false, ..setup() };
    setup.options.session_timeout = Duration::from_secs(20);
    let mut cluster = Cluster::start_with(setup).await?;
    declare(&mut cluster, QUEUE).await?;
    let mut publisher = connect(&mut cluster, 1).await?;

    let optimized = "watchManagerName=org.apache.zookeeper.server.watch.WatchManagerOptimized";
    cluster.ensemble().restart_with_setting(optimized).await?;
    let broker = cluster.broker(1);
    eventually("the log names the cause", TIMEOUT, async || {
        ensure!(broker.logged()?.contains("WatchManagerOptimized"), "it does not");
        Ok(())
    })
    .await?;
    publish(&mut publisher, "", QUEUE, "confirmed").await
}

#[tokio::test(flavor = "multi_thread")]
async fn outage_that_reaches_the_brokers_in_turn_closes_no_connection() -> Result<()> {
    let mut setup = Setup { network: true, shared_zookeeper: false, ..setup() };
    setup.options.session_timeout = Duration::from_secs(20);
    let mut cluster = Cluster::start_with(setup).await?;
    let endpoints = cluster.amqp_endpoints().borrow().clone();
    let probe = OutageProbe::start(&endpoints).await?;
    // The probe publishes at most 20 times a second.
    let three_seconds = 60;

    cluster.network()?.hold_zookeeper(2, true);
    await_confirms(&probe, three_seconds).await?;
    cluster.ensemble().kill_all()?;
    cluster.network()?.hold_zookeeper(3, true);
    await_confirms(&probe, three_seconds).await?;

    cluster.ensemble().start_all().await?;
    for broker in 1..=3 {
        cluster.network()?.hold_zookeeper(broker, false);
        await_metric(&mut cluster, broker, CONNECTED, 1.0).await?;
        await_confirms(&probe, three_seconds).await?;
    }
    for reading in probe.readings() {
        assert_eq!((reading.failures, reading.refusals), (0, 0), "{reading:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn caller_with_direct_reply_to_is_disconnected_when_its_brokers_session_ends() -> Result<()> {
    let mut cluster = start_with_sessions_of(2).await?;
    let mut caller = connect(&mut cluster, 3).await?;
    caller.consume_without_acks("amq.rabbitmq.reply-to").await?;
    cluster.freeze_until_expired(3, 1).await?;
    cluster.broker(3).resume()?;
    let end = tokio::time::timeout(TIMEOUT, caller.expect_event()).await?;
    let error = end.expect_err("the connection is closed").to_string();
    // The resumed broker may first learn of its ended session, or of being left behind. The latter
    // closes its connections with either of two texts.
    let reasons = ["direct reply-to", "left behind", "cut off from its cluster"];
    ensure!(reasons.iter().any(|reason| error.contains(reason)), "{error}");
    Ok(())
}
