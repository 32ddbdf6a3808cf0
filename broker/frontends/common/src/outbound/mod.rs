//! The publishes of one AMQP connection, or of a shared publisher, on their way to the queue
//! leaders: batching, fan-out, retries and outcomes. A state machine without a clock or I/O.

mod addressed;
mod batch;
mod dead_letters;
mod dropped;
mod held;
mod lane;
mod link;
mod producers;
mod publishing_ids;
mod stopped;
mod terms;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Instant;

pub use batch::Route;
pub use batch::{ChannelId, Deduplicating, Receipt};
use batch::{Open, Sealed};
use bellwether_admission::MessagePermit;
use bellwether_cluster::dead_letter::Refused;
use bellwether_cluster::metadata::{DroppedPositions, is_dropped_copy};
use bellwether_cluster::relay::AwaitedPublish;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, QueueId, Seq};
use bellwether_protocol::message::{MessageBlock, Properties};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::names::QueueKind;
use bellwether_shard::publish::{Dispatch, LeaderTerm, Leadership};
use bellwether_shard::retry_floors::Generation;
use bellwether_telemetry::memory::{Copies, CopyCharge, MemoryRetry, SpaceWait};
use bellwether_telemetry::metrics::Metrics;
use bellwether_telemetry::traces::{Parent, Traces};
use dead_letters::DEAD_LETTER_TOKENS;
use dropped::{Dropped, Refusables};
pub use held::Holder;
use lane::Lane;
pub use link::Stamp;
use link::{LinkSource, is_final_for_link};
use producers::Producer;
pub use producers::ProducerPool;
pub use publishing_ids::PublishingId;
use rustc_hash::{FxHashMap, FxHashSet};
pub use terms::Terms;
use terms::voids_acks;

/// Approximate memory of a batch in one lane, beyond its messages.
const LANE_ENTRY_BYTES: u64 = 128;

/// An idle connection keeps space for at most this many lanes. No pool counts that space, and one
/// message to a wide fanout would leave about 300 bytes for each queue.
const SPARE_LANES_MAX: usize = 56;

/// How the publishes reach their queues.
pub trait Leaders {
    fn leader(&self, queue: QueueId) -> Leadership;
    /// The error for a queue that is [`Leadership::Stopped`].
    fn stopped_error(&self, queue: QueueId) -> ErrorBody;
    /// Whether the queue's owner asked for publishes to be refused at its length limit.
    fn rejects_overflow(&self, queue: QueueId) -> bool;
    /// The dead letters for messages that the queue has refused at its length limit.
    fn dead_letters(&self, queue: QueueId, route: &Route, messages: &MessageBlock) -> Vec<Refused>;
    /// Whether a broker may have registered that this one does not know of.
    fn may_be_stale(&self) -> bool {
        false
    }
    /// Whether this broker is about to stop.
    fn is_stopping(&self) -> bool {
        false
    }
    /// Sends an attempt. Returns `false` if the leader cannot be reached now.
    /// With `dropped`, a full MQTT session's refusal would reach a sender.
    fn send(&self, attempt: Dispatch, dropped: Option<&DroppedPositions>) -> bool;
}

/// One message to publish.
pub struct Message<'a> {
    pub headers: Option<&'a [u8]>,
    pub properties: Properties,
    pub body: &'a [u8],
    pub permit: MessagePermit,
}

impl Message<'_> {
    pub fn bytes(&self) -> u64 {
        (self.headers.unwrap_or_default().len() + self.body.len()) as u64
    }
}

/// A batch that all its queues have answered.
pub struct Finished {
    pub receipt: Receipt,
    pub created_at: Instant,
    /// Why a queue refused it, if one did.
    pub refusal: Option<ErrorBody>,
    /// A queue could not tell whether it had these messages of a link, and got them anyway.
    pub may_repeat: bool,
    /// The producers' spans of its traced messages.
    pub traced: Vec<Parent>,
}

struct Pending {
    finished: Finished,
    /// The queues that have not answered, plus the dead letters that are not stored yet.
    unanswered: u64,
    awaited: Vec<AwaitedPublish>,
    dropped: Option<Dropped>,
    bytes: u64,
}

