//! The publisher state machine for one connection: accepts its producers' frames, fans each out to
//! its queues, and confirms a frame once every queue has.
//!
//! A frame takes these steps:
//!
//! 1. `admit` charges it to its producer's credit, and validates it.
//! 2. `accept` gives it an id. A frame without queues is answered at once.
//! 3. `fan_out` makes one *part* for each queue. A *lane* holds one producer's parts for one queue,
//!    in order, and sends each to the queue's leader. Each send is an *attempt*, with a token.
//! 4. `apply_outcome` records each part's outcome, and `finish` answers the frame after the last.
//!
//! A queue drops a sequence number up to its producer's last one as a duplicate. A failed frame
//! that will be resent therefore leaves a *sequence gap*: later frames are refused until the client
//! has rewound, which begins a new *pass* over its messages (G1, G7).

mod pending_frame;
mod producers;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::client::{BrokerFrame, Publish};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{ProducerHandle, Seq, SeqRange};
use bellwether_routing::Targets;
use rustc_hash::FxHashMap;

use super::lane::{Dispatch, Part, PartOutcome};
use super::lanes::Lanes;
use super::ports::LeaderLookup;
use super::producer::{Producer, check_route, range};
use super::sequence_gap::SequenceGap;
use super::{PublishLimits, confirms};
use crate::telemetry::memory::SPARE_ENTRIES_MAX;
use crate::telemetry::traces::Parent;
use pending_frame::PendingFrame;

/// A completed frame with traced messages: its parent spans, arrival time and result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracedPublish {
    pub parents: Vec<Parent>,
    pub received_at: Instant,
    pub confirmed: bool,
}

/// Publish counters for the broker's metrics, accumulated since they were last taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishCounters {
    pub published_messages: u64,
    pub published_bytes: u64,
    pub confirmed_messages: u64,
    pub refused_messages: u64,
    pub unknown_messages: u64,
    pub unroutable_messages: u64,
    /// The latency of the most recent confirm.
    pub confirm_latency: Option<Duration>,
}

/// Which producers are granted more credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreditPolicy {
    Unrestricted,
    /// Only producers with nothing in flight, because too much is unconfirmed.
    WhenIdle,
    /// None, because the broker is at its memory limit. The caller must poll again when that ends.
    Stopped,
}

/// One connection's producers and their frames in flight. It has no clock, socket or task.
#[derive(Debug)]
pub struct Publisher {
    is_broker_slow: bool,
    limits: PublishLimits,
    producers: BTreeMap<ProducerHandle, Producer>,
    /// The unanswered frames, by id.
    pending: FxHashMap<u64, PendingFrame>,
    bytes_in_flight: u64,
    next_id: u64,
    lanes: Lanes,
    /// Reported by the lanes, and not applied yet.
    part_outcomes: Vec<PartOutcome>,
    /// Outcomes that must wait for another frame to be answered, keyed by that frame's id.
    deferred: FxHashMap<u64, Vec<PartOutcome>>,
    /// For the client, except the confirms and credit that attached producers collect.
    frames: Vec<BrokerFrame>,
    counters: PublishCounters,
    traced: Vec<TracedPublish>,
    /// Counts examined outcomes, so that tests can bound the work.
    #[cfg(test)]
    pub(super) outcomes_examined: u64,
}

impl Publisher {
    #[must_use]
    pub fn new(limits: PublishLimits) -> Publisher {
        Publisher {
            is_broker_slow: false,
            limits,
            producers: BTreeMap::new(),
            pending: FxHashMap::default(),
            bytes_in_flight: 0,
            next_id: 0,
            lanes: Lanes::default(),
            part_outcomes: Vec::new(),
            deferred: FxHashMap::default(),
            frames: Vec::new(),
            counters: PublishCounters::default(),
            traced: Vec::new(),
            #[cfg(test)]
            outcomes_examined: 0,
        }
    }

    /// The number of accepted, unanswered frames.
    #[must_use]
    pub fn frames_in_flight(&self) -> usize {
        self.pending.len()
    }

    /// The bytes of accepted, unanswered frames.
    #[must_use]
    pub fn bytes_in_flight(&self) -> u64 {
        self.bytes_in_flight
    }

    /// Accepts a frame. `routes` holds its target queues or the routing error.
    #[cfg(any(test, feature = "test-support"))]
    pub fn publish(&mut self, now: Instant, frame: Publish, routes: Result<&Targets, ErrorBody>) {
        self.publish_traced(now, frame, routes, Vec::new());
    }

