//! A topic log's commands on a full disk (guarantee G10).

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

/// Publishes almost 1 MiB with an empty routing key.
async fn refusal(
    world: &mut World,
    queue: QueueId,
    exchange: &str,
) -> Option<(ErrorCode, Outcome)> {
    let origin = Arc::new(OutcomeRecorder::default());
    world.shard.handle_input(ShardInput::Publish(vec![QueuePublish {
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
        messages: MessageBlock::from_messages([(None, Bytes::from(vec![0; MIB - 1024]))]),
        created_at: Instant::now(),
        sender: None,
        ids: None,
    }]));
    world.shard.end_turn();
    world.until(|_| origin.has_heard()).await;
    origin.sent().pop().unwrap().1
}
