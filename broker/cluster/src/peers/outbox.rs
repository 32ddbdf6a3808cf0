//! The peer outbox: frames queued for one peer, in two priority lanes. Control frames (lease
//! grants, reports and queries) go ahead of bulk data, so that a large message never makes a lease
//! expire.

use std::collections::VecDeque;
use std::sync::Arc;

use bellwether_protocol::ids::{Epoch, Offset, QueueId};
use bellwether_protocol::peer::{CHUNK_BYTES_MAX, ForwardResult, PeerFrame};
use bellwether_telemetry::memory::Pool;
use bellwether_telemetry::metrics::Metrics;
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

use super::fragment;

/// Bytes of control frames that may be queued for one peer, enough to subscribe to 100,000 queues.
/// A peer that falls further behind is disconnected. It would have to resubscribe anyway.
const CONTROL_BYTES_MAX: usize = 32 * 1024 * 1024;

/// List entries per frame, which keeps it well below the maximum frame size.
const LIST_ENTRIES_MAX: usize = 2_000;

/// Bytes per socket write. A lease grant waits behind at most this much.
const WRITE_BYTES_MAX: usize = CHUNK_BYTES_MAX;

/// The result of queueing a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PushResult {
    /// The frame was queued.
    Queued,
    /// The bulk lane is full. The shards are notified when it has capacity again.
    Full,
    /// The connection is closed, possibly just now because the peer is not reading.
    Closed,
}

/// Frames for one write.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    pub frames: Vec<PeerFrame>,
    /// Senders that were told that the bulk lane is full may resume.
    pub has_capacity: bool,
}

#[derive(Debug)]
pub(super) struct Outbox {
    lanes: Mutex<Lanes>,
    /// Notified when a frame is queued or the outbox closes.
    changed: Notify,
    bulk_bytes_max: usize,
    /// Holds the memory pool shared by all connections.
    metrics: Option<Arc<Metrics>>,
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.update_memory(&mut self.lanes(), true);
    }
}

type Marks = FxHashMap<QueueId, (Epoch, Offset)>;

#[derive(Debug, Default)]
struct Lanes {
    control: VecDeque<PeerFrame>,
    control_bytes: usize,
    /// The latest report per queue. It supersedes any earlier one that is still unsent.
    durable: Marks,
    committed: Marks,
    forwarded: Vec<(u64, ForwardResult)>,
    /// The reports that precede `forwarded`. The publishers' credit bounds both.
    duplicates: Vec<PeerFrame>,
    bulk: VecDeque<PeerFrame>,
    bulk_bytes: usize,
    /// The bytes currently charged to the shared pool.
    counted: usize,
    capacity_wanted: bool,
    closed: bool,
}

impl Outbox {
    pub fn new(bulk_bytes_max: usize) -> Outbox {
        Outbox { lanes: Mutex::default(), changed: Notify::new(), bulk_bytes_max, metrics: None }
    }

    /// Creates an outbox whose bytes are charged to the shared pool.
    pub fn with_metrics(bulk_bytes_max: usize, metrics: Arc<Metrics>) -> Outbox {
        let mut outbox = Outbox::new(bulk_bytes_max);
        outbox.metrics = Some(metrics);
        outbox
    }

    /// Updates this outbox's charge to the pool. Called once per push or write.
    fn update_memory(&self, lanes: &mut Lanes, over: bool) {
        let Some(metrics) = &self.metrics else { return };
        let now = if over { 0 } else { lanes.control_bytes + lanes.bulk_bytes };
        let pool = metrics.memory.held(Pool::Peers);
        if now >= lanes.counted {
            pool.add((now - lanes.counted) as u64);
        } else {
            pool.subtract((lanes.counted - now) as u64);
        }
        lanes.counted = now;
    }

