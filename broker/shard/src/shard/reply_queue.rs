//! Reply queues: in-memory queues that belong to one connection and end with it or its broker.
//! They use the normal queue state machine, but each record commits immediately and is neither
//! persisted nor replicated.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_log::{Batch, Enqueue, ProducerSequence, Record, SettleKind};
use bellwether_protocol::client::{ConsumerAttached, Flow, RelayCounts, Settlement};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, OffsetRange, QueueId, Seq};
use bellwether_queue::{Admission, Effect, LeaderOptions, Queue};

use super::batch_slicer::slice_batch;
use super::context::ShardContext;
use super::dispatch::no_replica_error;
use super::input::{
    AttachConsumer, ConsumerKey, ConsumerSettle, ConsumerSink, Lease, QueuePublish,
};
use super::relayed::{ActiveConsumers, Relayed, not_relayed_error};
use super::request::{Reply, Request, send_reply};
use super::turn::Shard;
use crate::names::amqp_producer::is_amqp_producer;
use crate::names::{QueueKind, reply};
use bellwether_telemetry::memory::{MemoryCharge, Pool};

/// Maximum messages per reply queue, including unsettled ones. A reply queue holds only a few.
const MESSAGES_MAX: u64 = 10_000;

/// Maximum bytes per reply queue. One message may exceed it.
const BYTES_MAX: u64 = 8 * 1024 * 1024;

/// How long an AMQP publisher waits for a full queue whose client settles nothing. After that its
/// messages are refused, so that one stuck caller cannot block a server for good.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Approximate memory used by an empty queue.
const EMPTY_BYTES: u64 = 1_024;

/// Maximum producers tracked per queue for deduplication. An evicted producer switches to a new
/// name.
const PRODUCERS_MAX: usize = 1_000;

/// Approximate memory used per tracked producer.
const PRODUCER_BYTES: u64 = 200;

/// A reply queue has one leader and one epoch for its lifetime.
const EPOCH: Epoch = Epoch(1);

/// A consumer of a reply queue.
struct Consumer {
    sink: Arc<dyn ConsumerSink>,
    outbox_full: bool,
    relayed: Option<Relayed>,
    /// The reply to its drain.
    drain: Option<Reply<()>>,
}

impl Consumer {
    fn is_window_closed(&self) -> bool {
        self.relayed.is_some_and(|relayed| relayed.bytes_left() == 0)
    }

    /// Passes the consumer's limits to the state machine.
    fn update_flow_control(&self, key: ConsumerKey, machine: &mut Queue) {
        if let Some(relayed) = &self.relayed {
            machine.set_prefetch(key.0, relayed.prefetch());
            if let Some(credit) = relayed.credit() {
                machine.grant(key.0, credit);
            }
        }
        match self.outbox_full || self.is_window_closed() {
            true => machine.pause(key.0),
            false => machine.resume(key.0),
        }
    }
}

/// One reply queue.
pub(super) struct ReplyQueue {
    id: QueueId,
    machine: Queue,
    /// The batches that hold the unsettled messages, in order.
    batches: VecDeque<Batch>,
    consumers: BTreeMap<ConsumerKey, Consumer>,
    active: ActiveConsumers,
    lease: Lease,
    bytes: u64,
    /// Something was settled since the last full scan for settled batches.
    has_settled: bool,
    /// When a publish first found the queue full since its client last settled anything.
    full_since: Option<Instant>,
    held: MemoryCharge,
}

impl ReplyQueue {
    fn new(ctx: &ShardContext, id: QueueId) -> ReplyQueue {
        let mut machine = Queue::new();
        machine.start_leading(EPOCH, LeaderOptions::default());
        ctx.environment.metrics.reply_queues.add(1);
        ReplyQueue {
            id,
            machine,
            batches: VecDeque::new(),
            consumers: BTreeMap::new(),
            active: ActiveConsumers::default(),
            lease: Lease::permanent(),
            bytes: 0,
            has_settled: false,
            full_since: None,
            held: MemoryCharge::new(&ctx.environment.metrics, Pool::Outboxes, EMPTY_BYTES),
        }
    }