    /// Accepts a frame with traced messages. [`Publisher::take_traced`] reports its completion.
    pub fn publish_traced(
        &mut self,
        now: Instant,
        frame: Publish,
        routes: Result<&Targets, ErrorBody>,
        traced: Vec<Parent>,
    ) {
        let Some(validation) = self.admit(&frame) else { return };
        let routes = validation.and(routes).and_then(|targets| {
            check_route(&frame, targets)?;
            Ok(targets)
        });
        self.accept(now, frame, routes, traced);
    }

    /// Accepts a frame whose messages may have different targets. `route` splits it into
    /// consecutive runs of `(count, targets)`, and each run is answered separately. `route` is
    /// called only for a valid frame, because routing each message is expensive and clients are
    /// untrusted.
    pub fn publish_each(
        &mut self,
        now: Instant,
        mut frame: Publish,
        route: impl FnOnce(&Publish) -> Result<Vec<(u32, Targets)>, ErrorBody>,
        mut traced: Vec<Parent>,
    ) {
        let Some(validation) = self.admit(&frame) else { return };
        let routed = validation.and_then(|()| {
            let runs = route(&frame)?;
            // Check every run first: none may be stored after one that is refused.
            for (_, targets) in &runs {
                check_route(&frame, targets)?;
            }
            Ok(runs)
        });
        let runs = match routed {
            Ok(runs) => runs,
            Err(error) => return self.accept(now, frame, Err(error), traced),
        };
        for (count, targets) in runs {
            let run = Publish {
                exchange: frame.exchange.clone(),
                routing_key: frame.routing_key.clone(),
                messages: frame.messages.split_to(count),
                ..frame
            };
            frame.first = Seq(frame.first.0 + u64::from(count));
            self.accept(now, run, Ok(&targets), std::mem::take(&mut traced));
        }
    }

    /// Charges a frame against the credit and runs the checks that precede routing. Returns `None`,
    /// having already failed the frame, if its producer is not attached.
    fn admit(&mut self, frame: &Publish) -> Option<Result<(), ErrorBody>> {
        let (count, bytes) = (u64::from(frame.messages.count()), frame.messages.len() as u64);
        let attached =
            self.producers.get_mut(&frame.producer).filter(|producer| !producer.detaching);
        let Some(producer) = attached else {
            let (producer, error) = (frame.producer, no_such_producer(frame.producer));
            let range = range(frame);
            self.frames.push(BrokerFrame::PublishFailed { producer, range, error });
            return None;
        };
        self.counters.published_messages += count;
        self.counters.published_bytes += bytes;
        let granted = producer.credit.publish(count, bytes);
        Some(producer.check(frame, granted))
    }

    fn accept(
        &mut self,
        now: Instant,
        frame: Publish,
        routes: Result<&Targets, ErrorBody>,
        traced: Vec<Parent>,
    ) {
        let producer = self.producers.get_mut(&frame.producer).expect("the frame was admitted");
        producer.in_flight += 1;
        let reports_route = producer.wants_routes && !frame.exchange.is_default();
        let id = self.next_id;
        self.next_id += 1;
        let entry = PendingFrame::new(&frame, now, traced);
        self.bytes_in_flight += entry.bytes;
        self.pending.insert(id, entry);
        let targets = match routes {
            Ok(targets) => targets,
            Err(error) => return self.reject(now, id, error),
        };
        if reports_route {
            self.report_route(frame.producer, range(&frame), targets);
        }
        if targets.queues.is_empty() {
            return self.finish_unroutable(now, id, &frame);
        }
        // An earlier send under other bindings may have gone to other queues. In that case a queue
        // that has later sequence numbers does not necessarily have this message.
        let route_may_differ = match frame.route {
            Some(earlier_stamp) => earlier_stamp != targets.stamp,
            None => frame.resent,
        };
        let may_be_rerouted = reports_route && route_may_differ;
        self.fan_out(now, id, frame, targets, may_be_rerouted);
    }

    /// Reports the route of these messages. This precedes their outcome.
    fn report_route(&mut self, producer: ProducerHandle, range: SeqRange, targets: &Targets) {
        let (queues, stamp) = (targets.queues.len() as u32, targets.stamp);
        // Consecutive frames with the same route share one report.
        if let Some(BrokerFrame::Routed {
            producer: last_producer,
            range: reported,
            queues: last_queues,
            stamp: last_stamp,
        }) = self.frames.last_mut()
            && (*last_producer, *last_queues, *last_stamp) == (producer, queues, stamp)
            && reported.last.0.checked_add(1) == Some(range.first.0)
        {
            reported.last = range.last;
            return;
        }
        self.frames.push(BrokerFrame::Routed { producer, range, queues, stamp });
    }

