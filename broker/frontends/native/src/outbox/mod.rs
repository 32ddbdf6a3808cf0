//! The outbox: the ordered queue of frames to write to one client. Adding to it never blocks.
//! Backpressure works at the source: shards pause deliveries above a byte limit, and since every
//! other frame answers the client, the reader pauses when too many of those are unread.

mod allowance;
mod deliveries;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bellwether_cluster::stats::RateMeter;
use bellwether_protocol::client::{BrokerFrame, DeliveredRun, Response};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{ConsumerHandle, Epoch, RequestId};
use bellwether_shard::shard::input::Lease;
use bellwether_telemetry::memory::Pool;
use bellwether_telemetry::metrics::{Counter, Gauge, Metrics};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::consumer::ClientConsumer;
use super::frame_size::estimated_size;
use super::{
    OUTBOX_FRAME_BYTES_MAX, OUTBOX_FRAMES_MAX, RELAY_OUTBOX_FACTOR, UNREAD_BYTES_MAX,
    UNREAD_BYTES_MAX_UNDER_PRESSURE,
};

/// A queued frame or delivery.
pub(super) enum Item {
    Frame(BrokerFrame),
    Delivery(Delivery),
    /// A `Done` response that must not overtake this consumer's earlier deliveries.
    DoneBehindDeliveries(ConsumerHandle, RequestId),
}

/// Runs of messages for a consumer, with the lease that permits writing them.
pub(super) struct Delivery {
    pub outlet: Arc<ClientConsumer>,
    pub epoch: Epoch,
    pub lease: Lease,
    pub runs: Vec<DeliveredRun>,
}

impl Delivery {
    /// Approximate memory. With small messages and changing keys, most of it is in the runs.
    pub fn bytes(&self) -> usize {
        let names =
            |run: &DeliveredRun| run.exchange.as_str().len() + run.routing_key.as_str().len();
        let contents: usize = self.runs.iter().map(|run| names(run) + run.messages.len()).sum();
        size_of_val(self.runs.as_slice()) + contents
    }
}

/// The non-delivery frames at which the outbox overflows.
#[derive(Clone, Copy)]
struct Capacity {
    frames: usize,
    bytes: usize,
}

#[derive(Default)]
struct OutboxState {
    items: VecDeque<Item>,
    frames: usize,
    /// Approximate memory of the queued non-delivery frames.
    frame_bytes: usize,
    /// Approximate memory of the non-delivery frames that the writer has taken.
    taken_bytes: usize,
    /// Bytes of unwritten deliveries, including those that the writer has taken but excluding those
    /// that it has deferred.
    delivery_bytes: usize,
    /// Consumers whose shard was told to pause deliveries.
    paused_consumers: Vec<Arc<ClientConsumer>>,
    /// Bytes that shards are reading from disk for this connection.
    reading_bytes: usize,
    /// Consumers that wait to start a disk read.
    paused_reads: Vec<Arc<ClientConsumer>>,
    allowance: allowance::Allowance,
    /// The reader is paused until enough frames have been written.
    reader_paused: bool,
    /// The client is idle, so the writer should release its buffer.
    idle: bool,
    ending: Option<Option<ErrorBody>>,
    overflowed: bool,
    /// The writer has stopped, so new items are dropped.
    abandoned: bool,
}

/// The queue of frames and deliveries for one client.
pub(super) struct Outbox {
    waiting: Mutex<OutboxState>,
    /// See [`Outbox::lock_writing`].
    writing: Mutex<()>,
    /// Bytes of unwritten non-delivery frames. Updated under the lock and read without it.
    unread: AtomicUsize,
    arrived: Notify,
    /// The messages that shards have delivered to the connection's consumers.
    delivered: Mutex<RateMeter>,
    sent_bytes: Mutex<RateMeter>,
    delivery_bytes_max: usize,
    /// Multiplies the limits on non-delivery frames.
    factor: usize,
    is_relay: bool,
    /// The bytes that the socket has accepted.
    written: Counter,
    evicted: Notify,
    metrics: Arc<Metrics>,
}

/// What the writer takes from the outbox at once.
pub(super) struct WriteBatch {
    pub items: VecDeque<Item>,
    /// If set, the connection closes after these items, with a `Goodbye` if there is an error.
    pub ending: Option<Option<ErrorBody>>,
    /// The outbox overflowed because the client is not reading.
    pub overflowed: bool,
    /// The paused reader may resume.
    pub resume_reader: bool,
    /// Consumers whose shards may resume deliveries.
    pub resumed: Vec<Arc<ClientConsumer>>,
    /// The client is idle.
    pub idle: bool,
}

impl Outbox {
    pub fn new(delivery_bytes_max: usize, metrics: Arc<Metrics>) -> Outbox {
        Outbox {
            waiting: Mutex::default(),
            writing: Mutex::default(),
            unread: AtomicUsize::new(0),
            arrived: Notify::new(),
            delivered: Mutex::default(),
            sent_bytes: Mutex::default(),
            delivery_bytes_max,
            factor: 1,
            is_relay: false,
            written: Counter::default(),
            evicted: Notify::new(),
            metrics,
        }
    }

