//! Leader election rules: who is electable, and the queue state that an election, a resignation or
//! a handover writes. These are pure functions; the replication crate decides when to use them.

use bellwether_protocol::ids::{BrokerIncarnation, Member};

use crate::records::{Election, LeaderHistory, QueueState, Resignation, Trigger, truncate_reason};

/// The member is not in the ISR, or has a different store, so it may lack confirmed messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{member:?} is not in the ISR and may lack confirmed messages")]
pub struct NotInSync {
    pub member: Member,
}

/// Whether `member` is in the ISR with its current store. The caller checks the rest: a verified
/// log, a connected session, and a leader that has expired, resigned or provably died.
#[must_use]
pub fn is_electable(state: &QueueState, member: Member) -> bool {
    state.isr.contains(&member)
}

/// The state that an election winner writes: the next epoch, itself as leader, and the ISR without
/// `dead` members, but never below `min_isr`.
///
/// # Errors
/// [`NotInSync`] if `member` is not electable.
pub fn elected(
    state: &QueueState,
    me: BrokerIncarnation,
    member: Member,
    dead: impl Fn(&Member) -> bool,
) -> Result<QueueState, NotInSync> {
    assert_eq!(me.broker, member.broker, "a broker campaigns only for itself");
    if !is_electable(state, member) {
        return Err(NotInSync { member });
    }
    let isr = without_dead(state, |other| *other != member && dead(other));
    Ok(QueueState { isr, ..next_epoch(state, me) })
}

/// `state` with a complete replica in the ISR (G25), in place of any earlier member on its broker.
#[must_use]
pub fn with_complete_member(state: &QueueState, member: Member) -> QueueState {
    let mut isr = state.isr.clone();
    isr.retain(|other| other.broker != member.broker);
    isr.push(member);
    let order = |member: &Member| state.replicas.iter().position(|it| *it == member.broker);
    isr.sort_by_key(|member| order(member).unwrap_or(usize::MAX));
    QueueState { isr, ..state.clone() }
}

/// The ISR of `state` without `dead` members, but never below `min_isr`.
// Keeping a dead member costs nothing, because nothing commits below min_isr anyway. Dropping it
// would let one more lost disk destroy the queue and its confirmed messages.
#[must_use]
pub fn without_dead(state: &QueueState, dead: impl Fn(&Member) -> bool) -> Vec<Member> {
    let alive = state.isr.iter().filter(|member| !dead(member)).count();
    let mut kept_dead = usize::from(state.min_isr).saturating_sub(alive);
    let mut isr = state.isr.clone();
    isr.retain(|member| {
        if !dead(member) {
            return true;
        }
        let keep = kept_dead > 0;
        kept_dead = kept_dead.saturating_sub(1);
        keep
    });
    isr
}

/// The state that a resigning leader writes: no leader, so any ISR member may campaign at once. The
/// next election increments the epoch.
#[must_use]
pub fn resigned(state: &QueueState, why: &str) -> QueueState {
    let resignation = state.leader.map(|by| Resignation { by, why: truncate_reason(why) });
    let history = Box::new(LeaderHistory { resignation, ..LeaderHistory::clone(&state.history) });
    QueueState { leader: None, history, ..state.clone() }
}

/// The details of an election that the history records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionContext {
    pub trigger: Trigger,
    /// Unix time in milliseconds.
    pub at_ms: u64,
    pub took_ms: u64,
}

/// `next`, with the change of leader since `before` added to its history.
#[must_use]
pub fn with_election_recorded(
    before: &QueueState,
    next: QueueState,
    occasion: ElectionContext,
) -> QueueState {
    let Some(to) = next.leader else { return next };
    let resignation = before.history.resignation.as_ref().filter(|_| before.leader.is_none());
    let election = Election {
        epoch: next.epoch,
        at_ms: occasion.at_ms,
        from: before.leader.or(resignation.map(|resignation| resignation.by)),
        to,
        trigger: occasion.trigger,
        why: resignation.map(|resignation| resignation.why.clone()),
        took_ms: occasion.took_ms,
    };
    QueueState { history: Box::new(next.history.clone().with_election(election)), ..next }
}

/// The state that a leader writes to hand over to a fully caught-up ISR member: the next epoch,
/// with the same ISR.
///
/// # Errors
/// [`NotInSync`] if `member` is not electable.
pub fn handed_over(
    state: &QueueState,
    to: BrokerIncarnation,
    member: Member,
) -> Result<QueueState, NotInSync> {
    assert_eq!(to.broker, member.broker, "the incarnation belongs to the member's broker");
    if !is_electable(state, member) {
        return Err(NotInSync { member });
    }
    Ok(next_epoch(state, to))
}

/// Whether the history ([`with_election_recorded`]) shows that the previous leader named the
/// current one ([`handed_over`]). If so, it has delivered nothing since it sent that CAS.
#[must_use]
pub fn was_handed_over(state: &QueueState) -> bool {
    let of_this_epoch = |election: &&Election| election.epoch == state.epoch;
    let mut triggers = state.history.elections.iter().filter(of_this_epoch).map(|one| &one.trigger);
    triggers.any(|trigger| matches!(trigger, Trigger::Drained | Trigger::Moved))
}

