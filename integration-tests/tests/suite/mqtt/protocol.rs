//! The standard's rules for a server. The scenarios share a cluster, and each has its own topics.

use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_amqp::{BasicProperties, Field, Table};
use bellwether_integration_tests::amqp::{self, Route, Transport};
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::mqtt::{Ack, Connect, Packet, Publish};

use super::{client, open, refused, start, subscriber, with_will};

#[tokio::test(flavor = "multi_thread")]
async fn brokers_follow_the_standard() -> Result<()> {
    let cluster = &mut start().await?;
    packets_count_although_the_socket_closes_behind_them(cluster).await.context("early close")?;
    every_abnormal_end_has_a_reason_and_publishes_the_will(cluster).await.context("wills")?;
    a_refused_message_is_never_acknowledged(cluster).await.context("refusals")?;
    mixed_qos_keeps_its_order_and_repeats_count_once(cluster).await.context("order")?;
    a_publisher_that_never_waits_is_slowed_but_loses_nothing(cluster).await.context("burst")?;
    deliveries_stay_within_the_clients_limits(cluster).await.context("limits")?;
    a_busy_connection_learns_of_its_takeover(cluster).await.context("busy takeover")?;
    a_disconnect_discards_the_will_at_once(cluster).await.context("quick return")?;
    an_early_pubrec_causes_no_second_copy(cluster).await.context("early PUBREC")?;
    an_invalid_connect_gets_the_smallest_connack(cluster).await.context("invalid CONNECT")?;
    keys_that_are_not_topics_are_skipped(cluster).await.context("routing keys")
}

pub(super) async fn over_amqp(cluster: &mut Cluster) -> Result<amqp::Connection> {
    let mut connection = amqp::Connection::open(&cluster.broker(3).amqp_endpoint()).await?;
    connection.select_confirms().await?;
    Ok(connection)
}

async fn packets_count_although_the_socket_closes_behind_them(cluster: &mut Cluster) -> Result<()> {
    let mut reader = subscriber(cluster, 1, "hasty").await?;
    let endpoint = cluster.broker(2).mqtt_endpoint();
    for (last, follows) in [(&b"\xe0\0"[..], None), (b"", Some("will"))] {
        let mut transport = Transport::connect(&endpoint.address).await?;
        // A shared client id could take over the first session before its DISCONNECT is handled.
        with_will(Connect::clean(""), "hasty", "will").encode(&endpoint, transport.output());
        // The PUBLISH waits for this SUBSCRIBE, which waits for a commit.
        transport.output().extend_from_slice(b"\x82\x06\0\x01\0\x01x\0");
        Publish::new("hasty", "data", 0).encode(false, transport.output());
        transport.output().extend_from_slice(last);
        transport.flush().await?;
        drop(transport);
        for payload in ["data"].into_iter().chain(follows) {
            assert_eq!(reader.receive().await?.payload, payload);
        }
    }
    Ok(())
}

async fn every_abnormal_end_has_a_reason_and_publishes_the_will(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut watcher = subscriber(cluster, 1, "will").await?;
    let device = |payload| with_will(Connect::clean("device").v5(0), "will", payload);
    for (what, keep_alive_seconds, bytes, reason) in [
        ("malformed", 0, &b"\xc1\0"[..], Some(0x81)),
        ("oversized", 0, b"\x30\xff\xff\xff\x7f", Some(0x95)),
        ("alias 0", 0, b"\x30\x07\0\x01a\x03\x23\0\0", Some(0x94)),
        ("late session expiry", 0, b"\xe0\x07\0\x05\x11\0\0\0\x01", Some(0x82)),
        ("asked for", 0, b"\xe0\x01\x04", None),
        ("silent", 1, b"", Some(0x8d)),
    ] {
        let mut device = open(cluster, 2, &Connect { keep_alive_seconds, ..device(what) }).await?;
        device.transport().output().extend_from_slice(bytes);
        assert_eq!(device.closed().await?, reason, "{what}");
        assert_eq!(watcher.receive().await?.payload, what);
    }
    let old = open(cluster, 2, &device("taken over")).await?;
    let _new = open(cluster, 3, &Connect::clean("device")).await?;
    assert_eq!(old.closed().await?, Some(0x8e));
    assert_eq!(watcher.receive().await?.payload, "taken over");
    Ok(())
}

