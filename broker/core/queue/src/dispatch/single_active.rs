//! Single active consumer mode: which consumer is active, and how its successor takes over without
//! reordering messages (guarantee G5).

use bellwether_protocol::ids::OffsetRange;
use rustc_hash::FxHashMap;

use super::consumers::Consumers;
use crate::offset_set::OffsetSet;

/// *Invariant:* the active consumer is a candidate, and there is one whenever there are candidates.
#[derive(Debug, Default)]
pub(super) struct SingleActive {
    /// The consumers that may become active: all except the excluded and the passive ones.
    candidates: FxHashMap<u64, Candidate>,
    active: Option<u64>,
    /// The number of consumers that have attached in this epoch.
    attach_count: i64,
    /// How many times the active consumer was replaced for an ack timeout in this epoch.
    demotions: u64,
    /// See [`crate::LeaderOptions::yields_to_priority`].
    yields_to_priority: bool,
    /// The active consumer gets nothing more, because one of higher priority is waiting.
    yielding: bool,
    /// The messages that the previous active consumer held, or had just settled or requeued, when
    /// it left or timed out. Its successor gets nothing until their records are committed, which
    /// preserves order.
    handing_over: OffsetSet,
    /// Cancelled consumers that still hold messages. The active consumer gets nothing meanwhile,
    /// because those messages may yet be requeued.
    draining: Vec<u64>,
}

#[derive(Debug, Default)]
struct Candidate {
    priority: i16,
    /// Its position in the order of attachment. Negative if it attached under an earlier leader.
    attach_order: i64,
    /// An earlier leader delivered to it.
    was_served: bool,
    /// The number of its latest demotion, or 0.
    demoted: u64,
    /// It missed an ack timeout as the active consumer, and has not pulled since.
    may_be_hung: bool,
}

impl SingleActive {
    pub fn new(yields_to_priority: bool) -> SingleActive {
        SingleActive { yields_to_priority, ..SingleActive::default() }
    }

    pub fn active(&self) -> Option<u64> {
        self.active
    }

    /// Whether a predecessor's messages must be settled or requeued before the next dispatch.
    pub fn is_handing_over(&self) -> bool {
        !self.handing_over.is_empty()
    }

    /// These messages are no longer in flight.
    pub fn end_flight(&mut self, run: OffsetRange) {
        self.handing_over.remove(run);
    }

    pub fn set_yields_to_priority(&mut self, consumers: &mut Consumers, yields: bool) {
        self.yields_to_priority = yields;
        self.review(consumers);
    }

    pub fn on_attached(&mut self, consumers: &mut Consumers, key: u64, priority: i16) {
        let attach_order = self.attach_count;
        self.attach_count += 1;
        self.candidates.insert(key, Candidate { priority, attach_order, ..Candidate::default() });
        self.active.get_or_insert(key);
        self.relist(consumers, key);
        self.review(consumers);
    }

    /// A consumer has left, and its messages are pending.
    pub fn on_detached(&mut self, consumers: &mut Consumers, key: u64) {
        if self.stop_draining(key) || self.active == Some(key) {
            self.handing_over.extend(consumers.pending().iter());
        }
        self.withdraw(consumers, key);
    }

    /// A consumer was cancelled, or a cancelled one has claimed messages.
    pub fn on_cancelled(&mut self, consumers: &mut Consumers, key: u64) {
        if (self.active == Some(key) || consumers.holds_any(key)) && !self.draining.contains(&key) {
            self.draining.push(key);
        }
        self.withdraw(consumers, key);
    }

    /// Ends a consumer's candidacy, and replaces it if it is active.
    pub fn withdraw(&mut self, consumers: &mut Consumers, key: u64) {
        self.candidates.remove(&key);
        if self.active.take_if(|active| *active == key).is_some() {
            self.activate_next(consumers);
        }
        self.relist(consumers, key);
        self.review(consumers);
    }

    pub fn on_pulled(&mut self, key: u64) {
        if let Some(candidate) = self.candidates.get_mut(&key) {
            candidate.may_be_hung = false;
        }
    }

    /// See [`crate::Queue::restore_place`].
    pub fn restore_place(&mut self, key: u64, age_ms: u64, was_served: bool) {
        if let Some(candidate) = self.candidates.get_mut(&key) {
            candidate.attach_order = -1 - i64::try_from(age_ms).unwrap_or(i64::MAX);
            candidate.was_served = was_served;
        }
    }

    /// See [`crate::Queue::restore_active`].
    pub fn restore_active(&mut self, consumers: &mut Consumers) {
        let active = (self.next_active(|key, _| consumers.holds_any(key)))
            .or_else(|| self.next_active(|_, one| one.was_served))
            .or_else(|| self.next_active(|_, one| one.attach_order < 0));
        if let Some(key) = active {
            self.activate(consumers, key);
        }
    }

