//! Per-shard timers: tracks which queues have time-driven work, so that idle queues cost nothing
//! per tick. A queue's timers change only when something happens to it, so they are updated at the
//! end of each turn that touched it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Instant;

use bellwether_protocol::ids::QueueId;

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
    /// Queues led here whose preferred leader is another broker.
    misplaced: BTreeSet<QueueId>,
    /// The misplaced queue that was checked last.
    misplaced_cursor: Option<QueueId>,
    /// Each queue's next deadline, for message expiry, dead-lettering, an ack timeout, a read grant
    /// or auto-delete. `by_deadline` holds the same entries in time order.
    deadline: BTreeMap<QueueId, Instant>,
    by_deadline: BTreeSet<(Instant, QueueId)>,
    /// Queues led with an incomplete ISR that have committed beyond the position recorded in the
    /// coordinator.
    unrecorded_commits: QueueSet,
    /// Queues whose ISR names this broker although its replica cannot lead.
    unusable: QueueSet,
}

impl Timers {
    /// Recomputes the timers of a touched queue.
    pub fn update(&mut self, queue: &LocalQueue) {
        let id = queue.log().id();
        set_membership(&mut self.ticking, id, queue.wants_ticks());
        set_membership(&mut self.lag_checks, id, queue.log().replica().wants_slow_ticks());
        set_membership(
            &mut self.unrecorded_commits,
            id,
            queue.log().replica().should_record_committed(),
        );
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
        self.unrecorded_commits.swap_remove(&id);
        self.unusable.swap_remove(&id);
        self.deadline(id, None);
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
    pub fn ticking(&self, watching: bool) -> Vec<QueueId> {
        let also = self.lag_checks.difference(&self.ticking).filter(|_| watching);
        self.ticking.iter().chain(also).copied().collect()
    }

    /// Whether no queue has time-driven work before `until`.
    pub fn is_idle(&self, until: Instant) -> bool {
        self.ticking.is_empty()
            && self.lag_checks.is_empty()
            && self.misplaced.is_empty()
            && self.unrecorded_commits.is_empty()
            && self.by_deadline.first().is_none_or(|(at, _)| *at >= until)
    }

    /// The queues that should record their commit position in the coordinator.
    pub fn unrecorded_commits(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.unrecorded_commits.iter().copied()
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