/// All unconfirmed publishes of a connection. The caller bounds them by [`Outbound::bytes`].
pub struct Outbound {
    pool: Arc<ProducerPool>,
    producer: Option<Producer>,
    /// Kept until the next dispatch, so that its batches share one lookup.
    generation: Option<Arc<Generation>>,
    open: Vec<Option<Open>>,
    lanes: FxHashMap<QueueId, Lane>,
    /// Lanes that have unsent batches, or whose leader may have changed.
    unsent: FxHashSet<QueueId>,
    attempts: FxHashMap<u64, (QueueId, CopyCharge)>,
    /// Counts the copies of the batches.
    metrics: Option<Arc<Metrics>>,
    /// Set while a lane waits for memory for its copy of a batch.
    memory_check_at: Option<Instant>,
    memory_retry: MemoryRetry,
    last_token: u64,
    /// Sealed batches by their first sequence number.
    pending: FxHashMap<u64, Pending>,
    finished: Vec<Finished>,
    bytes: u64,
    /// Queues that refuse publishes for lack of disk space or memory.
    out_of_space: FxHashMap<QueueId, Option<SpaceWait>>,
    dead_letters: Option<Box<Outbound>>,
    /// Set on a link's connection: why a queue last had no space.
    link_refusal: Option<String>,
    /// Set on a link's connection, once the link has said where its messages come from.
    link_source: Option<LinkSource>,
    traces: Option<Arc<Traces>>,
    terms: Terms,
    /// The queue that last held a batch at an operator's cap.
    capped: Option<QueueId>,
}

impl Outbound {
    pub fn new(pool: Arc<ProducerPool>) -> Outbound {
        Outbound {
            pool,
            producer: None,
            generation: None,
            open: Vec::new(),
            lanes: FxHashMap::default(),
            unsent: FxHashSet::default(),
            attempts: FxHashMap::default(),
            metrics: None,
            memory_check_at: None,
            memory_retry: MemoryRetry::default(),
            last_token: 0,
            pending: FxHashMap::default(),
            finished: Vec::new(),
            bytes: 0,
            out_of_space: FxHashMap::default(),
            dead_letters: None,
            link_refusal: None,
            link_source: None,
            traces: None,
            terms: Terms::default(),
            capped: None,
        }
    }

    /// Makes a fanout reach its queues only as fast as the broker has memory for the copies.
    pub fn with_metrics(mut self, metrics: Option<Arc<Metrics>>) -> Outbound {
        self.metrics = metrics;
        self
    }

    /// Makes [`Finished::traced`] list the messages that `traces` samples.
    pub fn with_traces(mut self, traces: Option<Arc<Traces>>) -> Outbound {
        self.traces = traces;
        self
    }

    /// Adds a message. `route` must have at least one queue.
    pub fn publish(
        &mut self,
        now: Instant,
        receipt: (ChannelId, Option<u64>),
        route: &Arc<Route>,
        message: &Message<'_>,
    ) {
        self.publish_stamped(now, receipt, route, message, None);
    }

    /// Like [`Outbound::publish`]. With `stamp`, the queues deduplicate the message by that.
    pub fn publish_stamped(
        &mut self,
        now: Instant,
        (channel, tag): (ChannelId, Option<u64>),
        route: &Arc<Route>,
        message: &Message<'_>,
        stamp: Option<Stamp>,
    ) {
        let open = self.lanes.get(&route.queues[0]).and_then(|lane| lane.open);
        let accepts = |at: &usize| {
            self.open[*at].as_ref().is_some_and(|b| {
                b.accepts(channel, route, message.body.len())
                    && b.is_followed_by(stamp)
                    && b.ids.is_none()
                    && b.terms == self.terms
            })
        };
        let at = open.filter(accepts).unwrap_or_else(|| self.open_batch(now, channel, route));
        let batch = self.open[at].as_mut().expect("lanes name only unsealed batches");
        batch.stamp = batch.stamp.or(stamp);
        self.add_to_batch(at, tag, route, message);
    }