    /// Activates a consumer that claimed messages, since it was active before. Does nothing if the
    /// current active consumer also holds messages.
    pub fn activate_holder(&mut self, consumers: &mut Consumers, key: u64) {
        let holds = |key| consumers.holds_any(key);
        if self.candidates.contains_key(&key) && holds(key) && !self.active.is_some_and(holds) {
            self.activate(consumers, key);
        }
    }

    /// Replaces the active consumer if it is `key` and another one is waiting. It keeps the
    /// messages that have not timed out yet, and its successor waits for them.
    pub fn demote(&mut self, consumers: &mut Consumers, key: u64) {
        if self.active != Some(key) {
            return;
        }
        self.demotions += 1;
        if let Some(candidate) = self.candidates.get_mut(&key) {
            candidate.demoted = self.demotions;
            candidate.may_be_hung = true;
        }
        self.activate_next(consumers);
        if self.active != Some(key) {
            self.handing_over.extend(consumers.held_by(key));
            self.handing_over.extend(consumers.pending().iter());
        }
    }

    /// Like [`Consumers::relist`], and replaces the active consumer if the change calls for it.
    pub fn relist(&mut self, consumers: &mut Consumers, key: u64) {
        let is_served = self.active == Some(key) && !self.yielding && self.draining.is_empty();
        if consumers.relist(key, is_served) {
            self.finish_draining(consumers, key);
            self.replace_stalled(consumers);
            self.finish_yielding(consumers);
        }
    }

    /// Serves the active consumer once its cancelled predecessor `key` holds nothing.
    fn finish_draining(&mut self, consumers: &mut Consumers, key: u64) {
        if !self.draining.is_empty() && !consumers.holds_any(key) && self.stop_draining(key) {
            self.handing_over.extend(consumers.pending().iter());
            self.review(consumers);
        }
    }

    /// Returns whether the consumer was draining.
    fn stop_draining(&mut self, key: u64) -> bool {
        self.draining.extract_if(.., |one| *one == key).count() > 0
    }

    /// Replaces an active consumer that timed out and now takes no messages. It holds none, so no
    /// further timeout would replace it.
    fn replace_stalled(&mut self, consumers: &mut Consumers) {
        let has_capacity = |key| consumers.get(key).is_some_and(|one| one.capacity() > 0);
        let is_stalled = |key| {
            self.candidates[&key].may_be_hung && !consumers.holds_any(key) && !has_capacity(key)
        };
        if self.active.is_some_and(is_stalled)
            && let Some(key) = self.next_active(|key, _| has_capacity(key))
        {
            self.handing_over.extend(consumers.pending().iter());
            self.activate(consumers, key);
        }
    }

    /// Replaces a yielding consumer once it holds nothing.
    fn finish_yielding(&mut self, consumers: &mut Consumers) {
        if self.yielding && self.active.is_some_and(|key| !consumers.holds_any(key)) {
            self.yielding = false;
            self.handing_over.extend(consumers.pending().iter());
            self.activate_next(consumers);
        }
    }

    /// Decides whether the active consumer yields. Call it when the candidates have changed.
    fn review(&mut self, consumers: &mut Consumers) {
        self.yielding = self.active.is_some_and(|key| self.is_outranked(key));
        if let Some(key) = self.active {
            self.relist(consumers, key);
        }
    }

    fn activate_next(&mut self, consumers: &mut Consumers) {
        if let Some(key) = self.next_active(|_, _| true) {
            self.activate(consumers, key);
        }
    }

    fn activate(&mut self, consumers: &mut Consumers, key: u64) {
        let before = self.active.replace(key);
        self.yielding = self.is_outranked(key);
        for one in before.into_iter().chain([key]) {
            self.relist(consumers, one);
        }
    }

    /// Picks the next active consumer: the highest priority, and then the earliest attached.
    /// Demoted consumers come last, in turn, so that hung ones cannot shut out a working one.
    fn next_active(&self, is_eligible: impl Fn(u64, &Candidate) -> bool) -> Option<u64> {
        let first = |(key, one): &(&u64, &Candidate)| {
            (one.demoted, std::cmp::Reverse(one.priority), one.attach_order, **key)
        };
        let eligible = self.candidates.iter().filter(|(key, one)| is_eligible(**key, one));
        eligible.min_by_key(first).map(|(key, _)| *key)
    }

    /// Whether the active consumer `key` must yield to a waiting one of higher priority. A consumer
    /// that was demoted for a timeout displaces nobody.
    fn is_outranked(&self, key: u64) -> bool {
        let priority = self.candidates[&key].priority;
        self.yields_to_priority
            && self.candidates.values().any(|one| one.demoted == 0 && one.priority > priority)
    }
}
