//! A group: the readers of one cursor, and the rule that decides which of them is active.
//!
//! On an ordinary stream, the reader that has waited longest takes a free cursor and keeps it. On a
//! partition, the members are sorted by rank, and the one at `partition % members` reads. The
//! partitions' leaders therefore divide the work without talking to each other.
//!
//! *Invariant:* a reader becomes active only after the previous one has left (guarantee G17).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::shard::input::ConsumerKey;

/// How long a member that must step down may go without settling or storing anything.
pub(super) const HANDOVER_TIMEOUT: Duration = Duration::from_mins(1);

/// How long the others keep their partitions while a member that has stepped down attaches again.
/// Without this wait, its absence would cause the next handover, and so on forever.
const REJOIN_WAIT: Duration = Duration::from_secs(2);

/// What the rule knows about a reader.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    pub id: u64,
    /// `None` if it cannot be told to step down, like a link or an older client.
    pub rank: Option<(u64, u64)>,
}

/// What the active reader must do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Stay,
    /// Nothing yet. Review the group again at this time.
    Wait(Instant),
    StepDown(ConsumerKey),
    /// It has not stepped down in time.
    Revoke(ConsumerKey),
}

#[derive(Default)]
pub(super) struct Group {
    /// Keys ascend with time, so the first has waited longest.
    readers: BTreeMap<ConsumerKey, Candidate>,
    active: Option<ConsumerKey>,
    partition: Option<usize>,
    handover: Handover,
}

#[derive(Clone, Copy, Default)]
enum Handover {
    #[default]
    None,
    /// The active reader was told to step down.
    Requested { deadline: Instant },
    /// The reader with the id `leaver` has stepped down for `successor`.
    Vacated { leaver: u64, successor: ConsumerKey },
    /// The successor is active.
    Rejoining { leaver: u64, deadline: Instant },
}

impl Group {
    pub fn active(&self) -> Option<ConsumerKey> {
        self.active
    }

    pub fn count(&self) -> u32 {
        self.readers.len() as u32
    }

    pub fn is_on_partition(&self) -> bool {
        self.partition.is_some()
    }

    /// Adds a standby.
    pub fn join(&mut self, key: ConsumerKey, reader: Candidate, partition: Option<usize>) {
        self.readers.insert(key, reader);
        self.partition = partition;
        if let Handover::Vacated { leaver, .. } | Handover::Rejoining { leaver, .. } = self.handover
            && leaver == reader.id
        {
            self.handover = Handover::None;
        }
    }

    /// Activates the cursor's returning reader, in place of its previous attachment.
    pub fn resume(&mut self, key: ConsumerKey) {
        if let Some(previous) = self.active.replace(key) {
            self.readers.remove(&previous);
        }
        self.handover = Handover::None;
    }

    /// Removes a reader, and returns whether it was active.
    pub fn leave(&mut self, key: ConsumerKey) -> bool {
        let was_active = self.active.take_if(|active| *active == key).is_some();
        if was_active {
            self.handover = match self.rightful().filter(|_| self.is_handing_over()) {
                Some(successor) => Handover::Vacated { leaver: self.readers[&key].id, successor },
                None => Handover::None,
            };
        }
        self.readers.remove(&key);
        was_active
    }

    /// Chooses the reader of a free cursor.
    pub fn elect(&mut self, now: Instant) -> Option<ConsumerKey> {
        self.active = match std::mem::take(&mut self.handover) {
            Handover::Vacated { leaver, successor } if self.readers.contains_key(&successor) => {
                self.handover = Handover::Rejoining { leaver, deadline: now + REJOIN_WAIT };
                Some(successor)
            }
            Handover::None
            | Handover::Requested { .. }
            | Handover::Vacated { .. }
            | Handover::Rejoining { .. } => {
                self.rightful().or_else(|| self.readers.keys().next().copied())
            }
        };
        self.active
    }

    /// Gives a reader that is stepping down more time, because it is making progress.
    pub fn on_settle(&mut self, key: ConsumerKey, now: Instant) {
        if self.active == Some(key) && self.is_handing_over() {
            self.handover = Handover::Requested { deadline: now + HANDOVER_TIMEOUT };
        }
    }

