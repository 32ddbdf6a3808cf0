//! Slow-broker detection (guarantee G18). Unlike the rest of this crate, it concerns a whole
//! broker.
//!
//! One rule decides: a broker is slow when most of its peers find it three times as bad as the
//! median of their other peers. They compare two measures:
//!
//! - The *delay* is the round trip of a probe, which covers the network and the CPU, plus the
//!   duration of the broker's syncs. It shows a broker that is evenly slow. The [`Observer`]
//!   measures it, and subtracts the *distance* to a peer in another rack.
//! - A *stall* is half a second in which a broker makes no progress on work that it has. Stalls
//!   show a broker that is fast when it works at all. The [`StallWatch`] counts them.
//!
//! Each broker sends its comparisons to the broker that they concern. That broker's [`Judge`] turns
//! them into a verdict, which the broker publishes in its registration.
//!
//! A verdict only chooses among changes that are safe at any time, so a wrong one loses nothing.

mod distance;
mod handover_load;
mod judge;
mod observer;
mod stall_history;
mod stall_watch;

use std::time::{Duration, Instant};

use bellwether_protocol::peer::PeerDelay;

pub use distance::RoundTrips;
pub use judge::{Circumstances, Judge, SlownessLimits};
pub use observer::Observer;
pub use stall_watch::{DiskWaits, StallCause, StallWatch, WatchedPeer};

/// Measurements of delays count for this long.
const WINDOW: Duration = Duration::from_secs(1);

fn total(delay: PeerDelay) -> Duration {
    Duration::from_micros(u64::from(delay.round_trip_us) + u64::from(delay.sync_us))
}

/// Records a poll at `now`, and returns the time since the previous one.
fn time_since_poll(polled_at: &mut Option<Instant>, now: Instant) -> Duration {
    match polled_at.replace(now) {
        Some(previous) => now - previous,
        None => Duration::ZERO,
    }
}
