//! The publisher state machine for one connection: accepts its producers' frames, fans each out to
//! its queues, and confirms a frame once every queue has.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::client::{BrokerFrame, Publish, Withheld};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{ProducerHandle, Seq, SeqRange};
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_routing::Targets;
use rustc_hash::FxHashMap;

use super::credit::{Credit, Grant};
use super::lane::{Dispatch, Part, PartOutcome};
use super::lanes::Lanes;
use super::ports::LeaderLookup;
use super::producer::{Producer, check_route, range};
use super::sequence_gap::SequenceGap;
use super::{PublishLimits, confirms};
use crate::telemetry::memory::SPARE_ENTRIES_MAX;
use crate::telemetry::traces::Parent;

/// An unanswered publish frame.
#[derive(Debug)]
struct PendingFrame {
    producer: ProducerHandle,
    range: SeqRange,
    messages: u64,
    bytes: u64,
    received_at: Instant,
    /// The number of queues that have not answered.
    waiting: usize,
    stored_somewhere: bool,
    failure: Option<ErrorBody>,
    /// Parent spans of the frame's traced messages.
    traced: Vec<Parent>,
}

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
    entries: FxHashMap<u64, PendingFrame>,
    bytes_in_flight: u64,
    next_entry: u64,
    lanes: Lanes,
    part_outcomes: Vec<PartOutcome>,
    /// Outcomes that must wait for another frame to be answered, keyed by that frame's id.
    deferred: FxHashMap<u64, Vec<PartOutcome>>,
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
            entries: FxHashMap::default(),
            bytes_in_flight: 0,
            next_entry: 0,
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

    /// Attaches a producer. Its initial credit is sent with the next frames.
    ///
    /// # Errors
    /// If the handle or name is in use, or the connection has too many producers.
    pub fn attach(
        &mut self,
        handle: ProducerHandle,
        name: Option<ProducerName>,
        routes: bool,
    ) -> Result<(), ErrorBody> {
        if self.producers.contains_key(&handle) {
            let text = format!(
                "producer handle {} is in use on this connection; choose another",
                handle.0
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        // A detaching producer of the same name may still have frames in flight. Its client resends
        // them here, as it would on another broker, and they are deduplicated.
        let mut staying = self.producers.values().filter(|producer| !producer.detaching);
        if name.is_some() && staying.any(|producer| producer.name == name) {
            let text = "a producer of this name is attached on this connection already";
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        if self.producers.len() >= self.limits.producers_max {
            let text = format!(
                "this connection has {} producers, the maximum allowed",
                self.producers.len()
            );
            return Err(ErrorBody::not_done(ErrorCode::ConnectionLimit, text));
        }
        let credit = Credit::new(self.limits.credit_messages, self.limits.credit_bytes);
        let producer = Producer::new(name, credit, routes);
        self.producers.insert(handle, producer);
        Ok(())
    }

    /// Redirects the producers that can resend safely when this broker becomes slow (G18). Each is
    /// redirected only once, because it may reach no other broker.
    pub fn set_broker_slow(&mut self, is_slow: bool) {
        if std::mem::replace(&mut self.is_broker_slow, is_slow) != is_slow {
            for producer in self.producers.values_mut() {
                producer.must_leave = is_slow && producer.name.is_some();
            }
        }
    }

    /// Makes an attached producer an importer, whose frames all go to the queue named `queue`.
    pub fn import_into(&mut self, handle: ProducerHandle, queue: RoutingKey) {
        if let Some(producer) = self.producers.get_mut(&handle) {
            producer.import_address = Some((ExchangeName::default(), queue));
        }
    }

    /// The exchange and routing key by which `frame` must be routed.
    #[must_use]
    pub fn address_of<'a>(&'a self, frame: &'a Publish) -> (&'a ExchangeName, &'a RoutingKey) {
        let producer = self.producers.get(&frame.producer);
        match producer.and_then(|producer| producer.import_address.as_ref()) {
            Some((exchange, key)) => (exchange, key),
            None => (&frame.exchange, &frame.routing_key),
        }
    }

    /// Whether the producer is an importer.
    #[must_use]
    pub fn is_importer(&self, handle: ProducerHandle) -> bool {
        self.producers.get(&handle).is_some_and(|producer| producer.import_address.is_some())
    }

    /// Whether the producer of this name is an importer.
    #[must_use]
    pub fn has_importer(&self, name: &ProducerName) -> bool {
        self.producers
            .values()
            .any(|it| it.import_address.is_some() && it.name.as_ref() == Some(name))
    }

    /// The name under which a producer's messages are deduplicated.
    #[must_use]
    pub fn name_of(&self, handle: ProducerHandle) -> Option<&ProducerName> {
        self.producers.get(&handle)?.name.as_ref()
    }

    /// Detaches a producer. Its frames in flight are still answered.
    ///
    /// # Errors
    /// If no such producer is attached.
    pub fn detach(&mut self, handle: ProducerHandle) -> Result<(), ErrorBody> {
        let producer = self.producers.get_mut(&handle).filter(|producer| !producer.detaching);
        let Some(producer) = producer else { return Err(no_such_producer(handle)) };
        producer.detaching = true;
        self.remove_if_detached(handle);
        Ok(())
    }

    /// The number of attached producers, excluding those that are detaching.
    #[must_use]
    pub fn attached(&self) -> usize {
        self.producers.values().filter(|producer| !producer.detaching).count()
    }

    /// The number of accepted, unanswered frames.
    #[must_use]
    pub fn frames_in_flight(&self) -> usize {
        self.entries.len()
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
        if let Some(taken) = self.admit(&frame) {
            let routes = taken.and(routes).and_then(|to| check_route(&frame, to).map(|()| to));
            self.accept(now, frame, routes, traced);
        }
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
        let Some(taken) = self.admit(&frame) else { return };
        // Check every run first: none may be stored after one that is refused.
        let checked = |runs: Vec<(u32, Targets)>| {
            runs.iter().try_for_each(|(_, to)| check_route(&frame, to)).map(|()| runs)
        };
        let runs = match taken.and_then(|()| route(&frame)).and_then(checked) {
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

    /// Returns the credit for `bytes` that the producer sent, but that were removed from its last
    /// frame.
    pub fn refund(&mut self, producer: ProducerHandle, bytes: u64) {
        if let Some(producer) = self.producers.get_mut(&producer) {
            producer.credit.refund(bytes);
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
        let (count, bytes) = (u64::from(frame.messages.count()), frame.messages.len() as u64);
        let range = range(&frame);
        let producer = self.producers.get_mut(&frame.producer).expect("the frame was admitted");
        producer.in_flight += 1;
        let reports_route = producer.wants_routes && !frame.exchange.is_default();
        let id = self.next_entry;
        self.next_entry += 1;
        let entry = PendingFrame {
            producer: frame.producer,
            range,
            messages: count,
            bytes,
            received_at: now,
            waiting: 0,
            stored_somewhere: false,
            failure: None,
            traced,
        };
        self.entries.insert(id, entry);
        self.bytes_in_flight += bytes;
        let targets = match routes {
            Ok(targets) => targets,
            Err(error) => return self.reject(now, id, error),
        };
        if reports_route {
            self.report_route(frame.producer, range, targets);
        }
        if targets.queues.is_empty() {
            match frame.mandatory {
                // Unlike other failures, this leaves no sequence gap: a resend would fail again, so
                // the client drops the message.
                true => {
                    let entry = self.entries.get_mut(&id).expect("the entry was just inserted");
                    entry.failure = Some(unroutable(&frame));
                }
                false => self.counters.unroutable_messages += count,
            }
            return self.finish(now, id);
        }
        // An earlier send under other bindings may have gone to other queues. In that case a queue
        // that has later sequence numbers does not necessarily have this message.
        let may_be_rerouted =
            reports_route && frame.route.map_or(frame.resent, |before| before != targets.stamp);
        self.fan_out(now, id, frame, targets, may_be_rerouted);
    }

    /// Reports the route of these messages. This precedes their outcome.
    fn report_route(&mut self, producer: ProducerHandle, range: SeqRange, targets: &Targets) {
        let (queues, stamp) = (targets.queues.len() as u32, targets.stamp);
        if let Some(BrokerFrame::Routed { producer: of, range: told, queues: before, stamp: by }) =
            self.frames.last_mut()
            && (*of, *before, *by) == (producer, queues, stamp)
            && told.last.0.checked_add(1) == Some(range.first.0)
        {
            told.last = range.last;
            return;
        }
        self.frames.push(BrokerFrame::Routed { producer, range, queues, stamp });
    }

    fn reject(&mut self, now: Instant, id: u64, error: ErrorBody) {
        let entry = self.entries.get_mut(&id).expect("the caller inserted the entry");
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
        self.entries.get_mut(&id).expect("the caller inserted the entry").waiting = to.queues.len();
        let producer = frame.producer;
        let by_name = frame.exchange.is_default() && to.queues.len() == 1;
        for queue in &to.queues {
            let pair = (producer, *queue);
            if self.lanes.needs_eviction_for(&pair) {
                self.evict_idle_lanes();
            }
            let Producer { name, pass, gap, import_address, .. } =
                self.producers.get(&producer).expect("the producer has a frame in flight");
            let part = Part::new(id, *pass, &frame, may_be_rerouted, now);
            // An importer's frames keep their original routing keys, which do not name its queue.
            let imported = import_address.as_ref().map(|(_, queue)| queue);
            let queue_name = imported.or(by_name.then_some(&frame.routing_key));
            let answer = self.lanes.push(pair, name, gap, name.as_ref().and(queue_name), part);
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
        if let Some(entry) = self.lanes.entry_of(token).and_then(|id| self.entries.get(&id)) {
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
        if !self.entries.is_empty() {
            return;
        }
        if self.lanes.count() > SPARE_ENTRIES_MAX {
            self.evict_idle_lanes();
        }
        self.lanes.shrink();
        self.entries.shrink_to_fit();
        self.deferred.shrink_to_fit();
        self.part_outcomes.shrink_to_fit();
        self.frames.shrink_to_fit();
    }

    /// Evicts idle lanes. An evicted lane's sequence gap moves to its producer and then applies to
    /// all its lanes.
    fn evict_idle_lanes(&mut self) {
        for (handle, broken) in self.lanes.evict_idle() {
            if let Some(producer) = self.producers.get_mut(&handle) {
                producer.record_gap(broken);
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
        let waits = |cause: &u64| *cause != answer.entry && self.entries.contains_key(cause);
        if let Some(cause) = answer.depends_on.iter().copied().find(waits) {
            self.deferred.entry(cause).or_default().push(answer);
            return;
        }
        let Some(entry) = self.entries.get_mut(&answer.entry) else { return };
        entry.waiting -= 1;
        match answer.result {
            Ok(()) => entry.stored_somewhere = true,
            Err(error) => {
                let is_more_severe = entry.failure.as_ref().is_none_or(|before| {
                    before.outcome == Outcome::NotDone
                        && (error.outcome == Outcome::Unknown
                            || before.code == ErrorCode::OutOfSequence)
                });
                if is_more_severe {
                    entry.failure = Some(error);
                }
            }
        }
        if entry.waiting == 0 {
            self.finish(now, answer.entry);
        }
    }

    fn finish(&mut self, now: Instant, id: u64) {
        let Some(entry) = self.entries.remove(&id) else { return };
        self.part_outcomes.extend(self.deferred.remove(&id).unwrap_or_default());
        let count = entry.messages;
        let producer =
            self.producers.get_mut(&entry.producer).expect("the producer has a frame in flight");
        producer.in_flight -= 1;
        producer.credit.complete(count, entry.bytes);
        self.bytes_in_flight -= entry.bytes;
        if !entry.traced.is_empty() {
            let (received_at, confirmed) = (entry.received_at, entry.failure.is_none());
            self.traced.push(TracedPublish { parents: entry.traced, received_at, confirmed });
        }
        match entry.failure {
            None => {
                self.counters.confirmed_messages += count;
                self.counters.confirm_latency =
                    Some(now.saturating_duration_since(entry.received_at));
                confirms::add_range(&mut producer.confirmed, entry.range);
            }
            Some(mut error) => {
                if entry.stored_somewhere && error.outcome == Outcome::NotDone {
                    // Part of the fan-out was stored, so "not done" would be false.
                    error.outcome = Outcome::Unknown;
                    error.message = format!(
                        "only some of the queues it was routed to stored it: {}",
                        error.message
                    );
                    // Clients resend after every other unknown outcome, until their timeout.
                    if error.code == ErrorCode::QueueStopped {
                        error.code = ErrorCode::Rerouted;
                    }
                }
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

    fn remove_if_detached(&mut self, handle: ProducerHandle) {
        let is_done = |producer: &Producer| producer.detaching && producer.in_flight == 0;
        if !self.producers.get(&handle).is_some_and(is_done) {
            return;
        }
        let producer = self.producers.remove(&handle).expect("the producer was just looked up");
        confirms::push_frame(handle, producer.confirmed, &mut self.frames);
        self.lanes.remove_producer(handle);
    }

    /// Collects the frames to send to the client: failures, confirms and credit.
    pub fn frames(&mut self, grants: CreditPolicy, out: &mut Vec<BrokerFrame>) {
        out.append(&mut self.frames);
        for (handle, producer) in &mut self.producers {
            if !producer.confirmed.is_empty() {
                confirms::push_frame(*handle, std::mem::take(&mut producer.confirmed), out);
            }
            let withheld = match grants {
                CreditPolicy::Unrestricted => false,
                // An idle producer holds no memory, and without credit nothing would ever wake it.
                CreditPolicy::WhenIdle => producer.in_flight > 0,
                CreditPolicy::Stopped => true,
            };
            // Tell a producer when its credit is withheld because memory is short, and again when
            // that ends.
            let why = (grants == CreditPolicy::Stopped).then_some(Withheld::Memory);
            let changed = producer.notified_withheld != why.is_some();
            let granted = if withheld { None } else { producer.credit.grant() };
            let granted = granted.or_else(|| changed.then(|| producer.credit.granted()));
            if let Some(Grant { messages, bytes }) = granted {
                let producer = *handle;
                out.push(BrokerFrame::PublishCredit { producer, messages, bytes, withheld: why });
            }
            producer.notified_withheld = why.is_some();
        }
    }

    /// The number of producers that were told that their credit is withheld.
    #[must_use]
    pub fn withheld(&self) -> usize {
        self.producers.values().filter(|producer| producer.notified_withheld).count()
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
