//! The stall watch: notices when this broker's disk or one of its peers makes no progress.
//!
//! A peer always has work, because probes flow in both directions many times a second. It stalls
//! when no data arrives from it, or when it stops replying. Its disk stalls when a sync or its
//! reads do not return; the peer notices that itself and reports it. Waiting for a consumer, for
//! free space, for `min_isr` or for the coordinator stops none of these, so it is never a stall.
//!
//! Time is counted in polls, so a pause of this process makes nothing else look stalled.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_protocol::peer::StallReport;

use super::stall_history::StallHistory;
use super::time_since_poll;

/// The shortest stall. A higher `slow-broker-threshold` takes its place.
const STALL_MIN: Duration = Duration::from_millis(500);

/// The most time that one poll counts.
const STEP_MAX: Duration = Duration::from_millis(200);

/// Reads that stay blocked count as one more stall after this long. Nothing else would take the
/// queues from their broker, unlike a lasting silence or a lasting sync.
const BLOCKED_READS_REPEAT: Duration = Duration::from_secs(1);

/// A slow leader that still answers has this long to hand over, which disturbs no consumer. It
/// cannot if its followers need a read that hangs.
const HANDOVER_TIME: Duration = Duration::from_secs(3);

/// How long a stall that this broker noticed in itself explains a verdict.
const CAUSE_LIFETIME: Duration = Duration::from_secs(5);

/// Why a broker stalls, as far as it knows itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StallCause {
    /// The broker noticed nothing, yet its peers did not hear from it.
    #[default]
    Network,
    Frozen,
    Syncs,
    Reads,
}

/// How long this broker's disk has been working without progress. Zero while it is idle.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskWaits {
    pub sync: Duration,
    pub reads: Duration,
}

/// Another live broker.
#[derive(Clone, Copy, Debug)]
pub struct WatchedPeer {
    pub incarnation: BrokerIncarnation,
    /// Whether its registration calls it slow.
    pub is_slow: bool,
}

/// One broker's view of its own stalls and of its peers' stalls.
#[derive(Debug, Default)]
pub struct StallWatch {
    polled_at: Option<Instant>,
    peers: BTreeMap<BrokerIncarnation, Peer>,
    sync: StallTimer,
    reads: StallTimer,
    /// The disk's stalls since this process started.
    disk_stalls: u32,
    latest_cause: Option<(Instant, StallCause)>,
}

#[derive(Debug, Default)]
struct Peer {
    is_slow: bool,
    /// How long it has been judged slow.
    slow_for: Duration,
    /// Data on the connection that this broker dialed.
    data: Arrivals,
    /// Replies on the connection that the peer dialed.
    replies: Arrivals,
    /// The peer's latest count of its disk's stalls.
    disk_stalls: Option<u32>,
    /// When that count last grew.
    disk_stalled_at: Option<Instant>,
    history: StallHistory,
}

impl StallWatch {
    /// Sets the peers to watch. A new incarnation starts without stalls.
    pub fn set_peers(&mut self, peers: &[WatchedPeer]) {
        self.peers.retain(|known, _| peers.iter().any(|peer| peer.incarnation == *known));
        for peer in peers {
            self.peers.entry(peer.incarnation).or_default().is_slow = peer.is_slow;
        }
    }

