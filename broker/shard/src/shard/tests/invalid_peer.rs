//! A malicious peer with a broker's certificate, whose batches have valid checksums and invalid
//! contents. The shard rejects such input, or stops the affected queue with a reason. It applies
//! none of the input, and the broker keeps running.

use bellwether_log::{Batch, Enqueue, ProducerSequence, Record, SettleKind};
use bellwether_protocol::ids::{Offset, OffsetRange, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_protocol::peer::{AppendRun, Subscription};
use bellwether_queue::Queue;
use bytes::{Bytes, BytesMut};

use super::*;
use crate::shard::ports::SnapshotPart;

/// The epoch in which broker 2 leads.
pub(super) const EPOCH: Epoch = Epoch(5);

/// An empty message: neither headers nor body.
const MESSAGE: [u8; 4] = [0x92, 0xc0, 0xc4, 0x00];

pub(super) fn epoch_start() -> Record {
    Record::EpochStart { leader: incarnation(2), time_ms: 1 }
}

/// An enqueue record that claims `bytes` holds `count` messages, without validation.
fn messages_in(count: u32, bytes: impl AsRef<[u8]>) -> Record {
    Record::Enqueue(Enqueue {
        producer: None,
        time_ms: 1,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("").unwrap(),
        messages: MessageBlock::from_trusted(count, Bytes::copy_from_slice(bytes.as_ref())),
        attributes: Vec::new(),
        screening: None,
        steps: None,
    })
}

pub(super) fn messages(count: u32) -> Record {
    messages_in(count, MESSAGE.repeat(count as usize))
}

pub(super) fn batch(epoch: Epoch, base: u64, record: &Record) -> Batch {
    Batch::encode(QUEUE, epoch, Offset(base), record)
}

fn range(first: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset(first), Offset(end))
}

impl World {
    /// A follower of broker 2 in [`EPOCH`]. Both logs are empty, and the subscription is accepted.
    pub(super) fn follows() -> World {
        World::follows_with(|_| {})
    }

    pub(super) fn follows_with(settings: impl FnOnce(&mut JournalConfig)) -> World {
        World::with(settings).following()
    }

    pub(super) fn following(self) -> World {
        let mut world = self;
        let state = QueueState { epoch: EPOCH, ..state(Some(2), &[1, 2]) };
        world.reads(state, 0);
        let (peer, side, store) = (incarnation(2), Side::Dialed, StoreId(Uuid::nil()));
        world.shard.handle_input(ShardInput::Peer(PeerEvent::Up {
            peer,
            store,
            side,
            promises: None,
        }));
        let number = world.subscription().number;
        let (last_epoch, end) = (None, Offset(0));
        world.hears(
            side,
            PeerFrame::EpochEnd { queue: QUEUE, epoch: EPOCH, last_epoch, end, number },
        );
        world
    }

    /// The latest subscription that the shard sent.
    pub(super) fn subscription(&self) -> Subscription {
        let sent = self.sent.0.lock();
        let subscribed = sent.iter().rev().find_map(|frame| match frame {
            PeerFrame::Subscribe(subscriptions) => subscriptions.first().copied(),
            _ => None,
        });
        subscribed.expect("the follower should have subscribed")
    }

    pub(super) fn hears(&mut self, side: Side, frame: PeerFrame) {
        let (peer, connection, frames) = (incarnation(2), ConnectionId::next(), vec![frame]);
        self.shard.handle_input(ShardInput::Peer(PeerEvent::Frames {
            peer,
            side,
            connection,
            frames,
        }));
        self.shard.end_turn();
    }

    /// Receives `batches` from broker 2, committed up to `high_watermark`.
    pub(super) fn streamed(&mut self, batches: &[Batch], high_watermark: u64) {
        let mut bytes = BytesMut::new();
        batches.iter().for_each(|batch| bytes.extend_from_slice(batch.bytes()));
        let high_watermark = Offset(high_watermark);
        let batches = bytes.freeze();
        let run = AppendRun { queue: QUEUE, epoch: EPOCH, high_watermark, batches };
        self.hears(Side::Dialed, PeerFrame::Append(vec![run]));
    }

