//! Sessions, retained messages and wills when brokers die.

use std::time::Duration;

use anyhow::Result;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::mqtt::{Ack, Connect, Publish};
use bellwether_protocol::topic_log::QUEUE;

use super::{client, open, setup, start, subscriber, with_will};

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_other_brokers_stay_connected_and_a_session_resumes_elsewhere() -> Result<()> {
    let mut cluster = start().await?;
    client(&mut cluster, 1).await?.disconnect().await?;
    cluster.whole(&[QUEUE]).await?;
    let leader = cluster.leader_of(QUEUE).await?;
    let (second, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let device = with_will(Connect::persistent("device"), "status", "offline");
    let mut lost = open(&mut cluster, leader, &device).await?;
    lost.subscribe("data", 1).await?;
    let mut reader = subscriber(&mut cluster, second, "data").await?;
    let mut watcher = subscriber(&mut cluster, second, "status").await?;
    let mut writer = client(&mut cluster, third).await?;

    for id in 1..=200 {
        writer.send(&Publish { id, ..Publish::new("data", id.to_string(), 1) });
        writer.transport().flush().await?;
        if id == 100 {
            assert_eq!(lost.message().await?.payload, "1");
            cluster.broker(leader).kill()?;
        }
    }
    for id in 1..=200 {
        writer.expect_ack(Ack::Puback, id).await?;
        assert_eq!(reader.receive().await?.payload, id.to_string());
    }
    assert_eq!(watcher.receive().await?.payload, "offline");

    let mut resumed = open(&mut cluster, third, &device).await?;
    assert!(resumed.session_present());
    for id in 1..=200 {
        let message = resumed.receive().await?;
        assert_eq!(message.payload, id.to_string());
        assert!(message.dup || id > 1);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn qos_2_flows_and_retained_messages_survive_a_crash_of_all_brokers() -> Result<()> {
    let mut cluster = start().await?;
    let mut reader = open(&mut cluster, 1, &Connect::persistent("reader")).await?;
    reader.subscribe("a/+", 2).await?;
    let mut writer = open(&mut cluster, 2, &Connect::persistent("writer")).await?;
    writer.publish(Publish::new("a/1.0", "first", 2).retained()).await?;
    let unreleased = Publish { id: 9, ..Publish::new("a/b", "second", 2) };
    writer.send(&unreleased);
    writer.expect_ack(Ack::Pubrec, 9).await?;
    let (first, second) = (reader.message().await?, reader.message().await?);
    reader.send_ack(Ack::Pubrec, first.id);
    reader.expect_ack(Ack::Pubrel, first.id).await?;

    cluster.kill_all()?;
    cluster.start_brokers().await?;
    cluster.whole(&[QUEUE]).await?;

    let mut writer = open(&mut cluster, 3, &Connect::persistent("writer")).await?;
    writer.send(&Publish { dup: true, ..unreleased });
    writer.expect_ack(Ack::Pubrec, 9).await?;
    writer.publish(Publish::new("a/b", "third", 2)).await?;
    let mut reader = open(&mut cluster, 2, &Connect::persistent("reader")).await?;
    reader.expect_ack(Ack::Pubrel, first.id).await?;
    assert_eq!(reader.receive().await?, Publish { dup: true, ..second });
    assert_eq!(reader.receive().await?.payload, "third");
    let retained = subscriber(&mut cluster, 1, "a/#").await?.receive().await?;
    assert_eq!((retained.topic.as_str(), retained.retain), ("a/1.0", true));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn member_of_a_crashed_broker_loses_its_share_before_the_session_expires() -> Result<()> {
    const FILTER: &str = "$share/billing/orders";
    let mut setup = setup();
    setup.options.session_timeout = Duration::from_secs(20);
    let session_timeout = setup.options.session_timeout;
    let mut cluster = Cluster::start_with(setup).await?;
    let mut watcher = subscriber(&mut cluster, 2, "status").await?;
    cluster.whole(&[QUEUE]).await?;
    let mut lost = open(&mut cluster, 1, &with_will(Connect::clean("a"), "status", "gone")).await?;
    lost.subscribe(FILTER, 2).await?;
    let mut worker = subscriber(&mut cluster, 3, FILTER).await?;

    cluster.broker(1).kill()?;
    assert_eq!(tokio::time::timeout(session_timeout, watcher.receive()).await??.payload, "gone");
    for number in 0..4 {
        watcher.publish(Publish::new("orders", number.to_string(), 2)).await?;
        assert_eq!(worker.receive().await?.payload, number.to_string());
    }
    Ok(())
}