    /// Records that data arrived on the connection that this broker dialed.
    pub fn record_data(&mut self, from: BrokerIncarnation) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.data.record();
        }
    }

    /// Records the reply to a probe.
    pub fn record_reply(&mut self, from: BrokerIncarnation) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.replies.record();
        }
    }

    /// Records a peer's count of its disk's stalls. The first count shows no new stall.
    pub fn record_disk_stalls(&mut self, now: Instant, from: BrokerIncarnation, count: u32) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        let previous = peer.disk_stalls.replace(count);
        if previous.is_some_and(|previous| count > previous) {
            peer.disk_stalled_at = Some(now);
            peer.history.record(now);
        }
    }

    /// Looks for new stalls. Call it about ten times per second.
    pub fn poll(&mut self, now: Instant, threshold: Duration, disk: DiskWaits) {
        let limit = threshold.max(STALL_MIN);
        let elapsed = time_since_poll(&mut self.polled_at, now);
        if elapsed >= limit {
            self.latest_cause = Some((now, StallCause::Frozen));
        }
        let step = elapsed.min(STEP_MAX);
        self.poll_disk(now, step, limit, disk);
        for peer in self.peers.values_mut() {
            peer.poll(now, step, limit);
        }
    }

    /// The report to send to `peer`.
    #[must_use]
    pub fn report(&self, now: Instant, peer: BrokerIncarnation) -> StallReport {
        let history = self.peers.get(&peer).map(|one| &one.history);
        let series = history.and_then(|history| history.ongoing_series(now));
        // Count the others' stalls in the same period, which ends at the peer's latest stall.
        // Otherwise stalls that all brokers shared would age out only for the others.
        let moment = history.and_then(StallHistory::latest).unwrap_or(now);
        // A slow broker is no standard for the others.
        let others = self.peers.iter().filter(|(other, one)| **other != peer && !one.is_slow);
        let mut counts: Vec<u32> =
            others.map(|(_, one)| one.history.count_around(moment)).collect();
        counts.sort_unstable();
        StallReport {
            own_disk: self.disk_stalls,
            yours: series.unwrap_or(0),
            others: counts.get(counts.len() / 2).copied().unwrap_or(0),
        }
    }

    /// The peers that are judged slow and are stalled now. Such a leader may be unable to hand
    /// over, so its followers should replace it.
    #[must_use]
    pub fn stalled_slow_peers(&self, now: Instant) -> Vec<BrokerIncarnation> {
        let stalled = self.peers.iter().filter(|(_, peer)| peer.is_slow && peer.is_stalled(now));
        stalled.map(|(incarnation, _)| *incarnation).collect()
    }

    /// The likely cause of this broker's latest stall.
    #[must_use]
    pub fn cause(&self, now: Instant) -> StallCause {
        match self.latest_cause {
            Some((at, cause)) if now < at + CAUSE_LIFETIME => cause,
            Some(_) | None => StallCause::Network,
        }
    }

    fn poll_disk(&mut self, now: Instant, step: Duration, limit: Duration, disk: DiskWaits) {
        let is_blocked = |wait: Duration| !wait.is_zero() && wait >= step;
        if self.sync.advance(step, limit, is_blocked(disk.sync)) {
            self.count_disk_stall(now, StallCause::Syncs);
        }
        if self.reads.advance(step, limit, is_blocked(disk.reads)) {
            self.count_disk_stall(now, StallCause::Reads);
        }
        if self.reads.is_stalled && self.reads.waited >= BLOCKED_READS_REPEAT {
            self.reads = StallTimer::default();
        }
    }

    fn count_disk_stall(&mut self, now: Instant, cause: StallCause) {
        self.disk_stalls = self.disk_stalls.saturating_add(1);
        self.latest_cause = Some((now, cause));
    }
}

impl Peer {
    fn poll(&mut self, now: Instant, step: Duration, limit: Duration) {
        self.slow_for = if self.is_slow { self.slow_for + step } else { Duration::ZERO };
        let data_stalls = self.data.poll(step, limit);
        let replies_stall = self.replies.poll(step, limit);
        if data_stalls || replies_stall {
            self.history.record(now);
        }
        // A series that has led to a verdict and has ended must not count a second time.
        if self.is_slow && self.history.has_ended_series(now) {
            self.history.clear();
        }
    }

    fn is_stalled(&self, now: Instant) -> bool {
        let is_silent = self.data.timer.is_stalled || self.replies.timer.is_stalled;
        let is_disk_blocked =
            self.disk_stalled_at.is_some_and(|at| now < at + 2 * BLOCKED_READS_REPEAT);
        is_silent || (is_disk_blocked && self.slow_for >= HANDOVER_TIME)
    }
}

/// Watches something that should arrive many times per second.
#[derive(Debug, Default)]
struct Arrivals {
    /// Nothing is expected of a peer that is still starting.
    has_begun: bool,
    has_arrived_since_poll: bool,
    timer: StallTimer,
}

impl Arrivals {
    fn record(&mut self) {
        self.has_begun = true;
        self.has_arrived_since_poll = true;
    }

    /// Returns whether a stall has begun.
    fn poll(&mut self, step: Duration, limit: Duration) -> bool {
        let has_arrived = std::mem::take(&mut self.has_arrived_since_poll);
        self.timer.advance(step, limit, self.has_begun && !has_arrived)
    }
}

/// Measures how long one activity has made no progress.
#[derive(Debug, Default)]
struct StallTimer {
    waited: Duration,
    is_stalled: bool,
}

impl StallTimer {
    /// Counts one poll. Returns whether a stall has begun, which is once for each wait.
    fn advance(&mut self, step: Duration, limit: Duration, is_blocked: bool) -> bool {
        let was_stalled = self.is_stalled;
        self.waited = if is_blocked { self.waited + step } else { Duration::ZERO };
        self.is_stalled = self.waited >= limit;
        self.is_stalled && !was_stalled
    }
}