    fn log_end(&self) -> Offset {
        self.shard.context.logs.end(QUEUE)
    }

    fn stopped(&self) -> Option<String> {
        self.shard.queues[&QUEUE].log().replica().stop_reason().map(str::to_owned)
    }

    /// Runs [`World::fetches`] on a new, empty follower.
    fn fetched(parts: Vec<SnapshotPart>) -> bool {
        World::follows().fetches(parts)
    }

    /// Receives `parts` of a snapshot from broker 2. Returns whether it is being installed.
    pub(super) fn fetches(&mut self, parts: Vec<SnapshotPart>) -> bool {
        self.hears(Side::Dialed, PeerFrame::SnapshotNeeded { queue: QUEUE, epoch: EPOCH });
        let fetch = self.shard.queues[&QUEUE].log().fetch_ticket();
        for part in parts {
            let news = PeerEvent::Snapshot { queue: QUEUE, fetch, part };
            self.shard.handle_input(ShardInput::Peer(news));
            self.shard.end_turn();
        }
        assert_eq!(self.stopped(), None, "a bad snapshot should not stop the replica");
        self.shard.queues[&QUEUE].log().is_installing()
    }
}

/// Batches that are invalid after an epoch start and four messages, each with a part of the
/// expected stop reason.
fn invalid_batches() -> Vec<(Batch, &'static str)> {
    let start = |epoch| batch(Epoch(epoch), 5, &epoch_start());
    let of_five = |record: &Record| batch(EPOCH, 5, record);
    let settle = |ranges| Record::Settle { kind: SettleKind::Ack, ranges };
    let other = QueueId(Uuid::from_u128(8));
    let marked = Record::Enqueue(Enqueue {
        producer: Some(ProducerSequence {
            name: ProducerName::new("p").unwrap(),
            first: Seq(u64::MAX),
        }),
        ..match messages(1) {
            Record::Enqueue(enqueue) => enqueue,
            _ => unreachable!("`messages` returns an enqueue record"),
        }
    });
    vec![
        // Invalid messages. If accepted, they would panic a later leader on delivery.
        (of_five(&messages_in(3, MESSAGE.repeat(2))), "messages are malformed"),
        (of_five(&messages_in(2, MESSAGE.repeat(3))), "messages are malformed"),
        (
            of_five(&messages_in(2, [MESSAGE, [0x92, 0xc0, 0xc4, 0x09]].concat())),
            "messages are malformed",
        ),
        (of_five(&messages_in(1, [0x92, 0x07, 0xc4, 0x00])), "messages are malformed"),
        (of_five(&messages_in(u32::MAX, [])), "messages are malformed"),
        (of_five(&messages_in(1, [0xff; 9])), "messages are malformed"),
        (of_five(&marked), "sequence numbers"),
        // Invalid settle ranges.
        (of_five(&settle(vec![range(3, 4), range(1, 2)])), "overlapping or out of order"),
        (of_five(&settle(vec![range(4, 2)])), "empty, overlap"),
        // Wrong offset or queue.
        (batch(EPOCH, 4, &messages(3)), "the log ends at 5"),
        (Batch::encode(other, EPOCH, Offset(5), &messages(1)), "belongs to queue"),
        // Wrong epoch.
        (start(4), "epoch 4 cannot follow the log's epoch 5"),
        (start(6), "newer than the leader's epoch 5"),
    ]
}

