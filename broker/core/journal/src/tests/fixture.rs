//! The test fixture: a journal with one shard on an in-memory disk, and helpers to build batches.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use bellwether_log::{Batch, Enqueue, Record, SettleKind};
use bellwether_protocol::ids::{BrokerId, Epoch, Offset, OffsetRange, QueueId, StoreId};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bytes::Bytes;
use uuid::Uuid;

use crate::disk::crash::CrashDisk;
use crate::scrub::Scrubber;
use crate::{
    CompactionRequest, Journal, JournalConfig, JournalEvent, JournalMetrics, JournalThread, Logs,
    OpenError, ReadResult, RecoveredLog,
};

pub const BROKER: BrokerId = BrokerId(1);

/// How long a test waits for a condition before it fails.
pub const TIMEOUT: Duration = Duration::from_secs(20);

pub fn queue(number: u8) -> QueueId {
    QueueId(Uuid::from_u128(0x1000 + u128::from(number)))
}

/// Like `queue`, with the id of a stream.
pub fn sparse(number: u8) -> QueueId {
    QueueId(Uuid::from_u128(0xd << 76 | 0b10 << 62 | queue(number).0.as_u128()))
}

/// The store id of a log that was rebuilt from a snapshot.
pub fn store() -> StoreId {
    StoreId(Uuid::from_u128(0x2000))
}

pub fn config() -> JournalConfig {
    JournalConfig {
        segment_bytes: 64 * 1024,
        dead_bytes_max: 1024 * 1024,
        cache_bytes: 16 * 1024,
        waiting_bytes_max: 32 * 1024,
        disk_low_bytes: 0,
        ..JournalConfig::new("/store")
    }
}

pub fn enqueue(queue: QueueId, epoch: u64, base: u64, bodies: &[Bytes]) -> Batch {
    let messages = bodies.iter().map(|body| (None, body.clone()));
    let record = Record::Enqueue(Enqueue {
        producer: None,
        time_ms: 1,
        exchange: ExchangeName::new("").unwrap(),
        routing_key: RoutingKey::new("orders").unwrap(),
        messages: MessageBlock::from_messages(messages),
        attributes: Vec::new(),
        screening: None,
        steps: None,
    });
    Batch::encode(queue, Epoch(epoch), Offset(base), &record)
}

/// A batch of one message.
pub fn message(queue: QueueId, epoch: u64, base: u64, body: &str) -> Batch {
    enqueue(queue, epoch, base, &[Bytes::copy_from_slice(body.as_bytes())])
}

pub fn settle(queue: QueueId, epoch: u64, base: u64, ranges: &[OffsetRange]) -> Batch {
    let record = Record::Settle { kind: SettleKind::Ack, ranges: ranges.to_vec() };
    Batch::encode(queue, Epoch(epoch), Offset(base), &record)
}

pub fn range(first: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset(first), Offset(end))
}

/// A running journal.
pub struct Fixture {
    pub logs: Logs,
    pub recovered: Vec<RecoveredLog>,
    pub disk: CrashDisk,
    woken: Receiver<()>,
    thread: Option<JournalThread>,
    /// Events that were received but that no test has consumed yet.
    events: Vec<JournalEvent>,
}

impl Fixture {
    pub fn begin() -> Fixture {
        Fixture::on(CrashDisk::default(), config())
    }

    pub fn on(disk: CrashDisk, config: JournalConfig) -> Fixture {
        Fixture::try_on(disk, config).expect("the journal opens")
    }

    pub fn try_on(disk: CrashDisk, config: JournalConfig) -> Result<Fixture, OpenError> {
        let (journal, recovered) = Journal::open_on(Arc::new(disk.clone()), config, BROKER)?;
        let (wake, woken) = sync_channel(1);
        let notify = move |_| match wake.try_send(()) {
            // A full channel already holds a wake-up. A closed one means that the test has ended.
            Ok(()) | Err(TrySendError::Full(()) | TrySendError::Disconnected(())) => {}
        };
        let started = journal.start(1, |_| 0, notify);
        let (mut logs, thread) = started
            .map_err(|error| OpenError::io(std::path::Path::new("/store"), "start", error))?;
        let logs = logs.pop().unwrap();
        let (thread, events) = (Some(thread), Vec::new());
        Ok(Fixture { logs, recovered, disk, woken, thread, events })
    }

    /// Shuts the journal down cleanly and reopens it with the default config.
    pub fn restart(mut self) -> Fixture {
        self.stop();
        Fixture::on(self.disk.restarted(), config())
    }

    pub fn stop(&mut self) {
        if let Some(thread) = self.thread.take() {
            thread.stop();
        }
    }

