//! The leader's state and message dispatch: consumers, prefetch, held messages and uncommitted
//! records. None of it is replicated, so after a failover unclaimed in-flight messages are
//! redelivered (at-least-once delivery).

use std::collections::HashMap;

use bellwether_protocol::client::RetryDelays;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, Seq};
use bellwether_protocol::names::ProducerName;
use rustc_hash::FxHashMap;

use crate::ack_timeout::AckTimeouts;
use crate::consumer_log::ConsumerLog;
use crate::delivery_window::Window;
use crate::expiry::Expiry;
use crate::groups::Rounds;
use crate::length_limit::LengthTracker;
use crate::offset_set::OffsetSet;
use crate::regulation::FirstDeliveries;
use crate::requeued::Requeued;
use crate::retry_delays::{Delayed, LinearDelays};
use crate::round_robin::{RoundRobin, Ticket};
use crate::schedule::Schedule;
use crate::state::State;
use crate::{Effect, Guard, Guards, LeaderOptions};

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
/// - *ready*: at or after `cursor`, or in `requeued` or `rounds`;
/// - *scheduled*: not due yet;
/// - *blocked*: behind an older message of its group;
/// - *delayed*: requeued, and waiting for its retry delay;
/// - *held* by one consumer;
/// - *pending*: its settle or requeue is appended but not committed;
/// - *due*: expired, but not yet removed;
/// - *purging*: a purge or removal that includes it is appended but not committed.
///
/// *Invariant:* `held` is the total that all consumers hold. `round_robin` lists every consumer
/// with capacity exactly once, or with a single active consumer only that one. While any message
/// has a priority, a due time or a group, all committed messages lie below `cursor`.
#[derive(Debug)]
pub(crate) struct LeaderState {
    pub epoch: Epoch,
    pub window: Window,
    pub consumer_log: ConsumerLog,
    /// The broker assigns the keys, so they need no collision-resistant hash.
    pub consumers: FxHashMap<u64, Consumer>,
    round_robin: RoundRobin,
    /// The total capacity of the consumers in the round robin.
    pub capacity: u64,
    /// The number of consumers that have attached in this epoch.
    attach_count: i64,
    /// How many times a single active consumer was replaced for an ack timeout in this epoch.
    pub demotions: u64,
    /// `Some` in single active consumer mode, holding the active consumer if there is one.
    pub single: Option<Option<u64>>,
    /// See [`LeaderOptions::yields_to_priority`].
    pub yields_to_priority: bool,
    /// The single active consumer gets nothing more, because one of higher priority is waiting.
    pub yielding: bool,
    /// The messages that the previous single active consumer held, or had just settled or requeued,
    /// when it left or timed out. Its successor gets nothing until their records are committed,
    /// which preserves order.
    pub handing_over: OffsetSet,
    /// How many times a message may be requeued.
    pub delivery_limit: Option<u32>,
    /// The backoff for requeued messages.
    pub retries: Option<RetryDelays>,
    pub linear_delays: LinearDelays,
    pub held: u64,
    pub pending: OffsetSet,
    /// The pending messages that become ready when their requeue is committed. No message behind
    /// them is dispatched until then (guarantee G5).
    pub returning: Requeued,
    pub purging: u64,
    /// The dispatch cursor: every unsettled message at or after it is ready.
    pub cursor: Offset,
    pub first_deliveries: FirstDeliveries,
    /// Ready messages below `cursor`: they were requeued, or must be delivered by priority.
    pub requeued: Requeued,
    pub delayed: Delayed,
    pub schedule: Schedule,
    /// Set in a grouped queue, where `requeued` holds the current round.
    pub rounds: Option<Box<Rounds>>,
    pub expiry: Expiry,
    pub ack_timeouts: AckTimeouts,
    pub length: LengthTracker,
    /// Whether removed messages become dead letters.
    pub dead_letters: bool,
    /// Dead letters that had no target queue when they were last routed.
    pub unroutable: OffsetSet,
    /// The number of uncommitted records that start or complete a transfer.
    pub uncommitted_transfers: u32,
    /// The highest appended sequence number of each producer whose last enqueue is uncommitted, for
    /// deduplication. Bounded by the caller's limit on uncommitted records.
    pub appended: HashMap<ProducerName, Seq>,
    /// The latest timestamp in any appended record.
    pub time_ms: u64,
    /// The log end offset.
    pub log_end: Offset,
}