    fn lanes(&self) -> MutexGuard<'_, Lanes> {
        self.lanes.lock()
    }

    /// Queues a frame in its lane. Only appends are refused when the lane is full, since forwards
    /// are bounded by the publishers' credit.
    pub fn push(&self, frame: PeerFrame) -> PushResult {
        let append = matches!(frame, PeerFrame::Append(_));
        // These answer a new subscription. They use the bulk lane so that all data streamed for the
        // previous subscription arrives before them.
        let answer = matches!(frame, PeerFrame::EpochEnd { .. } | PeerFrame::SnapshotNeeded { .. });
        let bulk = append || answer || matches!(frame, PeerFrame::Forward(_));
        // Only a follower with readers waits for the high watermark. Without a `flush` it goes out with
        // the next frame, at the latest with one of the several lease requests per T.
        let waits = matches!(frame, PeerFrame::Committed(_));
        // Fragment outside the lock, because that encodes a large forward.
        let pieces = if bulk && !answer { fragment::split_frame(frame) } else { vec![frame] };
        let mut lanes = self.lanes();
        if lanes.closed {
            return PushResult::Closed;
        }
        // Queue all fragments or none: a partial batch would be completed by whatever came next.
        if append && lanes.bulk_bytes >= self.bulk_bytes_max {
            lanes.capacity_wanted = true;
            return PushResult::Full;
        }
        for piece in pieces {
            if bulk {
                lanes.bulk_bytes += weight(&piece);
                lanes.bulk.push_back(piece);
            } else {
                lanes.control(piece);
            }
        }
        if lanes.control_bytes > CONTROL_BYTES_MAX {
            lanes.closed = true;
        }
        let closed = lanes.closed;
        self.update_memory(&mut lanes, false);
        drop(lanes);
        if !waits || closed {
            self.changed.notify_one();
        }
        if closed { PushResult::Closed } else { PushResult::Queued }
    }

    /// Wakes the writer for the queued high watermarks.
    pub fn flush(&self) {
        self.changed.notify_one();
    }

    /// Queues forward results, which are split into frames when they are written.
    pub fn forwarded(&self, results: impl IntoIterator<Item = (u64, ForwardResult)>) {
        let mut lanes = self.lanes();
        if !lanes.closed {
            lanes.forwarded.extend(results);
            drop(lanes);
            self.changed.notify_one();
        }
    }

    /// Closes the outbox and drops everything queued.
    pub fn close(&self) {
        let mut lanes = self.lanes();
        self.update_memory(&mut lanes, true);
        *lanes = Lanes { closed: true, ..Lanes::default() };
        drop(lanes);
        self.changed.notify_one();
    }

    /// Waits for the next frames to write. Returns `None` once the outbox is closed.
    pub async fn next(&self) -> Option<Outgoing> {
        loop {
            {
                let mut lanes = self.lanes();
                if lanes.closed {
                    return None;
                }
                let outgoing = lanes.take(self.bulk_bytes_max / 2);
                self.update_memory(&mut lanes, false);
                if !outgoing.frames.is_empty() {
                    return Some(outgoing);
                }
            }
            self.changed.notified().await;
        }
    }
}

impl Lanes {
    fn control(&mut self, frame: PeerFrame) {
        match frame {
            PeerFrame::Durable(ends) => merge_marks(&mut self.durable, ends),
            PeerFrame::Committed(marks) => merge_marks(&mut self.committed, marks),
            PeerFrame::Subscribe(subscriptions) => {
                for subscription in &subscriptions {
                    self.durable.remove(&subscription.queue);
                }
                self.push_list(subscriptions, PeerFrame::Subscribe);
            }
            PeerFrame::Unsubscribe(queues) => {
                // Drop unsent reports. One sent after the `Unsubscribe` would acknowledge an epoch
                // that this broker has left, and a deposed leader could confirm with it.
                for (queue, _) in &queues {
                    self.durable.remove(queue);
                }
                self.push_list(queues, PeerFrame::Unsubscribe);
            }
            PeerFrame::PositionAsk(queues) => self.push_list(queues, PeerFrame::PositionAsk),
            PeerFrame::Positions(positions, without) => {
                self.push_list(positions, |part| PeerFrame::Positions(part, Vec::new()));
                self.push_list(without, |part| PeerFrame::Positions(Vec::new(), part));
            }
            PeerFrame::StateChanged(queues) => self.push_list(queues, PeerFrame::StateChanged),
            PeerFrame::Duplicates { .. } => self.duplicates.push(frame),
            other => self.push_control(other),
        }
    }

    fn push_list<T: Clone>(&mut self, entries: Vec<T>, frame: fn(Vec<T>) -> PeerFrame) {
        if entries.is_empty() {
            return;
        }
        if entries.len() <= LIST_ENTRIES_MAX {
            return self.push_control(frame(entries));
        }
        for part in entries.chunks(LIST_ENTRIES_MAX) {
            self.push_control(frame(part.to_vec()));
        }
    }

    fn push_control(&mut self, frame: PeerFrame) {
        self.control_bytes += weight(&frame);
        self.control.push_back(frame);
    }

