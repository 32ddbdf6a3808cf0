//! Per-shard timers: tracks which queues have time-driven work, so that idle queues cost nothing
//! per tick. A queue's timers change only when something happens to it, so they are updated at the
//! end of each turn that touched it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Instant;

use bellwether_protocol::ids::QueueId;
use rustc_hash::FxHashMap;

use super::queue::LocalQueue;
use super::turn::QueueSet;

/// Maximum queues checked for a leadership move per round. While a broker is down, thousands may be
/// misplaced and unable to move, so they are checked round-robin.
const MISPLACED_CHECKS_MAX: usize = 256;

/// The queues that wait for each kind of timer. *Invariant:* from the end of the last turn that
/// touched it, a waiting queue is in the matching set. A set may hold stale entries until they are
/// checked.
#[derive(Default)]
pub(super) struct Timers {
    /// Queues that need every tick: for a replication timeout, a delivery waiting for its start
    /// time or lease, or a delete waiting for the coordinator.
    ticking: QueueSet,
    /// Queues led here with a lagging or absent follower. Under load that is every queue, and it
    /// matters only if it persists. Also unverified replicas that wait for another member.
    lag_checks: QueueSet,
    /// Queues led here that can only wait for a dead follower to return. They are checked once a
    /// second instead, because an outage can leave thousands in that state.
    outages: QueueSet,
    /// Queues led here whose preferred leader is another broker.
    misplaced: BTreeSet<QueueId>,
    /// The misplaced queue that was checked last.
    misplaced_cursor: Option<QueueId>,
    /// Each queue's next deadline, for message expiry, dead-lettering, an ack timeout, a read grant
    /// or auto-delete. `by_deadline` holds the same entries in time order.
    deadline: BTreeMap<QueueId, Instant>,
    by_deadline: BTreeSet<(Instant, QueueId)>,
    /// Queues led with an incomplete ISR that have committed beyond the position recorded in the
    /// coordinator, with the time of their last record. `by_last_record` holds the same entries in
    /// time order.
    unrecorded_commits: FxHashMap<QueueId, Option<Instant>>,
    by_last_record: BTreeSet<(Option<Instant>, QueueId)>,
    /// Queues whose ISR names this broker although its replica cannot lead.
    unusable: QueueSet,
}

impl Timers {
    /// Recomputes the timers of a touched queue.
    pub fn update(&mut self, queue: &LocalQueue) {
        let id = queue.log().id();
        set_membership(&mut self.ticking, id, queue.wants_ticks());
        let replica = queue.log().replica();
        let wants_checks = replica.wants_slow_ticks();
        let can_only_wait = wants_checks && replica.only_awaits_dead_followers();
        set_membership(&mut self.lag_checks, id, wants_checks && !can_only_wait);
        set_membership(&mut self.outages, id, can_only_wait);
        match replica.should_record_committed() {
            true => self.add_unrecorded_commit(id, queue.log().commit_recorded_at()),
            false => self.remove_unrecorded_commit(id),
        }
        set_membership(&mut self.unusable, id, queue.log().is_unusable_isr_member());
        self.deadline(
            id,
            queue.next_deadline().into_iter().chain(queue.log().next_pause_end()).min(),
        );
        match queue.log().replica().is_non_preferred_leader() {
            true => self.misplaced.insert(id),
            false => self.misplaced.remove(&id),
        };
    }

    /// Drops the timers of a queue that no longer has a replica here.
    pub fn remove(&mut self, id: QueueId) {
        self.ticking.swap_remove(&id);
        self.lag_checks.swap_remove(&id);
        self.misplaced.remove(&id);
        self.outages.swap_remove(&id);
        self.remove_unrecorded_commit(id);
        self.unusable.swap_remove(&id);
        self.deadline(id, None);
    }

    fn add_unrecorded_commit(&mut self, id: QueueId, recorded_at: Option<Instant>) {
        if self.unrecorded_commits.get(&id) != Some(&recorded_at) {
            self.remove_unrecorded_commit(id);
            self.unrecorded_commits.insert(id, recorded_at);
            self.by_last_record.insert((recorded_at, id));
        }
    }

    fn remove_unrecorded_commit(&mut self, id: QueueId) {
        if !self.unrecorded_commits.is_empty()
            && let Some(recorded_at) = self.unrecorded_commits.remove(&id)
        {
            self.by_last_record.remove(&(recorded_at, id));
        }
    }

    fn deadline(&mut self, id: QueueId, at: Option<Instant>) {
        if self.deadline.get(&id).copied() == at {
            return;
        }
        if let Some(before) = self.deadline.remove(&id) {
            self.by_deadline.remove(&(before, id));
        }
        if let Some(at) = at {
            self.deadline.insert(id, at);
            self.by_deadline.insert((at, id));
        }
    }

