//! Probes: the frames with which brokers measure each other's delay (G18) and clocks (G15).
//!
//! The accepting side probes, because it is the one that streams logs. A probe thus waits behind
//! the data that a follower is slow to take, but not behind the data that a busy leader sends.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bellwether_coordinator::records::{BrokerRecord, FEATURE_LEVEL_CLUSTER_TIME};
use bellwether_protocol::ids::{BrokerId, BrokerLife};
use bellwether_protocol::peer::{DelayComparison, PeerDelay, PeerFrame};
use bellwether_replication::{Judge, Observer, SlownessLimits};
use bellwether_shard::cluster_time::ClusterTime;
use bellwether_shard::shard::ports::{ClockAndIds, SystemClockAndIds};

use super::outbox::Outbox;

/// Milliseconds between probes. A fixed interval could stay in phase with a CPU quota's period.
const INTERVAL_MS: std::ops::Range<u64> = 30..130;

/// The probing state of one broker, shared by its connections.
pub struct Probes {
    /// A probe's token is its send time, in microseconds since then.
    began: Instant,
    cluster_time: Arc<ClusterTime>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    observer: Observer,
    judge: Judge,
    /// The other live brokers that know probes. An older one would close the connection.
    peers: Vec<BrokerLife>,
    other_is_slow: bool,
    own_sync_us: u32,
    /// The longest sync that a peer has reported since the last verdict.
    longest_sync_us: u32,
}

/// What the probes say about this broker.
pub struct Verdict {
    /// Why the broker was judged slow, until its probation ends.
    pub evidence: Option<String>,
    pub probation: Duration,
    pub excess_delay: Duration,
    /// The longest recent sync of any broker.
    pub longest_sync: Duration,
}

impl Probes {
    #[must_use]
    pub fn new(cluster_time: Arc<ClusterTime>) -> Probes {
        Probes { began: Instant::now(), cluster_time, state: Mutex::default() }
    }

    /// Sets the sync duration that this broker reports to its peers.
    pub fn set_sync_duration(&self, took: Duration) {
        self.state().own_sync_us = micros(took);
    }

    /// Updates and returns the verdict. Call it several times per second.
    pub fn judge(&self, limits: SlownessLimits) -> Verdict {
        let state = &mut *self.state();
        state.judge.poll(Instant::now(), limits, state.peers.len(), state.other_is_slow);
        let longest_us = std::mem::take(&mut state.longest_sync_us).max(state.own_sync_us);
        Verdict {
            evidence: state.judge.evidence().map(str::to_owned),
            probation: state.judge.probation(limits.probation),
            excess_delay: state.judge.excess_delay(),
            longest_sync: Duration::from_micros(if state.peers.is_empty() {
                0
            } else {
                longest_us.into()
            }),
        }
    }

    /// Sets the other live brokers.
    pub(super) fn set_peers<'a>(&self, peers: impl Iterator<Item = &'a BrokerRecord> + Clone) {
        let mut state = self.state();
        state.other_is_slow = peers.clone().any(|peer| peer.slow.is_some());
        let capable = peers.filter(|peer| peer.feature_level >= FEATURE_LEVEL_CLUSTER_TIME);
        state.peers = capable.map(|peer| peer.incarnation).collect();
    }

    /// Probes `peer` until the future is dropped.
    pub(super) async fn keep_probing(&self, peer: BrokerLife, outbox: &Outbox) {
        loop {
            if let Some(probe) = self.probe(peer) {
                // A closed outbox ends the connection's writer, and the connection with it.
                outbox.push(probe);
            }
            tokio::time::sleep(Duration::from_millis(rand::random_range(INTERVAL_MS))).await;
        }
    }

    /// Handles a probe, and returns the reply.
    pub(super) fn answer(
        &self,
        peer: BrokerId,
        token: u64,
        comparison: Option<DelayComparison>,
    ) -> PeerFrame {
        let mut state = self.state();
        if let Some(comparison) = comparison {
            state.judge.record(Instant::now(), peer, comparison);
        }
        let wall_ms = SystemClockAndIds.time_ms();
        PeerFrame::ProbeReply { token, wall_ms, sync_us: state.own_sync_us }
    }

    /// Handles a reply. One whose token this broker cannot have sent measures nothing.
    pub(super) fn handle_reply(&self, peer: BrokerId, token: u64, wall_ms: u64, sync_us: u32) {
        let (now, sent_after) = (Instant::now(), Duration::from_micros(token));
        let Some(round_trip) = (now - self.began).checked_sub(sent_after) else { return };
        self.cluster_time.observe(peer, wall_ms, self.began + sent_after, now);
        let mut state = self.state();
        state.longest_sync_us = state.longest_sync_us.max(sync_us);
        state.observer.record(now, peer, PeerDelay { round_trip_us: micros(round_trip), sync_us });
    }

    /// Forgets the measurements of a connection that has ended.
    pub(super) fn forget(&self, peer: BrokerId) {
        self.state().observer.forget(peer);
    }

    fn probe(&self, peer: BrokerLife) -> Option<PeerFrame> {
        let (state, now) = (self.state(), Instant::now());
        state.peers.contains(&peer).then(|| PeerFrame::Probe {
            token: u64::try_from((now - self.began).as_micros()).unwrap_or(u64::MAX),
            comparison: state.observer.compare(now, peer.broker, state.own_sync_us),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}
