//! Election eligibility: whether the queue needs a leader, and whether this replica may campaign.
//!
//! An ended session counts as evidence only if the replica, on one session and after a sync, first
//! reads the state that names the leader and then finds the leader's znode gone.

use bellwether_coordinator::election::is_electable;

use crate::{Guard, Replica, Role};

impl Replica {
    /// Whether the queue needs a leader and this member may campaign, ignoring disk health.
    pub(crate) fn can_campaign(&self) -> bool {
        let (Some(seen), Some(incarnation)) = (&self.metadata, self.incarnation) else {
            return false;
        };
        let is_eligible = is_electable(&seen.state, self.identity.member)
            || self.may_campaign_as_complete(&seen.state);
        if !self.connected
            || !self.metadata_synced
            || !is_eligible
            || self.is_shutting_down
            || !matches!(self.role, Role::Idle | Role::Follower(_))
        {
            return false;
        }
        match seen.state.leader {
            None => true,
            // An earlier incarnation of this broker is gone, or the current one could not have
            // begun.
            Some(leader) if leader.broker == incarnation.broker => leader != incarnation,
            Some(leader) => self.has_departed(leader) || self.is_leader_outvoted(),
        }
    }

    /// The guard to count when the queue needs a leader and this member does not campaign. It
    /// decides nothing. A shutdown and a pending snapshot count as a stalled disk.
    pub(super) fn campaign_blocker(&self) -> Option<Guard> {
        let (Some(seen), Some(incarnation)) = (&self.metadata, self.incarnation) else {
            return None;
        };
        let me = self.identity.member;
        let needs_leader = seen.state.leader.is_none_or(|leader| {
            leader != incarnation
                && (leader.broker == incarnation.broker || self.has_departed(leader))
        });
        if !needs_leader || !matches!(self.role, Role::Idle | Role::Follower(_)) {
            return None;
        }
        if !is_electable(&seen.state, me) {
            let is_mine = seen.state.isr.iter().any(|member| member.broker == me.broker);
            return Some(if is_mine {
                Guard::ReplacedDiskCannotCampaign
            } else {
                Guard::CampaignRequiresIsr
            });
        }
        if !self.connected {
            return Some(Guard::CampaignRequiresSession);
        }
        Some(if self.metadata_synced {
            Guard::StalledMemberCampaignsLast
        } else {
            Guard::CampaignRequiresSyncedRead
        })
    }
}
