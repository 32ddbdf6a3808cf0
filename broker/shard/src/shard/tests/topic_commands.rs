//! A topic log's commands on a full disk, and its messages in a full virtual host (guarantee G10).

use bellwether_journal::DiskLevel;
use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::topic_log;
use bytes::Bytes;

use super::isolation::OutcomeRecorder;
use super::*;
use crate::shard::input::QueuePublish;

const MIB: usize = 1024 * 1024;

#[tokio::test]
async fn full_disk_takes_64_mib_of_commands_and_no_message() {
    let mut world = World::with(|config| {
        config.segment_bytes = 8 * MIB as u64;
        config.disk_low_bytes = u64::MAX;
    });
    let log = topic_log::id(1);
    for queue in [QUEUE, log] {
        world.reads_of(queue, state(Some(1), &[1]), 0);
        world.until(|it| it.shard.queues[&queue].log().replica().serving_epoch().is_some()).await;
    }
    world.until(|world| world.shard.context.logs.disk_level() != DiskLevel::Ok).await;
    let full = Some((ErrorCode::DiskFull, Outcome::NotDone));
    assert_eq!(refusal(&mut world, QUEUE, "").await, full);
    assert_eq!(refusal(&mut world, log, topic_log::EXCHANGE).await, full);
    for _ in 0..64 {
        assert_eq!(refusal(&mut world, log, "").await, None);
    }
    assert_eq!(refusal(&mut world, log, "").await, full);
}

#[tokio::test]
async fn message_behind_an_empty_one_does_not_share_its_exemption() {
    let (mut world, log) = (World::with(|_| {}), topic_log::id(1));
    world.reads_of(log, state(Some(1), &[1]), 0);
    world.until(|it| it.shard.queues[&log].log().replica().serving_epoch().is_some()).await;
    let host = world.shard.queues[&log].log().definition().virtual_host.clone();
    world.shard.context.environment.metrics.limits.set_full_hosts([(host, (2, 1))].into());
    let origin = Arc::new(OutcomeRecorder::default());
    let publishes = [(2, 0), (3, 10)].map(|(number, bytes)| QueuePublish {
        token: number,
        producer: Some("sensor".parse().unwrap()),
        first: Seq(number),
        ..publish(&origin, log, topic_log::EXCHANGE, bytes)
    });
    world.shard.handle_input(ShardInput::Publish(publishes.into()));
    world.shard.end_turn();
    let mut outcomes = Vec::new();
    while outcomes.len() < 2 {
        world.until(|_| origin.has_heard()).await;
        outcomes.extend(origin.sent());
    }
    outcomes.sort_by_key(|(token, _)| *token);
    assert_eq!(outcomes, [(2, None), (3, Some((ErrorCode::QueueFull, Outcome::NotDone)))]);
}

/// Publishes almost 1 MiB.
async fn refusal(
    world: &mut World,
    queue: QueueId,
    exchange: &str,
) -> Option<(ErrorCode, Outcome)> {
    let origin = Arc::new(OutcomeRecorder::default());
    let publish = publish(&origin, queue, exchange, MIB - 1024);
    world.shard.handle_input(ShardInput::Publish(vec![publish]));
    world.shard.end_turn();
    world.until(|_| origin.has_heard()).await;
    origin.sent().pop().unwrap().1
}

/// One message with an empty routing key.
fn publish(
    origin: &Arc<OutcomeRecorder>,
    queue: QueueId,
    exchange: &str,
    bytes: usize,
) -> QueuePublish {
    QueuePublish {
        queue,
        token: 1,
        origin: origin.clone(),
        producer: None,
        previous: Seq(0),
        chained: false,
        first: Seq(1),
        resent: false,
        age_ms: None,
        may_be_rerouted: false,
        exchange: exchange.parse().unwrap(),
        routing_key: "".parse().unwrap(),
        messages: MessageBlock::from_messages([(None, Bytes::from(vec![0; bytes]))]),
        created_at: Instant::now(),
        sender: None,
        ids: None,
    }
}
