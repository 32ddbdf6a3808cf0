//! Drives a publisher's lanes: sends their parts, runs their timers, and evicts the idle ones. Each
//! send of a part is an *attempt*, and its token comes back with the leader's outcome.

use std::time::Instant;

use super::Publisher;
use crate::publish::lane::Dispatch;
use crate::publish::ports::LeaderLookup;
use bellwether_telemetry::memory::SPARE_ENTRIES_MAX;

impl Publisher {
    /// Undoes an attempt that could not be sent. With `pause` it is retried after a backoff,
    /// otherwise as soon as there is capacity.
    pub fn cancel_attempt(&mut self, now: Instant, token: u64, pause: bool) {
        self.lanes.cancel_attempt(now, token, pause);
    }

    /// Rechecks leaders after a catalog change.
    pub fn recheck_leaders(&mut self) {
        self.lanes.recheck_leaders();
    }

    /// Makes the next dispatch check the lanes' timers.
    pub fn tick(&mut self) {
        self.lanes.tick();
    }

    /// When [`Publisher::tick`] is next due.
    #[must_use]
    pub fn wake_at(&self) -> Option<Instant> {
        self.lanes.wake_at()
    }

    /// Collects the attempts to send now, in order per leader.
    pub fn dispatch(&mut self, now: Instant, leaders: &dyn LeaderLookup, out: &mut Vec<Dispatch>) {
        self.lanes.dispatch(now, leaders, out, &mut self.outcomes.reported);
        self.apply_outcomes(now);
    }

    /// Gives up the capacity that earlier bursts have left, unless frames are in flight.
    pub fn shrink(&mut self) {
        if !self.pending.is_empty() {
            return;
        }
        if self.lanes.count() > SPARE_ENTRIES_MAX {
            self.evict_idle_lanes();
        }
        self.lanes.shrink();
        self.pending.shrink_to_fit();
        self.outcomes.shrink();
        self.frames.shrink_to_fit();
    }

    /// Evicts idle lanes. An evicted lane's sequence gap moves to its producer and then applies to
    /// all its lanes.
    pub(super) fn evict_idle_lanes(&mut self) {
        for (handle, gap) in self.lanes.evict_idle() {
            if let Some(producer) = self.producers.get_mut(&handle) {
                producer.record_gap(gap);
            }
        }
    }
}
