//! Cluster time: the wall-clock time on which a majority of the cluster's brokers agree. Queues use
//! it instead of their broker's own clock, so that one wrong clock removes or releases nothing
//! early (guarantees G15 and G18).
//!
//! *Invariants:* a broker has no cluster time until a majority has agreed once. From then on the
//! time advances with the monotonic clock, and only a majority corrects it.

mod agreement;
#[cfg(test)]
mod tests;
mod timeline;

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use agreement::{Agreement, Reading};
use bellwether_protocol::ids::BrokerId;
use parking_lot::{Mutex, MutexGuard};
pub use timeline::Timeline;

const UNKNOWN: i64 = i64::MIN;

/// One broker's view of the cluster time, shared by its tasks.
#[derive(Debug)]
pub struct ClusterTime {
    /// The instant to which all readings refer.
    base: Instant,
    agreement: Mutex<Agreement>,
    /// The agreement's time or [`UNKNOWN`], so that a shard's turn takes no lock.
    agreed: AtomicI64,
}

impl Default for ClusterTime {
    fn default() -> ClusterTime {
        ClusterTime::new(Instant::now())
    }
}

impl ClusterTime {
    #[must_use]
    pub fn new(now: Instant) -> ClusterTime {
        ClusterTime { base: now, agreement: Mutex::default(), agreed: AtomicI64::new(UNKNOWN) }
    }

    /// Names this broker, and the brokers of which a majority must agree, live or not.
    pub fn set_voters(&self, me: BrokerId, voters: Vec<BrokerId>) {
        self.agreement().set_voters(me, voters);
    }

    /// Records a peer's wall clock, which it read between `sent` and `received`.
    pub fn observe(&self, peer: BrokerId, peer_wall_ms: u64, sent: Instant, received: Instant) {
        let mut reading = self.reading(Duration::from_millis(peer_wall_ms), sent, received);
        // The peer has rounded its time down.
        reading.latest += 1_000;
        self.update(|agreement| agreement.record_peer(peer, reading));
    }

    /// Records this broker's wall clock, which was read between `before` and `after`.
    pub fn observe_own(&self, unix_time: Duration, before: Instant, after: Instant) {
        let reading = self.reading(unix_time, before, after);
        self.update(|agreement| agreement.record_own(reading));
    }

    /// The cluster time, once a majority has agreed.
    #[must_use]
    pub fn agreed(&self) -> Option<Timeline> {
        let micros = self.agreed.load(Ordering::Relaxed);
        (micros != UNKNOWN).then_some(Timeline { at: self.base, micros })
    }

    /// This broker's clock minus the cluster time, while they are more than 1 s apart. The value
    /// does not follow small changes.
    #[must_use]
    pub fn skew_ms(&self) -> Option<i64> {
        self.agreement().skew().map(|micros| micros / 1_000)
    }

    /// Whether the known clocks disagree, and no majority shares a time.
    #[must_use]
    pub fn is_disputed(&self) -> bool {
        self.agreement().is_disputed()
    }

    fn reading(&self, time: Duration, from: Instant, until: Instant) -> Reading {
        let at_base = |at| Timeline { at, micros: timeline::micros(time) }.micros_at(self.base);
        Reading { earliest: at_base(until), latest: at_base(from.min(until)), taken: until }
    }

    fn update(&self, change: impl FnOnce(&mut Agreement)) {
        let mut agreement = self.agreement();
        change(&mut agreement);
        self.agreed.store(agreement.time().unwrap_or(UNKNOWN), Ordering::Relaxed);
    }

    fn agreement(&self) -> MutexGuard<'_, Agreement> {
        self.agreement.lock()
    }
}
