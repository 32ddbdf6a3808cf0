//! The publisher state machine for one connection: accepts its producers' frames, fans each out to
//! its queues, and answers it. A frame holds consecutively numbered messages of one producer.
//!
//! | Step | What happens |
//! |---|---|
//! | 1. `admit` | The frame is charged to its producer's credit, and validated |
//! | 2. `accept` | It gets an id, and is *pending* until step 4 |
//! | 3. `fan_out` | Each target queue gets a *part*. A *lane* sends one producer's parts to one queue, in order, and retries across failovers |
//! | 4. `apply_outcome`, `finish` | The last part's outcome answers the frame |
//!
//! Three rules keep a confirm true (G1, durability) although clients resend (G7, deduplication):
//!
//! 1. **A frame is confirmed only if every part was committed.** `finish` alone confirms.
//! 2. **Nothing overtakes a failed frame.** A queue remembers only each producer's highest sequence
//!    number. If frame 5 failed and frame 6 were stored, the resend of 5 would be confirmed as a
//!    duplicate and never stored. So the failure opens a *sequence gap*, which refuses 6. The gap
//!    closes when the client starts again from its lowest unconfirmed message, in a new *pass*.
//!    `reject` opens a gap for all of a producer's lanes. A lane opens its own when its queue fails.
//!    What is never resent opens none: an anonymous producer's frame, or an unroutable one.
//! 3. **The client hears of the failure of 5 before the refusal of 6,** so that it resends from 5.
//!    `apply_outcome` defers the refusal until then.
//!
//! The submodules drive the lanes, and collect the output and the statistics.

mod lane_driver;
mod output;
mod pending_frame;
mod producers;
mod statistics;

use std::collections::BTreeMap;
use std::time::Instant;

use bellwether_protocol::client::{BrokerFrame, Publish};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{ProducerHandle, Seq};
use bellwether_routing::Targets;
use rustc_hash::FxHashMap;