    /// Raises the limits on unread frames for a relay connection.
    pub fn for_relay(self) -> Outbox {
        Outbox { factor: RELAY_OUTBOX_FACTOR, is_relay: true, ..self }
    }

    pub fn delivery_meter(&self) -> MutexGuard<'_, RateMeter> {
        self.delivered.lock()
    }

    pub fn sent_bytes_meter(&self) -> MutexGuard<'_, RateMeter> {
        self.sent_bytes.lock()
    }

    /// The memory pool for the non-delivery frames in all outboxes.
    fn response_pool(&self) -> &Gauge {
        self.metrics.memory.held(Pool::Answers)
    }

    /// Bytes of unwritten non-delivery frames.
    pub fn unread(&self) -> usize {
        self.unread.load(Ordering::Relaxed)
    }

    /// Whether the client must read its responses before the broker reads more from it.
    pub fn is_behind(&self) -> bool {
        let unread = self.unread() / self.factor;
        unread >= UNREAD_BYTES_MAX
            || (unread >= UNREAD_BYTES_MAX_UNDER_PRESSURE
                && self.metrics.memory.is_full(Pool::Answers))
    }

    /// Returns whether the client is behind. If it is, the writer signals when enough has been
    /// written ([`WriteBatch::resume_reader`]).
    pub fn pause_reader_if_behind(&self) -> bool {
        if !self.is_behind() {
            return false;
        }
        let mut waiting = self.waiting();
        // Recheck under the lock: the writer may have written everything in the meantime, and would
        // then never wake the reader.
        waiting.reader_paused = !waiting.abandoned && self.is_behind();
        waiting.reader_paused
    }

    /// Records that the client is idle.
    pub fn mark_idle(&self) {
        self.waiting().idle = true;
        self.arrived.notify_one();
    }

    fn count_frames(&self, waiting: &OutboxState, before: usize) {
        let more = waiting.frame_bytes - before;
        self.unread.fetch_add(more, Ordering::Relaxed);
        self.response_pool().add(more as u64);
    }

    fn capacity(&self) -> Capacity {
        let bytes = match self.metrics.memory.is_full(Pool::Answers) {
            true => OUTBOX_FRAME_BYTES_MAX / 8,
            false => OUTBOX_FRAME_BYTES_MAX,
        };
        Capacity { frames: OUTBOX_FRAMES_MAX * self.factor, bytes: bytes * self.factor }
    }

    fn waiting(&self) -> MutexGuard<'_, OutboxState> {
        self.waiting.lock()
    }

    /// The writer holds this from its check for closed consumers until it has recorded what the
    /// socket accepted. That never waits for the client.
    pub fn lock_writing(&self) -> MutexGuard<'_, ()> {
        self.writing.lock()
    }

    pub fn push(&self, frame: BrokerFrame) {
        self.push_all([frame]);
    }

    pub fn push_all(&self, frames: impl IntoIterator<Item = BrokerFrame>) {
        let mut waiting = self.waiting();
        let before = waiting.frame_bytes;
        let max = self.capacity();
        for frame in frames {
            waiting.push(frame, max);
        }
        self.count_frames(&waiting, before);
        drop(waiting);
        self.arrived.notify_one();
    }

    /// Queues a confirm for committed settles. Consecutive confirms for a consumer merge into one
    /// frame.
    pub fn push_settled(&self, consumer: ConsumerHandle, up_to: u64) {
        let mut waiting = self.waiting();
        if waiting.overflowed {
            return;
        }
        // Merge only with the last frame: a settle failure in between must reach the client before
        // a higher number does.
        if let Some(Item::Frame(BrokerFrame::Settled { consumer: last, up_to: told })) =
            waiting.items.back_mut()
            && *last == consumer
        {
            *told = up_to.max(*told);
            return;
        }
        let before = waiting.frame_bytes;
        waiting.push(BrokerFrame::Settled { consumer, up_to }, self.capacity());
        self.count_frames(&waiting, before);
        drop(waiting);
        self.arrived.notify_one();
    }

    /// Queues a `Done` response that the client receives after the consumer's earlier deliveries,
    /// even those that wait for a lease.
    pub fn push_done_behind_deliveries(&self, consumer: ConsumerHandle, id: RequestId) {
        let mut waiting = self.waiting();
        let (before, items) = (waiting.frame_bytes, waiting.items.len());
        waiting.push(BrokerFrame::Response { id, response: Response::Done }, self.capacity());
        if let Some(queued) = waiting.items.get_mut(items) {
            *queued = Item::DoneBehindDeliveries(consumer, id);
        }
        self.count_frames(&waiting, before);
        drop(waiting);
        self.arrived.notify_one();
    }

    /// Closes the connection after the queued items are written. A `reason` is sent in a `Goodbye`.
    /// Only the first call takes effect.
    pub fn end(&self, reason: Option<ErrorBody>) {
        self.waiting().ending.get_or_insert(reason);
        self.arrived.notify_one();
    }

    /// Waits for new items. Only the writer calls this.
    pub async fn arrived(&self) {
        self.arrived.notified().await;
    }

    /// Drops all queued and future items after the writer has stopped. This breaks the reference
    /// cycle between the outbox and its consumers.
    pub fn abandon(&self) {
        let dropped = std::mem::replace(
            &mut *self.waiting(),
            OutboxState { abandoned: true, ..OutboxState::default() },
        );
        self.discharge_deliveries(dropped.delivery_bytes);
        self.response_pool().subtract((dropped.frame_bytes + dropped.taken_bytes) as u64);
        self.metrics.memory.answers_read.notify_one();
        drop(dropped);
    }

    pub fn take(&self) -> WriteBatch {
        let mut waiting = self.waiting();
        waiting.frames = 0;
        // The writer calls this only after writing everything that it took before.
        let written = std::mem::take(&mut waiting.taken_bytes);
        waiting.taken_bytes = std::mem::take(&mut waiting.frame_bytes);
        if written > 0 {
            self.unread.fetch_sub(written, Ordering::Relaxed);
            self.response_pool().subtract(written as u64);
            self.metrics.memory.answers_read.notify_one();
        }
        let resume = waiting.reader_paused && waiting.taken_bytes < UNREAD_BYTES_MAX / 2;
        waiting.reader_paused &= !resume;
        WriteBatch {
            resume_reader: resume,
            resumed: self.take_resumed(&mut waiting),
            idle: std::mem::take(&mut waiting.idle),
            items: std::mem::take(&mut waiting.items),
            ending: waiting.ending.clone(),
            overflowed: waiting.overflowed,
        }
    }
}