/// G1, and MQTT-4.3.3-9: a refused packet id is free again.
async fn a_refused_message_is_never_acknowledged(cluster: &mut Cluster) -> Result<()> {
    let mut queues = over_amqp(cluster).await?;
    let limit = [("x-max-length", Field::I64(1)), ("x-overflow", Field::text("reject-publish"))];
    queues.declare_queue("full", limit.into_iter().collect()).await?;
    queues.bind("amq.topic", "full", "full").await?;
    let mut reader = subscriber(cluster, 1, "free").await?;
    let mut writer = open(cluster, 2, &Connect::persistent("refused").v5(60)).await?;
    writer.publish(Publish::new("full", "fits", 1)).await?;
    assert_eq!(refused(writer.publish(Publish::new("full", "", 1)).await), 0x97);
    for dup in [false, true] {
        writer.send(&Publish { id: 9, dup, ..Publish::new("full", "", 2) });
    }
    for _ in 0..2 {
        assert_eq!(refused(writer.expect_ack(Ack::Pubrec, 9).await), 0x97);
    }
    writer.send(&Publish { id: 9, ..Publish::new("free", "new", 2) });
    writer.expect_ack(Ack::Pubrec, 9).await?;
    assert_eq!(reader.receive().await?.payload, "new");
    writer.send_ack(Ack::Pubrel, 10);
    assert_eq!(refused(writer.expect_ack(Ack::Pubcomp, 10).await), 0x92);

    let mut old = open(cluster, 2, &Connect::clean("")).await?;
    old.send(&Publish { id: 1, ..Publish::new("full", "", 1) });
    // MQTT 3 has no refusal, so its message waits for the queue.
    old.ping().await?;
    assert_eq!(refused(writer.publish(Publish::new("full", "", 1)).await), 0x97);
    old.transport().output().extend_from_slice(b"\xc0\0");
    assert_eq!(old.packet().await?, Packet::Pingresp);
    Ok(())
}

async fn mixed_qos_keeps_its_order_and_repeats_count_once(cluster: &mut Cluster) -> Result<()> {
    let mut queues = over_amqp(cluster).await?;
    queues.declare_queue("mixed", Table::default()).await?;
    queues.bind("amq.topic", "mixed", "mixed.*").await?;
    let mut reader = subscriber(cluster, 1, "mixed/+").await?;
    let qos_of = |id: u16| [0_u8, 2, 2, 1][usize::from(id % 4)];
    for connect in [Connect::clean("mixed"), Connect::persistent("mixed")] {
        let mut writer = open(cluster, 2, &connect).await?;
        let mut answers = Vec::new();
        for id in 0..12 {
            // QoS 2 messages are sent twice.
            for _ in 0..qos_of(id).max(1) {
                writer.send(&Publish { id, ..Publish::new("mixed/a", id.to_string(), qos_of(id)) });
                let step = [None, Some(Ack::Puback), Some(Ack::Pubrec)][usize::from(qos_of(id))];
                answers.extend(step.map(|step| Packet::Ack { step, id, reason: 0 }));
            }
        }
        for answer in answers {
            assert_eq!(writer.packet().await?, answer);
        }
        for id in 0..12 {
            let message = reader.receive().await?;
            assert_eq!((message.payload, message.qos), (id.to_string().into(), qos_of(id)));
            assert_eq!(queues.get("mixed").await?.context("no message")?.body, id.to_string());
        }
    }
    Ok(())
}

/// The burst exceeds the limits on owed answers, staged bytes and waiting requests.
async fn a_publisher_that_never_waits_is_slowed_but_loses_nothing(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut reader = client(cluster, 1).await?;
    reader.subscribe("burst", 0).await?;
    let mut writer = open(cluster, 2, &Connect::persistent("burst")).await?;
    let burst = (1..=6000_u16).map(|id| {
        let (repeats, qos) = if id <= 8 { (150_000, 2) } else { (1, 1) };
        Publish { id, ..Publish::new("burst", id.to_be_bytes().repeat(repeats), qos) }
    });
    burst.clone().for_each(|message| writer.send(&message));
    for Publish { id, qos, payload, .. } in burst {
        writer.expect_ack(if qos == 2 { Ack::Pubrec } else { Ack::Puback }, id).await?;
        assert!(reader.receive().await?.payload == payload, "message {id} differs");
    }
    Ok(())
}