    /// The queues whose deadline has passed.
    pub fn due(&self, now: Instant) -> impl Iterator<Item = QueueId> + '_ {
        self.by_deadline.iter().take_while(move |(at, _)| *at <= now).map(|(_, id)| *id)
    }

    /// The queues that need a tick. With `watching`, also those that need a follower lag check.
    /// With `reviewing`, also those that wait for a dead follower.
    pub fn ticking(&self, watching: bool, reviewing: bool) -> Vec<QueueId> {
        let mut queues = Vec::from_iter(self.ticking.iter().copied());
        if watching {
            queues.extend(self.lag_checks.difference(&self.ticking));
        }
        if reviewing {
            queues.extend(self.outages.difference(&self.ticking));
        }
        queues
    }

    /// Whether no queue has time-driven work before `until`, except for what an idle tick covers.
    pub fn is_idle(&self, until: Instant) -> bool {
        self.ticking.is_empty()
            && self.lag_checks.is_empty()
            && self.by_deadline.first().is_none_or(|(at, _)| *at >= until)
    }

    /// The queues that should record their commit position in the coordinator, longest-waiting first.
    pub fn unrecorded_commits(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.by_last_record.iter().map(|(_, id)| *id)
    }

    /// The queues whose ISR names this broker although its replica cannot lead.
    pub fn unusable(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.unusable.iter().copied()
    }

    /// Counts the misplaced queues for which `is_moving` is true.
    pub fn count_moving(&self, is_moving: impl Fn(&QueueId) -> bool) -> usize {
        self.ticking.iter().filter(|id| self.misplaced.contains(*id) && is_moving(id)).count()
    }

    /// The next misplaced queues to check, round-robin.
    pub fn misplaced(&mut self) -> Vec<QueueId> {
        let behind = self.misplaced_cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.misplaced.range((behind, Bound::Unbounded));
        let mut looks: Vec<QueueId> = next.copied().take(MISPLACED_CHECKS_MAX).collect();
        if looks.len() < MISPLACED_CHECKS_MAX
            && let Some(last) = self.misplaced_cursor
        {
            let rest = MISPLACED_CHECKS_MAX - looks.len();
            looks.extend(self.misplaced.range(..=last).copied().take(rest));
        }
        self.misplaced_cursor = looks.last().copied();
        looks
    }
}

fn set_membership(set: &mut QueueSet, id: QueueId, wanted: bool) {
    if wanted {
        set.insert(id);
    } else {
        set.swap_remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn unrecorded_commits_are_listed_by_their_last_record_and_keep_no_shard_busy() {
        let [recent, old, never] = [1, 2, 3].map(|number| QueueId(uuid::Uuid::from_u128(number)));
        let now = Instant::now();
        let mut timers = Timers::default();
        timers.add_unrecorded_commit(recent, None);
        timers.add_unrecorded_commit(old, Some(now));
        timers.add_unrecorded_commit(never, None);
        timers.add_unrecorded_commit(recent, Some(now + std::time::Duration::from_secs(1)));
        assert_eq!(Vec::from_iter(timers.unrecorded_commits()), [never, old, recent]);
        assert!(timers.is_idle(now));
        timers.remove(old);
        assert_eq!(Vec::from_iter(timers.unrecorded_commits()), [never, recent]);
    }

    /// Every queue gets checked, however many there are and whichever are added or removed.
    #[test]
    fn misplaced_queues_are_checked_round_robin() {
        let id = |number: u128| QueueId(uuid::Uuid::from_u128(number));
        let mut timers = Timers::default();
        assert!(timers.misplaced().is_empty());
        timers.misplaced.extend((0..1_000).map(id));
        let mut looks: HashMap<QueueId, u32> = HashMap::new();
        for round in 0..8 {
            let looked = timers.misplaced();
            assert_eq!(looked.len(), MISPLACED_CHECKS_MAX, "round {round}");
            for id in looked {
                *looks.entry(id).or_default() += 1;
            }
        }
        assert_eq!(looks.len(), 1_000);
        assert!(looks.values().all(|looks| (2..=3).contains(looks)));

        let last = timers.misplaced_cursor.expect("a check should have set the cursor");
        timers.remove(last);
        timers.misplaced.retain(|other| *other > last);
        let rest = timers.misplaced.len();
        assert_eq!(timers.misplaced().len(), rest.min(MISPLACED_CHECKS_MAX));
        timers.misplaced.clear();
        timers.misplaced.insert(id(7));
        assert_eq!(timers.misplaced(), [id(7)]);
        assert_eq!(
            timers.misplaced(),
            [id(7)],
            "the queue should be checked again in the next round"
        );
    }
}
