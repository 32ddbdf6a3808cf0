//! MQTT across an unclean election of the topic log (G20). A *bystander* is a broker without a
//! replica. It is paused during the election, so the test decides what it finds afterwards.

use anyhow::{Result, ensure};
use bellwether_integration_tests::binary;
use bellwether_integration_tests::cluster::{Cluster, HEALED_WITHIN};
use bellwether_integration_tests::damage::files::copy_directory;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::mqtt::{Ack, Connect, Connection, Publish};
use bellwether_protocol::topic_log::QUEUE;

use super::{client, open, start, subscriber};

#[tokio::test(flavor = "multi_thread")]
async fn late_acknowledgement_and_lost_release_remove_no_newer_message() -> Result<()> {
    let mut cluster = start().await?;
    let (reading, writing) = (Connect::persistent("reader"), Connect::persistent("writer"));
    let mut writer = open(&mut cluster, 1, &writing).await?;
    cluster.whole(&[QUEUE]).await?;
    let bystander = cluster.add_broker().await?;
    let mut reader = open(&mut cluster, bystander, &reading).await?;
    reader.subscribe("data", 1).await?;
    writer.send(&Publish { id: 100, ..Publish::new("data", "before", 2) });
    writer.expect_ack(Ack::Pubrec, 100).await?;
    assert_eq!(reader.message().await?.payload, "before");
    cluster.whole(&[QUEUE]).await?;

    cluster.broker(3).kill()?;
    writer.send_ack(Ack::Pubrel, 100);
    writer.expect_ack(Ack::Pubcomp, 100).await?;
    writer.publish(Publish::new("data", "lost", 1)).await?;
    let lost = reader.message().await?;
    cluster.broker(1).kill()?;
    cluster.broker(2).kill()?;
    reader.send_ack(Ack::Puback, lost.id);
    reader.ping().await?;
    elect_broker_3(&mut cluster, bystander).await?;

    let mut writer = reopen(&mut cluster, 3, &writing).await?;
    writer.publish(Publish::new("data", "same sequence number", 1)).await?;
    writer.send(&Publish { id: 100, ..Publish::new("data", "same packet id", 2) });
    writer.expect_ack(Ack::Pubrec, 100).await?;
    writer.publish(Publish::new("data", "last", 1)).await?;
    cluster.broker(bystander).resume()?;
    reader.closed().await?;

    // The bystander sends this connect after the acknowledgement.
    let (mut reader, mut got) = (reopen(&mut cluster, bystander, &reading).await?, Vec::new());
    while got.last().is_none_or(|payload| payload != "last") {
        got.push(reader.receive().await?.payload);
    }
    assert_eq!(got, ["before", "same sequence number", "same packet id", "last"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_with_a_lost_subscription_closes_although_no_record_arrives() -> Result<()> {
    let mut cluster = start().await?;
    client(&mut cluster, 1).await?;
    cluster.whole(&[QUEUE]).await?;
    let bystander = cluster.add_broker().await?;
    cluster.broker(3).kill()?;
    let mut stranded = subscriber(&mut cluster, bystander, "quiet").await?;
    cluster.broker(1).kill()?;
    cluster.broker(2).kill()?;
    stranded.ping().await?;
    elect_broker_3(&mut cluster, bystander).await?;

    // Any record of the new leader would reveal the election by its offset.
    cluster.broker(3).kill()?;
    cluster.broker(bystander).resume()?;
    stranded.closed().await.map(drop)
}

/// G24: the only replica cannot know of its loss, so no election is marked as unclean.
#[tokio::test(flavor = "multi_thread")]
async fn lost_handshakes_remove_no_newer_message_when_the_only_disk_reverts() -> Result<()> {
    let mut cluster = start().await?;
    client(&mut cluster, 1).await?;
    // The leader keeps the replica, because a handover would wait for `leader-settle`.
    let holder = cluster.until(QUEUE, "a leader", |it| it.leader.is_some()).await?.leader.unwrap();
    let bystander = holder % 3 + 1;
    let reading = Connect::persistent("reader");
    let mut reader = open(&mut cluster, bystander, &reading).await?;
    reader.subscribe("data", 1).await?;
    let mut command = tokio::process::Command::new(binary::bellwether()?);
    command.args(["queue", "move", QUEUE, "--brokers", &holder.to_string()]);
    command.args(["--connect", &cluster.broker(holder).address()]);
    let output = command.env_remove("BELLWETHER_BIN").kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{output:?}");
    cluster
        .until(QUEUE, "one replica", |it| it.replicas == [holder] && it.in_sync == [holder])
        .await?;

    let exact = Connect::persistent("exact");
    let mut meter = open(&mut cluster, holder, &exact).await?;
    meter.subscribe("orders", 2).await?;
    let reading_with = |id, body: &'static str| Publish { id, ..Publish::new("readings", body, 2) };
    for id in [1, 2] {
        meter.send(&reading_with(id, "same"));
        meter.expect_ack(Ack::Pubrec, id).await?;
    }

    let backup = cluster.folder().join("backup");
    cluster.broker(holder).pause()?;
    copy_directory(cluster.broker(holder).data(), &backup)?;
    cluster.broker(holder).resume()?;
    for id in [1, 2] {
        meter.send_ack(Ack::Pubrel, id);
        meter.expect_ack(Ack::Pubcomp, id).await?;
    }
    meter.publish(Publish::new("orders", "lost", 2)).await?;
    let held_id = meter.message().await?.id;
    client(&mut cluster, holder).await?.publish(Publish::new("data", "lost", 1)).await?;
    let lost = reader.message().await?;
    cluster.broker(holder).kill()?;
    reader.send_ack(Ack::Puback, lost.id);
    reader.ping().await?;
    cluster.broker(bystander).pause()?;
    copy_directory(&backup, cluster.broker(holder).data())?;
    cluster.broker(holder).start()?;

    let mut writer = reopen(&mut cluster, holder, &Connect::clean("writer")).await?;
    writer.publish(Publish::new("data", "same sequence number", 1)).await?;
    writer.publish(Publish::new("data", "last", 1)).await?;
    cluster.broker(bystander).resume()?;
    reader.closed().await?;
    let mut reader = reopen(&mut cluster, bystander, &reading).await?;
    assert_eq!(reader.receive().await?.payload, "same sequence number");

    let mut watcher = subscriber(&mut cluster, holder, "readings").await?;
    let mut meter = reopen(&mut cluster, holder, &exact).await?;
    for new in [reading_with(1, "same"), Publish { dup: true, ..reading_with(2, "other") }] {
        meter.send(&new);
        meter.expect_ack(Ack::Pubrec, new.id).await?;
        assert_eq!(watcher.receive().await?.payload, new.payload);
    }
    writer.publish(Publish::new("orders", "new", 2)).await?;
    meter.expect_ack(Ack::Pubrel, held_id).await?;
    Ok(())
}

/// Leaves the bystander paused.
async fn elect_broker_3(cluster: &mut Cluster, bystander: u32) -> Result<()> {
    cluster.broker(bystander).pause()?;
    cluster.broker(3).start()?;
    let address = cluster.broker(3).address();
    eventually("the unclean election", HEALED_WITHIN, async || {
        let mut command = tokio::process::Command::new(binary::bellwether()?);
        command.args(["recover", QUEUE, "--force", "--yes", "--connect", &address]);
        let output = command.env_remove("BELLWETHER_BIN").kill_on_drop(true).output().await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    })
    .await
}

async fn reopen(cluster: &mut Cluster, broker: u32, connect: &Connect) -> Result<Connection> {
    let endpoint = cluster.broker(broker).mqtt_endpoint();
    eventually("a reload", HEALED_WITHIN, async || Connection::open(&endpoint, connect).await).await
}