    fn add_to_batch(&mut self, at: usize, tag: Option<u64>, route: &Route, message: &Message<'_>) {
        let batch = self.open[at].as_mut().expect("lanes name only unsealed batches");
        let before = batch.messages.len();
        // Brokers that cannot read keyed blocks cannot be in a cluster that serves AMQP.
        batch.messages.push_key(&batch.route.routing_key, &route.routing_key);
        batch.messages.push_with_properties(message.headers, message.body, message.properties);
        batch.count(tag);
        self.bytes += (batch.messages.len() - before) as u64;
    }

    /// Opens a batch, after sealing those that share a queue with it so that order is kept (G5).
    fn open_batch(&mut self, now: Instant, channel: ChannelId, route: &Arc<Route>) -> usize {
        let at = self.open.len();
        for queue in &route.queues {
            if let Some(earlier) = self.lanes.get(queue).and_then(|lane| lane.open) {
                self.seal(now, earlier);
            }
            self.lanes.entry(*queue).or_default().open = Some(at);
        }
        self.bytes += LANE_ENTRY_BYTES * route.queues.len() as u64;
        self.open.push(Some(Open::new(channel, Arc::clone(route), self.terms)));
        at
    }

    /// The batch of the message that was just published on `route`.
    fn last_batch(&mut self, route: &Route) -> &mut Open {
        let at = self.lanes[&route.queues[0]].open.expect("a publish leaves its batch open");
        self.open[at].as_mut().expect("lanes name only unsealed batches")
    }

    fn seal(&mut self, now: Instant, at: usize) {
        let Some(Open {
            route,
            receipt,
            mut messages,
            stamp,
            holders,
            wrapped,
            ids,
            terms,
            awaited,
            refusable,
        }) = self.open[at].take()
        else {
            return;
        };
        let of_dead_letters = self.sends_dead_letters();
        let producer = self.producer.get_or_insert_with(|| self.pool.take(of_dead_letters));
        let generation = self.generation.get_or_insert_with(|| self.pool.generation());
        let first = producer.next.max(generation.first());
        producer.next = Seq(first.0 + receipt.messages);
        let unanswered = route.queues.len() as u64;
        let messages = messages.finish();
        let keys = messages.encoded_keys().map_or(0, |keys| keys.len() as u64);
        let wrapped_bytes = wrapped.as_ref().map_or(0, |(_, block)| block.len() as u64);
        let id_bytes = ids.as_ref().map_or(0, |ids| size_of_val(&ids.entries[..]) as u64);
        let added = keys + id_bytes + size_of_val(&refusable[..]) as u64 + route.sender_bytes();
        self.bytes += added;
        let bytes = messages.len() as u64 + added + wrapped_bytes + LANE_ENTRY_BYTES * unanswered;
        let sampled =
            self.traces.as_ref().map(|traces| traces.sampled_messages(Offset(0), &messages));
        let traced = sampled.into_iter().flatten().map(|(_, parent)| parent).collect();
        let finished =
            Finished { receipt, created_at: now, refusal: None, may_repeat: false, traced };
        self.pending
            .insert(first.0, Pending { finished, unanswered, awaited, dropped: None, bytes });
        let copy_bytes = wrapped_bytes.max(messages.len() as u64);
        let batch = Arc::new(Sealed {
            copies: self
                .metrics
                .as_ref()
                .and_then(|it| Copies::of(it, copy_bytes, route.queues.len())),
            route,
            first,
            messages,
            created_at: now,
            stamp,
            holders,
            wrapped,
            ids: ids.map(Arc::new),
            terms,
            refusables: Refusables::of(refusable),
        });
        for queue in &batch.route.queues {
            let lane = self.lanes.entry(*queue).or_default();
            lane.open = None;
            // A link's batch is not deduplicated by this producer.
            lane.push(Arc::clone(&batch), stamp.is_none().then(|| generation.hold(*queue)));
            self.unsent.insert(*queue);
        }
    }

