//! Recording a forced epoch: one whose leader may reuse offsets. The record fences older claims and
//! readers. It taints the queue if messages or settles are lost (G22), and is otherwise written as
//! already cleared.

use bellwether_protocol::ids::Epoch;

use super::{Cleared, ClearedBy, LeaderHistory, UncleanElection};

impl UncleanElection {
    /// Whether the record only fences, because nothing is known or expected to be lost.
    #[must_use]
    pub fn is_fence_only(&self) -> bool {
        self.cleared.as_ref().is_some_and(|cleared| cleared.by == ClearedBy::Election)
    }
}

impl LeaderHistory {
    /// The last forced epoch, or zero.
    #[must_use]
    pub fn forced_epoch(&self) -> Epoch {
        self.unclean_election.as_ref().map_or(Epoch(0), |unclean| unclean.epoch)
    }

    /// The unclean election that tainted the queue, even if an operator has cleared it since.
    #[must_use]
    pub fn taint(&self) -> Option<&UncleanElection> {
        self.unclean_election.as_ref().filter(|unclean| !unclean.is_fence_only())
    }

    /// The last epoch whose election is recorded as a loss, cleared or not. What older logs hold
    /// beyond the queue's log is given up. A later fence neither forgets nor extends that (G22).
    #[must_use]
    pub fn last_loss_epoch(&self) -> Option<Epoch> {
        match self.earlier_loss {
            // A salvage and release 0.1.4 write a later taint, and preserve this field.
            Some((forced, lossy)) if forced == self.forced_epoch() => Some(lossy),
            Some(_) | None => self.taint().map(|taint| taint.epoch),
        }
    }

    /// Records `election`, and adds the earlier losses that no operator has cleared.
    pub fn record_forced_epoch(&mut self, mut election: UncleanElection) {
        let is_loss = election.lost > 0 || election.maybe_more_lost;
        let last_loss_epoch = self.last_loss_epoch().max(is_loss.then_some(election.epoch));
        election.epoch = election.epoch.max(self.forced_epoch());
        if let Some(earlier) = self.uncleared_unclean_election() {
            election.lost = election.lost.saturating_add(earlier.lost);
            election.maybe_more_lost |= earlier.maybe_more_lost;
        } else if !is_loss {
            election.cleared = Some(Cleared { at_ms: election.at_ms, by: ClearedBy::Election });
        }
        let is_implied = is_loss && last_loss_epoch == Some(election.epoch);
        self.earlier_loss = last_loss_epoch.filter(|_| !is_implied).map(|it| (election.epoch, it));
        self.unclean_election = Some(election);
    }

    /// Records the loss of `election`, which a replica with evidence from `seen_in` has revealed.
    /// Returns whether that changed the history.
    pub fn record_revealed(&mut self, election: UncleanElection, seen_in: Epoch) -> bool {
        let recorded_in = if election.maybe_more_lost {
            self.last_loss_epoch().unwrap_or_default()
        } else {
            self.forced_epoch()
        };
        if recorded_in <= seen_in {
            self.record_forced_epoch(election);
            return true;
        }
        // Both counts may be of the same messages, so they are not added.
        match &mut self.unclean_election {
            Some(taint) if taint.cleared.is_none() && taint.lost < election.lost => {
                taint.lost = election.lost;
                true
            }
            Some(_) | None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Incarnation, Offset};

    use super::*;

    fn fence(epoch: u64) -> UncleanElection {
        UncleanElection {
            epoch: Epoch(epoch),
            by: BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) },
            at_ms: 0,
            end: Offset(0),
            lost: 0,
            maybe_more_lost: false,
            cleared: None,
        }
    }

    fn loss(epoch: u64, lost: u64) -> UncleanElection {
        UncleanElection { lost, maybe_more_lost: true, ..fence(epoch) }
    }

    fn lost_ten_in_epoch_2() -> LeaderHistory {
        let mut history = LeaderHistory::default();
        history.record_forced_epoch(loss(2, 10));
        history
    }

    fn cleared(history: LeaderHistory) -> LeaderHistory {
        history
            .with_unclean_election_cleared(Cleared {
                at_ms: 0,
                by: ClearedBy::Operator("ops".to_owned()),
            })
            .unwrap()
    }

    #[test]
    fn cleared_loss_stays_cleared_after_later_fences() {
        let mut history = cleared(lost_ten_in_epoch_2());
        history.record_forced_epoch(fence(4));
        history.record_forced_epoch(fence(5));
        assert!(!history.record_revealed(loss(2, 50), Epoch(1)));
        assert_eq!((history.forced_epoch(), history.taint()), (Epoch(5), None));
    }

    #[test]
    fn clearing_an_earlier_loss_does_not_hide_that_of_a_later_fence() {
        let mut history = lost_ten_in_epoch_2();
        history.record_forced_epoch(fence(5));
        let mut history = cleared(history);
        assert!(history.record_revealed(loss(5, 1), Epoch(4)));
        assert_eq!(history.uncleared_unclean_election(), Some(&loss(5, 1)));
    }

    #[test]
    fn better_evidence_raises_the_count_once() {
        let mut history = lost_ten_in_epoch_2();
        let changes = [50, 50, 20].map(|lost| history.record_revealed(loss(2, lost), Epoch(1)));
        assert_eq!(changes, [true, false, false]);
        assert_eq!(history.taint(), Some(&loss(2, 50)));
    }

    #[test]
    fn taint_by_an_older_release_outdates_the_earlier_loss() {
        let mut history = lost_ten_in_epoch_2();
        history.record_forced_epoch(fence(5));
        history.unclean_election = Some(loss(6, 1));
        assert_eq!(history.last_loss_epoch(), Some(Epoch(6)));
    }
}
