//! The publisher: one connection's publish frames, from their arrival to their answer.
//!
//! A frame holds consecutively numbered messages of one producer. It has one *part* for each target
//! queue, and is *pending* until every part has an outcome:
//!
//! ```text
//! intake.rs -> accept -+-> fan_out -> lanes -> leaders -+-> apply_outcomes -> answer
//!                      +-> refused, or has no route ----+
//! ```
//!
//! A *lane* (`lane.rs`) sends one producer's parts to one queue in order, and retries them across
//! failovers. Three rules keep a confirm true (G1) although clients resend (G7):
//!
//! 1. **A frame is confirmed only if no part has failed.** Only `answer` confirms.
//! 2. **No frame overtakes a failed one.** A queue remembers only a producer's highest sequence
//!    number. If 5 failed and 6 were stored, the resend of 5 would be confirmed as a duplicate. So
//!    6 is refused until the client resends from 5, which starts a new *pass* (`sequence_gap.rs`).
//! 3. **The client hears that 5 has failed before it hears that 6 is refused,** so that it knows
//!    where to resend from (`outcome_queue.rs`).

mod intake;
mod lane_driver;
mod outcome_queue;
mod output;
mod pending_frame;
mod producers;
mod statistics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bellwether_protocol::client::{BrokerFrame, Publish};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::ProducerHandle;
use bellwether_routing::Targets;
use rustc_hash::FxHashMap;

use super::lane::{Part, PartOutcome};
use super::lanes::Lanes;
use super::producer::{Producer, range};
use super::{PublishLimits, confirms};
use bellwether_telemetry::memory::Copies;
use bellwether_telemetry::metrics::Metrics;
use bellwether_telemetry::traces::Parent;
use outcome_queue::OutcomeQueue;
pub use output::CreditPolicy;
use pending_frame::PendingFrame;
pub use statistics::{PublishCounters, TracedPublish};

/// One connection's producers and their pending frames. It has no clock, socket or task.
#[derive(Debug)]
pub struct Publisher {
    is_broker_slow: bool,
    limits: PublishLimits,
    /// Counts the copies of the frames.
    metrics: Arc<Metrics>,
    /// A producer stays here for as long as it has a pending frame.
    producers: BTreeMap<ProducerHandle, Producer>,
    /// The unanswered frames, by id.
    pending: FxHashMap<u64, PendingFrame>,
    bytes_in_flight: u64,
    next_frame_id: u64,
    lanes: Lanes,
    outcomes: OutcomeQueue,
    /// For the client. Confirms and credit are not here: each producer collects its own.
    frames: Vec<BrokerFrame>,
    counters: PublishCounters,
    traced: Vec<TracedPublish>,
}

impl Publisher {
    #[must_use]
    pub fn new(limits: PublishLimits, metrics: Arc<Metrics>) -> Publisher {
        Publisher {
            is_broker_slow: false,
            limits,
            metrics,
            producers: BTreeMap::new(),
            pending: FxHashMap::default(),
            bytes_in_flight: 0,
            next_frame_id: 0,
            lanes: Lanes::default(),
            outcomes: OutcomeQueue::default(),
            frames: Vec::new(),
            counters: PublishCounters::default(),
            traced: Vec::new(),
        }
    }

    /// Handles the leaders' outcomes. Each names the send that it is for by that send's token.
    pub fn handle_outcomes(
        &mut self,
        now: Instant,
        outcomes: impl IntoIterator<Item = (u64, Result<(), ErrorBody>)>,
    ) {
        for (token, result) in outcomes {
            self.lanes.handle_outcome(now, token, result, &mut self.outcomes.reported);
        }
        self.apply_outcomes(now);
    }

