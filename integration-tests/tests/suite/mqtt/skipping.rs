//! QoS 0 messages that nobody wants stay out of the topic log, and no subscriber misses one for that.

use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::mqtt::{Connection, Publish};
use bellwether_protocol::topic_log::QUEUE;

use super::{client, start, subscriber};

const TIMEOUT: Duration = Duration::from_mins(1);
const BURST: u64 = 20;

/// Publishes to `topic` until a burst of messages adds at most two announcements to the log.
async fn until_skipping(cluster: &Cluster, writer: &mut Connection, topic: &str) -> Result<()> {
    let driver = cluster.driver().await?;
    let records = async || anyhow::Ok(driver.client().describe(QUEUE).await?.counts.enqueued);
    eventually("messages to skip the log", TIMEOUT, async || {
        let before = records().await?;
        for _ in 0..BURST {
            writer.send(&Publish::new(topic, "unwanted", 0));
            writer.ping().await?;
        }
        // Its acknowledgement follows the commit of all earlier messages.
        writer.publish(Publish::new("flush", "", 1)).await?;
        let added = records().await? - before;
        ensure!((1..=3).contains(&added), "{added} records for {BURST} messages");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn skipping_broker_passes_on_what_is_retained_or_newly_subscribed() -> Result<()> {
    let mut cluster = start().await?;
    let mut reader = subscriber(&mut cluster, 1, "first").await?;
    for broker in 1..=3 {
        let topic = format!("sensor/{broker}");
        let mut writer = client(&mut cluster, broker).await?;
        until_skipping(&cluster, &mut writer, &topic).await?;
        writer.send(&Publish::new(&topic, "retained", 0).retained());
        writer.publish(Publish::new("flush", "", 1)).await?;
        reader.subscribe(&topic, 0).await?;
        writer.send(&Publish::new(&topic, "wanted", 0));
        writer.ping().await?;
        assert_eq!(reader.receive().await?.payload, "retained");
        assert_eq!(reader.receive().await?.payload, "wanted");
    }
    Ok(())
}

/// The subscriber has messages waiting, which ends its usual wait for other brokers after 0.1 s.
#[tokio::test(flavor = "multi_thread")]
async fn broker_that_has_not_received_a_subscription_skips_none_of_its_messages() -> Result<()> {
    let mut setup = Setup { servers: 1, network: true, ..Setup::default() }.with_mqtt_and_stomp();
    setup.options.session_timeout = Duration::from_secs(20);
    setup.options.arguments.extend(["--leader-settle", "10m"].map(str::to_owned));
    let mut cluster = Cluster::start_with(setup).await?;
    for broker in 1..=3 {
        client(&mut cluster, broker).await?;
    }
    cluster.whole(&[QUEUE]).await?;
    let leader = cluster.leader_of(QUEUE).await?;
    let frozen = leader % 3 + 1;
    let mut reader = subscriber(&mut cluster, leader, "first").await?;
    reader.publish(Publish::new("sensor", "retained", 1).retained()).await?;
    let mut writer = client(&mut cluster, frozen).await?;
    until_skipping(&cluster, &mut writer, "sensor").await?;

    cluster.broker(frozen).pause()?;
    reader.subscribe("sensor", 0).await?;
    writer.send(&Publish::new("sensor", "wanted", 0));
    // The message waits in the socket, beside the subscription, when the broker wakes.
    let (answered, resumed) = tokio::join!(writer.ping(), async {
        tokio::task::yield_now().await;
        cluster.broker(frozen).resume()
    });
    resumed.and(answered)?;
    assert_eq!(reader.receive().await?.payload, "retained");
    assert_eq!(reader.receive().await?.payload, "wanted");
    Ok(())
}
