//! Coalescing: publishes that arrive together share a record, and each gets the outcome that it
//! would have had alone.

use bellwether_journal::ReadResult;
use bellwether_log::Record;
use bellwether_protocol::client::Overflow;
use bellwether_protocol::ids::{Offset, Seq};
use bellwether_protocol::message::{MessageBlock, Properties};
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};

use super::super::input::QueuePublish;
use super::deduplication::Outcomes;
use super::*;

/// A publish of one message whose body, token and sequence number are `number`.
pub(super) fn message(number: u8) -> QueuePublish {
    QueuePublish {
        queue: QUEUE,
        token: number.into(),
        origin: Arc::new(Outcomes::default()),
        producer: Some(ProducerName::new("shop").unwrap()),
        previous: Seq(0),
        chained: false,
        first: Seq(number.into()),
        resent: false,
        may_be_rerouted: false,
        created_at: Instant::now(),
        age_ms: None,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("orders").unwrap(),
        messages: MessageBlock::from_messages([(None, vec![number].into())]),
        sender: None,
        ids: None,
    }
}

pub(super) async fn leader(limits: QueueLimits) -> World {
    let mut world = World::with(|journal| journal.segment_bytes = 1 << 20);
    world.limits = limits;
    world.reads(state(Some(1), &[1]), 0);
    world.serves().await;
    world
}

impl World {
    /// Submits `all` in one turn, waits for every outcome, and returns the rejected tokens.
    pub(super) async fn publish_for_rejections<const N: usize>(
        &mut self,
        all: [QueuePublish; N],
    ) -> Vec<(u64, ErrorCode)> {
        let heard = Arc::new(Outcomes::default());
        let all = all.map(|publish| QueuePublish { origin: heard.clone(), ..publish });
        self.shard.handle_input(ShardInput::Publish(all.into()));
        self.shard.end_turn();
        let is_confirmed = heard.0.lock().iter().any(|(_, said)| said.is_ok());
        assert!(!is_confirmed, "nothing should be confirmed before it is durable");
        self.until(|_| heard.0.lock().len() == N).await;
        let heard = std::mem::take(&mut *heard.0.lock());
        heard.into_iter().filter_map(|(token, said)| Some((token, said.err()?.code))).collect()
    }

    /// The messages in the log, record by record.
    pub(super) fn numbers_by_record(&self) -> Vec<Vec<u8>> {
        let ReadResult::Ready(batches) = self.shard.context.logs.read(QUEUE, Offset(0), usize::MAX)
        else {
            panic!("the log is not in memory");
        };
        let numbers = batches.iter().filter_map(|batch| match batch.record().unwrap() {
            Record::Enqueue(enqueue) => {
                Some(enqueue.messages.iter().map(|it| it.body[0]).collect())
            }
            _ => None,
        });
        numbers.collect()
    }
}

/// If numbered from 10, the record would end at 12, and retries of 20 and 30 would be stored again
/// (guarantee G7).
#[tokio::test]
async fn sequence_numbers_with_gaps_share_a_record_and_retries_are_deduplicated() {
    let mut world = leader(QueueLimits::default()).await;
    assert_eq!(world.publish_for_rejections([10, 20, 30].map(message)).await, []);
    let other = QueuePublish { producer: None, ..message(2) };
    assert_eq!(
        world
            .publish_for_rejections([other, message(20), message(30), message(31), message(40)])
            .await,
        []
    );
    assert_eq!(world.numbers_by_record(), [vec![10, 20, 30], vec![2], vec![31, 40]]);
}

#[tokio::test]
async fn a_retry_that_comes_right_behind_its_original_is_stored_once() {
    let mut world = leader(QueueLimits::default()).await;
    assert_eq!(world.publish_for_rejections([10, 20, 20, 10, 30].map(message)).await, []);
    assert_eq!(world.numbers_by_record(), [vec![10, 20], vec![30]]);
}

/// Message 20 was rejected on its way here. If 30 were stored, a retry of 20 would be confirmed but
/// stored nowhere (guarantee G1).
#[tokio::test]
async fn out_of_sequence_publish_is_not_coalesced_with_an_earlier_one() {
    let mut world = leader(QueueLimits::default()).await;
    let overtakes = QueuePublish { chained: true, previous: Seq(20), ..message(30) };
    assert_eq!(
        world.publish_for_rejections([message(10), overtakes]).await,
        [(30, ErrorCode::OutOfSequence)]
    );
    assert_eq!(world.numbers_by_record(), [[10]]);
}

#[tokio::test]
async fn incompatible_publishes_get_separate_records() {
    let mut expiring = MessageBlock::builder();
    expiring.push_with_properties(None, &[20], Properties { ttl_ms: Some(3_600_000), priority: 0 });
    let long = MessageBlock::from_messages([(None, vec![20; 64 * 1024].into())]);
    for other in [
        QueuePublish { producer: Some(ProducerName::new("bank").unwrap()), ..message(20) },
        QueuePublish { exchange: ExchangeName::new("events").unwrap(), ..message(20) },
        QueuePublish { messages: expiring.finish(), ..message(20) },
        QueuePublish { messages: long, ..message(20) },
    ] {
        let mut world = leader(QueueLimits::default()).await;
        assert_eq!(
            world.publish_for_rejections([message(1), message(10), other, message(30)]).await,
            []
        );
        assert_eq!(world.numbers_by_record(), [[1], [10], [20], [30]]);
    }
}

#[tokio::test]
async fn coalescing_does_not_bypass_publish_checks() {
    let mut world = leader(QueueLimits::default()).await;
    let elsewhere = QueuePublish { queue: QueueId(Uuid::from_u128(8)), ..message(20) };
    let endless = QueuePublish { first: Seq(u64::MAX), ..message(40) };
    let refused =
        world.publish_for_rejections([message(10), elsewhere, message(30), endless]).await;
    assert_eq!(refused, [(20, ErrorCode::NotLeader), (40, ErrorCode::InvalidOption)]);

    let overflow = Overflow::RejectPublish;
    let mut world =
        leader(QueueLimits { max_length: Some(2), overflow, ..Default::default() }).await;
    assert_eq!(
        world.publish_for_rejections([10, 20, 30].map(message)).await,
        [(30, ErrorCode::QueueFull)]
    );
}