#[derive(Debug, Default)]
pub(crate) struct Consumer {
    pub prefetch: u64,
    pub priority: i16,
    /// Its position in the order of attachment. Negative if it attached under an earlier leader.
    pub attach_order: i64,
    /// An earlier leader delivered to it.
    pub was_served: bool,
    /// The number of its latest demotion, or 0.
    pub demoted: u64,
    /// It missed an ack timeout as the single active consumer, and has not pulled since.
    pub may_be_hung: bool,
    pub held: OffsetSet,
    /// The consumer gets no messages until it is resumed.
    paused: bool,
    /// The consumer gets only the messages it acquires, and is never the single active consumer.
    pub excluded: bool,
    /// The consumer is never the single active consumer, and is served beside that one.
    pub passive: bool,
    /// See [`crate::Queue::deal_singly`].
    pub deals_singly: bool,
    /// The remaining grant of a pull consumer. `None`: limited only by prefetch.
    granted: Option<u64>,
    /// Its position in the round robin, while it has capacity.
    ticket: Option<Ticket>,
    /// Its part of [`LeaderState::capacity`].
    counted_capacity: u64,
}

impl Consumer {
    pub fn capacity(&self) -> u64 {
        if self.paused {
            return 0;
        }
        let room = self.prefetch.saturating_sub(self.held.len());
        self.granted.map_or(room, |granted| granted.min(room))
    }
}

impl LeaderState {
    pub fn new(epoch: Epoch, options: LeaderOptions, state: &State) -> LeaderState {
        let mut serving = LeaderState {
            epoch,
            window: Window::new(state, options.is_grouped),
            consumer_log: ConsumerLog::new(state),
            consumers: FxHashMap::default(),
            round_robin: RoundRobin::default(),
            capacity: 0,
            attach_count: 0,
            demotions: 0,
            single: options.single_active_consumer.then_some(None),
            handing_over: OffsetSet::default(),
            yields_to_priority: options.yields_to_priority,
            yielding: false,
            delivery_limit: options.requeues_max(),
            linear_delays: options.linear_delays,
            retries: options.retries,
            held: 0,
            pending: OffsetSet::default(),
            returning: Requeued::new(options.low_priorities),
            purging: 0,
            cursor: Offset(0),
            first_deliveries: FirstDeliveries::default(),
            requeued: Requeued::new(options.low_priorities),
            delayed: Delayed::new(&state.delays),
            schedule: Schedule::new(state, options.is_delay_queue),
            rounds: options.is_grouped.then(Box::default),
            expiry: Expiry::new(&state.deadlines),
            ack_timeouts: AckTimeouts::default(),
            length: LengthTracker::new(options),
            dead_letters: options.dead_letters,
            unroutable: OffsetSet::default(),
            uncommitted_transfers: 0,
            appended: HashMap::new(),
            time_ms: state.time_ms,
            log_end: state.applied,
        };
        if !serving.delayed.messages().is_empty() || serving.delivers_out_of_order(state) {
            serving.sort_inherited(state);
        }
        serving
    }

    pub fn last_appended_seq(&self, name: &ProducerName) -> Option<Seq> {
        self.appended.get(name).copied()
    }

    pub fn consumers(&self) -> usize {
        self.consumers.len()
    }

    /// The number of messages that are held or pending.
    pub fn in_flight(&self) -> u64 {
        self.held + self.pending.len()
    }

    pub fn wants_dispatch(&self, state: &State) -> bool {
        !self.round_robin.is_empty()
            && self.ready(state) > 0
            && self.in_flight() < IN_FLIGHT_MAX
            && self.handing_over.is_empty()
            && !self.expiry.has_backlog()
            && !self.would_overtake()
            && self.window_room() > 0
    }

    pub fn is_dispatch_deferred(&self, state: &State) -> bool {
        let waits =
            !self.handing_over.is_empty() || self.expiry.has_backlog() || self.would_overtake();
        let waits = waits || self.window_room() == 0;
        waits && !self.round_robin.is_empty() && self.ready(state) > 0
    }

    /// Whether the next ready message lies behind one whose requeue is uncommitted.
    ///
    /// A steady stream of requeues cannot stall the queue. A requeued message that has to wait is
    /// dispatched together with the one it waited for, so they return together the next time.
    fn would_overtake(&self) -> bool {
        // A requeue holds back its own group only.
        if self.returning.is_empty() || self.rounds.is_some() {
            return false;
        }
        // Messages from the cursor on lie behind all that were dispatched.
        self.requeued.head().is_none_or(|next| Some(next) > self.returning.head())
    }

    pub fn attach(&mut self, key: u64, prefetch: u32, priority: i16) {
        let attach_order = self.attach_count;
        self.attach_count += 1;
        let prefetch = u64::from(prefetch);
        let consumer = Consumer { prefetch, priority, attach_order, ..Consumer::default() };
        let before = self.consumers.insert(key, consumer);
        assert!(before.is_none(), "consumer {key} is already attached");
        if let Some(active @ None) = &mut self.single {
            *active = Some(key);
        }
        self.update_round_robin(key);
        self.review_active();
    }

