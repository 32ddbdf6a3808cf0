//! The leader's state. None of it is replicated, so after a failover unclaimed in-flight messages
//! are redelivered (at-least-once delivery).
//!
//! Each feature is a type with private fields that knows nothing of this module. This module and
//! its children hold the operations that involve several features, starting with dispatch.

mod ack_timeout;
mod annotations;
mod claims;
mod consumer_log;
mod delivery_window;
mod expiry;
mod groups;
mod length_limit;
mod regulation;
mod removal;
mod schedule;
mod waiting;

pub use annotations::QUEUE_ANNOTATIONS_BYTES_MAX;
pub use claims::{CLAIM_RUNS_MAX, Claimed};

use bellwether_protocol::ids::{Epoch, OffsetRange};

use crate::Effect;
use crate::ack_timeout::AckTimeouts;
use crate::consumer_log::ConsumerLog;
use crate::delivery_window::Window;
use crate::dispatch::{Abandoned, Consumers, Dispatcher};
use crate::expiry::Expiry;
use crate::first_deliveries::FirstDeliveries;
use crate::guard::{Guard, Guards};
use crate::key_tail::KeyTail;
use crate::length_limit::LengthTracker;
use crate::log_tail::LogTail;
use crate::options::LeaderOptions;
use crate::retries::Retries;
use crate::schedule::Schedule;
use crate::state::State;
use crate::transfer_tracker::TransferTracker;
use crate::waiting::Waiting;

/// Maximum messages of one queue in flight, that is, held by consumers or with an uncommitted
/// settle or requeue: 1,048,576. Any such set fits into the ranges of one record.
pub const IN_FLIGHT_MAX: u64 = 1 << 20;

/// Maximum messages per call of `dispatch`: 4,096, so that one busy queue does not stall the others
/// on its shard.
pub const DISPATCH_MESSAGES_MAX: u64 = 4096;

/// Ready messages up to which consumers can alternate message by message. Under load, runs are much
/// cheaper to deliver and to settle.
const DEAL_SINGLY_MAX: u64 = 100;

/// The leader's state, layered over the replicated state.
///
/// An unsettled message is in exactly one of these states:
/// - *ready*: the next consumer with capacity may get it;
/// - *scheduled*: not due yet;
/// - *blocked*: behind an older message of its group;
/// - *delayed*: requeued, and waiting for its retry delay;
/// - *held* by one consumer;
/// - *pending*: its settle or requeue is appended but not committed;
/// - *due*: expired, but not yet removed;
/// - *purging*: a purge or removal that includes it is appended but not committed.
#[derive(Debug)]
pub(crate) struct LeaderState {
    pub epoch: Epoch,
    pub tail: LogTail,
    /// Set once the queue has keys or publishing ids.
    pub keys: Option<Box<KeyTail>>,
    pub dispatcher: Dispatcher,
    pub waiting: Waiting,
    pub retries: Retries,
    pub window: Window,
    pub consumer_log: ConsumerLog,
    /// The number of purging messages.
    pub purging: u64,
    first_deliveries: FirstDeliveries,
    pub schedule: Schedule,
    pub expiry: Expiry,
    pub ack_timeouts: AckTimeouts,
    pub length: LengthTracker,
    /// Whether removed messages become dead letters.
    pub dead_letters: bool,
    pub transfers: TransferTracker,
}

impl LeaderState {
    pub fn new(epoch: Epoch, options: LeaderOptions, state: &State) -> LeaderState {
        let mut serving = LeaderState {
            epoch,
            tail: LogTail::new(state),
            keys: KeyTail::of(state),
            dispatcher: Dispatcher::new(options),
            waiting: Waiting::new(options, state),
            retries: Retries::new(options),
            window: Window::new(state, options.is_grouped),
            consumer_log: ConsumerLog::new(state),
            purging: 0,
            first_deliveries: FirstDeliveries::default(),
            schedule: Schedule::new(state, options.is_delay_queue),
            expiry: Expiry::new(&state.deadlines),
            ack_timeouts: AckTimeouts::default(),
            length: LengthTracker::new(options.length_limit),
            dead_letters: options.dead_letters,
            transfers: TransferTracker::new(&state.dead_letters),
        };
        if !serving.waiting.delayed().messages().is_empty()
            || serving.waiting.delivers_out_of_order(state)
        {
            serving.sort_inherited(state);
        }
        serving
    }