    fn finish_unroutable(&mut self, now: Instant, id: u64, frame: &Publish) {
        let entry = self.pending.get_mut(&id).expect("the caller inserted the entry");
        if frame.mandatory {
            // Unlike other failures, this leaves no sequence gap: a resend would fail again, so the
            // client drops the message.
            entry.failure = Some(unroutable(frame));
        } else {
            self.counters.unroutable_messages += entry.messages;
        }
        self.finish(now, id);
    }

    /// Fails a frame before it has reached any lane.
    fn reject(&mut self, now: Instant, id: u64, error: ErrorBody) {
        let entry = self.pending.get_mut(&id).expect("the caller inserted the entry");
        let producer =
            self.producers.get_mut(&entry.producer).expect("the producer has a frame in flight");
        // Later frames must not be stored until this one is resent, or a queue would mistake the
        // resend for a duplicate. An error caused by an existing gap does not create a new one.
        if producer.name.is_some() && error.code != ErrorCode::OutOfSequence {
            producer.record_gap(SequenceGap::at(entry.range.first, producer.pass, id));
        }
        if error.code == ErrorCode::Rerouted {
            producer.rerouted_pass = Some(producer.pass);
        }
        entry.failure = Some(error);
        self.finish(now, id);
    }

    fn fan_out(
        &mut self,
        now: Instant,
        id: u64,
        frame: Publish,
        to: &Targets,
        may_be_rerouted: bool,
    ) {
        self.pending.get_mut(&id).expect("the caller inserted the entry").unanswered_queues =
            to.queues.len();
        let producer = frame.producer;
        let by_name = frame.exchange.is_default() && to.queues.len() == 1;
        for queue in &to.queues {
            let lane = (producer, *queue);
            if self.lanes.needs_eviction_for(&lane) {
                self.evict_idle_lanes();
            }
            let Producer { name, pass, gap, import_address, .. } =
                self.producers.get(&producer).expect("the producer has a frame in flight");
            let part = Part::new(id, *pass, &frame, may_be_rerouted, now);
            // An importer's frames keep their original routing keys, which do not name its queue.
            let imported = import_address.as_ref().map(|(_, queue)| queue);
            let queue_name = imported.or(by_name.then_some(&frame.routing_key));
            // Only a named producer resends, and may then find a new queue under this name.
            let resent_to = queue_name.filter(|_| name.is_some());
            let answer = self.lanes.push(lane, name, gap, resent_to, part);
            self.part_outcomes.extend(answer);
        }
        self.apply_outcomes(now);
    }

    /// Handles outcomes reported by leaders.
    pub fn handle_outcomes(
        &mut self,
        now: Instant,
        outcomes: impl IntoIterator<Item = (u64, Result<(), ErrorBody>)>,
    ) {
        for (token, result) in outcomes {
            self.lanes.handle_outcome(now, token, result, &mut self.part_outcomes);
        }
        self.apply_outcomes(now);
    }

    /// Tells the client which messages of an attempt a queue has dropped by their keys.
    pub fn handle_duplicates(&mut self, token: u64, ranges: Vec<SeqRange>) {
        if let Some(entry) = self.lanes.entry_of(token).and_then(|id| self.pending.get(&id)) {
            self.frames.push(BrokerFrame::Duplicates { producer: entry.producer, ranges });
        }
    }

    /// Undoes an attempt that could not be sent. With `pause` it is retried after a backoff,
    /// otherwise as soon as there is capacity.
    pub fn cancel_attempt(&mut self, now: Instant, token: u64, pause: bool) {
        self.lanes.cancel_attempt(now, token, pause);
    }

    /// Rechecks leaders after a catalog change.
    pub fn recheck_leaders(&mut self) {
        self.lanes.recheck_leaders();
    }

    /// Makes the next dispatch check the lanes' timers.
    pub fn tick(&mut self) {
        self.lanes.tick();
    }