    /// Limits a newly attached consumer to the messages it acquires. Other consumers are served as
    /// if it were absent.
    pub fn exclude_from_dispatch(&mut self, key: u64) {
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.excluded = true;
        }
        self.deactivate(key);
    }

    /// Removes a consumer, and marks its messages pending for the caller to requeue. Messages that
    /// an excluded consumer acquired return to their previous state instead, because they were
    /// never delivered.
    pub fn detach(&mut self, key: u64, state: &State) -> Vec<OffsetRange> {
        let Some(consumer) = self.consumers.remove(&key) else { return Vec::new() };
        self.ack_timeouts.remove_consumer(key);
        if let Some(ticket) = consumer.ticket {
            self.round_robin.leave(ticket);
        }
        self.capacity -= consumer.counted_capacity;
        self.held -= consumer.held.len();
        if consumer.excluded {
            consumer.held.iter().for_each(|run| self.release(run, state));
            return Vec::new();
        }
        let ranges: Vec<_> = consumer.held.iter().collect();
        for range in &ranges {
            self.pending.insert(*range);
        }
        if self.single == Some(Some(key)) {
            self.single = Some(None);
            self.pending.iter().for_each(|run| _ = self.handing_over.insert(run));
            self.activate_next();
        }
        self.review_active();
        ranges
    }

    pub fn grant(&mut self, key: u64, messages: u64) {
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.granted = Some(messages);
            consumer.may_be_hung &= messages == 0;
            self.update_round_robin(key);
        }
    }

    pub fn granted(&self, key: u64) -> u64 {
        self.consumers.get(&key).and_then(|consumer| consumer.granted).unwrap_or(0)
    }

    /// Whether the consumer holds all of `ranges`.
    pub fn holds(&self, key: u64, ranges: &[OffsetRange]) -> bool {
        let consumer = self.consumers.get(&key);
        consumer.is_some_and(|consumer| ranges.iter().all(|range| consumer.held.contains(*range)))
    }

    /// Returns acquired or recalled messages to their previous state, ready or delayed.
    pub fn release(&mut self, taken: OffsetRange, state: &State) {
        self.window.on_released(taken);
        self.handing_over.remove(taken);
        for run in state.delays.parts(taken) {
            match state.delays.at(run.first).0 {
                Some(until_ms) => self.delayed.add(run, until_ms),
                None => self.make_ready(run, state),
            }
            self.length.mark_ready(run, state);
            self.expire_requeued(run, state);
        }
    }

    pub fn set_paused(&mut self, key: u64, paused: bool) {
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.paused = paused;
            self.update_round_robin(key);
        }
    }

    pub fn held_by(&self, key: u64) -> Vec<OffsetRange> {
        let consumer = self.consumers.get(&key);
        consumer.map_or(Vec::new(), |consumer| consumer.held.iter().collect())
    }

    /// Revokes and returns the part of `ranges` that the consumer holds.
    pub fn revoke(&mut self, key: u64, ranges: &[OffsetRange]) -> Vec<OffsetRange> {
        let Some(consumer) = self.consumers.get_mut(&key) else { return Vec::new() };
        let taken: Vec<_> = ranges.iter().flat_map(|range| consumer.held.runs(*range)).collect();
        for run in &taken {
            self.held -= consumer.held.remove(*run);
        }
        self.update_round_robin(key);
        taken
    }

    /// Marks messages that the consumer holds as pending: all of `ranges` or none.
    pub fn settle(
        &mut self,
        key: u64,
        ranges: &[OffsetRange],
        guards: &mut Guards,
    ) -> Result<(), ErrorBody> {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            guards.held(Guard::DetachedSettleRefused);
            let message = "the consumer is not attached; the messages it held were requeued";
            return Err(ErrorBody::not_done(ErrorCode::NoSuchConsumer, message));
        };
        expect_ascending(ranges)?;
        if let Some(range) = ranges.iter().find(|range| !consumer.held.contains(**range)) {
            guards.held(Guard::NotHeldSettleRefused);
            let message = format!(
                "this consumer does not hold all of the offsets {} to {}: they were already settled or requeued, or were never delivered to it",
                range.first,
                range.end.0 - 1,
            );
            return Err(ErrorBody::not_done(ErrorCode::Stale, message));
        }
        for range in ranges {
            self.held -= consumer.held.remove(*range);
            self.pending.insert(*range);
        }
        self.ack_timeouts.cancel(key, ranges);
        self.update_round_robin(key);
        Ok(())
    }

    /// All in-flight messages, which a purge record lists in order to spare them.
    pub fn in_flight_ranges(&self) -> Vec<OffsetRange> {
        let mut out = self.pending.clone();
        for consumer in self.consumers.values() {
            for range in consumer.held.iter() {
                out.insert(range);
            }
        }
        out.iter().collect()
    }

    /// Dispatches ready messages by priority and then in offset order, round-robin among the
    /// consumers with capacity.
    pub fn dispatch(&mut self, state: &State, effects: &mut Vec<Effect>, guards: &mut Guards) {
        if self.purging > 0 {
            guards.held(Guard::PurgingNotDelivered);
        }
        if self.rounds.as_ref().is_some_and(|rounds| rounds.blocked() > 0) {
            guards.held(Guard::GroupWaitsForHead);
        }
        let mut budget = DISPATCH_MESSAGES_MAX.min(self.window_room());
        let mut shares = None;
        while budget > 0 && self.wants_dispatch(state) {
            let Some((ticket, key, equals)) = self.round_robin.first() else { return };
            // Split the ready messages evenly among consumers of equal priority, so that the first
            // does not take them all.
            let share = match shares {
                Some((level, share)) if level == ticket.priority() => share,
                _ => self.ready(state).min(budget).div_ceil(equals as u64),
            };
            shares = Some((ticket.priority(), share));
            let alternates = equals > 1
                && self.consumers[&key].deals_singly
                && share * equals as u64 <= DEAL_SINGLY_MAX;
            let max = (if alternates { 1 } else { share })
                .min(self.consumers[&key].capacity())
                .min(budget)
                .min(IN_FLIGHT_MAX.saturating_sub(self.in_flight()));
            let Some((run, redelivered, returns)) = self.take_next_run(state, max) else { return };
            let consumer = self
                .consumers
                .get_mut(&key)
                .expect("every consumer in the round robin is attached");
            self.held += consumer.held.insert(run);
            if let Some(granted) = &mut consumer.granted {
                *granted -= run.count();
                guards.held(Guard::PulledAlone);
            }
            self.length.mark_not_ready(run, state);
            budget -= run.count();
            if !redelivered {
                self.first_deliveries.record(key, run);
            }
            effects.push(Effect::Deliver { consumer: key, run, redelivered, returns });
            if redelivered && returns == 0 {
                guards.held(Guard::MarkedAsRedelivered);
            }
            if consumer.capacity() == 0 {
                guards.held(Guard::PrefetchBounds);
            }
            // Move the consumer to the back of the round robin.
            self.round_robin.leave(ticket);
            consumer.ticket = None;
            self.update_round_robin(key);
        }
    }

    /// Takes the next run of at most `max` ready messages with the same redelivered flag and
    /// requeue count.
    fn take_next_run(&mut self, state: &State, max: u64) -> Option<(OffsetRange, bool, u32)> {
        if let Some(rounds) = self.rounds.as_mut().filter(|_| self.requeued.is_empty()) {
            self.requeued.replace(rounds.begin_round());
        }
        let behind = OffsetRange::new(self.cursor, state.applied);
        let (mut run, came_back) = match self.requeued.first(max) {
            Some(run) => (run, true),
            None => (state.unsettled.next_run(behind, max)?, false),
        };
        let (returns, same_until) = state.requeue_counts.at(run.first);
        run.end = run.end.min(same_until);
        let maybe_delivered;
        (maybe_delivered, run.end) = self.window.is_inherited(run);
        if came_back {
            self.requeued.remove(run);
        } else {
            self.cursor = run.end;
        }
        Some((run, maybe_delivered || returns > 0, returns))
    }

    /// Adds the consumer to the round robin if it can be served, and removes it otherwise.
    pub fn update_round_robin(&mut self, key: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else { return };
        let is_active = |active| active == Some(key) && !self.yielding;
        let is_served = consumer.passive || self.single.is_none_or(is_active);
        let capacity = if is_served { consumer.capacity() } else { 0 };
        self.capacity -= std::mem::replace(&mut consumer.counted_capacity, capacity);
        self.capacity += capacity;
        match (capacity > 0, consumer.ticket) {
            (true, None) => consumer.ticket = Some(self.round_robin.join(consumer.priority, key)),
            (false, Some(ticket)) => {
                consumer.ticket = None;
                self.round_robin.leave(ticket);
            }
            (true, Some(_)) | (false, None) => {}
        }
        self.replace_stalled_active();
        self.finish_yielding();
    }
}

pub(crate) fn expect_ascending(ranges: &[OffsetRange]) -> Result<(), ErrorBody> {
    let mut behind = Offset(0);
    for range in ranges {
        if range.first < behind || range.count() == 0 {
            let message =
                "the ranges of a settle must ascend, must not overlap and must not be empty";
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, message));
        }
        behind = range.end;
    }
    if ranges.is_empty() {
        let message = "a settle must name at least one range of offsets";
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, message));
    }
    Ok(())
}
