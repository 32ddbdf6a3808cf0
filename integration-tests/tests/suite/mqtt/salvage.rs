//! MQTT across a salvage of the topic log (G20).

use anyhow::{Result, ensure};
use bellwether_integration_tests::binary;
use bellwether_integration_tests::cluster::HEALED_WITHIN;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::mqtt::{Ack, Connect, Connection, Publish};
use bellwether_protocol::topic_log::QUEUE;

use super::{client, open, start};

/// The acknowledgement names the first delivery, which is another message once that one is lost.
#[tokio::test(flavor = "multi_thread")]
async fn session_survives_and_the_ack_of_a_lost_message_removes_no_other() -> Result<()> {
    let mut cluster = start().await?;
    let reading = Connect::persistent("reader");
    let mut reader = open(&mut cluster, 1, &reading).await?;
    reader.subscribe("data", 1).await?;
    cluster.whole(&[QUEUE]).await?;
    let mut writer = client(&mut cluster, 1).await?;
    writer.publish(Publish::new("data", "unreadable-message", 1)).await?;
    writer.publish(Publish::new("data", "intact", 1)).await?;
    let first = reader.message().await?;
    reader.message().await?;
    reader.send_ack(Ack::Puback, first.id);
    reader.subscribe("stored-after-the-ack", 1).await?;
    cluster.kill_all()?;
    for broker in 1..=3 {
        cluster.broker(broker).turn_a_bit_of(b"unreadable-message")?;
    }
    cluster.start_brokers().await?;

    let address = cluster.broker(1).address();
    eventually("the salvage", HEALED_WITHIN, async || {
        let mut command = tokio::process::Command::new(binary::bellwether()?);
        command.args(["recover", QUEUE, "--force", "--yes", "--connect", &address]);
        let output = command.env_remove("BELLWETHER_BIN").kill_on_drop(true).output().await?;
        ensure!(String::from_utf8_lossy(&output.stdout).contains("has salvaged"), "{output:?}");
        Ok(())
    })
    .await?;
    let endpoint = cluster.broker(2).mqtt_endpoint();
    let reopen = async || Connection::open(&endpoint, &reading).await;
    let mut reader = eventually("a reload", HEALED_WITHIN, reopen).await?;
    assert_eq!(reader.receive().await?.payload, "intact");
    Ok(())
}