/// A valid checksum does not vouch for a batch's lengths, counts and ranges. If followers trusted
/// them, one peer could crash their shards and every queue on them (guarantee G12).
#[tokio::test]
async fn invalid_batch_stops_the_queue_and_is_not_appended() {
    for (invalid, text) in invalid_batches() {
        let mut world = World::follows();
        let valid = [batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))];
        world.streamed(&valid, 5);
        assert_eq!((world.log_end(), world.stopped()), (Offset(5), None));
        world.streamed(std::slice::from_ref(&invalid), invalid.end().0.min(i64::MAX as u64));
        let why =
            world.stopped().unwrap_or_else(|| panic!("the queue did not stop after {invalid:?}"));
        assert!(why.contains(text) && why.contains("broker 2"), "{invalid:?}: {why}");
        assert_eq!((world.log_end(), world.applied()), (Offset(5), Offset(5)), "{invalid:?}");
        let position = world.asked_for_positions();
        let PeerFrame::Positions(_, without) = position else { panic!("{position:?}") };
        assert!(without[0].stopped, "the replica should report that it has stopped");
    }
}

/// Replicas compare logs by their epoch boundaries. An epoch without a start record would make that
/// comparison wrong.
#[tokio::test]
async fn epoch_without_an_epoch_start_record_stops_the_queue() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &messages(1))], 0);
    assert!(world.stopped().unwrap().contains("not an epoch start record"));
    assert_eq!(world.log_end(), Offset(0));
}

/// Part of a batch cannot be applied, so retrying would keep the shard busy forever.
#[tokio::test]
async fn high_watermark_inside_a_batch_stops_the_queue() {
    let mut world = World::follows();
    world.streamed(&[batch(EPOCH, 0, &epoch_start()), batch(EPOCH, 1, &messages(4))], 3);
    let why = world.stopped().expect("the replica should have stopped");
    assert!(why.contains("inside the batch"), "{why}");
    assert_eq!(
        world.applied(),
        Offset(1),
        "complete batches below the high watermark should be applied"
    );
}

/// Such a report would put the high watermark inside a batch, and the leader's shard would spin
/// trying to apply it.
#[tokio::test]
async fn follower_report_inside_a_batch_is_ignored() {
    let mut world = World::new();
    world.reads(state(Some(1), &[1, 2]), 0);
    let durable = |world: &World| world.shard.context.logs.durable(QUEUE);
    world.until(|world| durable(world) == Offset(1)).await;
    let subscribed = |log_end| Subscription {
        queue: QUEUE,
        epoch: Epoch(1),
        member: member(2),
        last_epoch: (log_end > 0).then_some(Epoch(1)),
        log_end: Offset(log_end),
        number: 1,
        rank: None,
        evidence: None,
    };
    let (peer, side, store) = (incarnation(2), Side::Accepted, StoreId(Uuid::nil()));
    world.shard.handle_input(ShardInput::Peer(PeerEvent::Up { peer, store, side, promises: None }));
    let reports = |end| PeerFrame::Durable(vec![(QUEUE, Epoch(1), Offset(end))]);
    world.hears(side, PeerFrame::Subscribe(vec![subscribed(0)]));
    world.hears(side, reports(1));
    world.serves().await;
    world.publishes(4, 10);
    world.until(|world| durable(world) == Offset(5)).await;
    world.hears(side, reports(3));
    assert_eq!((world.applied(), world.stopped()), (Offset(1), None));
    let streams = |world: &World| world.shard.queues[&QUEUE].log().follower_count();
    assert_eq!(streams(&world), 0);

    // A follower whose log ends inside a batch gets no stream either: no batch starts there.
    world.hears(side, PeerFrame::Subscribe(vec![subscribed(3)]));
    assert_eq!(streams(&world), 0);
    world.hears(side, PeerFrame::Subscribe(vec![subscribed(5)]));
    world.hears(side, reports(5));
    assert_eq!(
        (streams(&world), world.applied()),
        (1, Offset(5)),
        "a valid report should count again"
    );
}

