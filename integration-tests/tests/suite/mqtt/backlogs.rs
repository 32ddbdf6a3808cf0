//! Waiting and retained messages that exceed the brokers' memory (G20).

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_integration_tests::binary;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::mqtt::{Ack, Connect, Connection, Publish};
use bellwether_protocol::topic_log::QUEUE;

use super::{client, open, setup, subscriber};

const MIB: u64 = 1024 * 1024;
const BODY_BYTES: u64 = 64 * 1024;
const IN_FLIGHT: u64 = 32;
const TIMEOUT: Duration = Duration::from_mins(4);

/// A journal keeps up to `dead-bytes-max`, four spare segments, and two that are partly needed.
const EMPTY_JOURNAL_BYTES_MAX: u64 = (384 + 6 * 64) * MIB;

/// The two offline sessions and the retained messages, whose topics start with these names.
const KINDS: [&str; 3] = ["first", "second", "retained"];

#[tokio::test(flavor = "multi_thread")]
async fn messages_beyond_the_state_limit_survive_a_failover_a_restart_and_a_restore() -> Result<()>
{
    let count = 16 * MIB / BODY_BYTES;
    let mut cluster = filled(count, None).await?;
    let export = cluster.driver().await?.client().export_sessions().await?;
    drain_across_failures(&mut cluster, count).await?;
    let driver = cluster.driver().await?;
    assert!(driver.client().delete_session("first").await?);
    assert_eq!(driver.client().delete_retained("retained/#").await?, count);
    assert_eq!(driver.client().import_sessions(&export).await?, count + 1);
    drain_session(&mut cluster, 1, "first", count).await?;
    receive_all(subscriber(&mut cluster, 2, "retained/#").await?, "retained", count).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes 12 GiB; ./test.sh --full runs it"]
async fn three_gibibytes_arrive_and_one_old_message_does_not_keep_their_disk_space() -> Result<()> {
    let count = 1024 * MIB / BODY_BYTES;
    let mut cluster = filled(count, None).await?;
    drain_across_failures(&mut cluster, count).await?;
    disks_shrink_to(&mut cluster, 2600 * MIB).await?;
    receive_all(subscriber(&mut cluster, 2, "retained/#").await?, "retained", count).await?;
    cluster.driver().await?.client().delete_retained("retained/#").await?;
    disks_shrink_to(&mut cluster, EMPTY_JOURNAL_BYTES_MAX).await?;
    let driver = cluster.driver().await?;
    eventually("the last trim", TIMEOUT, async || {
        let counts = driver.client().describe(QUEUE).await?.counts;
        ensure!(counts.expired >= 3 * count, "{counts:?}");
        Ok(())
    })
    .await?;
    assert_eq!(subscriber(&mut cluster, 3, "oldest").await?.receive().await?.payload, "kept");
    Ok(())
}

/// Without `BELLWETHER_OLD_BIN`, both versions are the binary under test.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the previous release; ./test.sh --full runs it"]
async fn rolling_upgrade_keeps_every_waiting_and_retained_message() -> Result<()> {
    let count = 4 * MIB / BODY_BYTES;
    let mut cluster = filled(count, binary::older()?).await?;
    for id in 1..=3 {
        cluster.broker(id).kill()?;
        cluster.broker(id).options().binary = None;
        cluster.broker(id).start()?;
        cluster.broker(id).ready().await?;
        cluster.whole(&[QUEUE]).await?;
        // The session moves between the versions, which must agree on its sequence numbers.
        for broker in 1..=3 {
            let mut roamer = open(&mut cluster, broker, &Connect::persistent("roamer")).await?;
            roamer.subscribe("retained/#", 2).await?;
            receive_all(roamer, "retained", count).await?;
        }
    }
    cluster.driver().await?.client().finalize_upgrade().await?;
    drain_across_failures(&mut cluster, count).await
}

fn message(kind: &str, number: u64) -> Publish {
    let body = number.to_be_bytes().repeat(BODY_BYTES as usize / size_of::<u64>());
    let message = Publish::new(&format!("{kind}/{number:06}"), body, 1);
    if kind == "retained" { message.retained() } else { message }
}

/// A cluster with `count` messages of each kind, which alternate in its log.
async fn filled(count: u64, binary: Option<PathBuf>) -> Result<Cluster> {
    let mut setup = setup();
    setup.options.binary = binary;
    setup.options.arguments.extend(["--memory-limit", "256MiB"].map(str::to_owned));
    let mut cluster = Cluster::start_with(setup).await?;
    for name in ["first", "second"] {
        let mut device = open(&mut cluster, 1, &Connect::persistent(name)).await?;
        device.subscribe(&format!("{name}/#"), 1).await?;
        device.disconnect().await?;
    }
    cluster.whole(&[QUEUE]).await?;
    let mut writer = client(&mut cluster, 2).await?;
    writer.publish(Publish::new("oldest", "kept", 1).retained()).await?;
    let mut unacknowledged = Vec::new();
    for number in 0..count {
        for kind in KINDS {
            let id = writer.next_id();
            writer.send(&Publish { id, ..message(kind, number) });
            unacknowledged.push(id);
        }
        if unacknowledged.len() as u64 >= IN_FLIGHT || number + 1 == count {
            for id in unacknowledged.drain(..) {
                writer.expect_ack(Ack::Puback, id).await?;
            }
        }
    }
    check_memory(&mut cluster)?;
    cluster.whole(&[QUEUE]).await?;
    Ok(cluster)
}

async fn drain_across_failures(cluster: &mut Cluster, count: u64) -> Result<()> {
    let leader = cluster.leader_of(QUEUE).await?;
    cluster.broker(leader).kill()?;
    drain_session(cluster, leader % 3 + 1, "first", count).await?;
    cluster.broker(leader).start()?;
    cluster.whole(&[QUEUE]).await?;
    cluster.kill_all()?;
    cluster.start_brokers().await?;
    cluster.whole(&[QUEUE]).await?;
    drain_session(cluster, leader, "second", count).await?;
    receive_all(subscriber(cluster, 1, "retained/#").await?, "retained", count).await?;
    check_memory(cluster)
}

async fn drain_session(cluster: &mut Cluster, broker: u32, name: &str, count: u64) -> Result<()> {
    receive_all(open(cluster, broker, &Connect::persistent(name)).await?, name, count).await
}

async fn receive_all(mut reader: Connection, kind: &str, count: u64) -> Result<()> {
    for number in 0..count {
        let got = reader.receive().await?;
        let sent = message(kind, number);
        assert_eq!(got.topic, sent.topic);
        assert!(got.payload == sent.payload, "{}", sent.topic);
    }
    // Its answer shows that the acknowledgements are committed.
    reader.unsubscribe(&format!("{kind}/#")).await
}

fn check_memory(cluster: &mut Cluster) -> Result<()> {
    for broker in 1..=3 {
        let resident = cluster.broker(broker).resident_bytes()? / MIB;
        println!("broker {broker} has {resident} MiB in memory");
        assert!(resident < 256);
    }
    Ok(())
}

async fn disks_shrink_to(cluster: &mut Cluster, bytes_max: u64) -> Result<()> {
    for id in 1..=3 {
        let broker = &*cluster.broker(id);
        eventually("free disk space", TIMEOUT, async || {
            let bytes = broker.disk_bytes()?;
            ensure!(bytes <= bytes_max, "broker {id} has {} MiB on disk", bytes / MIB);
            Ok(())
        })
        .await?;
    }
    Ok(())
}
