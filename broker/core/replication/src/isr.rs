//! ISR shrink and expand: a pure function from follower health to the next set of in-sync replicas
//! that the leader should propose.
//!
//! A joining replica must be past the epoch start for two reasons: a new leader's high watermark
//! can lag behind what its predecessor confirmed, and the replica may hold records of an older
//! epoch that the leader lacks.

use bellwether_protocol::ids::{BrokerId, Member, Offset};

use crate::Guard;

/// The leader's view of one follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberHealth {
    pub member: Member,
    /// In the committed ISR.
    pub in_sync: bool,
    /// Provably dead, lagging beyond the lag limit, or its store is gone.
    pub failed: bool,
    /// Eligible to join the ISR: in the replica set, and durable in this epoch up to the high
    /// watermark and past the epoch start.
    pub eligible: bool,
    /// The durable offset that it reported in this epoch.
    pub durable: Option<Offset>,
}

impl MemberHealth {
    pub(crate) fn is_healthy(&self) -> bool {
        self.in_sync && !self.failed
    }
}

/// The next ISR to propose, or `None` if the current one cannot be improved.
///
/// Failed members leave as long as `min_isr` remain. If fewer would remain, failed members are
/// swapped in one step for eligible replicas that have not failed. Without those they stay: nothing
/// commits below `min_isr` anyway, and dropping them would let one lost disk destroy the queue. If
/// no member has to leave, one eligible replica joins.
///
/// A member outside the replica set leaves only once the whole replica set is in sync, because
/// until then it is one of the replicas that hold everything.
#[must_use]
pub fn next_isr(
    me: Member,
    members: &[MemberHealth],
    min_isr: usize,
    replicas: &[BrokerId],
) -> Option<Vec<Member>> {
    let is_well = |broker: &BrokerId| {
        me.broker == *broker || members.iter().any(|m| m.member.broker == *broker && m.is_healthy())
    };
    let fully_replicated = replicas.len() >= min_isr && replicas.iter().all(is_well);
    let stays = |m: &MemberHealth| {
        m.is_healthy() && (!fully_replicated || replicas.contains(&m.member.broker))
    };
    let committed: Vec<Member> =
        std::iter::once(me).chain(members.iter().filter(|m| m.in_sync).map(|m| m.member)).collect();
    let healthy: Vec<Member> =
        std::iter::once(me).chain(members.iter().filter(|m| stays(m)).map(|m| m.member)).collect();

    let mut next = healthy.clone();
    if healthy.len() == committed.len() {
        let joining = members.iter().find(|m| m.eligible && !m.in_sync);
        next.extend(joining.map(|m| m.member));
    } else if healthy.len() < min_isr {
        // Swapping one lagging follower for another would repeat for as long as both lag.
        let replacements = members.iter().filter(|m| m.eligible && !m.in_sync && !m.failed);
        next.extend(replacements.map(|m| m.member));
        for gone in members.iter().filter(|m| m.in_sync && m.failed).map(|m| m.member) {
            let replaced = next.iter().any(|member| member.broker == gone.broker);
            if next.len() < min_isr && !replaced {
                next.push(gone);
            }
        }
    }
    let rank =
        |member: &Member| replicas.iter().position(|b| *b == member.broker).unwrap_or(usize::MAX);
    next.sort_by_key(rank);
    let changed =
        next.len() != committed.len() || next.iter().any(|member| !committed.contains(member));
    (changed && next.len() >= min_isr.min(committed.len())).then_some(next)
}

