//! Rejoin back-off: a follower that keeps falling out of the ISR waits before it joins again. Each
//! departure holds up confirms for a lag limit and costs two coordinator writes (guarantee G18).
//!
//! The back-off only delays a join, so it cannot break G1. The follower goes on replicating, and
//! joins at once if the queue needs it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerId;

use crate::isr::MemberHealth;

/// The wait after a second departure. It doubles with each further one.
const DELAY_MIN: Duration = Duration::from_secs(2);
const DELAY_MAX: Duration = Duration::from_secs(16);
/// A departure counts as the first if the previous one is this old.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(1);

/// A leader's record of its followers' recent departures.
#[derive(Debug, Default)]
pub(crate) struct RejoinBackoff(BTreeMap<BrokerId, Departure>);

#[derive(Debug)]
struct Departure {
    at: Instant,
    delay: Duration,
    is_waiting: bool,
}

impl RejoinBackoff {
    /// Records that the follower on `broker` has left the ISR while it was connected.
    pub fn record_departure(&mut self, now: Instant, broker: BrokerId) {
        self.0.retain(|_, departure| now < departure.at + FORGOTTEN_AFTER);
        let doubled = |last: &Departure| (last.delay * 2).clamp(DELAY_MIN, DELAY_MAX);
        let delay = self.0.get(&broker).map_or(Duration::ZERO, doubled);
        self.0.insert(broker, Departure { at: now, delay, is_waiting: !delay.is_zero() });
    }

    /// Whether a wait has yet to end. On an idle queue, only a tick would notice that.
    pub fn is_waiting(&self) -> bool {
        self.0.values().any(|departure| departure.is_waiting)
    }

    pub fn end_due_waits(&mut self, now: Instant) {
        for departure in self.0.values_mut() {
            departure.is_waiting &= now < departure.at + departure.delay;
        }
    }

    /// Makes the waiting followers ineligible, if the ISR has enough healthy members without them.
    pub fn hold_back(&self, members: &mut [MemberHealth], min_isr: usize) {
        // The leader is not among `members`. Even with `min_isr` 1, it needs a possible successor.
        let healthy = 1 + members.iter().filter(|one| one.is_healthy()).count();
        if healthy < min_isr.max(2) {
            return;
        }
        for one in members {
            if self.0.get(&one.member.broker).is_some_and(|departure| departure.is_waiting) {
                one.eligible = false;
            }
        }
    }
}
