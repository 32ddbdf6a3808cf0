//! Single active consumer mode: which consumer is active, and how its successor takes over without
//! reordering messages (guarantee G5).

use crate::Queue;
use crate::leader::{Consumer, LeaderState};

impl Queue {
    /// Gives a consumer of an earlier leader its place again. It first attached `age_ms` before
    /// this epoch began, and `was_served` tells whether it has received messages.
    pub fn restore_place(&mut self, key: u64, age_ms: u64, was_served: bool) {
        if let Some(consumer) = self.serving.as_mut().and_then(|all| all.consumers.get_mut(&key)) {
            consumer.attach_order = -1 - i64::try_from(age_ms).unwrap_or(i64::MAX);
            consumer.was_served = was_served;
        }
    }

    /// Makes the previous leader's single active consumer active again, whatever the order in which
    /// the consumers returned (guarantee G13). Call it once, before the epoch's first dispatch.
    pub fn restore_active(&mut self) {
        let Some(serving) = &mut self.serving else { return };
        let active = (serving.next_active(|one| !one.held.is_empty()))
            .or_else(|| serving.next_active(|one| one.was_served))
            .or_else(|| serving.next_active(|one| one.attach_order < 0));
        if let Some(key) = active {
            serving.activate(key);
        }
    }
}

impl LeaderState {
    /// Replaces the single active consumer if it is `key`, which must be excluded or passive.
    pub fn deactivate(&mut self, key: u64) {
        if self.single == Some(Some(key)) {
            self.single = Some(None);
            self.activate_next();
        }
        self.update_round_robin(key);
        self.review_active();
    }

    /// Whether the single active consumer is waiting for its predecessor's messages to be requeued.
    pub fn is_handing_over(&self) -> bool {
        self.single_active().is_some() && !self.handing_over.is_empty()
    }

    /// The active consumer, in single active consumer mode.
    pub fn single_active(&self) -> Option<u64> {
        self.single.flatten()
    }

    /// Makes `key` the single active consumer.
    fn activate(&mut self, key: u64) {
        if let Some(active) = &mut self.single {
            let before = active.replace(key);
            self.yielding = self.is_outranked(key);
            for one in before.into_iter().chain([key]) {
                self.update_round_robin(one);
            }
        }
    }

    /// Makes a consumer that claimed messages the single active consumer, since it was active
    /// before. Does nothing if the current active consumer also holds messages.
    pub fn activate_holder(&mut self, key: u64) {
        let holds =
            |key| self.consumers.get(&key).is_some_and(|one: &Consumer| !one.held.is_empty());
        let is_aside = self.consumers.get(&key).is_none_or(|one| one.excluded || one.passive);
        if self.single.is_some()
            && !is_aside
            && holds(key)
            && !self.single_active().is_some_and(holds)
        {
            self.activate(key);
        }
    }

    /// Replaces the single active consumer if it is `key` and another one is waiting. It keeps the
    /// messages that have not timed out yet, and its successor waits for them.
    pub fn demote(&mut self, key: u64) {
        if self.single_active() != Some(key) {
            return;
        }
        self.demotions += 1;
        if let Some(consumer) = self.consumers.get_mut(&key) {
            (consumer.demoted, consumer.may_be_hung) = (self.demotions, true);
        }
        self.activate_next();
        if self.single_active() != Some(key) {
            for run in self.held_by(key).into_iter().chain(self.pending.iter()) {
                self.handing_over.insert(run);
            }
        }
    }

    pub fn activate_next(&mut self) {
        if let Some(key) = self.next_active(|_| true) {
            self.activate(key);
        }
    }

    /// Picks the next single active consumer: the highest priority, and then the earliest attached.
    /// Demoted consumers come last, in turn, so that hung ones cannot shut out a working one.
    fn next_active(&self, is_eligible: impl Fn(&Consumer) -> bool) -> Option<u64> {
        let first = |(key, one): &(&u64, &Consumer)| {
            (one.demoted, std::cmp::Reverse(one.priority), one.attach_order, **key)
        };
        let served = self.consumers.iter().filter(|(_, one)| !one.excluded && !one.passive);
        served.filter(|(_, one)| is_eligible(one)).min_by_key(first).map(|(key, _)| *key)
    }

    /// Replaces a single active consumer that timed out and now takes no messages. It holds none, so
    /// no further timeout would replace it.
    pub fn replace_stalled_active(&mut self) {
        let is_stalled =
            |one: &Consumer| one.may_be_hung && one.held.is_empty() && one.capacity() == 0;
        let active = self.single_active().and_then(|key| self.consumers.get(&key));
        if active.is_some_and(is_stalled)
            && let Some(key) = self.next_active(|one| one.capacity() > 0)
        {
            self.pending.iter().for_each(|run| _ = self.handing_over.insert(run));
            self.activate(key);
        }
    }

    /// Whether the active consumer `key` must yield to a waiting one of higher priority. A consumer
    /// that was demoted for a timeout displaces nobody.
    fn is_outranked(&self, key: u64) -> bool {
        let Some(active) = self.consumers.get(&key).filter(|_| self.yields_to_priority) else {
            return false;
        };
        let mut waiting = self.consumers.values().filter(|one| !one.excluded && !one.passive);
        waiting.any(|one| one.demoted == 0 && one.priority > active.priority)
    }

    /// Decides whether the active consumer yields. Call it when the set of consumers has changed.
    pub fn review_active(&mut self) {
        let active = self.single_active();
        self.yielding = active.is_some_and(|key| self.is_outranked(key));
        if let Some(key) = active {
            self.update_round_robin(key);
        }
    }

    /// Replaces a yielding consumer once it holds nothing.
    pub fn finish_yielding(&mut self) {
        let active = self.single_active().and_then(|key| self.consumers.get(&key));
        if self.yielding && active.is_some_and(|one| one.held.is_empty()) {
            self.yielding = false;
            self.pending.iter().for_each(|run| _ = self.handing_over.insert(run));
            self.activate_next();
        }
    }
}
