//! Seeded records for queues whose features make their state grow with their backlog.

use bellwether_journal::disk::crash::SplitMix64;
use bellwether_log::{
    Cursor, DelayedRun, Enqueue, GroupId, KeyRecord, KeyWindow, MessageAttributes,
    ProducerSequence, Record, Screening, SettleKind,
};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{CursorName, ExchangeName, ProducerName, RoutingKey};
use bytes::Bytes;

use super::follower::Follower;
use crate::names::QueueKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Plain,
    Ttls,
    ByteLimit,
    Priorities,
    Groups,
    Retries,
    Annotations,
    Cursors,
    Producers,
    Keys,
}

pub const FEATURES: [Feature; 10] = [
    Feature::Plain,
    Feature::Ttls,
    Feature::ByteLimit,
    Feature::Priorities,
    Feature::Groups,
    Feature::Retries,
    Feature::Annotations,
    Feature::Cursors,
    Feature::Producers,
    Feature::Keys,
];

/// The queue of the unrelated traffic.
pub const BUSY: QueueId = QueueId(uuid::Uuid::from_u128(100));

const DAY_MS: u64 = 86_400_000;

/// As many keys as a leader allows with segments of this size.
const WINDOW: KeyWindow =
    KeyWindow { follows_messages: true, ttl_ms: DAY_MS, departed_max: u64::MAX, keys_max: 4_096 };

impl Feature {
    pub fn queue(self) -> QueueId {
        let kind = if self == Feature::Cursors { QueueKind::Stream } else { QueueKind::Durable };
        kind.id(self as u128)
    }

    fn attributes(self, rng: &mut SplitMix64) -> Option<MessageAttributes> {
        let mut one = MessageAttributes { count: 1, ..MessageAttributes::default() };
        match self {
            Feature::Ttls => one.expires_ms = Some(DAY_MS + rng.below(DAY_MS)),
            Feature::ByteLimit => one.bytes = 1 + rng.below(1_000) as u32,
            Feature::Priorities => one.priority = 1 + rng.below(9) as u8,
            Feature::Groups => one.group = Some(GroupId(1 + rng.below(100))),
            Feature::Plain
            | Feature::Retries
            | Feature::Annotations
            | Feature::Cursors
            | Feature::Keys
            | Feature::Producers => return None,
        }
        Some(one)
    }

    /// The record that gives new messages their state, if their enqueue does not.
    fn follow_up(self, rng: &mut SplitMix64, base: Offset, count: u64) -> Option<Record> {
        let offsets = (0..count).map(|index| base.plus(index));
        match self {
            Feature::Retries => {
                let delay = |at| DelayedRun { run: single(at), until_ms: 2 + rng.below(DAY_MS) };
                Some(Record::DelayedRequeue { runs: offsets.map(delay).collect() })
            }
            Feature::Annotations => {
                let headers = Headers([("x-failed".to_owned(), HeaderValue::Bool(true))].into());
                let encoded = headers.encode().unwrap();
                Some(Record::Annotate(offsets.map(|at| (at, encoded.clone())).collect()))
            }
            Feature::Cursors => {
                let name = CursorName::new(format!("reader-of-offset-{base}").as_str()).unwrap();
                Some(Record::Cursors(vec![(name, Some(Cursor::default()))]))
            }
            Feature::Plain
            | Feature::Ttls
            | Feature::ByteLimit
            | Feature::Priorities
            | Feature::Groups
            | Feature::Keys
            | Feature::Producers => None,
        }
    }
}

impl Follower {
    /// Adds one batch of `count` tiny messages to the feature's queue.
    pub fn publish(&mut self, rng: &mut SplitMix64, feature: Feature, count: u64) {
        let mut enqueue = enqueue(count, b"event");
        enqueue.attributes = (0..count).filter_map(|_| feature.attributes(rng)).collect();
        if feature == Feature::Producers {
            let name = ProducerName::new(format!("producer-{}", rng.next_u64()).as_str()).unwrap();
            enqueue.producer = Some(ProducerSequence { name, first: Seq(1) });
        }
        if feature == Feature::Keys {
            if self.log(feature.queue()).machine().key_report().keys == 0 {
                self.commit(
                    feature.queue(),
                    &Record::Keys(KeyRecord::Window { window: WINDOW, time_ms: 1 }),
                );
            }
            let keys = (0..count).flat_map(|_| u128::from(rng.next_u64()).to_be_bytes()).collect();
            enqueue.screening = Some(Box::new(Screening { keys, ..Screening::default() }));
        }
        let base = self.commit(feature.queue(), &Record::Enqueue(enqueue));
        if let Some(record) = feature.follow_up(rng, base, count) {
            self.commit(feature.queue(), &record);
        }
    }

    /// Removes a stream's oldest message, or any message of a queue.
    pub fn consume(&mut self, rng: &mut SplitMix64, feature: Feature) {
        let retained = self.log(feature.queue()).machine().retained_set();
        let record = match feature == Feature::Cursors {
            true => Record::Trim { below: retained.first().unwrap().plus(1) },
            false => ack(retained.nth(rng.below(retained.len())).unwrap()),
        };
        self.commit(feature.queue(), &record);
    }

    /// Publishes one message and acknowledges it.
    pub fn pass_through(&mut self, queue: QueueId, body: &[u8]) {
        let offset = self.commit(queue, &Record::Enqueue(enqueue(1, body)));
        self.commit(queue, &ack(offset));
    }

    /// Passes about as much through [`BUSY`] as fills `segments`.
    pub fn carry_unrelated_traffic(&mut self, segments: u32) {
        for _ in 0..8 * segments {
            self.pass_through(BUSY, &[7; 15_000]);
            self.run(4);
        }
    }
}

fn enqueue(count: u64, body: &[u8]) -> Enqueue {
    let messages = (0..count).map(|_| (None, Bytes::copy_from_slice(body)));
    Enqueue {
        producer: None,
        time_ms: 1,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("").unwrap(),
        messages: MessageBlock::from_messages(messages),
        attributes: Vec::new(),
        screening: None,
        steps: None,
    }
}

fn ack(offset: Offset) -> Record {
    Record::Settle { kind: SettleKind::Ack, ranges: vec![single(offset)] }
}

fn single(offset: Offset) -> OffsetRange {
    OffsetRange::new(offset, offset.plus(1))
}