    /// Seals the open batches and sends whatever may be sent now.
    pub fn dispatch(&mut self, now: Instant, leaders: &impl Leaders) {
        for at in 0..self.open.len() {
            self.seal(now, at);
        }
        self.open.clear();
        self.generation = None;
        self.memory_check_at = None;
        self.dispatch_dead_letters(now, leaders);
        if self.unsent.is_empty() {
            return;
        }
        let mut unsent = std::mem::take(&mut self.unsent);
        unsent.retain(|queue| {
            match leaders.leader(*queue) {
                Leadership::Led(leader) => self.send_lane(now, *queue, Some(leader), leaders),
                Leadership::Vacant => self.send_lane(now, *queue, None, leaders),
                Leadership::Stopped => self.handle_stopped(now, *queue, leaders),
                Leadership::Deleted
                    if QueueKind::of(*queue).is_reply() && leaders.may_be_stale() =>
                {
                    self.refuse_replies(*queue);
                }
                Leadership::Deleted => self.drop_lane(*queue),
            }
            self.lanes.get(queue).is_some_and(Lane::has_unsent)
        });
        self.unsent = unsent;
    }

    fn send_lane(
        &mut self,
        now: Instant,
        queue: QueueId,
        leader: Option<LeaderTerm>,
        leaders: &impl Leaders,
    ) {
        let (Some(lane), Some(producer)) = (self.lanes.get_mut(&queue), &self.producer) else {
            return;
        };
        for token in lane.follow(leader) {
            self.attempts.remove(&token);
        }
        let Some(to) = leader else { return };
        let cannot_wait = lane.cannot_wait() || leaders.is_stopping();
        while let Some((batch, previous)) = lane.next(now) {
            let (exchange, messages) = batch.contents_for(queue);
            let Some(copy) = Copies::take(batch.copies.as_ref(), messages.len() as u64) else {
                let retry = &mut self.memory_retry;
                self.memory_check_at = batch.copies.as_ref().map(|it| it.retry_at(retry, now));
                return;
            };
            self.last_token += 1;
            let name = batch.stamp.map_or_else(|| producer.name.clone(), |it| it.producer.name());
            let is_reported =
                || self.pending.get(&batch.first.0).is_some_and(|it| it.finished.may_repeat);
            let attempt = Dispatch {
                to,
                token: self.last_token,
                queue,
                producer: Some(name),
                previous: previous.unwrap_or(Seq(batch.first_sent().0 - 1)),
                chained: previous.is_some(),
                first: batch.first_sent(),
                // The flag makes a queue refuse a producer that it may have forgotten. A queue that
                // stored this unconfirmed batch forgets its producer only after a week or 100,000
                // newer ones. Only a link may have sent its messages long before.
                resent: batch.stamp.is_some_and(|stamp| stamp.resent && !is_reported()),
                age_ms: None,
                may_be_rerouted: false,
                exchange: exchange.clone(),
                routing_key: batch.route.routing_key.clone(),
                messages: messages.clone(),
                created_at: batch.created_at,
                sender: batch.terms.add_to(
                    cannot_wait,
                    match &self.link_source {
                        Some(source) => source.sender(batch.route.sender_for(queue)),
                        None => batch.route.sender_for(queue),
                    },
                ),
                ids: batch.ids.clone(),
                is_retry: None,
                is_mandatory: false,
            };
            if !leaders.send(attempt, batch.refusables.as_ref().map(|it| &it.dropped)) {
                return lane.back_off(now);
            }
            lane.sent(self.last_token);
            self.attempts.insert(self.last_token, (queue, copy));
        }
    }

    /// Answers the batches of a deleted queue. As in RabbitMQ, they count as confirmed, but a
    /// link keeps the messages that had no other queue.
    fn drop_lane(&mut self, queue: QueueId) {
        let Some((batches, tokens)) = self.lanes.get_mut(&queue).map(Lane::clear) else { return };
        self.forget(tokens);
        for batch in batches {
            // The topic log is on the route even if no subscriber wants the message.
            let has_other_queue =
                batch.route.queues.iter().any(|other| *other != queue && !is_topic_log_id(*other));
            let is_lost =
                self.serves_link() && !has_other_queue && !QueueKind::of(queue).is_reply();
            let refusal = || ErrorBody::not_done(ErrorCode::NoSuchQueue, "the queue was deleted");
            self.answer(queue, &batch, is_lost.then(refusal));
        }
    }

