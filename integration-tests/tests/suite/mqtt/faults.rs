//! MQTT with a queue that is down, and without ZooKeeper (G20).

use std::time::Duration;

use anyhow::Result;
use bellwether_amqp::{Field, Table};
use bellwether_integration_tests::amqp::{self, Endpoint};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::mqtt::{Connect, Connection, Publish};
use bellwether_integration_tests::users::run_through;
use bellwether_protocol::topic_log::{EXCHANGE, QUEUE};

use super::{client, open, refused, start, subscriber, with_will};

#[tokio::test(flavor = "multi_thread")]
async fn wills_reach_their_queues_although_a_broker_dies_with_one_of_them() -> Result<()> {
    let mut cluster = start().await?;
    bind(&mut cluster, "single", 1).await?;
    bind(&mut cluster, "replicated", 3).await?;
    let doomed = cluster.leader_of("single").await?;
    let other = doomed % 3 + 1;
    let _lost = open(&mut cluster, doomed, &device("lost")).await?;
    cluster.whole(&[QUEUE, "replicated"]).await?;
    let mut replicated = consumer(&mut cluster, other, "replicated").await?;

    cluster.broker(doomed).kill()?;
    assert_eq!(replicated.expect_message().await?.body, "lost");
    open(&mut cluster, other, &device("polite")).await?.disconnect().await?;
    drop(open(&mut cluster, other, &device("later")).await?);
    assert_eq!(next_after(&mut replicated, "lost").await?, "later");

    // Only the topic log still knows that one queue lacks them.
    cluster.kill_all()?;
    cluster.start_brokers().await?;
    cluster.whole(&[QUEUE, "single"]).await?;
    let mut single = consumer(&mut cluster, other, "single").await?;
    assert_eq!(single.expect_message().await?.body, "lost");
    assert_eq!(next_after(&mut single, "lost").await?, "later");
    Ok(())
}

/// Registering takes longer than an unregistered broker may ignore a probe.
#[tokio::test(flavor = "multi_thread")]
async fn woken_broker_far_from_zookeeper_keeps_its_clients() -> Result<()> {
    let mut setup = Setup { servers: 1, network: true, ..Setup::default() }.with_mqtt_and_stomp();
    setup.options.session_timeout = Duration::from_secs(4);
    setup.options.arguments.extend(["--leader-settle", "10m"].map(str::to_owned));
    let mut cluster = Cluster::start_with(setup).await?;
    for broker in 1..=3 {
        client(&mut cluster, broker).await?;
    }
    cluster.whole(&[QUEUE]).await?;
    let leader = cluster.leader_of(QUEUE).await?;
    let frozen = leader % 3 + 1;
    let mut device = subscriber(&mut cluster, frozen, "data").await?;

    cluster.freeze_until_expired(frozen, leader).await?;
    cluster.network()?.delay_zookeeper(frozen, Duration::from_millis(125));
    cluster.broker(frozen).resume()?;
    device.publish(Publish::new("data", "after the freeze", 1)).await?;
    assert_eq!(device.receive().await?.payload, "after the freeze");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_retained_messages_and_wills_work_without_zookeeper() -> Result<()> {
    let mut setup = Setup { servers: 1, ..Setup::default() }.with_mqtt_and_stomp();
    // No replica can leave the ISR, and no leadership can move, without ZooKeeper.
    let steady = ["--leader-settle", "10m", "--slow-broker-threshold", "0s"];
    setup.options.arguments.extend(steady.map(str::to_owned));
    let mut cluster = Cluster::start_with(setup).await?;
    bind(&mut cluster, "wills", 3).await?;
    let mut wills = consumer(&mut cluster, 1, "wills").await?;
    let mut early = subscriber(&mut cluster, 1, "data").await?;
    let mut writer = open(&mut cluster, 2, &device("writer")).await?;
    client(&mut cluster, 3).await?;
    cluster.whole(&[QUEUE, "wills"]).await?;

    cluster.ensemble().kill_all()?;
    let mut late = open(&mut cluster, 3, &Connect::persistent("late")).await?;
    late.subscribe("data", 2).await?;
    late.disconnect().await?;
    writer.publish(Publish::new("data", "during", 2).retained()).await?;
    drop(writer);
    assert_eq!(wills.expect_message().await?.body, "writer");
    let mut late = open(&mut cluster, 1, &Connect::persistent("late")).await?;
    for reader in [&mut early, &mut late, &mut subscriber(&mut cluster, 2, "data").await?] {
        assert_eq!(reader.receive().await?.payload, "during");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_that_has_missed_a_permission_removes_nothing_from_a_session() -> Result<()> {
    const SERVER_UNAVAILABLE: u8 = 3;
    let mut setup = Setup { network: true, ..super::setup() };
    setup.options.session_timeout = Duration::from_secs(20);
    let mut cluster = Cluster::start_with(setup).await?;
    cluster.add_amqp_user("pump", "pump-secret", "nothing").await?;
    let [current, outdated] = [1, 3].map(|id| {
        Endpoint::new(&cluster.broker(id).mqtt_endpoint().address, "pump", "pump-secret")
    });
    let mut writer = client(&mut cluster, 1).await?;
    subscriber(&mut cluster, 3, "other").await?;

    cluster.network()?.hold_zookeeper(3, true);
    run_through(&cluster.broker(1).address(), "user permit pump --read .*").await?;
    let connect = Connect::persistent("pump");
    let mut pump = Connection::open(&current, &connect).await?;
    pump.subscribe("commands", 1).await?;
    pump.disconnect().await?;
    writer.publish(Publish::new("commands", "start", 1)).await?;
    assert_eq!(refused(Connection::open(&outdated, &connect).await), SERVER_UNAVAILABLE);

    cluster.network()?.hold_zookeeper(3, false);
    let mut pump = Connection::open(&current, &connect).await?;
    assert_eq!(pump.receive().await?.payload, "start");
    Ok(())
}

/// A client whose will holds its name.
fn device(name: &'static str) -> Connect {
    with_will(Connect::clean(name), "status/device", name)
}

/// Declares a queue for the wills.
async fn bind(cluster: &mut Cluster, queue: &str, replicas: i16) -> Result<()> {
    let mut connection = amqp::Connection::open(&cluster.broker(1).amqp_endpoint()).await?;
    let arguments = Table::from_iter([("x-quorum-initial-group-size", Field::I16(replicas))]);
    connection.declare_queue(queue, arguments).await?;
    connection.bind(EXCHANGE, queue, "status.*").await
}

async fn consumer(cluster: &mut Cluster, broker: u32, queue: &str) -> Result<amqp::Connection> {
    let mut connection = amqp::Connection::open(&cluster.broker(broker).amqp_endpoint()).await?;
    connection.consume(queue, 100).await?;
    Ok(connection)
}

/// Skips repeats of the will `last`, which G20 allows in a queue.
async fn next_after(consumer: &mut amqp::Connection, last: &str) -> Result<String> {
    loop {
        let body = String::from_utf8(consumer.expect_message().await?.body.to_vec())?;
        if body != last {
            return Ok(body);
        }
    }
}