    fn publish(&mut self, ctx: &ShardContext, publish: &QueuePublish) -> Result<(), ErrorBody> {
        publish.messages.check_properties_up_to(u8::MAX)?;
        if publish.messages.has_schedules() {
            let text = "a reply queue cannot hold scheduled messages; omit the delay";
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        let QueuePublish { producer, previous, chained, first, resent, .. } = publish;
        let count = publish.messages.count();
        let resent = *resent && self.machine.may_have_forgotten(publish.age_ms);
        let admission =
            self.machine.admit(producer.as_ref(), *previous, *chained, *first, count, resent);
        let skip = match admission {
            Admission::Refused(error) => return Err(error),
            Admission::Duplicate => return Ok(()),
            Admission::Append { skip } => skip,
        };
        if skip == 0 {
            self.check_capacity(ctx).map_err(|full| self.refusal(ctx, full, publish))?;
        }
        let enqueue = Enqueue {
            producer: producer.as_ref().map(|name| ProducerSequence {
                name: name.clone(),
                first: Seq(first.0 + u64::from(skip)),
            }),
            time_ms: ctx.time_ms.max(self.machine.time_ms()),
            exchange: publish.exchange.clone(),
            routing_key: publish.routing_key.clone(),
            messages: publish.messages.slice(skip, count - skip),
            attributes: Vec::new(),
            screening: None,
            steps: None,
        };
        let record = Record::Enqueue(enqueue);
        let batch = Batch::encode(self.id, EPOCH, self.machine.applied(), &record);
        self.commit(&record)?;
        self.machine.limit_producers(PRODUCERS_MAX);
        self.bytes += batch.bytes().len() as u64;
        self.batches.push_back(batch);
        self.deliver()
    }

    /// An AMQP connection gives messages up on `QueueFull`, and retries them on this other code.
    fn refusal(
        &mut self,
        ctx: &ShardContext,
        full: ErrorBody,
        publish: &QueuePublish,
    ) -> ErrorBody {
        let is_stalled = self.machine.has_messages()
            && ctx.now - *self.full_since.get_or_insert(ctx.now) >= STALL_TIMEOUT;
        match !is_stalled && publish.producer.as_ref().is_some_and(is_amqp_producer) {
            true => ErrorBody { code: ErrorCode::LimitReached, ..full },
            false => full,
        }
    }

    fn check_capacity(&mut self, ctx: &ShardContext) -> Result<(), ErrorBody> {
        let is_full = |queue: &ReplyQueue| {
            queue.machine.retained() >= MESSAGES_MAX || queue.bytes >= BYTES_MAX
        };
        if is_full(self) && std::mem::take(&mut self.has_settled) {
            // Settled batches may remain behind an unsettled one.
            self.free_all_settled();
        }
        if ctx.environment.metrics.memory.is_full(Pool::Outboxes) {
            let name = reply::name(self.id);
            let text = format!(
                "reply queue {name} accepts nothing for now: its broker's memory for client \
                 outboxes is full; try again shortly"
            );
            return Err(ErrorBody::not_done(ErrorCode::QueueFull, text));
        }
        if !is_full(self) {
            return Ok(());
        }
        let text = format!(
            "reply queue {} is full: its client does not keep up with {} messages of {} bytes",
            reply::name(self.id),
            self.machine.retained(),
            self.bytes
        );
        Err(ErrorBody::not_done(ErrorCode::QueueFull, text))
    }

    /// Commits a record immediately, as there are no followers.
    fn commit(&mut self, record: &Record) -> Result<(), ErrorBody> {
        let base = self.machine.applied();
        self.machine.appended(base, record);
        self.machine.apply(base, record, &mut Vec::new()).map_err(|broken| {
            let text = format!("reply queue {}: {broken}", reply::name(self.id));
            tracing::error!(error = %text, "internal error in this broker; please report it");
            ErrorBody::unknown(ErrorCode::Internal, text)
        })
    }

    /// An error ends the queue.
    fn handle(&mut self, request: Request) -> Result<(), ErrorBody> {
        match request {
            Request::Attach(attach, relayed) => self.attach(attach, relayed),
            Request::Regulate { consumer, flow, reply } => {
                match (self.regulate(consumer, flow), self.consumers.get_mut(&consumer)) {
                    (Ok(()), Some(consumer)) if flow.drains => consumer.drain = Some(reply),
                    (regulated, _) => send_reply(reply, regulated),
                }
            }
            Request::Counts { reply, .. } => {
                let (ready, consumers) = (self.machine.waiting(), self.active.count());
                send_reply(reply, Ok(RelayCounts { ready, consumers, ..RelayCounts::default() }));
            }
            Request::Detach(consumer) | Request::Close { consumer, .. } => self.detach(consumer)?,
            Request::Settle(settle) => self.settle(&settle),
            Request::Drained(consumer) => self.drained(consumer)?,
            Request::Pull { .. }
            | Request::AttachReader(..)
            | Request::Extend(_)
            | Request::Release(_)
            | Request::Take(_)
            | Request::TransferFinished(_)
            | Request::Backlog(..)
            | Request::Backup(_)
            | Request::Purge(_) => request.refuse(no_replica_error),
        }
        self.answer_drains();
        Ok(())
    }

    fn answer_drains(&mut self) {
        for (key, consumer) in &mut self.consumers {
            let done = consumer
                .drain
                .take_if(|_| self.machine.ready() == 0 || self.machine.granted(key.0) == 0);
            if let Some(reply) = done {
                send_reply(reply, Ok(()));
            }
        }
    }

    fn attach(&mut self, attach: AttachConsumer, relayed: Option<Relayed>) {
        let AttachConsumer { consumer, prefetch, priority, terms, sink, reply, .. } = attach;
        if relayed.is_some() && terms.pulls {
            let text = "messages cannot be pulled from a reply queue: consume them";
            return send_reply(reply, Err(ErrorBody::not_done(ErrorCode::NotAllowed, text)));
        }
        if let Err(error) = self.active.admit(relayed.as_ref()) {
            return send_reply(reply, Err(error));
        }
        self.active.add(consumer, relayed.as_ref());
        self.machine.attach(consumer.0, prefetch, priority);
        let (held, settled) = (Vec::new(), Vec::new());
        sink.attached(ConsumerAttached { epoch: EPOCH, queue: self.id, held, settled });
        let attached = Consumer { sink, outbox_full: false, relayed, drain: None };
        attached.update_flow_control(consumer, &mut self.machine);
        self.consumers.insert(consumer, attached);
        send_reply(reply, self.deliver());
    }

    fn regulate(&mut self, key: ConsumerKey, flow: Flow) -> Result<(), ErrorBody> {
        let consumer = self.consumers.get_mut(&key).ok_or_else(not_relayed_error)?;
        let relayed = consumer.relayed.as_mut().ok_or_else(not_relayed_error)?;
        if flow.cancelled {
            self.active.remove(key, Some(relayed));
        }
        relayed.regulate(flow);
        consumer.update_flow_control(key, &mut self.machine);
        self.deliver()
    }

    fn detach(&mut self, key: ConsumerKey) -> Result<(), ErrorBody> {
        let Some(consumer) = self.consumers.remove(&key) else { return Ok(()) };
        self.active.remove(key, consumer.relayed.as_ref());
        let back = self.machine.detach(key.0, self.machine.time_ms());
        back.iter().try_for_each(|record| self.commit(record))?;
        self.deliver()
    }

    fn settle(&mut self, settle: &ConsumerSettle) {
        let settled = self.settle_ranges(settle);
        let Some(Consumer { sink, .. }) = self.consumers.get(&settle.consumer) else { return };
        match settled {
            Ok(()) => sink.settled(settle.number),
            Err(error) => sink.settle_failed(settle.number, error),
        }
    }

    fn settle_ranges(&mut self, settle: &ConsumerSettle) -> Result<(), ErrorBody> {
        if settle.settlement == Settlement::Move {
            let text =
                "messages of a reply queue cannot be moved: publish them, then acknowledge them";
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        if settle.settlement == Settlement::Return && self.machine.is_uncounted(settle.cause) {
            self.machine.release(settle.consumer.0, settle.epoch, settle.cause, &settle.ranges)?;
            return self.deliver();
        }
        let ranges = self.machine.settle(settle.consumer.0, settle.epoch, &settle.ranges)?;
        let records = match settle.settlement {
            Settlement::Ack | Settlement::Move => {
                vec![Record::Settle { kind: SettleKind::Ack, ranges }]
            }
            Settlement::Reject => vec![Record::Settle { kind: SettleKind::Reject, ranges }],
            Settlement::Return => self.machine.requeue(ranges, self.machine.time_ms()),
        };
        records.iter().try_for_each(|record| self.commit(record))?;
        (self.has_settled, self.full_since) = (true, None);
        self.free_settled_prefix();
        self.deliver()
    }

    fn is_settled(&self, batch: &Batch) -> bool {
        self.machine.unsettled_in(batch.offsets()).is_empty()
    }

    fn update_memory(&mut self) {
        let producers = self.machine.producers() as u64 * PRODUCER_BYTES;
        self.held.set(EMPTY_BYTES + producers + self.bytes);
    }

    /// Frees the leading batches that are fully settled.
    fn free_settled_prefix(&mut self) {
        while let Some(first) = self.batches.front().filter(|first| self.is_settled(first)) {
            self.bytes -= first.bytes().len() as u64;
            self.batches.pop_front();
        }
        self.update_memory();
    }

    fn free_all_settled(&mut self) {
        let batches = std::mem::take(&mut self.batches);
        self.batches = batches.into_iter().filter(|batch| !self.is_settled(batch)).collect();
        self.bytes = self.batches.iter().map(|batch| batch.bytes().len() as u64).sum();
        self.update_memory();
    }

    fn deliver(&mut self) -> Result<(), ErrorBody> {
        self.update_memory();
        let mut effects = Vec::new();
        while self.machine.wants_dispatch() {
            self.machine.dispatch(&mut effects);
            if effects.is_empty() {
                break;
            }
            for effect in effects.drain(..) {
                let Effect::Deliver { consumer, run, redelivered, returns } = effect else {
                    continue;
                };
                self.send(ConsumerKey(consumer), run, redelivered, returns)?;
            }
        }
        Ok(())
    }

    /// Sends a dispatched run, or takes it back if an earlier run has closed the byte window.
    fn send(
        &mut self,
        key: ConsumerKey,
        run: OffsetRange,
        redelivered: bool,
        returns: u32,
    ) -> Result<(), ErrorBody> {
        let clock = self.machine.clock_offsets();
        let runs =
            self.batches_of(run).map(|batch| slice_batch(batch, clock, run, redelivered, returns));
        let runs = runs.collect::<Result<Vec<_>, _>>().map(|runs| runs.concat());
        let runs = runs.map_err(|why| ErrorBody::unknown(ErrorCode::Internal, why))?;
        let Some(consumer) = self.consumers.get_mut(&key) else { return Ok(()) };
        if consumer.is_window_closed() {
            self.machine.recall(key.0, &[run]);
            return Ok(());
        }
        if let Some(relayed) = &mut consumer.relayed {
            relayed.add_sent(run.count(), runs.iter().map(|run| run.messages.len() as u64).sum());
        }
        consumer.outbox_full |= !consumer.sink.deliver(EPOCH, self.lease.clone(), runs);
        consumer.update_flow_control(key, &mut self.machine);
        Ok(())
    }

    /// The batches that overlap `run`.
    fn batches_of(&self, run: OffsetRange) -> impl Iterator<Item = &Batch> {
        let first = self.batches.partition_point(|batch| batch.end() <= run.first);
        self.batches.range(first..).take_while(move |batch| batch.base() < run.end)
    }

    fn drained(&mut self, key: ConsumerKey) -> Result<(), ErrorBody> {
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.outbox_full = false;
            consumer.update_flow_control(key, &mut self.machine);
        }
        self.deliver()
    }
}

impl Shard {
    /// Creates a reply queue that a connection declared.
    pub(super) fn open_reply_queue(&mut self, queue: QueueId) {
        let opened = ReplyQueue::new(&self.context, queue);
        self.reply_queues.insert(queue, opened);
    }

