//! The rack floor (guarantee G27): with `min-racks` 2, a confirm needs ISR members in two racks.
//!
//! Two rules keep it. Nothing commits while the ISR is in one rack, so every confirmed message is
//! in two. And no member leaves unless those that work still span two racks, so whichever rack is
//! lost, an ISR member survives and may lead.
//!
//! A broker knows the racks of the brokers that have been live since its start. It counts any other
//! toward no rack, which can delay a removal but cannot permit one.

use std::time::Instant;

use bellwether_coordinator::election::with_complete_member;
use bellwether_coordinator::racks::Racks;
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerId, Member};

use crate::isr::MemberHealth;
use crate::{Replica, Role};

/// The brokers' racks, if the floor applies to the queue.
#[derive(Debug, Default)]
pub(crate) struct RackFloor(Option<Racks>);

impl RackFloor {
    /// Whether these members are in enough racks.
    pub fn allows<'a>(&self, members: impl IntoIterator<Item = &'a Member>) -> bool {
        let brokers = members.into_iter().map(|member| member.broker);
        self.0.as_ref().is_none_or(|racks| racks.span_two(brokers))
    }

    /// Replaces `next` if it would remove a member that the floor needs. Only failed members then
    /// leave, and an eligible replica of another rack joins, even if it is slow or has to back off.
    pub fn constrain(
        &self,
        next: Option<Vec<Member>>,
        me: Member,
        health: &[MemberHealth],
        state: &QueueState,
    ) -> Option<Vec<Member>> {
        if self.0.is_none() {
            return next;
        }
        // A member that has not reported in this epoch may be dead.
        let working = || health.iter().filter(|one| !one.failed && one.durable.is_some());
        let can_commit = |isr: &[Member]| {
            let members = working().map(|one| &one.member).filter(|member| isr.contains(member));
            self.allows(members.chain([&me]))
        };
        let keeps_all = |isr: &[Member]| state.isr.iter().all(|member| isr.contains(member));
        if next.as_deref().is_some_and(|isr| can_commit(isr) || keeps_all(isr)) {
            return next;
        }
        // A failed member would block commits, and a sole survivor's proposal.
        let without_failed = |isr: Vec<Member>| {
            let has_failed = |member| health.iter().any(|one| one.member == member && one.failed);
            let others: Vec<Member> = isr.iter().copied().filter(|it| !has_failed(*it)).collect();
            if others.len() >= usize::from(state.min_isr) { others } else { isr }
        };
        if can_commit(&state.isr) {
            return Some(without_failed(state.isr.clone())).filter(|isr| *isr != state.isr);
        }
        let joiners = working().filter(|one| one.eligible && !one.in_sync);
        let mut joined =
            joiners.map(|one| without_failed(with_complete_member(state, one.member).isr));
        joined.find(|isr| can_commit(isr))
    }
}

impl Replica {
    /// Turns the floor on, with the brokers' racks, or off. The next [`crate::Event::Tick`] acts on
    /// the change.
    pub fn set_rack_floor(&mut self, racks: Option<&Racks>) {
        if self.rack_floor.0.as_ref() != racks {
            self.rack_floor = RackFloor(racks.cloned());
            self.isr_rules_changed = true;
        }
    }

    /// Whether this leader's healthy ISR members are in fewer racks than a confirm needs.
    #[must_use]
    pub fn lacks_second_rack(&self, now: Instant) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let is_healthy = |member: &&Member| {
            let follower = leading.progress(**member);
            follower.is_none_or(|follower| !follower.has_failed(now, &self.timing, self.log.end))
        };
        !self.rack_floor.allows(leading.committed_isr.iter().filter(is_healthy))
    }

    /// Whether this replica is in the ISR, and nothing could commit without it.
    #[must_use]
    pub fn is_needed_to_commit(&self) -> bool {
        let Some((state, _)) = self.state() else { return false };
        let me = self.identity.member;
        let is_at_min_isr = state.isr.len() <= usize::from(state.min_isr);
        state.isr.contains(&me) && (is_at_min_isr || !self.spans_racks_without(state, me.broker))
    }

    /// Whether the ISR would be in enough racks without the member on `broker`.
    pub(crate) fn spans_racks_without(&self, state: &QueueState, broker: BrokerId) -> bool {
        self.rack_floor.allows(state.isr.iter().filter(|member| member.broker != broker))
    }
}
