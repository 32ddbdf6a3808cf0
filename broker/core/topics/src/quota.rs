//! Quotas: how the topic logs of all virtual hosts share one *budget* of memory and of disk space.
//!
//! A state cannot look at the other logs, because each node has read them to different points. Its
//! steward therefore logs a [`Quota`]: ceilings at all that the other logs leave, and a *share*,
//! the part of that which is reserved for this log. The state refuses growth at a ceiling. At the
//! end of its share it only waits for the next quota (`machine/share.rs`).
//!
//! *Invariant:* a quota only refuses growth. Unlike a limit, it never causes an eviction. When
//! another virtual host grows, only a steward's command removes anything: abandoned sessions (G20).

use serde::{Deserialize, Serialize};

use crate::limits::Resource;

/// Working clients may exceed the budget by one part in this many. So may small logs together.
const RESERVE_DIVISOR: u64 = 6;

/// The reserve for small logs is split at least this many ways, so that later logs find some.
const RESERVE_SHARES_MIN: u64 = 16;

/// A ceiling may be off by one part in this many of a log's reserve. Idle logs then write nothing
/// while a busy one fluctuates.
const TOLERANCE_DIVISOR: u64 = 8;

/// A ceiling that is too low withholds at most one part in this many of the budget.
const WITHHELD_DIVISOR: u64 = 64;

/// The unused shares of all logs take about one part in this many of the free space.
const SPARE_DIVISOR: u64 = 4;

/// Keeps the sum of the shares from overflowing under an unlimited budget.
const SPARE_BYTES_MAX: u64 = 1 << 40;

pub(crate) const UNLIMITED: u64 = u64::MAX;

/// The sizes of the state at which it stops growing. This is a stored format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    pub memory: Ceilings,
    pub disk: Ceilings,
}

/// The quota of one resource, in bytes of the whole state. The default is unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ceilings {
    /// Where retained messages and the backlogs of offline or lagging sessions stop.
    pub stored: u64,
    /// Where sessions, subscriptions and the messages for clients that keep up stop.
    pub working: u64,
    /// Where the state waits for another quota.
    pub share: u64,
}

/// What some topic logs hold together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    pub logs: u64,
    pub memory: u64,
    pub disk: u64,
    /// The unused parts of their shares.
    pub spare_memory: u64,
    pub spare_disk: u64,
}

/// What a broker knows beyond one log.
#[derive(Clone, Copy, Debug)]
pub struct Sharing {
    pub others: Load,
    /// How many of the other logs hold anything.
    pub others_in_use: u64,
    pub memory_budget: u64,
    pub disk_budget: u64,
}

/// One log's view of one resource.
pub(crate) struct Claim {
    pub budget: u64,
    /// The log's own limit.
    pub limit: u64,
    pub used: u64,
    pub used_by_others: u64,
    pub spare_of_others: u64,
    pub all_logs: u64,
}

impl Quota {
    /// These shares, with no ceiling above that of `other`.
    #[must_use]
    pub fn capped_by(self, other: Quota) -> Quota {
        let capped = |own: Ceilings, cap: Ceilings| Ceilings {
            stored: own.stored.min(cap.stored),
            working: own.working.min(cap.working),
            share: own.share,
        };
        Quota { memory: capped(self.memory, other.memory), disk: capped(self.disk, other.disk) }
    }

    pub(crate) fn of(self, resource: Resource) -> Ceilings {
        match resource {
            Resource::Memory => self.memory,
            Resource::Disk => self.disk,
        }
    }
}

impl Default for Ceilings {
    fn default() -> Ceilings {
        Ceilings { stored: UNLIMITED, working: UNLIMITED, share: UNLIMITED }
    }
}

impl Claim {
    /// `needed` is what the next record may add.
    pub fn ceilings(&self, needed: u64) -> Ceilings {
        let with_reserve = self.budget.saturating_add(self.budget / RESERVE_DIVISOR);
        Ceilings {
            stored: self.ceiling(self.budget, self.own_reserve() / 2),
            working: self.ceiling(with_reserve, self.own_reserve()),
            share: if self.all_logs == 1 { UNLIMITED } else { self.used + needed + self.spare() },
        }
    }

    /// Whether `logged` is far enough from [`Claim::ceilings`] to be replaced.
    pub fn outdates(&self, logged: Ceilings) -> bool {
        let wanted = self.ceilings(0);
        self.is_off(logged.stored, wanted.stored)
            || self.is_off(logged.working, wanted.working)
            || self.is_share_off(logged.share, wanted.share)
    }

    /// The size up to which the log can store messages if no other one grows.
    pub fn attainable(&self) -> u64 {
        let left = self.budget.saturating_sub(self.used_by_others);
        left.max(self.own_reserve() / 2).min(self.limit)
    }

    /// The ceiling that keeps the sum of all logs within `sum_max`, but at least `minimum`.
    fn ceiling(&self, sum_max: u64, minimum: u64) -> u64 {
        let ceiling =
            sum_max.saturating_sub(self.used_by_others + self.spare_of_others).max(minimum);
        if ceiling >= self.limit { UNLIMITED } else { ceiling }
    }

    fn free(&self) -> u64 {
        self.budget.saturating_sub(self.used + self.used_by_others)
    }

    /// The space that a new share adds. Half is split evenly, and half by size, so that a growing
    /// log needs few quotas however many idle ones there are.
    fn spare(&self) -> u64 {
        let of_all = self.free() / SPARE_DIVISOR;
        let by_size = u128::from(of_all) * u128::from(self.used) / u128::from(self.budget.max(1));
        let spare = (by_size as u64).midpoint(of_all / self.all_logs);
        spare.max(self.own_reserve() / TOLERANCE_DIVISOR).min(SPARE_BYTES_MAX)
    }

    /// Whether the share is running out, or holds space that is becoming scarce.
    fn is_share_off(&self, logged: u64, wanted: u64) -> bool {
        if logged == UNLIMITED || wanted == UNLIMITED {
            return logged != wanted;
        }
        let unused = logged.saturating_sub(self.used);
        let is_scarce = unused + self.spare_of_others > self.free() / SPARE_DIVISOR;
        unused < self.spare() / 2 || (is_scarce && unused > 2 * self.spare())
    }

    /// What the log may take whatever the others hold.
    fn own_reserve(&self) -> u64 {
        self.budget / RESERVE_DIVISOR / self.all_logs.max(RESERVE_SHARES_MIN)
    }

    /// Whether `logged` withholds too much, or the space below it differs by more than a quarter
    /// from that below `wanted`.
    fn is_off(&self, logged: u64, wanted: u64) -> bool {
        if wanted == UNLIMITED {
            return logged != UNLIMITED;
        }
        let space_below = |ceiling: u64| ceiling.min(self.limit).saturating_sub(self.used);
        let tolerance = (space_below(wanted) / 4).max(self.own_reserve() / TOLERANCE_DIVISOR);
        let withholds = wanted.saturating_sub(logged) > self.budget / WITHHELD_DIVISOR;
        withholds || space_below(logged).abs_diff(space_below(wanted)) > tolerance
    }
}
