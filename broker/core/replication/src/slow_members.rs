//! Replicas on slow brokers (guarantee G18). They pass on the leadership and replicate from outside
//! the ISR, unless the queue needs them. Both use the ordinary handover and ISR change, so G1 holds
//! whichever brokers are called slow.

use bellwether_protocol::ids::{BrokerId, Member};

use crate::Replica;
use crate::isr::{MemberHealth, next_isr};

impl Replica {
    /// Sets the brokers that are judged slow or are on probation. The next
    /// [`crate::Event::Tick`] acts on the change.
    pub fn set_slow_brokers(&mut self, brokers: &[BrokerId]) {
        if self.slow != brokers {
            self.slow = brokers.to_vec();
            self.isr_rules_changed = true;
        }
    }

    /// The slow brokers that this queue should do without. There are none while another replica's
    /// disk is stalled or full, because that replica needs a successor.
    pub(crate) fn avoided_brokers(&self) -> &[BrokerId] {
        let Some(seen) = &self.metadata else { return &self.slow };
        let replicas = &seen.state.replicas;
        let is_worse = |one: &BrokerId| replicas.contains(one) && !self.slow.contains(one);
        if self.unready.iter().any(is_worse) { &[] } else { &self.slow }
    }

    /// Whether `broker` should lead only if no other can.
    pub(crate) fn should_not_lead(&self, broker: BrokerId) -> bool {
        self.unready.contains(&broker) || self.avoided_brokers().contains(&broker)
    }
}

/// Like [`next_isr`], but keeps the `slow` brokers outside while enough other members are healthy.
pub(crate) fn next_isr_avoiding(
    slow: &[BrokerId],
    me: Member,
    members: &[MemberHealth],
    min_isr: usize,
    replicas: &[BrokerId],
) -> Option<Vec<Member>> {
    if slow.is_empty() {
        return next_isr(me, members, min_isr, replicas);
    }
    let is_slow = |one: &MemberHealth| slow.contains(&one.member.broker);
    // With `min_isr` 1, a failure must not leave the leader's disk as the only one.
    let has_other_follower = replicas.iter().any(|one| *one != me.broker && !slow.contains(one));
    let needed = min_isr.max(1 + usize::from(has_other_follower));
    let healthy = || members.iter().filter(|one| one.is_healthy());
    // The leader is not among `members`, and counts as healthy.
    let needs_slow_members = 1 + healthy().count() < needed;
    let mut adjusted = members.to_vec();
    for member in &mut adjusted {
        if is_slow(member) && !needs_slow_members {
            member.eligible = false;
        }
    }
    if let Some(isr) = next_isr(me, &adjusted, min_isr, replicas) {
        return Some(isr);
    }
    // No other change is due, so one slow member leaves if enough others stay.
    let leaving = adjusted.iter_mut().find(|one| one.is_healthy() && is_slow(one))?;
    // A member that has not reported in this epoch may be dead.
    let staying = healthy().filter(|one| one.member != leaving.member && one.durable.is_some());
    let enough_stay = 1 + staying.count() >= needed;
    leaving.failed = enough_stay;
    next_isr(me, &adjusted, min_isr, replicas)
}