    /// Takes the pending events, waiting until there is at least one.
    pub fn wait_events(&mut self) -> Vec<JournalEvent> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.logs.flush();
            let mut events = std::mem::take(&mut self.events);
            events.extend(self.logs.poll_events());
            if !events.is_empty() {
                return events;
            }
            assert!(Instant::now() < deadline, "timed out waiting for a journal event");
            self.wait();
        }
    }

    /// Takes the pending events, waiting up to 100 ms if none is buffered.
    pub fn poll_events_briefly(&mut self) -> Vec<JournalEvent> {
        self.logs.flush();
        if self.events.is_empty() {
            self.wait();
        }
        let mut events = std::mem::take(&mut self.events);
        events.extend(self.logs.poll_events());
        events
    }

    /// A scrubber for the test to drive, in addition to the journal's own.
    pub fn scrub(&self) -> Scrubber {
        let thread = self.thread.as_ref().expect("the journal runs");
        let disk = Arc::new(self.disk.clone());
        Scrubber::new(Arc::clone(&thread.shared), disk, Arc::clone(&thread._data_dir))
    }

    pub fn metrics(&self) -> Arc<JournalMetrics> {
        Arc::clone(&self.thread.as_ref().expect("the journal runs").shared.metrics)
    }

    fn wait(&self) {
        match self.woken.recv_timeout(Duration::from_millis(100)) {
            Ok(()) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => panic!("the journal thread is gone"),
        }
    }

    /// Waits for a matching event. Other events, except `Durable`, are buffered for later.
    pub fn until(&mut self, what: &str, mut is: impl FnMut(&Logs, &JournalEvent) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        let mut others = Vec::new();
        loop {
            let events = self.wait_events();
            let mut found = false;
            for event in events {
                if !found && is(&self.logs, &event) {
                    found = true;
                } else if !matches!(event, JournalEvent::Durable { .. }) {
                    others.push(event);
                }
            }
            if found {
                others.append(&mut self.events);
                self.events = others;
                return;
            }
            assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        }
    }

    /// Waits until a condition on the disk holds.
    pub fn eventually(&mut self, what: &str, is: impl Fn(&CrashDisk) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !is(&self.disk) {
            assert!(Instant::now() < deadline, "timed out waiting for: {what}");
            self.wait();
            self.events.extend(self.logs.poll_events());
            self.logs.flush();
        }
    }

    /// Flushes and waits until everything appended to a queue is durable.
    pub fn wait_durable(&mut self, queue: QueueId) {
        self.logs.flush();
        let end = self.logs.end(queue);
        if self.logs.durable(queue) < end {
            self.until("durable", |logs, event| {
                assert!(!matches!(event, JournalEvent::Failed(_)), "{event:?}");
                logs.durable(queue) >= end
            });
        }
    }

    /// Waits for new events and buffers them.
    pub fn buffer_more_events(&mut self) {
        let kept = std::mem::take(&mut self.events);
        let events = self.wait_events();
        self.events = kept;
        self.events.extend(events);
    }

    /// Takes a pending compaction request, if there is one.
    pub fn take_compaction_request(&mut self) -> Option<CompactionRequest> {
        self.events.extend(self.logs.poll_events());
        let asked = |one: &JournalEvent| matches!(one, JournalEvent::Compact(_));
        let at = self.events.iter().position(asked)?;
        match self.events.remove(at) {
            JournalEvent::Compact(compaction) => Some(compaction),
            other => panic!("{other:?} is not a compaction request"),
        }
    }

    /// Appends a message to a queue's log and returns its offset.
    pub fn publish(&mut self, queue: QueueId, epoch: u64, body: &str) -> u64 {
        let base = self.logs.end(queue).0;
        self.logs.append(message(queue, epoch, base, body));
        base
    }

    /// All batches from `from` on.
    pub fn read(&self, queue: QueueId, from: u64) -> Vec<Batch> {
        let mut batches: Vec<Batch> = Vec::new();
        let mut next = Offset(from);
        while next < self.logs.end(queue) {
            let read = finish(self.logs.read(queue, next, 4096));
            next = read.last().expect("a read returns at least one batch").end();
            batches.extend(read);
        }
        batches
    }

    /// The bodies of the live messages in `range`, from the cache or the disk.
    pub fn bodies(&self, queue: QueueId, range: OffsetRange) -> Vec<String> {
        let mut bodies = Vec::new();
        let mut next = range;
        while next.count() > 0 {
            let read = finish(self.logs.read_live(queue, &[next], 4096));
            for batch in &read {
                bodies.extend(bodies_in(batch, next));
            }
            next.first = read.last().expect("a read returns at least one batch").end();
        }
        bodies
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Completes a read, from the disk if necessary.
pub fn finish(read: ReadResult) -> Vec<Batch> {
    match read {
        ReadResult::Ready(batches) => batches,
        ReadResult::OnDisk(request) => request.run().expect("an indexed batch is readable"),
        ReadResult::Gone => panic!("the offset is gone"),
    }
}

/// The bodies of a batch's messages whose offsets lie in a range.
pub fn bodies_in(batch: &Batch, range: OffsetRange) -> Vec<String> {
    let Ok(Record::Enqueue(enqueue)) = batch.record() else { return Vec::new() };
    let offsets = batch.base().0..;
    let messages = offsets.zip(enqueue.messages.iter());
    messages
        .filter(|(offset, _)| (range.first.0..range.end.0).contains(offset))
        .map(|(_, message)| String::from_utf8(message.body.to_vec()).unwrap())
        .collect()
}