#[cfg(test)]
impl Outbox {
    pub fn has_overflowed(&self) -> bool {
        self.waiting().overflowed
    }
}

impl OutboxState {
    fn push(&mut self, frame: BrokerFrame, max: Capacity) {
        // Never queue a frame after one was dropped. Confirms are cumulative, so a later one would
        // confirm a settle whose failure was lost (guarantees G3, G11).
        if self.abandoned || self.overflowed {
            return;
        }
        if self.frames >= max.frames || self.frame_bytes >= max.bytes {
            self.overflowed = true;
            return;
        }
        self.frames += 1;
        self.frame_bytes += estimated_size(&frame);
        self.items.push_back(Item::Frame(frame));
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::error::ErrorCode;

    use super::*;

    /// If a `SettleFailed` is dropped, the client would read the next cumulative `Settled` as
    /// confirming the failed settle too (guarantee G3).
    #[test]
    fn no_frame_is_queued_after_an_overflow() {
        let (outbox, consumer) = (Outbox::new(1024, Arc::default()), ConsumerHandle(1));
        while !outbox.has_overflowed() {
            outbox.push(BrokerFrame::Settled { consumer, up_to: 4 });
        }
        outbox.push_settled(consumer, 6);
        let last = outbox.take().items.pop_back();
        assert!(matches!(last, Some(Item::Frame(BrokerFrame::Settled { up_to: 4, .. }))));
        outbox.push(BrokerFrame::Settled { consumer, up_to: 7 });
        let taken = outbox.take();
        assert!(taken.items.is_empty() && taken.overflowed);
    }

    /// Settle 1 is committed and settle 2 refused, and both replies are still queued when settle 3
    /// commits. A client that received 3 first would treat 2 as confirmed, and then see its message
    /// redelivered (guarantee G3).
    #[test]
    fn settle_confirms_are_not_merged_across_a_failure() {
        let (outbox, consumer) = (Outbox::new(1024, Arc::default()), ConsumerHandle(1));
        let error = ErrorBody::not_done(ErrorCode::Stale, "of an earlier epoch");
        let refusal = BrokerFrame::SettleFailed { consumer, number: 2, error };
        outbox.push_settled(consumer, 1);
        outbox.push(refusal.clone());
        outbox.push_settled(consumer, 3);
        let frame = |item: Item| match item {
            Item::Frame(frame) => Some(frame),
            Item::Delivery(_) | Item::DoneBehindDeliveries(..) => None,
        };
        let queued: Vec<_> = outbox.take().items.into_iter().filter_map(frame).collect();
        let settled = |up_to| BrokerFrame::Settled { consumer, up_to };
        assert_eq!(queued, [settled(1), refusal, settled(3)]);
    }

    /// One consumer's settle number would confirm uncommitted settles of the other (guarantee G3).
    #[test]
    fn settle_confirms_are_merged_only_for_the_same_consumer() {
        let outbox = Outbox::new(1024, Arc::default());
        for (consumer, up_to) in [(1, 1), (1, 2), (2, 9), (1, 3)] {
            outbox.push_settled(ConsumerHandle(consumer), up_to);
        }
        let summary = |item: &Item| match item {
            Item::Frame(BrokerFrame::Settled { consumer, up_to }) => Some((consumer.0, *up_to)),
            _ => None,
        };
        let queued: Vec<_> = outbox.waiting().items.iter().filter_map(summary).collect();
        assert_eq!(queued, [(1, 2), (2, 9), (1, 3)]);
    }
}