    pub fn review(&mut self, now: Instant) -> Verdict {
        let Some(active) = self.active else { return Verdict::Stay };
        match self.handover {
            Handover::Requested { deadline } | Handover::Rejoining { deadline, .. }
                if now < deadline =>
            {
                return Verdict::Wait(deadline);
            }
            Handover::None
            | Handover::Requested { .. }
            | Handover::Vacated { .. }
            | Handover::Rejoining { .. } => {}
        }
        let can_step_down = self.readers[&active].rank.is_some();
        if !can_step_down || self.rightful().is_none_or(|rightful| rightful == active) {
            return Verdict::Stay;
        }
        if self.is_handing_over() {
            return Verdict::Revoke(active);
        }
        self.handover = Handover::Requested { deadline: now + HANDOVER_TIMEOUT };
        Verdict::StepDown(active)
    }

    fn is_handing_over(&self) -> bool {
        matches!(self.handover, Handover::Requested { .. })
    }

    /// The member that should read this partition.
    fn rightful(&self) -> Option<ConsumerKey> {
        let partition = self.partition?;
        let ranked = self.readers.iter().filter_map(|(key, reader)| Some((reader.rank?, *key)));
        let mut members = Vec::from_iter(ranked);
        let index = partition.checked_rem(members.len())?;
        let (_, (_, key), _) = members.select_nth_unstable(index);
        Some(*key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64) -> Candidate {
        Candidate { id, rank: Some((id, 0)) }
    }

    /// Members with these ids and keys, of which the first is active.
    fn group(partition: Option<usize>, ids: &[u64]) -> Group {
        let mut group = Group::default();
        for id in ids {
            group.join(ConsumerKey(*id), member(*id), partition);
        }
        group.resume(ConsumerKey(ids[0]));
        group
    }

    #[test]
    fn first_reader_keeps_an_ordinary_stream() {
        assert_eq!(group(None, &[3, 1, 2]).review(Instant::now()), Verdict::Stay);
    }

    #[test]
    fn partitions_go_round_the_members_by_rank() {
        let readers = [0, 1, 2, 3].map(|partition| group(Some(partition), &[3, 1, 2]).rightful());
        assert_eq!(readers, [1, 2, 3, 1].map(|key| Some(ConsumerKey(key))));
    }

    #[test]
    fn member_that_has_stepped_down_counts_until_it_is_overdue() {
        let now = Instant::now();
        for (returns, verdict) in
            [(true, Verdict::Stay), (false, Verdict::StepDown(ConsumerKey(3)))]
        {
            let mut group = group(Some(2), &[1, 2, 3]);
            assert_eq!(group.review(now), Verdict::StepDown(ConsumerKey(1)));
            assert!(group.leave(ConsumerKey(1)));
            assert_eq!(group.elect(now), Some(ConsumerKey(3)));
            assert_eq!(group.review(now), Verdict::Wait(now + REJOIN_WAIT));
            if returns {
                group.join(ConsumerKey(4), member(1), Some(2));
            }
            assert_eq!(group.review(now + REJOIN_WAIT), verdict);
        }
    }

    #[test]
    fn only_a_member_without_progress_is_revoked() {
        let now = Instant::now();
        let mut group = group(Some(1), &[1, 2]);
        group.review(now);
        group.on_settle(ConsumerKey(1), now + REJOIN_WAIT);
        let deadline = now + REJOIN_WAIT + HANDOVER_TIMEOUT;
        assert_eq!(group.review(now + HANDOVER_TIMEOUT), Verdict::Wait(deadline));
        assert_eq!(group.review(deadline), Verdict::Revoke(ConsumerKey(1)));
        group.leave(ConsumerKey(2));
        assert_eq!(group.review(deadline), Verdict::Stay, "nobody waits for the partition");
    }

    #[test]
    fn older_reader_is_not_told_to_step_down() {
        let mut group = group(Some(1), &[1, 2]);
        group.join(ConsumerKey(3), Candidate { id: 3, rank: None }, Some(1));
        group.resume(ConsumerKey(3));
        assert_eq!(group.review(Instant::now()), Verdict::Stay);
    }
}
