//! Slow-broker detection (guarantee G18). Unlike the rest of this crate, it concerns a whole broker.
//!
//! Every broker probes its peers. A peer's *delay* is the round trip of a probe, which covers its
//! links and its CPU, plus the duration of its syncs. The [`Observer`] compares each peer with the
//! others, and sends the comparison with the next probe. The probed broker's [`Judge`] turns the
//! comparisons into a verdict, which the broker publishes in its registration.
//!
//! A verdict only chooses among changes that are safe at any time, so a wrong one loses nothing.

mod judge;
mod observer;

use std::time::Duration;

use bellwether_protocol::peer::PeerDelay;

pub use judge::{Judge, SlownessLimits};
pub use observer::Observer;

/// Measurements older than this count for nothing.
const WINDOW: Duration = Duration::from_secs(1);

fn total(delay: PeerDelay) -> Duration {
    Duration::from_micros(u64::from(delay.round_trip_us) + u64::from(delay.sync_us))
}
