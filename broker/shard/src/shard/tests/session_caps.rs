//! A topic log's answers for full MQTT sessions (guarantee G20).

use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Offset, Seq, SeqRange};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::topic_log;
use bytes::Bytes;
use parking_lot::Mutex;

use super::*;
use crate::shard::full_sessions::{Content, SessionPort};
use crate::shard::input::{PublishOrigin, QueuePublish};

/// Refuses the messages whose body is `full`.
pub(super) struct SessionsByBody;

impl SessionPort for SessionsByBody {
    fn decide(&self, _: QueueId, contents: &[Content], _: Offset) -> Option<Vec<bool>> {
        Some(contents.iter().map(|content| content.body == "full").collect())
    }

    fn check_after_commit(&self, _: &mut QueuePublish, _: bool) {
        panic!("the leader knows every answer of its term");
    }
}

#[derive(Default)]
struct Answer {
    refused: Mutex<Vec<SeqRange>>,
    result: Mutex<Option<Result<(), ErrorCode>>>,
}

impl PublishOrigin for Answer {
    fn outcomes(&self, mut outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        *self.result.lock() = outcomes.pop().map(|(_, result)| result.map_err(|it| it.code));
    }

    fn duplicates(&self, _: u64, ranges: Vec<SeqRange>) {
        *self.refused.lock() = ranges;
    }
}

#[tokio::test]
async fn leader_stores_every_message_and_refuses_the_same_ones_in_a_resend() {
    let mut world = World::with(|config| config.segment_bytes = 8 * 1024 * 1024);
    let log = topic_log::id(1);
    world.reads_of(log, state(Some(1), &[1]), 0);
    world.until(|it| it.shard.queues[&log].log().replica().serving_epoch().is_some()).await;
    // The large body needs a record of its own.
    let large = "x".repeat(200 * 1024);
    let second_refused = (Err(ErrorCode::Rerouted), vec![SeqRange { first: Seq(2), last: Seq(2) }]);
    for _ in 0..2 {
        assert_eq!(send(&mut world, log, 1, &["a", "full", &large, "b"]).await, second_refused);
    }
    assert_eq!(send(&mut world, log, 4, &["b"]).await, (Ok(()), vec![]));
    assert_eq!(send(&mut world, log, 5, &["c"]).await, (Ok(()), vec![]));
    assert_eq!(world.shard.queues[&log].log().machine().stream_offsets().count(), 5);
}

async fn send(
    world: &mut World,
    log: QueueId,
    first: u64,
    bodies: &[&str],
) -> (Result<(), ErrorCode>, Vec<SeqRange>) {
    let answer = Arc::new(Answer::default());
    let messages = bodies.iter().map(|body| (None, Bytes::copy_from_slice(body.as_bytes())));
    let publish = QueuePublish {
        queue: log,
        token: 1,
        origin: answer.clone(),
        producer: Some("sensor".parse().unwrap()),
        previous: Seq(0),
        chained: false,
        first: Seq(first),
        resent: false,
        age_ms: None,
        may_be_rerouted: false,
        exchange: topic_log::exchange_name(),
        routing_key: "alarms".parse().unwrap(),
        messages: MessageBlock::from_messages(messages),
        created_at: Instant::now(),
        sender: Some(Sender::refusable(None)),
        ids: None,
    };
    world.shard.handle_input(ShardInput::Publish(vec![publish]));
    world.shard.end_turn();
    world.until(|_| answer.result.lock().is_some()).await;
    let result = answer.result.lock().unwrap();
    let refused = answer.refused.lock().clone();
    (result, refused)
}