/// Clears `given_up`, because reports from an older epoch are ignored anyway.
fn next_epoch(state: &QueueState, leader: BrokerIncarnation) -> QueueState {
    QueueState {
        epoch: state.epoch.next(),
        leader: Some(leader),
        given_up: Vec::new(),
        ..state.clone()
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::{BrokerId, Epoch, Incarnation, StoreId};
    use uuid::Uuid;

    use super::*;

    fn member(broker: u32) -> Member {
        Member { broker: BrokerId(broker), store: StoreId(Uuid::from_u128(u128::from(broker))) }
    }

    fn incarnation_of(broker: u32) -> BrokerIncarnation {
        BrokerIncarnation {
            broker: BrokerId(broker),
            incarnation: Incarnation(100 + u64::from(broker)),
        }
    }

    fn state(isr: &[u32], min_isr: u8) -> QueueState {
        QueueState {
            epoch: Epoch(4),
            leader: Some(incarnation_of(1)),
            isr: isr.iter().map(|broker| member(*broker)).collect(),
            min_isr,
            replicas: [1, 2, 3].map(BrokerId).to_vec(),
            given_up: Vec::new(),
            history: Default::default(),
            unknown: [("colour".to_owned(), "red".into())].into_iter().collect(),
        }
    }

    fn dead(brokers: &[u32]) -> impl Fn(&Member) -> bool + '_ {
        |member| brokers.contains(&member.broker.0)
    }

    #[test]
    fn the_winner_leads_the_next_epoch_and_dead_members_leave_the_isr() {
        let new = elected(&state(&[1, 2, 3], 2), incarnation_of(2), member(2), dead(&[1])).unwrap();
        assert_eq!((new.epoch, new.leader), (Epoch(5), Some(incarnation_of(2))));
        assert_eq!(new.isr, [member(2), member(3)]);
        assert_eq!(new.unknown, state(&[], 2).unknown, "fields of a later version survive");
    }

    #[test]
    fn a_dead_member_stays_when_the_in_sync_set_would_fall_below_min_isr() {
        let new = elected(&state(&[1, 2], 2), incarnation_of(2), member(2), dead(&[1])).unwrap();
        assert_eq!(new.isr, [member(1), member(2)]);
        let new =
            elected(&state(&[1, 2, 3], 2), incarnation_of(3), member(3), dead(&[1, 2])).unwrap();
        assert_eq!(new.isr, [member(1), member(3)], "only one dead member is kept");
        let new = elected(&state(&[3], 2), incarnation_of(3), member(3), dead(&[1, 2])).unwrap();
        assert_eq!(new.isr, [member(3)], "no member is added to reach min_isr");
    }

    #[test]
    fn a_broker_outside_the_isr_or_with_an_emptied_disk_cannot_be_elected() {
        let state = state(&[1, 2], 1);
        let emptied = Member { store: StoreId(Uuid::from_u128(99)), ..member(2) };
        assert_eq!(
            elected(&state, incarnation_of(3), member(3), dead(&[1])),
            Err(NotInSync { member: member(3) })
        );
        assert_eq!(
            elected(&state, incarnation_of(2), emptied, dead(&[1])),
            Err(NotInSync { member: emptied })
        );
        assert_eq!(
            handed_over(&state, incarnation_of(2), emptied),
            Err(NotInSync { member: emptied })
        );
    }

    #[test]
    fn an_election_records_the_previous_leader_and_why_it_left() {
        let context = |trigger| ElectionContext { trigger, at_ms: 7, took_ms: 3 };
        let old = state(&[1, 2, 3], 2);
        let next = elected(&old, incarnation_of(2), member(2), dead(&[1])).unwrap();
        let next = with_election_recorded(&old, next, context(Trigger::ProcessGone));
        let last = next.history.elections.last().unwrap();
        assert_eq!(
            (last.from, last.to, last.epoch),
            (Some(incarnation_of(1)), incarnation_of(2), Epoch(5))
        );
        let vacant = resigned(&next, "its disk failed");
        let again = elected(&vacant, incarnation_of(3), member(3), dead(&[])).unwrap();
        let again = with_election_recorded(&vacant, again, context(Trigger::Resigned));
        let last = again.history.elections.last().unwrap();
        assert_eq!(
            (last.from, last.why.as_deref()),
            (Some(incarnation_of(2)), Some("its disk failed"))
        );
        assert_eq!((again.history.elections.len(), again.history.resignation), (2, None));
    }

    #[test]
    fn a_candidate_never_counts_itself_as_dead() {
        let new = elected(&state(&[1, 2, 3], 1), incarnation_of(2), member(2), |_| true).unwrap();
        assert_eq!(new.isr, [member(2)]);
    }

    #[test]
    fn resigning_and_handing_over_leave_the_in_sync_set_alone() {
        let old = state(&[1, 2, 3], 2);
        let gone = resigned(&old, "its disk failed");
        let why = gone.history.resignation.as_ref().map(|r| (r.by, r.why.as_str()));
        assert_eq!(why, Some((incarnation_of(1), "its disk failed")));
        assert_eq!(
            QueueState { history: Box::default(), ..gone },
            QueueState { leader: None, ..old.clone() }
        );
        let new = handed_over(&old, incarnation_of(3), member(3)).unwrap();
        assert_eq!(new, QueueState { epoch: Epoch(5), leader: Some(incarnation_of(3)), ..old });
    }
}