/// The checkpoint and end offset of a queue with an epoch start and four messages.
fn checkpoint_and_end() -> (Bytes, Offset) {
    let mut queue = Queue::new();
    queue.apply(Offset(0), &epoch_start(), &mut Vec::new()).unwrap();
    queue.apply(Offset(1), &messages(4), &mut Vec::new()).unwrap();
    (queue.checkpoint().into(), queue.applied())
}

pub(super) fn live(batches: &[Batch]) -> SnapshotPart {
    let bytes: Vec<u8> = batches.iter().flat_map(|batch| batch.bytes().to_vec()).collect();
    SnapshotPart::Live(bytes.into())
}

/// An inconsistent log would panic on its first checkpoint, append or delivery.
#[tokio::test]
async fn inconsistent_snapshot_is_not_installed() {
    let (state, end) = checkpoint_and_end();
    let head = |at: u64, committed: u64, epochs: &[(u64, u64)]| SnapshotPart::Head {
        at: Offset(at),
        high_watermark: Offset(committed),
        epochs: epochs.iter().map(|(epoch, at)| (Epoch(*epoch), Offset(*at))).collect(),
        state: state.clone(),
    };
    let valid = || head(end.0, end.0, &[(5, 0)]);
    let four = batch(EPOCH, 1, &messages(4));
    let all = || live(std::slice::from_ref(&four));
    assert!(
        World::fetched(vec![valid(), all(), SnapshotPart::End]),
        "a valid snapshot should be installed"
    );

    let heads = [
        head(end.0 + 1, end.0 + 1, &[(5, 0)]),
        head(end.0, end.0 + 1, &[(5, 0)]),
        head(end.0, end.0, &[(6, 0)]),
        head(end.0, end.0, &[(4, 0), (5, end.0)]),
        head(end.0, end.0, &[]),
        SnapshotPart::Head {
            at: end,
            high_watermark: end,
            epochs: vec![(EPOCH, Offset(0))],
            state: vec![1; 64 * 1024].into(),
        },
    ];
    for invalid in heads {
        let sent = format!("{invalid:?}");
        assert!(!World::fetched(vec![invalid, all(), SnapshotPart::End]), "{sent:.200}");
    }
    let batches = [
        vec![],
        vec![batch(EPOCH, 1, &messages(3))],
        vec![four.clone(), four.clone()],
        vec![batch(EPOCH, 1, &messages_in(4, MESSAGE.repeat(3)))],
        vec![batch(Epoch(6), 1, &messages(4))],
        vec![batch(EPOCH, 1, &messages(5))],
    ];
    for invalid in batches {
        assert!(!World::fetched(vec![valid(), live(&invalid), SnapshotPart::End]), "{invalid:?}");
    }
}

/// One journal entry holds the whole state. An entry larger than a segment would wait forever and
/// block every entry behind it.
#[tokio::test]
async fn snapshot_with_a_state_larger_than_a_segment_is_not_installed() {
    let mut queue = Queue::new();
    for number in 0..400 {
        let name = ProducerName::new(format!("{number:0>200}")).unwrap();
        let Record::Enqueue(enqueue) = messages(1) else {
            unreachable!("`messages` returns an enqueue record")
        };
        let producer = Some(ProducerSequence { name, first: Seq(1) });
        let record = Record::Enqueue(Enqueue { producer, ..enqueue });
        queue.apply(Offset(number), &record, &mut Vec::new()).unwrap();
    }
    let (at, epochs) = (queue.applied(), vec![(EPOCH, Offset(0))]);
    let purge = Record::Purge { below: at, held: Vec::new() };
    queue.apply(at, &purge, &mut Vec::new()).unwrap();
    let (at, state) = (queue.applied(), Bytes::from(queue.checkpoint()));
    assert!(state.len() > 64 * 1024, "{} bytes", state.len());
    let head = SnapshotPart::Head { at, high_watermark: at, epochs, state };
    assert!(!World::fetched(vec![head, SnapshotPart::End]));
}
