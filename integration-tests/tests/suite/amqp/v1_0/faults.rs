//! Failed leaders and bad frames.

use anyhow::Result;
use bellwether_amqp10::{DeliveryState, Map, Modified, Value, condition};
use bellwether_integration_tests::amqp10::{Connection, Event, message};
use bellwether_integration_tests::cluster::Cluster;
use serde_json::json;

use super::{bodies, fill, map, refusal};
use crate::amqp::{declare, start};

/// G1, G3 and G6: credit, held messages, counts and annotations all outlast the leader.
#[tokio::test(flavor = "multi_thread")]
async fn links_do_not_notice_a_killed_leader() -> Result<()> {
    let mut cluster = start().await?;
    let (leader, follower) = declare(&mut cluster, "orders").await?;
    let mut client = Connection::open(&cluster.broker(follower).amqp_endpoint()).await?;
    fill(&mut client, "orders", &["accepted", "held"]).await?;
    let sender = client.sender("orders").await?;
    let consumer = client.receiver("orders", 4).await?;
    let accepted = client.receive(consumer).await?;
    let failed = client.receive(consumer).await?;
    let message_annotations = Map::of_symbols([("x-opt-why", Value::symbol("busy"))]);
    let modified =
        Modified { delivery_failed: true, undeliverable_here: false, message_annotations };
    client.settle(failed.id, DeliveryState::Modified(modified));
    let held = client.receive(consumer).await?;

    cluster.broker(leader).kill()?;
    for body in ["last credit", "no credit"] {
        assert_eq!(client.publish(sender, &message(body).encode()).await?, DeliveryState::Accepted);
    }
    assert_eq!(client.receive(consumer).await?.body(), b"last credit");
    let other = client.receiver("orders", 0).await?;
    assert_eq!(bodies(&client.drain(other, 9).await?), ["no credit"]);

    client.settle(accepted.id, DeliveryState::Accepted);
    client.settle(held.id, DeliveryState::Released);
    client.detach(consumer).await?;
    let requeued = client.drain(other, 9).await?;
    assert_eq!(bodies(&requeued), ["held", "last credit"]);
    let metadata = &requeued[0].message.metadata;
    assert_eq!(metadata.header.delivery_count, 1);
    assert_eq!(metadata.annotations.get("x-opt-why"), Some(&Value::symbol("busy")));
    client.close().await
}

/// G1: nothing is accepted without `min_isr` replicas. An exclusive queue needs no other broker.
#[tokio::test(flavor = "multi_thread")]
async fn a_queue_that_cannot_commit_stalls_only_its_own_link() -> Result<()> {
    let mut cluster = start().await?;
    let (leader, _) = declare(&mut cluster, "blocked").await?;
    let mut client = Connection::open(&cluster.broker(leader).amqp_endpoint()).await?;
    let exclusive = map(&json!({"exclusive": true}));
    assert_eq!(client.manage("PUT", "/queues/local", exclusive).await?.0, 201);
    let blocked = client.sender("/queues/blocked").await?;
    let leaving = client.sender("/queues/blocked").await?;
    let local = client.receiver("/queues/local", 1).await?;
    let followers = (1..=3).filter(|broker| *broker != leader);
    for follower in followers.clone() {
        cluster.broker(follower).pause()?;
    }
    let waiting = client.transfer(blocked, &message("waits").encode());
    client.transfer(leaving, &message("in doubt").encode());
    client.send_detach(leaving);
    fill(&mut client, "/queues/local", &["overtakes"]).await?;
    assert_eq!(client.receive(local).await?.body(), b"overtakes");
    client.detach(leaving).await?;
    assert!(!client.backlog().any(|event| matches!(event, Event::Disposition(_))));

    for follower in followers {
        cluster.broker(follower).resume()?;
    }
    assert_eq!(client.outcome(blocked, waiting).await?, DeliveryState::Accepted);
    Ok(())
}

pub async fn a_bad_frame_closes_only_its_connection(cluster: &mut Cluster) -> Result<()> {
    let endpoint = cluster.broker(1).amqp_endpoint();
    let mut bystander = Connection::open(&endpoint).await?;
    let oversized = &b"\x7f\xff\xff\xff\x02\0\0\0"[..];
    let truncated_list = &b"\0\0\0\x10\x02\0\0\0\0\x53\x11\xd0\x7f\xff\xff\xf0"[..];
    for (frame, expected) in
        [(oversized, condition::FRAMING_ERROR), (truncated_list, condition::DECODE_ERROR)]
    {
        let mut client = Connection::open(&endpoint).await?;
        client.transport().output().extend_from_slice(frame);
        assert_eq!(refusal(client.wait_for(|_| Some(())).await), expected);
    }
    fill(&mut bystander, "bystander", &["m"]).await
}