    fn take(&mut self, resume_below: usize) -> Outgoing {
        let mut outgoing = Outgoing::default();
        let mut bytes = 0;
        while bytes < WRITE_BYTES_MAX
            && let Some(frame) = self.control.pop_front()
        {
            let weight = weight(&frame);
            self.control_bytes -= weight;
            bytes += weight;
            outgoing.frames.push(frame);
        }
        // Send reports only after all earlier control frames, so that a report follows its
        // subscription.
        if self.control.is_empty() {
            for part in drain_marks(&mut self.durable) {
                outgoing.frames.push(PeerFrame::Durable(part));
            }
            for part in drain_marks(&mut self.committed) {
                outgoing.frames.push(PeerFrame::Committed(part));
            }
        }
        outgoing.frames.append(&mut self.duplicates);
        let results = std::mem::take(&mut self.forwarded);
        for part in results.chunks(LIST_ENTRIES_MAX) {
            outgoing.frames.push(PeerFrame::Forwarded(part.to_vec()));
        }
        // Take at least one bulk frame, so that control traffic cannot starve the bulk lane.
        let mut bulk_bytes = 0;
        while (bulk_bytes == 0 || bytes + bulk_bytes < WRITE_BYTES_MAX)
            && let Some(frame) = self.bulk.pop_front()
        {
            bulk_bytes += weight(&frame);
            outgoing.frames.push(frame);
        }
        self.bulk_bytes -= bulk_bytes;
        if self.capacity_wanted && self.bulk_bytes <= resume_below {
            self.capacity_wanted = false;
            outgoing.has_capacity = true;
        }
        outgoing
    }
}

fn merge_marks(marks: &mut Marks, latest: Vec<(QueueId, Epoch, Offset)>) {
    for (queue, epoch, offset) in latest {
        let mark = marks.entry(queue).or_insert((epoch, offset));
        *mark = (*mark).max((epoch, offset));
    }
}

fn drain_marks(marks: &mut Marks) -> Vec<Vec<(QueueId, Epoch, Offset)>> {
    let all: Vec<_> =
        marks.drain().map(|(queue, (epoch, offset))| (queue, epoch, offset)).collect();
    all.chunks(LIST_ENTRIES_MAX).map(<[_]>::to_vec).collect()
}

/// The approximate size of a frame in bytes.
fn weight(frame: &PeerFrame) -> usize {
    const FRAME: usize = 64;
    const ENTRY: usize = 80;
    FRAME
        + match frame {
            PeerFrame::Subscribe(list) => list.len() * ENTRY,
            PeerFrame::Positions(list, without) => (list.len() + without.len()) * ENTRY,
            PeerFrame::Unsubscribe(list) => list.len() * ENTRY,
            PeerFrame::PositionAsk(list) | PeerFrame::StateChanged(list) => list.len() * ENTRY,
            PeerFrame::Committed(list) | PeerFrame::Durable(list) => list.len() * ENTRY,
            PeerFrame::Forwarded(list) => list.len() * ENTRY,
            PeerFrame::Duplicates { ranges, .. } => size_of_val(ranges.as_slice()),
            PeerFrame::Append(runs) => runs.iter().map(|run| ENTRY + run.batches.len()).sum(),
            PeerFrame::AppendPart { bytes, .. }
            | PeerFrame::ForwardPart { bytes, .. }
            | PeerFrame::Stalls { padding: bytes, .. }
            | PeerFrame::SnapshotPart(bytes) => bytes.len(),
            PeerFrame::Forward(forward) => ENTRY + forward.messages.len(),
            PeerFrame::SnapshotStart { epochs, .. } => epochs.len() * ENTRY,
            PeerFrame::RetryFloors { floors, .. } => size_of_val(floors.as_slice()),
            PeerFrame::Readers(_) | PeerFrame::ReadersAnswer { .. } => ENTRY,
            PeerFrame::Goodbye(error) => error.message.len(),
            PeerFrame::Hello(_)
            | PeerFrame::Heartbeat
            | PeerFrame::NotLeading { .. }
            | PeerFrame::EpochEnd { .. }
            | PeerFrame::SnapshotNeeded { .. }
            | PeerFrame::PromiseAsk { .. }
            | PeerFrame::Probe { .. }
            | PeerFrame::ProbeReply { .. }
            | PeerFrame::Promise { .. }
            | PeerFrame::SnapshotAsk { .. }
            | PeerFrame::SnapshotResume { .. }
            | PeerFrame::SnapshotEnd => 0,
        }
}