    pub fn consumers(&self) -> &Consumers {
        self.dispatcher.consumers()
    }

    pub fn wants_dispatch(&self, state: &State) -> bool {
        self.consumers().has_capacity()
            && self.ready(state) > 0
            && self.consumers().in_flight() < IN_FLIGHT_MAX
            && !self.dispatcher.is_handing_over()
            && !self.expiry.has_backlog()
            && !self.waiting.would_overtake()
            && self.window_room() > 0
    }

    pub fn is_dispatch_deferred(&self, state: &State) -> bool {
        let waits = self.dispatcher.is_handing_over()
            || self.expiry.has_backlog()
            || self.waiting.would_overtake();
        let waits = waits || self.window_room() == 0;
        waits && self.consumers().has_capacity() && self.ready(state) > 0
    }

    /// Removes a consumer, and marks its messages pending for the caller to requeue. Messages that
    /// an excluded consumer acquired return to their previous state instead, because they were
    /// never delivered.
    pub fn detach(&mut self, key: u64, state: &State) -> Vec<OffsetRange> {
        let Some(abandoned) = self.dispatcher.detach(key) else { return Vec::new() };
        self.ack_timeouts.remove_consumer(key);
        match abandoned {
            Abandoned::Delivered(ranges) => ranges,
            Abandoned::Acquired(ranges) => {
                for run in ranges {
                    self.release(run, state);
                }
                Vec::new()
            }
        }
    }

    /// Returns acquired or recalled messages to their previous state, ready or delayed.
    pub fn release(&mut self, taken: OffsetRange, state: &State) {
        self.window.on_returned_without_requeue(taken);
        self.dispatcher.end_flight(taken);
        for run in state.delays.parts(taken) {
            match state.delays.at(run.first).0 {
                Some(until_ms) => self.waiting.delay(run, until_ms),
                None => self.waiting.make_ready(run, state),
            }
            self.length.mark_ready(run, state);
            self.expire_requeued(run, state);
        }
    }

    /// Dispatches ready messages by priority and then in offset order, round-robin among the
    /// consumers with capacity.
    pub fn dispatch(&mut self, state: &State, effects: &mut Vec<Effect>, guards: &mut Guards) {
        if self.purging > 0 {
            guards.held(Guard::PurgingNotDelivered);
        }
        if self.waiting.blocked() > 0 {
            guards.held(Guard::GroupWaitsForHead);
        }
        let mut budget = DISPATCH_MESSAGES_MAX.min(self.window_room());
        let mut shares = None;
        while budget > 0 && self.wants_dispatch(state) {
            let Some((key, consumer, equals)) = self.consumers().next() else { return };
            let terms = consumer.terms();
            // Split the ready messages evenly among consumers of equal priority, so that the first
            // does not take them all.
            let share = match shares {
                Some((level, share)) if level == terms.priority => share,
                _ => self.ready(state).min(budget).div_ceil(equals),
            };
            shares = Some((terms.priority, share));
            let alternates = equals > 1 && terms.deals_singly && share * equals <= DEAL_SINGLY_MAX;
            let max = (if alternates { 1 } else { share })
                .min(consumer.capacity())
                .min(budget)
                .min(IN_FLIGHT_MAX.saturating_sub(self.consumers().in_flight()));
            let next = self.waiting.take_next_run(state, &self.window, max);
            let Some((run, redelivered, returns)) = next else { return };
            self.dispatcher.deal(key, run, guards);
            self.length.mark_not_ready(run, state);
            budget -= run.count();
            if !redelivered {
                self.first_deliveries.record(key, run);
            }
            effects.push(Effect::Deliver { consumer: key, run, redelivered, returns });
            if redelivered && returns == 0 {
                guards.held(Guard::MarkedAsRedelivered);
            }
        }
    }
}