    /// Makes a frame pending. `routes` holds its target queues, or the reason to refuse it.
    fn accept(
        &mut self,
        now: Instant,
        frame: Publish,
        routes: Result<&Targets, ErrorBody>,
        traced: Vec<Parent>,
    ) {
        // A frame without a target queue has one part, whose outcome is known at once.
        let parts = routes.as_ref().map_or(1, |targets| targets.queues.len().max(1));
        let frame_id = self.add_pending(PendingFrame::new(&frame, parts, now, traced));
        if let Ok(targets) = routes
            && self.producer(frame.producer).reports_route(&frame)
        {
            self.report_route(frame.producer, range(&frame), targets);
        }
        match routes {
            Err(error) => self.refuse(frame_id, &frame, error),
            Ok(targets) if targets.queues.is_empty() => self.end_unroutable(frame_id, &frame),
            Ok(targets) => self.fan_out(now, frame_id, &frame, targets),
        }
        self.apply_outcomes(now);
    }

    fn add_pending(&mut self, pending: PendingFrame) -> u64 {
        let frame_id = self.next_frame_id;
        self.next_frame_id += 1;
        self.producer(pending.producer).in_flight += 1;
        self.bytes_in_flight += pending.bytes;
        self.pending.insert(frame_id, pending);
        frame_id
    }

    /// Fails a frame that reaches no lane. Its producer then refuses the later ones too (rule 2).
    fn refuse(&mut self, frame_id: u64, frame: &Publish, error: ErrorBody) {
        let outcome = self.producer(frame.producer).refuse(frame_id, frame.first, error);
        self.outcomes.reported.push(outcome);
    }

    /// Confirms a frame that has no route, or fails it if it is mandatory. Rule 2 does not apply,
    /// because the client never resends it.
    fn end_unroutable(&mut self, frame_id: u64, frame: &Publish) {
        let result = if frame.mandatory {
            Err(unroutable(frame))
        } else {
            self.counters.unroutable_messages += u64::from(frame.messages.count());
            Ok(())
        };
        self.outcomes.reported.push(PartOutcome { frame_id, result, depends_on: Vec::new() });
    }

    /// Gives a part to the lane of each target queue. A lane in which an earlier part has failed
    /// refuses it at once (rule 2).
    fn fan_out(&mut self, now: Instant, frame_id: u64, frame: &Publish, targets: &Targets) {
        let copies = Copies::of(&self.metrics, frame.messages.len() as u64, targets.queues.len());
        for queue in &targets.queues {
            let lane = (frame.producer, *queue);
            if self.lanes.needs_eviction_for(&lane) {
                self.evict_idle_lanes();
            }
            let producer = &self.producers[&frame.producer];
            let may_be_rerouted = producer.may_be_rerouted(frame, targets);
            let part =
                Part::new(frame_id, producer.pass, frame, may_be_rerouted, now, copies.clone());
            let queue_name = producer.resend_address(frame, targets);
            let refusal = self.lanes.push(lane, &producer.name, &producer.gap, queue_name, part);
            self.outcomes.reported.extend(refusal);
        }
    }

    /// Records each outcome that is due, and answers the frames that then have all of theirs.
    fn apply_outcomes(&mut self, now: Instant) {
        while let Some(outcome) = self.outcomes.next_due(|id| self.pending.contains_key(&id)) {
            let Some(pending) = self.pending.get_mut(&outcome.frame_id) else { continue };
            pending.record_answer(outcome.result);
            if pending.unanswered_queues == 0 {
                self.answer(now, outcome.frame_id);
            }
        }
    }

    /// Confirms or fails a frame (rule 1), and returns its credit.
    fn answer(&mut self, now: Instant, frame_id: u64) {
        let Some(mut pending) = self.pending.remove(&frame_id) else { return };
        self.outcomes.on_answered(frame_id);
        let (handle, range) = (pending.producer, pending.range);
        let producer = self.producer(handle);
        producer.in_flight -= 1;
        producer.credit.complete(pending.messages, pending.bytes);
        self.bytes_in_flight -= pending.bytes;
        let failure = pending.take_failure();
        self.record_statistics(now, &mut pending, failure.as_ref());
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
