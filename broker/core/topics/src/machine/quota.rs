//! The state's [`Quota`]: when it needs a new one, and what it refuses. Each check precedes the
//! eviction policy, so that a refused addition costs nobody a message.
//!
//! Wills, and messages that move between sessions, are never refused, because the state has them
//! already. The importing broker checks an import.

use super::Machine;
use super::eviction::{is_lagging, is_update};
use crate::limits::{Resource, Size};
use crate::quota::Claim;
use crate::session::{ENTRY_BYTES, SessionId};
use crate::{Load, Message, NameHash, Published, Quota, Sharing, Shortage, Totals};

/// Which of the [`crate::Ceilings`] applies.
#[derive(Clone, Copy)]
enum Purpose {
    Stored,
    Working,
}

impl Machine {
    #[must_use]
    pub fn quota(&self) -> Quota {
        self.state.quota
    }

    /// `offered` is a quota on its way into the log, whose share is reserved already.
    #[must_use]
    pub fn load(&self, offered: Option<Quota>) -> Load {
        let Size { memory, disk } = self.size();
        let [spare_memory, spare_disk] = Resource::ALL.map(|resource| {
            let of_offer = offered.map_or(0, |quota| self.unused_share(quota, resource));
            self.unused_share(self.quota(), resource).max(of_offer)
        });
        Load { logs: 1, memory, disk, spare_memory, spare_disk }
    }

    /// A quota whose share ends the `shortage`, if the rules have quotas.
    #[must_use]
    pub fn quota_for(&self, shortage: Shortage, sharing: &Sharing) -> Option<Quota> {
        let [memory, disk] = self.claims(sharing)?;
        let needed = shortage.growth;
        Some(Quota { memory: memory.ceilings(needed.memory), disk: disk.ceilings(needed.disk) })
    }

    /// The quota to append, unless the present one is close enough.
    #[must_use]
    pub fn due_quota(&self, sharing: &Sharing) -> Option<Quota> {
        let [memory, disk] = self.claims(sharing)?;
        let is_due = memory.outdates(self.quota().memory) || disk.outdates(self.quota().disk);
        is_due.then(|| Quota { memory: memory.ceilings(0), disk: disk.ceilings(0) })
    }

    /// The totals, with each limit lowered to what the other logs leave.
    #[must_use]
    pub fn shared_totals(&self, sharing: &Sharing) -> Totals {
        let mut totals = self.totals();
        if let Some([memory, disk]) = self.claims(sharing) {
            totals.bytes_max = memory.attainable();
            totals.disk_bytes_max = disk.attainable();
        }
        totals
    }

    /// Whether the other logs leave space for `added`. The state checks its own limits later.
    #[must_use]
    pub fn budget_takes_import(&self, added: &Machine, sharing: &Sharing) -> bool {
        let Some([memory, disk]) = self.claims(sharing) else { return true };
        let takes = |claim: Claim, bytes: u64| {
            bytes == 0 || (claim.used + bytes).min(claim.limit) <= claim.attainable()
        };
        takes(memory, added.size().memory) && takes(disk, added.size().disk)
    }

    /// For a new message in a session's backlog.
    pub(super) fn quota_takes_entry(&self, id: SessionId, published: &Published) -> bool {
        // Far from the quota, the exact cost does not matter.
        let cost_max = ENTRY_BYTES + published.bytes();
        if self.quota_takes(Size { memory: cost_max, disk: cost_max }, Purpose::Stored) {
            return true;
        }
        let session = &self.state.sessions[&id];
        let keeps_up = session.connection.is_some() && !is_lagging(session);
        let purpose = if keeps_up { Purpose::Working } else { Purpose::Stored };
        self.quota_takes(self.entry_cost(published), purpose)
    }

    /// For a session, a subscription, or a retained message on its way to a subscriber.
    pub(super) fn quota_takes_record(&self, bytes: u64) -> bool {
        self.quota_takes(Size::of_memory(bytes), Purpose::Working)
    }

    /// For a retained message whose publisher can still be refused.
    pub(super) fn quota_lets_retain(&self, message: &Message) -> bool {
        let growth = self.retained_growth(message);
        let purpose = if is_update(growth) { Purpose::Working } else { Purpose::Stored };
        message.content.body.is_empty() || self.quota_takes(growth, purpose)
    }

    /// For a retained message in the log, after the one that it replaces is removed.
    pub(super) fn quota_takes_retained(
        &self,
        published: &Published,
        user: NameHash,
        replaced: Size,
    ) -> bool {
        let size = published.summary.size();
        let growth = size.saturating_sub(replaced);
        let is_new_topic = replaced == Size::default();
        // A publisher on another protocol has no user, and has not passed `may_retain`.
        let is_unchecked = user == NameHash::NONE;
        let purpose = if is_unchecked && is_new_topic { Purpose::Stored } else { Purpose::Working };
        // A lack of memory must not cost a topic its message if only its size on disk grows.
        let memory = if growth.memory == 0 { 0 } else { size.memory };
        is_update(growth) || self.quota_takes(Size { memory, ..size }, purpose)
    }

    fn quota_takes(&self, growth: Size, purpose: Purpose) -> bool {
        let Quota { memory, disk } = self.state.quota;
        let (memory_max, disk_max) = match purpose {
            Purpose::Stored => (memory.stored, disk.stored),
            Purpose::Working => (memory.working, disk.working),
        };
        self.fits(Resource::Memory, growth.memory, memory_max)
            && self.fits(Resource::Disk, growth.disk, disk_max)
    }

    /// The claims on memory and on disk space, if the rules have quotas.
    fn claims(&self, sharing: &Sharing) -> Option<[Claim; 2]> {
        let Sharing { others, memory_budget, disk_budget, .. } = *sharing;
        let claim =
            |resource: Resource, budget: u64, used_by_others: u64, spare_of_others: u64| Claim {
                // A log alone can always reach its own limit.
                budget: budget.max(self.limit(resource)),
                limit: self.limit(resource),
                used: self.size()[resource],
                used_by_others,
                spare_of_others,
                all_logs: others.logs + 1,
            };
        let memory = claim(Resource::Memory, memory_budget, others.memory, others.spare_memory);
        let disk = claim(Resource::Disk, disk_budget, others.disk, others.spare_disk);
        self.has_quotas().then_some([memory, disk])
    }
}
