//! How far two brokers' counts may differ, and how much load a move for counts may add.

use super::layout::{Broker, Layout};
use super::load;

#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    /// The difference that is always tolerated.
    count: u64,
    /// The tolerated difference in percent of the higher count.
    percent: u64,
    load_max: u64,
}

impl Tolerance {
    /// The difference beyond which the counts are evened out.
    pub fn coarse(layout: &Layout<'_>) -> Tolerance {
        Tolerance { count: 3, percent: 20, ..Tolerance::fine(layout) }
    }

    /// The difference at which that stops.
    pub fn fine(layout: &Layout<'_>) -> Tolerance {
        Tolerance { count: 1, percent: 2, load_max: load::ceiling(load::mean(layout)) }
    }

    /// The difference that justifies the transfer of much data.
    pub fn for_large_replicas(self) -> Tolerance {
        Tolerance { percent: self.percent.max(10), ..self }
    }

    pub fn is_exceeded(self, higher: u64, lower: u64) -> bool {
        higher.saturating_sub(lower) > self.count.max(higher * self.percent / 100)
    }

    /// Whether `to` can take `load` without giving the load pass a reason to act.
    pub fn admits_load(self, to: &Broker, load: u64) -> bool {
        load == 0 || to.load + load <= self.load_max
    }
}