    /// When [`Publisher::tick`] is next due.
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        self.lanes.wake_at()
    }

    /// Collects the attempts to send now, in order per leader.
    pub fn dispatch(&mut self, now: Instant, leaders: &dyn LeaderLookup, out: &mut Vec<Dispatch>) {
        self.lanes.dispatch(now, leaders, out, &mut self.part_outcomes);
        self.apply_outcomes(now);
    }

    /// Gives up the capacity that earlier bursts have left, unless frames are in flight.
    pub fn shrink(&mut self) {
        if !self.pending.is_empty() {
            return;
        }
        if self.lanes.count() > SPARE_ENTRIES_MAX {
            self.evict_idle_lanes();
        }
        self.lanes.shrink();
        self.pending.shrink_to_fit();
        self.deferred.shrink_to_fit();
        self.part_outcomes.shrink_to_fit();
        self.frames.shrink_to_fit();
    }

    /// Evicts idle lanes. An evicted lane's sequence gap moves to its producer and then applies to
    /// all its lanes.
    fn evict_idle_lanes(&mut self) {
        for (handle, gap) in self.lanes.evict_idle() {
            if let Some(producer) = self.producers.get_mut(&handle) {
                producer.record_gap(gap);
            }
        }
    }

    /// Applies per-queue outcomes. A frame completes with its last one.
    fn apply_outcomes(&mut self, now: Instant) {
        while !self.part_outcomes.is_empty() {
            let mut answers = std::mem::take(&mut self.part_outcomes);
            for answer in answers.drain(..) {
                self.apply_outcome(now, answer);
            }
            // Reuse the buffer, unless deferred outcomes were released in the meantime.
            if self.part_outcomes.is_empty() {
                self.part_outcomes = answers;
            }
        }
    }

    fn apply_outcome(&mut self, now: Instant, answer: PartOutcome) {
        #[cfg(test)]
        (self.outcomes_examined += 1);
        // The client must hear of a failure before it hears of the refusals that this has caused.
        let is_unanswered =
            |cause: &u64| *cause != answer.entry && self.pending.contains_key(cause);
        if let Some(cause) = answer.depends_on.iter().copied().find(is_unanswered) {
            self.deferred.entry(cause).or_default().push(answer);
            return;
        }
        let Some(entry) = self.pending.get_mut(&answer.entry) else { return };
        entry.record_answer(answer.result);
        if entry.unanswered_queues == 0 {
            self.finish(now, answer.entry);
        }
    }

    /// Answers a frame, returns its credit, and releases the outcomes that have waited for it.
    fn finish(&mut self, now: Instant, id: u64) {
        let Some(mut entry) = self.pending.remove(&id) else { return };
        self.part_outcomes.extend(self.deferred.remove(&id).unwrap_or_default());
        let count = entry.messages;
        let producer =
            self.producers.get_mut(&entry.producer).expect("the producer has a frame in flight");
        producer.in_flight -= 1;
        producer.credit.complete(count, entry.bytes);
        self.bytes_in_flight -= entry.bytes;
        let failure = entry.take_failure();
        if !entry.traced.is_empty() {
            let (received_at, confirmed) = (entry.received_at, failure.is_none());
            self.traced.push(TracedPublish { parents: entry.traced, received_at, confirmed });
        }
        match failure {
            None => {
                self.counters.confirmed_messages += count;
                self.counters.confirm_latency =
                    Some(now.saturating_duration_since(entry.received_at));
                confirms::add_range(&mut producer.confirmed, entry.range);
            }
            Some(error) => {
                match error.outcome {
                    Outcome::NotDone if producer.is_caused_by_rerouting(&error) => {}
                    Outcome::NotDone => self.counters.refused_messages += count,
                    Outcome::Unknown => self.counters.unknown_messages += count,
                }
                let (producer, range) = (entry.producer, entry.range);
                self.frames.push(BrokerFrame::PublishFailed { producer, range, error });
            }
        }
        self.remove_if_detached(entry.producer);
    }

    /// Collects the frames to send to the client: failures, confirms and credit.
    pub fn frames(&mut self, grants: CreditPolicy, out: &mut Vec<BrokerFrame>) {
        out.append(&mut self.frames);
        for (handle, producer) in &mut self.producers {
            if !producer.confirmed.is_empty() {
                confirms::push_frame(*handle, std::mem::take(&mut producer.confirmed), out);
            }
            if let Some(credit) = producer.credit_frame(*handle, grants) {
                out.push(credit);
            }
        }
    }

    /// Takes the traced frames completed since the last call.
    pub fn take_traced(&mut self) -> Vec<TracedPublish> {
        std::mem::take(&mut self.traced)
    }

    /// Takes the counters accumulated since the last call.
    pub fn counters(&mut self) -> PublishCounters {
        std::mem::take(&mut self.counters)
    }
}

fn unroutable(frame: &Publish) -> ErrorBody {
    let text = format!(
        "no binding of exchange {:?} or its alternate exchanges matches routing key {:?}, so the \
         mandatory message was not stored; bind a queue and resend it with a new sequence number",
        frame.exchange, frame.routing_key
    );
    ErrorBody::not_done(ErrorCode::Unroutable, text)
}

fn no_such_producer(handle: ProducerHandle) -> ErrorBody {
    let text = format!("no producer with handle {} is attached on this connection", handle.0);
    ErrorBody::not_done(ErrorCode::NoSuchProducer, text)
}