    /// Removes a reply queue whose connection closed or released it.
    pub(super) fn end_reply_queue(&mut self, queue: QueueId) {
        if self.reply_queues.remove(&queue).is_some() {
            self.context.environment.metrics.reply_queues.subtract(1);
        }
    }

    /// Handles a publish to a queue with no replica here, which succeeds only for a reply queue.
    pub(super) fn publish_without_replica(&mut self, publish: QueuePublish) {
        let outcome = match self.reply_queues.get_mut(&publish.queue) {
            Some(queue) => queue.publish(&self.context, &publish),
            None => Err(missing_error(publish.queue)),
        };
        self.context.outcome(&publish.origin, publish.token, outcome);
    }

    /// Handles a request for a reply queue. On error, closes its consumers with that error and
    /// removes the queue.
    pub(super) fn request_reply_queue(&mut self, id: QueueId, request: Request) {
        let Some(queue) = self.reply_queues.get_mut(&id) else {
            return request.refuse(|| missing_error(id));
        };
        if let Err(error) = queue.handle(request) {
            for Consumer { sink, .. } in std::mem::take(&mut queue.consumers).into_values() {
                sink.closed(error.clone());
            }
            self.end_reply_queue(id);
        }
    }
}

/// The error for a queue that this shard does not have.
fn missing_error(queue: QueueId) -> ErrorBody {
    if !QueueKind::of(queue).is_reply() {
        return no_replica_error();
    }
    let text = format!(
        "reply queue {} is gone: it ends with the connection that declared it",
        reply::name(queue)
    );
    ErrorBody::not_done(ErrorCode::NoSuchQueue, text)
}
