//! A rollout of `min-racks` through the brokers' own settings. A restarted broker has the rack floor
//! (G27) while others have no rack yet, so it could not commit with them. It leaves the leadership
//! to those others until the ISR is in two racks (G10).
//!
//! This only chooses among ISR members, any of which may lead.

use std::sync::Arc;
use std::time::Instant;

use bellwether_coordinator::racks::Racks;
use bellwether_coordinator::records::BrokerRecord;
use bellwether_protocol::ids::{BrokerId, Member};

use crate::{Effect, Replica, Role};

const REASON: &str = "its min-racks is 2, and other in-sync replicas have no rack yet";

/// The live brokers on both sides of a rollout.
#[derive(Debug, PartialEq, Eq)]
pub struct RackRollout {
    pub with_floor: Vec<BrokerId>,
    /// Those with neither a floor nor a rack.
    pub unchanged: Vec<BrokerId>,
    pub racks: Racks,
}

impl RackRollout {
    /// `None` unless both sides have brokers.
    #[must_use]
    pub fn among(live: &[BrokerRecord], racks: &Racks) -> Option<Arc<RackRollout>> {
        let ids = |is_wanted: fn(&&BrokerRecord) -> bool| {
            Vec::from_iter(live.iter().filter(is_wanted).map(|it| it.incarnation.broker))
        };
        let with_floor = ids(|it| it.has_rack_floor);
        let unchanged = ids(|it| !it.has_rack_floor && it.rack.is_none());
        let is_under_way = !with_floor.is_empty() && !unchanged.is_empty();
        is_under_way.then(|| Arc::new(RackRollout { with_floor, unchanged, racks: racks.clone() }))
    }
}

impl Replica {
    pub fn set_rack_rollout(&mut self, rollout: Option<Arc<RackRollout>>) {
        self.rack_rollout = rollout;
    }

    /// Whether `broker` could not commit as leader, while another live ISR member could.
    pub(crate) fn is_ahead_of_rollout(&self, broker: BrokerId) -> bool {
        let (Some(rollout), Some(seen)) = (&self.rack_rollout, &self.metadata) else {
            return false;
        };
        let in_sync = || seen.state.isr.iter().map(|member| member.broker);
        rollout.with_floor.contains(&broker)
            && !rollout.racks.span_two(in_sync())
            && in_sync().any(|other| rollout.unchanged.contains(&other))
    }

    /// A declaration may name it all the same.
    pub(crate) fn leads_ahead_of_rollout(&self) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        self.is_ahead_of_rollout(self.identity.member.broker)
            && !self.rack_floor.allows(&leading.committed_isr)
    }

    /// A handover would have to commit first.
    pub(crate) fn resign_if_ahead_of_rollout(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let could_commit = |member: &Member| !self.is_ahead_of_rollout(member.broker);
        if self.leads_ahead_of_rollout() && self.possible_successors(now).iter().any(could_commit) {
            self.step_down(now, REASON, effects);
        }
    }
}