async fn deliveries_stay_within_the_clients_limits(cluster: &mut Cluster) -> Result<()> {
    let mut connect = Connect::persistent("small").v5(60);
    // Receive Maximum 1 and Maximum Packet Size 64.
    connect.properties.extend(b"\x21\0\x01\x27\0\0\0\x40");
    let mut reader = open(cluster, 1, &connect).await?;
    reader.subscribe("small", 2).await?;
    let mut writer = client(cluster, 2).await?;
    for payload in ["x".repeat(64), "a".into(), "b".into()] {
        writer.publish(Publish::new("small", payload, 2)).await?;
    }
    let first = reader.message().await?;
    assert_eq!(first.payload, "a");
    reader.send_ack(Ack::Pubrec, first.id);
    assert_eq!(reader.packet().await?, Packet::Ack { step: Ack::Pubrel, id: first.id, reason: 0 });
    reader.send_ack(Ack::Pubcomp, first.id);
    assert_eq!(reader.receive().await?.payload, "b");
    Ok(())
}

/// MQTT 5 UNSUBSCRIBEs, each of which waits for a commit of its own.
fn slow_requests(count: u8) -> Vec<u8> {
    (1..=count).flat_map(|id| [0xa2, 6, 0, id, 0, 0, 1, b'x']).collect()
}

/// MQTT-3.1.4-3
async fn a_busy_connection_learns_of_its_takeover(cluster: &mut Cluster) -> Result<()> {
    let connect = Connect::clean("busy").v5(0);
    for _ in 0..5 {
        let mut old = open(cluster, 2, &connect).await?;
        old.transport().output().extend(slow_requests(200));
        old.ping().await?;
        let _new = open(cluster, 2, &connect).await?;
        assert_eq!(old.closed().await?, Some(0x8e));
    }
    Ok(())
}

/// MQTT-3.14.4-3
async fn a_disconnect_discards_the_will_at_once(cluster: &mut Cluster) -> Result<()> {
    let mut watcher = subscriber(cluster, 1, "polite").await?;
    let connect = with_will(Connect::clean("polite").v5(0), "polite", "will");
    let mut old = open(cluster, 2, &connect).await?;
    // These fit in one read, so the first answer shows that the broker has the DISCONNECT.
    old.transport().output().extend([slow_requests(15), vec![0xe0, 0]].concat());
    assert_eq!(old.packet().await?, Packet::Unsuback { id: 1 });
    let mut new = open(cluster, 2, &connect).await?;
    new.publish(Publish::new("polite", "back", 1)).await?;
    assert_eq!(watcher.receive().await?.payload, "back");
    Ok(())
}

/// G20 and MQTT-4.3.3-6: after a PUBREL, the client would take the resend for a new message.
async fn an_early_pubrec_causes_no_second_copy(cluster: &mut Cluster) -> Result<()> {
    let mut connect = Connect::persistent("early").v5(60);
    let mut old = open(cluster, 1, &connect).await?;
    old.subscribe("early", 2).await?;
    for qos in [1, 2] {
        old.publish(Publish::new("early", "", qos)).await?;
    }
    let (first, second) = (old.message().await?, old.message().await?);
    // Receive Maximum 1 holds back the second resend.
    connect.properties.extend(b"\x21\0\x01");
    let mut new = open(cluster, 2, &connect).await?;
    new.send_ack(Ack::Pubrec, second.id);
    for sent in [first, second] {
        assert_eq!(new.receive().await?, Publish { dup: true, ..sent });
    }
    Ok(())
}

/// MQTT-3.2.2-19
async fn an_invalid_connect_gets_the_smallest_connack(cluster: &mut Cluster) -> Result<()> {
    let mut connect = with_will(Connect::clean("").v5(0), "#", "");
    // Maximum Packet Size 16.
    connect.properties.extend(b"\x27\0\0\0\x10");
    let endpoint = cluster.broker(1).mqtt_endpoint();
    let mut transport = Transport::connect(&endpoint.address).await?;
    connect.encode(&endpoint, transport.output());
    let answer = tokio::time::timeout(Duration::from_secs(70), transport.read_to_end()).await??;
    assert_eq!(answer[..], *b"\x20\x03\0\x90\0");
    Ok(())
}

/// MQTT-3.3.2-2: a wildcard in a topic would make every subscriber disconnect.
async fn keys_that_are_not_topics_are_skipped(cluster: &mut Cluster) -> Result<()> {
    let mut reader = subscriber(cluster, 1, "keys/#").await?;
    let mut writer = over_amqp(cluster).await?;
    for key in ["keys.#", "keys.c++", "keys.valid"] {
        let route = Route::new("amq.topic", key);
        writer.publish_confirmed(&route, &BasicProperties::default(), b"").await?;
    }
    assert_eq!(reader.receive().await?.topic, "keys/valid");
    Ok(())
}
