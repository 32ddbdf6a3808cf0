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

    fn may_join(&self) -> bool {
        self.eligible && !self.in_sync
    }
}

/// The next ISR to propose, or `None` if the current one cannot be improved.
///
/// Failed members leave as long as `min_isr` remain. If fewer would remain, failed members are
/// swapped in one step for eligible replicas that have not failed. Without those they stay: nothing
/// commits below `min_isr` anyway, and dropping them would let one lost disk destroy the queue. If
/// no member has to leave, one eligible replica joins.
///
/// A healthy member outside the replica set leaves only once the whole replica set is in sync,
/// because until then it is one of the replicas that hold everything.
#[must_use]
pub fn next_isr(
    me: Member,
    members: &[MemberHealth],
    min_isr: usize,
    replicas: &[BrokerId],
) -> Option<Vec<Member>> {
    let committed = leader_and(me, members, |m| m.in_sync);
    let fully_replicated = is_fully_replicated(me, members, min_isr, replicas);
    let is_surplus = |m: &MemberHealth| fully_replicated && !replicas.contains(&m.member.broker);
    let mut next = leader_and(me, members, |m| m.is_healthy() && !is_surplus(m));

    let nobody_leaves = next.len() == committed.len();
    if nobody_leaves {
        let joining = members.iter().find(|m| m.may_join());
        next.extend(joining.map(|m| m.member));
    } else if next.len() < min_isr {
        refill_to_min_isr(&mut next, members, min_isr);
    }
    sort_like_replica_set(&mut next, replicas);

    let changed =
        next.len() != committed.len() || next.iter().any(|member| !committed.contains(member));
    // An ISR that is below `min_isr` already may still change, but not shrink.
    let is_large_enough = next.len() >= min_isr.min(committed.len());
    (changed && is_large_enough).then_some(next)
}

/// The leader, and the followers that `selects` accepts.
fn leader_and(
    me: Member,
    members: &[MemberHealth],
    selects: impl Fn(&MemberHealth) -> bool,
) -> Vec<Member> {
    let followers = members.iter().filter(|m| selects(m)).map(|m| m.member);
    std::iter::once(me).chain(followers).collect()
}

/// Whether every broker of the replica set is a healthy member of the ISR.
fn is_fully_replicated(
    me: Member,
    members: &[MemberHealth],
    min_isr: usize,
    replicas: &[BrokerId],
) -> bool {
    let is_healthy = |broker: &BrokerId| {
        me.broker == *broker || members.iter().any(|m| m.member.broker == *broker && m.is_healthy())
    };
    replicas.len() >= min_isr && replicas.iter().all(is_healthy)
}

/// Adds the replicas that can replace failed members, and then failed members until `min_isr`.
fn refill_to_min_isr(next: &mut Vec<Member>, members: &[MemberHealth], min_isr: usize) {
    // Swapping one lagging follower for another would repeat for as long as both lag.
    let replacements = members.iter().filter(|m| m.may_join() && !m.failed);
    next.extend(replacements.map(|m| m.member));
    for failed in members.iter().filter(|m| m.in_sync && m.failed).map(|m| m.member) {
        // A broker with a new disk is a new member, and must not count twice.
        let has_new_disk = next.iter().any(|member| member.broker == failed.broker);
        if next.len() < min_isr && !has_new_disk {
            next.push(failed);
        }
    }
}

/// Members outside the replica set come last.
fn sort_like_replica_set(isr: &mut [Member], replicas: &[BrokerId]) {
    isr.sort_by_key(|member| {
        replicas.iter().position(|broker| *broker == member.broker).unwrap_or(usize::MAX)
    });
}

/// The guards that influenced the result of [`next_isr`]. They are counted, and enforce nothing.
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
    fn an_eligible_replica_joins_an_isr_of_healthy_members() {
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
