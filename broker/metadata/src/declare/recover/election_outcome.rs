//! Determines the outcome of a forced election from the queue's later state. Pure. An order that
//! was applied is never reported as not done, whatever happened to the queue afterwards (G11).

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{QueueState, UncleanElection};

/// The outcome of a forced election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElectionOutcome {
    /// The state is unchanged, so the order may still be applied.
    Pending,
    Done,
    NotDone,
    /// The state no longer shows whether the order was applied.
    Unknown,
}

/// A request to replace the state `before`, at `version`, with `proposal`.
pub(super) struct ForcedElection<'a> {
    pub before: &'a QueueState,
    pub version: Version,
    pub proposal: &'a QueueState,
}

impl ForcedElection<'_> {
    /// The outcome, given the current state and its version.
    pub(super) fn outcome(&self, now: &QueueState, version: Version) -> ElectionOutcome {
        if version <= self.version {
            return ElectionOutcome::Pending;
        }
        if now == self.proposal {
            return ElectionOutcome::Done;
        }
        if self.version.successor() == Some(version) {
            // Exactly one change was applied, and it was a different one. It expected the same
            // version as the order, so the order can no longer apply.
            return ElectionOutcome::NotDone;
        }
        let begins_epoch = self.proposal.epoch > self.before.epoch;
        let survivor = self.proposal.history.sole_survivors.last();
        if let Some(survivor) = survivor.filter(|one| begins_epoch && one.epoch > self.before.epoch)
        {
            let is_recorded = now.history.sole_survivors.contains(survivor);
            return if is_recorded { ElectionOutcome::Done } else { ElectionOutcome::Unknown };
        }
        match &self.proposal.history.unclean_election {
            Some(taint) if begins_epoch => unclean_election_outcome(taint, now),
            Some(_) | None => self.isr_shrink_outcome(now),
        }
    }

    /// A leader that removes the other replicas from the ISR leaves no other trace, and they may
    /// have rejoined since.
    fn isr_shrink_outcome(&self, now: &QueueState) -> ElectionOutcome {
        let set = |state: &QueueState| (state.epoch, state.isr.clone(), state.min_isr);
        if set(now) == set(self.proposal) {
            ElectionOutcome::Done
        } else {
            ElectionOutcome::Unknown
        }
    }
}

/// The record of an unclean election stays in the state until a later one replaces it.
fn unclean_election_outcome(asked: &UncleanElection, now: &QueueState) -> ElectionOutcome {
    let done = |is_so| if is_so { ElectionOutcome::Done } else { ElectionOutcome::NotDone };
    match &now.history.unclean_election {
        Some(taint) if taint.epoch > asked.epoch => {
            let elected =
                now.history.elections.iter().find(|election| election.epoch == asked.epoch);
            elected.map_or(ElectionOutcome::Unknown, |election| done(election.to == asked.by))
        }
        Some(taint) => done((taint.epoch, taint.by) == (asked.epoch, asked.by)),
        None => ElectionOutcome::NotDone,
    }
}

#[cfg(test)]
mod tests {
    use bellwether_coordinator::records::{Election, LeaderHistory, Trigger, UnknownFields};
    use bellwether_protocol::ids::{
        BrokerId, BrokerIncarnation, Epoch, Incarnation, Member, Offset, StoreId,
    };
    use uuid::Uuid;

    use super::*;

    fn incarnation_of(broker: u32) -> BrokerIncarnation {
        BrokerIncarnation { broker: BrokerId(broker), incarnation: Incarnation(1) }
    }

    fn state(epoch: u64, leader: u32, isr: &[u32]) -> QueueState {
        let member = |broker: &u32| Member {
            broker: BrokerId(*broker),
            store: StoreId(Uuid::from_u128(u128::from(*broker))),
        };
        QueueState {
            epoch: Epoch(epoch),
            leader: Some(incarnation_of(leader)),
            isr: isr.iter().map(member).collect(),
            min_isr: if isr.len() == 1 { 1 } else { 2 },
            replicas: [1, 2, 3].map(BrokerId).to_vec(),
            given_up: Vec::new(),
            history: Box::default(),
            unknown: UnknownFields::new(),
        }
    }

    fn tainted(state: QueueState, epoch: u64, by: u32) -> QueueState {
        let (epoch, by) = (Epoch(epoch), incarnation_of(by));
        let taint = UncleanElection {
            epoch,
            by,
            at_ms: 1,
            end: Offset(5),
            lost: 3,
            maybe_more_lost: true,
            cleared: None,
        };
        QueueState {
            history: Box::new(LeaderHistory { unclean_election: Some(taint), ..*state.history }),
            ..state
        }
    }