use super::lane::{Part, PartOutcome};
use super::lanes::Lanes;
use super::producer::{Producer, check_route, range};
use super::sequence_gap::SequenceGap;
use super::{PublishLimits, confirms};
use crate::telemetry::traces::Parent;
pub use output::CreditPolicy;
use pending_frame::PendingFrame;
pub use statistics::{PublishCounters, TracedPublish};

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
            // Check every run first. A run on an unexpected route is sent again, so no later one
            // may be stored before it.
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

    /// Makes an admitted frame pending, and then rejects it, answers it as unroutable, or fans it out.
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
        let frame_id = self.next_id;
        self.next_id += 1;
        let pending = PendingFrame::new(&frame, now, traced);
        self.bytes_in_flight += pending.bytes;
        self.pending.insert(frame_id, pending);
        let targets = match routes {
            Ok(targets) => targets,
            Err(error) => return self.reject(now, frame_id, error),
        };
        if reports_route {
            self.report_route(frame.producer, range(&frame), targets);
        }
        if targets.queues.is_empty() {
            return self.finish_unroutable(now, frame_id, &frame);
        }
        // An earlier send under other bindings may have gone to other queues. In that case a queue
        // that has later sequence numbers does not necessarily have this message.
        let route_may_differ = match frame.route {
            Some(earlier_stamp) => earlier_stamp != targets.stamp,
            None => frame.resent,
        };
        let may_be_rerouted = reports_route && route_may_differ;
        self.fan_out(now, frame_id, frame, targets, may_be_rerouted);
    }

    fn finish_unroutable(&mut self, now: Instant, frame_id: u64, frame: &Publish) {
        let pending = self.pending.get_mut(&frame_id).expect("the caller made the frame pending");
        if frame.mandatory {
            // Unlike other failures, this leaves no sequence gap: a resend would fail again, so the
            // client drops the message.
            pending.failure = Some(unroutable(frame));
        } else {
            self.counters.unroutable_messages += pending.messages;
        }
        self.finish(now, frame_id);
    }

    /// Fails a frame before it has reached any lane.
    fn reject(&mut self, now: Instant, frame_id: u64, error: ErrorBody) {
        let pending = self.pending.get_mut(&frame_id).expect("the caller made the frame pending");
        let producer =
            self.producers.get_mut(&pending.producer).expect("the producer has a frame in flight");
        // Rule 2. `OutOfSequence` is the refusal that an existing gap causes, and opens no new one.
        if producer.name.is_some() && error.code != ErrorCode::OutOfSequence {
            producer.record_gap(SequenceGap::at(pending.range.first, producer.pass, frame_id));
        }
        if error.code == ErrorCode::Rerouted {
            producer.rerouted_pass = Some(producer.pass);
        }
        pending.failure = Some(error);
        self.finish(now, frame_id);
    }

    /// Queues one part in the lane of each target queue. A lane with a gap refuses its part at once.
    fn fan_out(
        &mut self,
        now: Instant,
        frame_id: u64,
        frame: Publish,
        to: &Targets,
        may_be_rerouted: bool,
    ) {
        self.pending
            .get_mut(&frame_id)
            .expect("the caller made the frame pending")
            .unanswered_queues = to.queues.len();
        let producer = frame.producer;
        let is_addressed_by_name = frame.exchange.is_default() && to.queues.len() == 1;
        for queue in &to.queues {
            let lane = (producer, *queue);
            if self.lanes.needs_eviction_for(&lane) {
                self.evict_idle_lanes();
            }
            let Producer { name, pass, gap, import_address, .. } =
                self.producers.get(&producer).expect("the producer has a frame in flight");
            let part = Part::new(frame_id, *pass, &frame, may_be_rerouted, now);
            // An importer's frames keep their original routing keys, which do not name its queue.
            let imported = import_address.as_ref().map(|(_, queue)| queue);
            let queue_name = imported.or(is_addressed_by_name.then_some(&frame.routing_key));
            // Only a named producer resends, and may then find a new queue under this name.
            let resent_to = queue_name.filter(|_| name.is_some());
            let refusal = self.lanes.push(lane, name, gap, resent_to, part);
            self.part_outcomes.extend(refusal);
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

    /// Applies per-queue outcomes. A frame completes with its last one.
    fn apply_outcomes(&mut self, now: Instant) {
        while !self.part_outcomes.is_empty() {
            let mut outcomes = std::mem::take(&mut self.part_outcomes);
            for outcome in outcomes.drain(..) {
                self.apply_outcome(now, outcome);
            }
            // Reuse the buffer, unless deferred outcomes were released in the meantime.
            if self.part_outcomes.is_empty() {
                self.part_outcomes = outcomes;
            }
        }
    }

    fn apply_outcome(&mut self, now: Instant, outcome: PartOutcome) {
        #[cfg(test)]
        (self.outcomes_examined += 1);
        // Rule 3: a refusal that a gap has caused waits until the frames that left it are answered.
        let is_unanswered = |failed_id: &u64| {
            *failed_id != outcome.frame_id && self.pending.contains_key(failed_id)
        };
        if let Some(failed_id) = outcome.depends_on.iter().copied().find(is_unanswered) {
            self.deferred.entry(failed_id).or_default().push(outcome);
            return;
        }
        let Some(pending) = self.pending.get_mut(&outcome.frame_id) else { return };
        pending.record_answer(outcome.result);
        if pending.unanswered_queues == 0 {
            self.finish(now, outcome.frame_id);
        }
    }

    /// Answers a frame, returns its credit, and releases the outcomes that have waited for it.
    fn finish(&mut self, now: Instant, frame_id: u64) {
        let Some(mut pending) = self.pending.remove(&frame_id) else { return };
        self.part_outcomes.extend(self.deferred.remove(&frame_id).unwrap_or_default());
        let producer = self.producer(pending.producer);
        producer.in_flight -= 1;
        producer.credit.complete(pending.messages, pending.bytes);
        self.bytes_in_flight -= pending.bytes;
        let failure = pending.take_failure();
        self.record_statistics(now, &mut pending, failure.as_ref());
        let (handle, range) = (pending.producer, pending.range);
        match failure {
            None => confirms::add_range(&mut self.producer(handle).confirmed, range),
            Some(error) => {
                self.frames.push(BrokerFrame::PublishFailed { producer: handle, range, error })
            }
        }
        self.remove_if_detached(handle);
    }

    fn producer(&mut self, handle: ProducerHandle) -> &mut Producer {
        self.producers.get_mut(&handle).expect("the producer has a frame in flight")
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
