//! Publishing without confirms, and publishing while the cluster cannot store.

use anyhow::{Result, bail, ensure};
use bellwether_amqp::{BasicProperties, Method};
use bellwether_integration_tests::amqp::{Connection, Event, Route};
use bellwether_integration_tests::broker::Failing;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;

use super::{TIMEOUT, connect, declare, get, setup, start};

const QUEUE: &str = "orders";
const MESSAGES: u32 = 100;

/// In the second round the leader is dead when the client closes, so the broker must hold
/// `close-ok` across a failover.
#[tokio::test(flavor = "multi_thread")]
async fn messages_published_just_before_a_clean_close_are_stored_in_order() -> Result<()> {
    let mut cluster = start().await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    let mut reader = connect(&mut cluster, follower).await?;
    for kill_leader in [false, true] {
        let mut publisher = Connection::open(&cluster.broker(follower).amqp_endpoint()).await?;
        for number in 0..MESSAGES {
            let body = number.to_string();
            publisher.publish(
                &Route::to_queue(QUEUE),
                &BasicProperties::default(),
                body.as_bytes(),
            );
        }
        if kill_leader {
            cluster.broker(leader).kill()?;
        }
        publisher.close().await?;
        assert_eq!(reader.queue_status(QUEUE).await?.messages, MESSAGES);
        for number in 0..MESSAGES {
            assert_eq!(get(&mut reader, QUEUE).await?, Some(number.to_string()));
        }
        // This waits until the acks are committed, so that the next leader does not count them.
        assert_eq!(reader.queue_status(QUEUE).await?.messages, 0);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn publisher_is_blocked_while_disks_are_full_and_loses_nothing() -> Result<()> {
    let mut setup = setup();
    setup.options.bad_disk = true;
    let mut cluster = Cluster::start_with(setup).await?;
    let (_, follower) = declare(&mut cluster, QUEUE).await?;
    let mut publisher = connect(&mut cluster, follower).await?;
    fill_disks(&mut cluster).await?;

    publisher.publish(&Route::to_queue(QUEUE), &BasicProperties::default(), b"waiting");
    let event = publisher.expect_event().await?;
    assert!(matches!(event, Event::Method(Method::ConnectionBlocked { .. })), "{event:?}");

    for broker in cluster.brokers() {
        broker.disk_is_mended()?;
    }
    let (mut is_acked, mut is_blocked) = (false, true);
    while !is_acked || is_blocked {
        match publisher.expect_event().await? {
            Event::Method(Method::BasicAck { delivery_tag: 1, .. }) => is_acked = true,
            Event::Method(Method::ConnectionBlocked { .. }) => is_blocked = true,
            Event::Method(Method::ConnectionUnblocked) => is_blocked = false,
            other => bail!("expected an ack and connection.unblocked, got {other:?}"),
        }
    }
    assert_eq!(publisher.queue_status(QUEUE).await?.messages, 1);
    Ok(())
}

async fn fill_disks(cluster: &mut Cluster) -> Result<()> {
    for broker in cluster.brokers() {
        broker.disk_fails(Failing::Full)?;
    }
    for broker in cluster.brokers() {
        eventually("a broker to notice its full disk", TIMEOUT, async || {
            ensure!(broker.metric("bellwether_disk_full").await? > 0.0, "it reports free space");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