/// The guards that influenced the result of [`next_isr`].
pub(crate) fn triggered_guards(
    members: &[MemberHealth],
    next: Option<&[Member]>,
    replicas: &[BrokerId],
) -> [Option<Guard>; 4] {
    let stays = |m: &MemberHealth| m.in_sync && next.is_none_or(|next| next.contains(&m.member));
    let joins =
        next.is_some_and(|next| members.iter().any(|m| !m.in_sync && next.contains(&m.member)));
    let leaves = members.iter().any(|m| m.in_sync && !stays(m));
    let kept = members.iter().any(|m| stays(m) && m.failed);
    let outside =
        members.iter().any(|m| stays(m) && !m.failed && !replicas.contains(&m.member.broker));
    [
        kept.then_some(Guard::ShrinkBelowMinIsrRefused),
        (joins && leaves).then_some(Guard::SwapFailedMemberAtMinIsr),
        outside.then_some(Guard::ShrinkWaitsForFullIsr),
        joins.then_some(Guard::JoiningMemberCountsBeforeCas),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use bellwether_protocol::ids::StoreId;

    fn replica(broker: u32, store: u128) -> Member {
        Member { broker: BrokerId(broker), store: StoreId(uuid::Uuid::from_u128(store)) }
    }

    fn health(member: Member, in_sync: bool, failed: bool, eligible: bool) -> MemberHealth {
        MemberHealth { member, in_sync, failed, eligible, durable: None }
    }

    const ORDER: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];

    #[test]
    fn a_dead_member_leaves_while_enough_remain() {
        let members =
            [health(replica(2, 2), true, true, false), health(replica(3, 3), true, false, false)];
        assert_eq!(
            next_isr(replica(1, 1), &members, 2, &ORDER),
            Some(vec![replica(1, 1), replica(3, 3)])
        );
    }

    #[test]
    fn the_isr_never_shrinks_below_min_isr() {
        let members = [health(replica(2, 2), true, true, false)];
        assert_eq!(next_isr(replica(1, 1), &members, 2, &ORDER), None);
    }

    #[test]
    fn a_dead_member_is_swapped_for_an_eligible_replica_at_min_isr() {
        let members =
            [health(replica(2, 2), true, true, false), health(replica(3, 3), false, false, true)];
        assert_eq!(
            next_isr(replica(1, 1), &members, 2, &ORDER),
            Some(vec![replica(1, 1), replica(3, 3)])
        );
    }

    #[test]
    fn a_broker_with_a_new_disk_replaces_its_old_member_with_only_two_replicas() {
        let members =
            [health(replica(2, 2), true, true, false), health(replica(2, 22), false, false, true)];
        assert_eq!(
            next_isr(replica(1, 1), &members, 2, &ORDER),
            Some(vec![replica(1, 1), replica(2, 22)])
        );
    }

    #[test]
    fn an_eligible_replica_joins_only_when_no_member_has_to_leave() {
        let joins =
            [health(replica(2, 2), true, false, false), health(replica(3, 3), false, false, true)];
        assert_eq!(
            next_isr(replica(1, 1), &joins, 2, &ORDER),
            Some(vec![replica(1, 1), replica(2, 2), replica(3, 3)])
        );
        let fully_replicated =
            [health(replica(2, 2), true, false, false), health(replica(3, 3), true, false, false)];
        assert_eq!(next_isr(replica(1, 1), &fully_replicated, 2, &ORDER), None);
    }

    #[test]
    fn a_member_outside_the_replica_set_leaves_only_when_the_whole_set_is_in_sync() {
        let moved = [BrokerId(4), BrokerId(1), BrokerId(2)];
        let old = health(replica(3, 3), true, false, false);
        let kept = health(replica(2, 2), true, false, false);
        let joining = [kept, old, health(replica(4, 4), false, false, true)];
        assert_eq!(
            next_isr(replica(1, 1), &joining, 2, &moved),
            Some(vec![replica(4, 4), replica(1, 1), replica(2, 2), replica(3, 3)]),
            "the new replica joins first"
        );
        let all = [kept, old, health(replica(4, 4), true, false, false)];
        assert_eq!(
            next_isr(replica(1, 1), &all, 2, &moved),
            Some(vec![replica(4, 4), replica(1, 1), replica(2, 2)])
        );
        let lost = [kept, old, health(replica(4, 4), true, true, false)];
        assert_eq!(
            next_isr(replica(1, 1), &lost, 2, &moved),
            Some(vec![replica(1, 1), replica(2, 2), replica(3, 3)]),
            "the new replica died, so the old one stays in the ISR"
        );
    }

    #[test]
    fn with_min_isr_three_one_of_two_dead_members_is_swapped_for_its_replacement() {
        let members = [
            health(replica(2, 2), true, true, false),
            health(replica(3, 3), true, true, false),
            health(replica(3, 33), false, false, true),
        ];
        assert_eq!(
            next_isr(replica(1, 1), &members, 3, &ORDER),
            Some(vec![replica(1, 1), replica(2, 2), replica(3, 33)])
        );
    }
}