    fn elected(state: QueueState, epoch: u64, to: u32) -> QueueState {
        let election = Election {
            epoch: Epoch(epoch),
            at_ms: 1,
            from: None,
            to: incarnation_of(to),
            trigger: Trigger::Forced,
            why: None,
            took_ms: 1,
        };
        QueueState { history: Box::new(state.history.with_election(election)), ..state }
    }

    /// Broker 3 is ordered to lead epoch 2.
    fn forced_on_three(now: &QueueState, version: i32) -> ElectionOutcome {
        let before = state(1, 1, &[1, 2]);
        let proposal = tainted(state(2, 3, &[3]), 2, 3);
        ForcedElection { before: &before, version: Version(7), proposal: &proposal }
            .outcome(now, Version(version))
    }

    #[test]
    fn requested_election_is_done_and_any_other_first_change_is_not() {
        assert_eq!(forced_on_three(&state(1, 1, &[1, 2]), 7), ElectionOutcome::Pending);
        assert_eq!(forced_on_three(&tainted(state(2, 3, &[3]), 2, 3), 8), ElectionOutcome::Done);
        assert_eq!(forced_on_three(&state(2, 2, &[1, 2]), 8), ElectionOutcome::NotDone);
        assert_eq!(forced_on_three(&state(1, 1, &[1]), 8), ElectionOutcome::NotDone);
    }

    /// The abandoned brokers may catch up and rejoin the ISR before the outcome is read. Reporting
    /// the election as not done would make the operator repeat it.
    #[test]
    fn applied_forced_election_is_done_regardless_of_later_isr_changes() {
        assert_eq!(
            forced_on_three(&tainted(state(2, 3, &[1, 2, 3]), 2, 3), 10),
            ElectionOutcome::Done
        );
        assert_eq!(
            forced_on_three(&tainted(state(4, 1, &[1, 2]), 2, 3), 12),
            ElectionOutcome::Done
        );
    }

    #[test]
    fn forced_election_preempted_by_another_election_is_not_done() {
        assert_eq!(forced_on_three(&state(3, 3, &[2, 3]), 10), ElectionOutcome::NotDone);
        assert_eq!(forced_on_three(&tainted(state(2, 2, &[2]), 2, 2), 9), ElectionOutcome::NotDone);
        // The taint belongs to an earlier forced election.
        assert_eq!(forced_on_three(&tainted(state(2, 2, &[2]), 1, 1), 9), ElectionOutcome::NotDone);
    }

    #[test]
    fn after_a_later_forced_election_the_outcome_comes_from_the_retained_history() {
        let later = tainted(state(3, 1, &[1]), 3, 1);
        assert_eq!(forced_on_three(&elected(later.clone(), 2, 3), 9), ElectionOutcome::Done);
        assert_eq!(forced_on_three(&elected(later.clone(), 2, 2), 9), ElectionOutcome::NotDone);
        assert_eq!(forced_on_three(&later, 9), ElectionOutcome::Unknown);
    }

    /// A leader continues alone in an epoch that an earlier forced election may have started. That
    /// taint does not belong to this request.
    #[test]
    fn outcome_for_a_leader_that_continues_alone_is_unknown_after_further_changes() {
        let plain = |state| state;
        let by_force = |state| tainted(state, 1, 1);
        for made in [plain as fn(QueueState) -> QueueState, by_force] {
            let before = made(state(1, 1, &[1, 2]));
            let proposal = made(state(1, 1, &[1]));
            let asked =
                ForcedElection { before: &before, version: Version(7), proposal: &proposal };
            assert_eq!(asked.outcome(&before, Version(7)), ElectionOutcome::Pending);
            assert_eq!(asked.outcome(&proposal, Version(8)), ElectionOutcome::Done);
            let other = QueueState { replicas: vec![BrokerId(1)], ..before.clone() };
            assert_eq!(asked.outcome(&other, Version(8)), ElectionOutcome::NotDone);
            assert_eq!(asked.outcome(&before, Version(9)), ElectionOutcome::Unknown);
            assert_eq!(
                asked.outcome(&made(state(1, 1, &[1, 3])), Version(9)),
                ElectionOutcome::Unknown
            );
            let moved = QueueState { replicas: vec![BrokerId(1)], ..proposal.clone() };
            assert_eq!(asked.outcome(&moved, Version(9)), ElectionOutcome::Done);
        }
    }
}
