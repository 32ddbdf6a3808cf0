//! The scenario that is written before the corruption, and the logs that it should leave.

use std::collections::BTreeMap;

use bellwether_journal::Checkpoint;
use bellwether_journal::disk::crash::CrashDisk;
use bellwether_log::{Batch, Enqueue, Record, SettleKind};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId, StoreId};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bytes::Bytes;
use uuid::Uuid;

use super::running::Running;
use crate::choices::Choices;

/// The limit on steps per scenario.
const STEPS_MAX: usize = 24;

/// Longest body, in bytes: a few fill a segment.
const BODY_BYTES_MAX: usize = 3000;

/// The marker queue. Once its append is durable, so are all earlier writes.
pub fn marker() -> QueueId {
    queue(99)
}

/// The expected contents of a log.
#[derive(Clone, Debug, Default)]
pub struct Log {
    pub batches: Vec<Batch>,
    pub end: Offset,
    pub checkpoint: Option<Checkpoint>,
    epoch: u64,
    /// Everything below this offset is committed and never truncated.
    committed: Offset,
}

pub type World = BTreeMap<QueueId, Log>;

/// A journal that was written, synced and closed.
pub struct Scenario {
    pub disk: CrashDisk,
    /// The store id under which the journal was written.
    pub store: StoreId,
    /// The expected logs.
    pub world: World,
    /// Every batch ever written, including truncated and removed ones.
    pub written: BTreeMap<QueueId, Vec<Batch>>,
}

struct Writer {
    running: Running,
    world: World,
    written: BTreeMap<QueueId, Vec<Batch>>,
}

impl Scenario {
    pub fn write(choices: &mut Choices<'_>) -> Scenario {
        let disk = CrashDisk::default();
        let running = Running::open(&disk).expect("an empty disk opens");
        let mut writer = Writer { running, world: World::new(), written: BTreeMap::new() };
        for _ in 0..choices.below(STEPS_MAX) {
            writer.step(choices);
        }
        writer.sync();
        let Writer { running, mut world, mut written } = writer;
        drop(running);
        // A corrupt last group in the newest segment looks like a torn write. Reopen the journal,
        // so that the entire scenario lies before that group.
        let disk = disk.restarted();
        let running = Running::open(&disk).expect("a closed journal reopens");
        let mut writer = Writer { running, world, written };
        writer.sync();
        (world, written) = (writer.world, writer.written);
        world.remove(&marker());
        let store = writer.running.store;
        drop(writer.running);
        Scenario { disk: disk.restarted(), store, world, written }
    }
}

impl Writer {
    fn step(&mut self, choices: &mut Choices<'_>) {
        let queue = queue(choices.below(3));
        let kind = choices.below(12);
        if !self.world.contains_key(&queue) {
            self.create(queue);
        }
        match kind {
            0..=4 => self.publish(queue, 1 + choices.below(4), choices.below(BODY_BYTES_MAX)),
            5 => self.settle(queue),
            6 => self.truncate_log(queue, choices.below(8)),
            7 | 8 => self.checkpoint(queue),
            9 => {
                self.running.logs.remove(queue);
                self.world.remove(&queue);
            }
            _ => self.sync(),
        }
    }

    fn create(&mut self, queue: QueueId) {
        self.running.logs.create(queue);
        self.world.insert(queue, Log { epoch: 1, ..Log::default() });
    }

    fn log(&mut self, queue: QueueId) -> &mut Log {
        self.world.get_mut(&queue).expect("the log was created")
    }

    fn append(&mut self, batch: Batch) {
        self.written.entry(batch.queue()).or_default().push(batch.clone());
        let log = self.log(batch.queue());
        log.end = batch.end();
        log.batches.push(batch.clone());
        self.running.logs.append(batch);
        // Flush at once, so that one step is one group.
        self.running.logs.flush();
    }

    fn publish(&mut self, queue: QueueId, count: usize, bytes: usize) {
        let Log { epoch, end, .. } = *self.log(queue);
        let number = self.written.values().map(Vec::len).sum::<usize>();
        let body = Bytes::from(format!("body {number} {}", "x".repeat(bytes / count)));
        self.append(enqueue(queue, epoch, end, vec![body; count]));
    }

    fn settle(&mut self, queue: QueueId) {
        let Log { epoch, end, committed, .. } = *self.log(queue);
        if committed == Offset(0) {
            return;
        }
        let range = OffsetRange::new(Offset(committed.0 - 1), committed);
        let record = Record::Settle { kind: SettleKind::Ack, ranges: vec![range] };
        self.append(Batch::encode(queue, Epoch(epoch), end, &record));
        self.running.logs.mark_settled(queue, range);
    }

    /// Truncates uncommitted batches and starts a new epoch.
    fn truncate_log(&mut self, queue: QueueId, which: usize) {
        let log = self.log(queue);
        let uncommitted = log.batches.partition_point(|batch| batch.base() < log.committed);
        let kept = uncommitted + which;
        if kept >= log.batches.len() {
            return;
        }
        let to = log.batches[kept].base();
        log.batches.truncate(kept);
        log.end = to;
        log.epoch += 1;
        assert_eq!(self.running.logs.truncate(queue, to), to);
    }

    fn checkpoint(&mut self, queue: QueueId) {
        let log = self.log(queue);
        let at = log.committed;
        let state = Bytes::from(format!("state at {at}"));
        log.checkpoint = Some(Checkpoint { at, high_watermark: at, state: state.clone() });
        self.running.logs.checkpoint(queue, at, at, state);
    }

    /// Everything so far is durable and committed.
    fn sync(&mut self) {
        let marker = marker();
        if !self.world.contains_key(&marker) {
            self.create(marker);
        }
        let end = self.log(marker).end;
        self.append(message(marker, 1, end, b"marker"));
        self.running.sync(marker);
        for log in self.world.values_mut() {
            log.committed = log.end;
        }
    }
}

fn queue(number: usize) -> QueueId {
    QueueId(Uuid::from_u128(0x1000 + number as u128))
}

pub fn message(queue: QueueId, epoch: u64, base: Offset, body: &'static [u8]) -> Batch {
    enqueue(queue, epoch, base, vec![Bytes::from_static(body)])
}

fn enqueue(queue: QueueId, epoch: u64, base: Offset, bodies: Vec<Bytes>) -> Batch {
    let record = Record::Enqueue(Enqueue {
        producer: None,
        time_ms: 1,
        exchange: ExchangeName::default(),
        routing_key: RoutingKey::new("orders").expect("the key is valid"),
        messages: MessageBlock::from_messages(bodies.into_iter().map(|body| (None, body))),
        attributes: Vec::new(),
        screening: None,
        steps: None,
    });
    Batch::encode(queue, Epoch(epoch), base, &record)
}
