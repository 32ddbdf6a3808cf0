//! Wills while a queue is down, or while the topic log stores nothing (G20).

use std::time::Duration;

use anyhow::Result;
use bellwether_amqp::{Field, Table};
use bellwether_integration_tests::amqp;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::mqtt::{Connect, Connection, Publish};
use bellwether_protocol::topic_log::{EXCHANGE, QUEUE};
use futures::future::{try_join, try_join_all};

use super::{client, open, setup, start, subscriber, with_will};

/// More than a broker has appends in flight, so that some disconnects wait in its hub.
const DEVICES: usize = 12;

#[tokio::test(flavor = "multi_thread")]
async fn megabytes_of_wills_for_a_queue_that_is_down_hold_up_no_other_queue() -> Result<()> {
    let mut cluster = start().await?;
    let mut admin = amqp::Connection::open(&cluster.broker(1).amqp_endpoint()).await?;
    for (queue, replicas) in [("single", 1), ("replicated", 3)] {
        let arguments = Table::from_iter([("x-quorum-initial-group-size", Field::I16(replicas))]);
        admin.declare_queue(queue, arguments).await?;
        admin.bind(EXCHANGE, queue, "gone").await?;
    }
    let doomed = cluster.leader_of("single").await?;
    let other = doomed % 3 + 1;
    client(&mut cluster, other).await?;
    cluster.whole(&[QUEUE, "replicated"]).await?;
    cluster.broker(doomed).kill()?;

    // Each connection takes over from the one before, which publishes the wills in order.
    let (count, mut connections) = (90, Vec::new());
    for number in 0..=count {
        let will = Some(Publish::new("gone", vec![number; 60_000], 1));
        let device = Connect { will, ..Connect::clean("device") };
        connections.push(open(&mut cluster, other, &device).await?);
    }
    // The last connection's message follows the wills in each queue, and waits for no other queue.
    let mut watcher = subscriber(&mut cluster, other, "gone").await?;
    let device = connections.last_mut().expect("there are connections");
    device.send(&Publish { id: 1, ..Publish::new("gone", vec![count], 1) });
    device.ping().await?;
    assert_eq!(watcher.receive().await?.payload, vec![count]);
    expect_wills(&mut cluster, other, "replicated", count + 1).await?;
    cluster.broker(doomed).start()?;
    cluster.whole(&["single"]).await?;
    expect_wills(&mut cluster, other, "single", count + 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_reconnects_right_after_its_disconnect_leaves_no_will() -> Result<()> {
    let mut cluster = start().await?;
    let mut watcher = subscriber(&mut cluster, 1, "gone").await?;
    let device = device(0);
    let mut connection = open(&mut cluster, 1, &device).await?;
    for _ in 0..100 {
        connection.publish(Publish::new("state", "on", 1)).await?;
        // The DISCONNECT is sent first, and the connect does not wait for its effect.
        let both = try_join(connection.disconnect(), open(&mut cluster, 1, &device));
        ((), connection) = both.await?;
    }
    connection.publish(Publish::new("gone", "end", 1)).await?;
    assert_eq!(watcher.receive().await?.payload, "end");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_moves_to_another_broker_during_an_outage_leaves_no_will() -> Result<()> {
    let mut setup = setup();
    // A broker that lost its registration during the restarts would rightly cause its wills.
    setup.options.session_timeout = Duration::from_secs(6);
    let mut cluster = Cluster::start_with(setup).await?;
    client(&mut cluster, 1).await?;
    cluster.whole(&[QUEUE]).await?;
    let brokers = [cluster.leader_of(QUEUE).await?, cluster.add_broker().await?];
    let mut devices = Vec::new();
    for number in 0..DEVICES {
        devices.push(open(&mut cluster, brokers[number % 2], &device(number)).await?);
    }
    // A broker that answers a connect has read the earlier ones.
    let mut watcher = subscriber(&mut cluster, brokers[0], "gone").await?;

    let followers = kill_followers(&mut cluster, brokers[0]).await?;
    for device in devices {
        device.disconnect().await?;
    }
    let endpoints = brokers.map(|broker| cluster.broker(broker).mqtt_endpoint());
    let moves = (0..DEVICES).map(|number| {
        let endpoint = endpoints[(number + 1) % 2].clone();
        tokio::spawn(async move { Connection::open(&endpoint, &device(number)).await })
    });
    let moves: Vec<_> = moves.collect();
    for follower in followers {
        cluster.broker(follower).start()?;
    }
    let mut moved = try_join_all(moves).await?.into_iter().collect::<Result<Vec<_>>>()?;
    moved[0].publish(Publish::new("gone", "end", 1)).await?;
    assert_eq!(watcher.receive().await?.payload, "end");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits 60 s for the broker to give up; ./test.sh --full runs it"]
async fn disconnect_discards_the_will_although_the_outage_outlasts_the_hub() -> Result<()> {
    let mut cluster = start().await?;
    let watcher = Connect::persistent("watcher");
    open(&mut cluster, 1, &watcher).await?.subscribe("gone", 1).await?;
    cluster.whole(&[QUEUE]).await?;
    let leader = cluster.leader_of(QUEUE).await?;
    let mut devices = Vec::new();
    for number in 0..DEVICES {
        devices.push(open(&mut cluster, leader, &device(number)).await?);
    }
    let staying = with_will(Connect::clean("staying"), "gone", "cut off");
    let mut staying = open(&mut cluster, leader, &staying).await?;

    let followers = kill_followers(&mut cluster, leader).await?;
    for device in devices {
        device.disconnect().await?;
    }
    eventually("the broker to close its connections", Duration::from_mins(2), async || {
        anyhow::ensure!(staying.ping().await.is_err(), "it still answers");
        Ok(())
    })
    .await?;
    for follower in followers {
        cluster.broker(follower).start()?;
    }
    cluster.whole(&[QUEUE]).await?;
    // The wills of one broker's clients are published in the order of their connects.
    assert_eq!(open(&mut cluster, leader, &watcher).await?.receive().await?.payload, "cut off");
    Ok(())
}

fn device(number: usize) -> Connect {
    with_will(Connect::clean(&format!("device-{number}")), "gone", "discarded")
}

/// Leaves the topic log with too few replicas to commit anything.
async fn kill_followers(cluster: &mut Cluster, leader: u32) -> Result<[u32; 2]> {
    cluster.whole(&[QUEUE]).await?;
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    for follower in followers {
        cluster.broker(follower).kill()?;
    }
    Ok(followers)
}

/// Expects the wills below `count` in order. G20 allows repeats in a queue.
async fn expect_wills(cluster: &mut Cluster, broker: u32, queue: &str, count: u8) -> Result<()> {
    let mut consumer = amqp::Connection::open(&cluster.broker(broker).amqp_endpoint()).await?;
    consumer.consume(queue, 1000).await?;
    let mut next = 0;
    while next < count {
        let number = consumer.expect_message().await?.body[0];
        assert!(number <= next, "{queue} got will {number} before will {next}");
        next = next.max(number + 1);
    }
    Ok(())
}