    /// Refuses the replies for an unknown broker, which may be alive and have a caller that waits.
    fn refuse_replies(&mut self, queue: QueueId) {
        let Some((batches, tokens)) = self.lanes.get_mut(&queue).map(Lane::clear) else { return };
        self.forget(tokens);
        let text = "this broker cannot reach ZooKeeper, and does not know the reply queue's broker";
        for batch in batches {
            let error = ErrorBody::unknown(ErrorCode::CoordinatorUnavailable, text);
            self.answer(queue, &batch, Some(error));
        }
    }

    /// Handles a leader's answer to an attempt. Answers to abandoned attempts are ignored.
    pub fn handle_outcome(
        &mut self,
        now: Instant,
        (token, result): (u64, Result<(), ErrorBody>),
        leaders: &impl Leaders,
    ) {
        if let Some(outbound) = self.dead_letters.as_mut().filter(|_| token > DEAD_LETTER_TOKENS) {
            return outbound.handle_outcome(now, (token, result), leaders);
        }
        let Some((queue, copy)) = self.attempts.remove(&token) else { return };
        let Some(lane) = self.lanes.get_mut(&queue) else { return };
        let Err(error) = result else {
            copy.stored();
            if let Some(batch) = lane.stored(token) {
                self.answer(queue, &batch, None);
            }
            return;
        };
        if is_dropped_copy(queue, &error) {
            if let Some(batch) = lane.stored(token) {
                self.note_dropped(&batch, error);
                self.answer(queue, &batch, None);
            }
            return;
        }
        self.unsent.insert(queue);
        if error.code == ErrorCode::ProducerForgotten
            && let Some(batch) = lane.batch_of(token)
            && let Some(pending) = self.pending.get_mut(&batch.first.0)
        {
            pending.finished.may_repeat = true;
        }
        let for_link = self.link_refusal.as_mut().and_then(|why| is_final_for_link(&error, why));
        if error.code == ErrorCode::NoSuchQueue && QueueKind::of(queue).is_reply() {
            self.drop_lane(queue);
        } else if error.code == ErrorCode::InUse
            && lane.batch_of(token).is_some_and(|it| it.ids.is_some())
        {
            self.give_up(now, queue, &error);
        } else if !for_link.unwrap_or_else(|| is_final(&error, queue, leaders)) {
            let abandoned = lane.failed(token, now);
            self.forget(abandoned);
            let is_capped =
                error.code == ErrorCode::LimitReached && !QueueKind::of(queue).is_reply();
            if is_capped || matches!(error.code, ErrorCode::DiskFull | ErrorCode::QueueFull) {
                self.wait_for_space(queue);
            }
        } else if matches!(error.code, ErrorCode::QueueFull | ErrorCode::LimitReached)
            && lane.batch_of(token).is_some_and(|batch| batch.is_held(error.code))
        {
            let abandoned = lane.failed(token, now);
            self.forget(abandoned);
            self.refuse_unheld(now, queue, &error, leaders);
            self.capped = (error.code == ErrorCode::LimitReached).then_some(queue);
            // Commands may then pass the held messages, because acks are what frees the space.
            self.wait_for_space(queue);
        } else if let Some((batch, abandoned)) = lane.refused(token) {
            self.forget(abandoned);
            if error.code == ErrorCode::QueueFull {
                self.dead_letter(now, (queue, &batch), leaders);
            }
            self.answer(queue, &batch, Some(error));
        }
    }

    fn wait_for_space(&mut self, queue: QueueId) {
        let begin = || self.metrics.as_ref().map(|metrics| SpaceWait::begin(metrics, queue));
        self.out_of_space.entry(queue).or_insert_with(begin);
    }

    fn forget(&mut self, tokens: impl IntoIterator<Item = u64>) {
        for token in tokens {
            self.attempts.remove(&token);
        }
    }

    /// Records one queue's answer. A batch is finished once all its queues have answered (G1).
    fn answer(&mut self, queue: QueueId, batch: &Sealed, refusal: Option<ErrorBody>) {
        self.out_of_space.remove(&queue);
        if self.lanes.get(&queue).is_some_and(Lane::is_idle) {
            self.lanes.remove(&queue);
            self.release_spare_lanes();
        }
        self.count_answers(batch.first.0, 1, refusal);
    }

    fn release_spare_lanes(&mut self) {
        if self.lanes.is_empty() {
            self.lanes.shrink_to(SPARE_LANES_MAX);
            self.unsent.shrink_to(SPARE_LANES_MAX);
            self.attempts.shrink_to(SPARE_LANES_MAX);
            self.open.shrink_to(SPARE_LANES_MAX);
        }
    }

    fn count_answers(&mut self, first: u64, answers: u64, refusal: Option<ErrorBody>) {
        let Some(pending) = self.pending.get_mut(&first) else { return };
        pending.unanswered -= answers;
        if refusal.as_ref().is_some_and(voids_acks) {
            pending.awaited.clear();
        }
        pending.finished.refusal = pending.finished.refusal.take().or(refusal);
        if pending.unanswered == 0
            && let Some(mut pending) = self.pending.remove(&first)
        {
            self.bytes -= pending.bytes;
            pending.awaited.into_iter().for_each(AwaitedPublish::finish);
            self.finished
                .extend(pending.dropped.and_then(|it| it.split_off(&mut pending.finished)));
            self.finished.push(pending.finished);
            if self.pending.is_empty() {
                self.pending.shrink_to(SPARE_LANES_MAX);
            }
        }
    }

    /// Makes the next dispatch look up the leader of every lane.
    pub fn recheck_leaders(&mut self) {
        self.unsent.extend(self.lanes.keys());
        if let Some(outbound) = &mut self.dead_letters {
            outbound.recheck_leaders();
        }
    }

    pub fn take_finished(&mut self) -> Vec<Finished> {
        std::mem::take(&mut self.finished)
    }

    /// The queues with batches that wait to be sent or resent.
    pub fn queues_with_unsent(&self) -> impl Iterator<Item = QueueId> {
        let of_dead_letters = self.dead_letters.iter().flat_map(|outbound| &outbound.unsent);
        self.unsent.iter().chain(of_dead_letters).copied()
    }

    /// When the oldest batch that waits to be sent or resent to `queue` was sealed.
    pub fn unsent_since(&self, queue: QueueId) -> Option<Instant> {
        self.lanes.get(&queue)?.unsent_since()
    }

    /// Whether batches wait because `queue` has no space for them.
    pub fn lacks_space_in(&self, queue: QueueId) -> bool {
        self.out_of_space.contains_key(&queue)
    }

    /// When the next retry is due.
    pub fn wake_at(&self) -> Option<Instant> {
        let own = self.unsent.iter().filter_map(|queue| self.lanes.get(queue)?.retry_at());
        let own = own.chain(self.memory_check_at);
        own.chain(self.dead_letters.as_ref().and_then(|outbound| outbound.wake_at())).min()
    }

    /// The memory of the unconfirmed publishes. 0 only if there are none.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn unconfirmed_messages(&self) -> u64 {
        self.pending.values().map(|pending| pending.finished.receipt.messages).sum()
    }

    pub fn is_out_of_space(&self) -> bool {
        !self.out_of_space.is_empty()
            || self.dead_letters.as_ref().is_some_and(|outbound| outbound.is_out_of_space())
    }
}

impl Drop for Outbound {
    fn drop(&mut self) {
        match self.producer.take() {
            Some(producer) if self.pending.is_empty() => self.pool.release(producer),
            Some(producer) => self.pool.abandon(producer),
            None => {}
        }
    }
}

/// Whether the client gets a `basic.nack` for this error. Every other error is retried.
fn is_final(error: &ErrorBody, queue: QueueId, leaders: &impl Leaders) -> bool {
    match error.code {
        ErrorCode::QueueFull => QueueKind::of(queue).is_reply() || leaders.rejects_overflow(queue),
        // A reply queue answers with this code while its client still reads.
        ErrorCode::LimitReached => !QueueKind::of(queue).is_reply(),
        ErrorCode::InvalidOption | ErrorCode::MessageTooLarge | ErrorCode::NotAllowed => true,
        _ => false,
    }
}
