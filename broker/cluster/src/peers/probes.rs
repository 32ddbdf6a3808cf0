//! Probes: the frames with which brokers measure each other's delays and stalls (G18), and their
//! clocks (G15). A broker's retry floors travel with them.
//!
//! The accepting side probes, because it is the one that streams logs. A probe thus waits behind
//! the data that a follower is slow to take, but not behind the data that a busy leader sends.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_coordinator::records::BrokerRecord;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Seq};
use bellwether_protocol::peer::{DelayComparison, PeerDelay, PeerFrame, StallReport};
use bellwether_replication::RoundTrips;
use bellwether_replication::{
    Circumstances, DiskWaits, Judge, Observer, SlownessLimits, StallWatch, WatchedPeer,
};
use bellwether_shard::cluster_time::ClusterTime;
use bellwether_shard::retry_floors::{REPORT_INTERVAL, Report, RetryFloors};
use bellwether_shard::shard::ports::{ClockAndIds, SystemClockAndIds};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::outbox::Outbox;

/// Milliseconds between probes. A fixed interval could stay in phase with a CPU quota's period.
const INTERVAL_MS: std::ops::Range<u64> = 30..130;

/// The same while the broker is quiet. Its peers count a stall after 500 ms without data.
const QUIET_INTERVAL_MS: std::ops::Range<u64> = 130..230;

/// A broker is quiet once it has not synced, and no peer's delay has exceeded [`QUIET_DELAY_MAX`],
/// for this long.
const QUIET_AFTER: Duration = Duration::from_secs(2);
const QUIET_DELAY_MAX: Duration = Duration::from_millis(10);

/// Fills more than one packet, even a jumbo frame.
static PADDING: [u8; 10 * 1024] = [0; 10 * 1024];

/// A new connection carries no padding for this long. If padding stalls it, the first stall reports
/// have arrived by then.
const FIRST_PADDING_AFTER: Duration = Duration::from_millis(300);

const PADDING_INTERVAL: Duration = Duration::from_secs(2);

/// The probing state of one broker, shared by its connections.
pub struct Probes {
    /// A probe's token is its send time, in microseconds since then.
    began: Instant,
    cluster_time: Arc<ClusterTime>,
    retry_floors: Arc<RetryFloors>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    observer: Observer,
    stalls: StallWatch,
    judge: Judge,
    /// The other live brokers .
    peers: Vec<BrokerIncarnation>,
    other_is_slow: bool,
    own_sync_us: u32,
    /// Data has arrived from a peer since [`Probes::take_has_heard_peer`].
    has_heard_peer: bool,
    /// The longest sync that a peer has reported since the last verdict.
    longest_sync_us: u32,
    rounds: Rounds,
}

/// When the peers are probed: all at once, which wakes the broker only once.
#[derive(Default)]
struct Rounds {
    next: Option<Instant>,
    /// When the broker last was not quiet.
    active_at: Option<Instant>,
}

impl Rounds {
    fn next_after(&mut self, now: Instant) -> Instant {
        self.next.take_if(|next| *next <= now);
        let is_quiet = self.active_at.is_none_or(|at| now >= at + QUIET_AFTER);
        let interval_ms = if is_quiet { QUIET_INTERVAL_MS } else { INTERVAL_MS };
        *self
            .next
            .get_or_insert_with(|| now + Duration::from_millis(rand::random_range(interval_ms)))
    }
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
    pub fn new(cluster_time: Arc<ClusterTime>, retry_floors: Arc<RetryFloors>) -> Probes {
        Probes { began: Instant::now(), cluster_time, retry_floors, state: Mutex::default() }
    }

    /// Sets the sync duration that this broker reports to its peers.
    pub fn set_sync_duration(&self, took: Duration) {
        let mut state = self.state();
        state.own_sync_us = micros(took);
        state.rounds.active_at = Some(Instant::now());
    }

    /// Whether any peer has been heard since the last call.
    pub(crate) fn take_has_heard_peer(&self) -> bool {
        std::mem::take(&mut self.state().has_heard_peer)
    }

    /// Updates and returns the verdict. Call it about ten times per second.
    pub fn judge(&self, limits: SlownessLimits, disk: DiskWaits, state_changes: u64) -> Verdict {
        let state = &mut *self.state();
        let now = Instant::now();
        state.stalls.poll(now, limits.threshold, disk);
        let circumstances = Circumstances {
            peers: state.peers.len(),
            other_is_slow: state.other_is_slow,
            stall_cause: state.stalls.cause(now),
            state_changes,
        };
        state.judge.poll(now, limits, circumstances);
        let longest_us = std::mem::take(&mut state.longest_sync_us).max(state.own_sync_us);
        let longest_sync = if state.peers.is_empty() {
            Duration::ZERO
        } else {
            Duration::from_micros(longest_us.into())
        };
        Verdict {
            evidence: state.judge.evidence().map(str::to_owned),
            probation: state.judge.probation(limits.probation),
            excess_delay: state.judge.excess_delay(),
            longest_sync,
        }
    }

    /// Sets the other live brokers, and this broker's rack.
    pub(super) fn set_peers<'a>(
        &self,
        peers: impl Iterator<Item = &'a BrokerRecord>,
        own_rack: Option<&str>,
    ) {
        let mut state = self.state();
        state.other_is_slow = false;
        state.peers.clear();
        let mut watched = Vec::new();
        let mut distant = Vec::new();
        for peer in peers {
            if peer.rack.as_deref() != own_rack {
                distant.push(peer.incarnation.broker);
            }
            let is_slow = peer.slow.is_some();
            state.other_is_slow |= is_slow;
            state.peers.push(peer.incarnation);
            watched.push(WatchedPeer { incarnation: peer.incarnation, is_slow });
        }
        state.stalls.set_peers(&watched);
        state.observer.set_distant_peers(&distant);
    }

    /// The peers that are judged slow and are stalled now.
    pub(super) fn stalled_slow_peers(&self) -> Vec<BrokerIncarnation> {
        self.state().stalls.stalled_slow_peers(Instant::now())
    }

    pub(super) fn round_trips(&self, peer: BrokerId) -> Option<RoundTrips> {
        self.state().observer.round_trips(peer)
    }

    /// Probes `peer` until the future is dropped.
    pub(super) async fn keep_probing(&self, peer: BrokerIncarnation, outbox: &Outbox) {
        let mut padding_due = Instant::now() + FIRST_PADDING_AFTER;
        let mut floors_due = Instant::now();
        self.state().rounds.active_at = Some(Instant::now());
        loop {
            // A closed outbox ends the connection's writer, and the connection with it.
            if let Some(probe) = self.probe(peer) {
                outbox.push(probe);
            }
            if let Some(report) = self.stall_report(peer) {
                let mut padding = Bytes::new();
                if Instant::now() >= padding_due {
                    padding = Bytes::from_static(&PADDING);
                    padding_due = Instant::now() + PADDING_INTERVAL;
                }
                outbox.push(PeerFrame::Stalls { report, padding });
                if Instant::now() >= floors_due {
                    let Report { process, floors } = self.retry_floors.own_report();
                    outbox.push(PeerFrame::RetryFloors { process, floors });
                    floors_due = Instant::now() + REPORT_INTERVAL;
                }
            }
            let now = tokio::time::Instant::now().into_std();
            let next_round = self.state().rounds.next_after(now);
            tokio::time::sleep_until(next_round.into()).await;
        }
    }

    /// Records that data has arrived on the connection that this broker dialed.
    pub(super) fn record_data(&self, peer: BrokerIncarnation) {
        let mut state = self.state();
        state.has_heard_peer = true;
        state.stalls.record_data(peer);
    }

    /// Records that this broker is not reading from `peer`, which therefore is not silent.
    pub(super) fn excuse(&self, peer: BrokerIncarnation) {
        let mut state = self.state();
        state.stalls.record_data(peer);
        state.stalls.record_reply(peer);
    }

    pub(super) fn handle_stall_report(&self, peer: BrokerIncarnation, report: StallReport) {
        let mut state = self.state();
        let now = Instant::now();
        state.stalls.record_disk_stalls(now, peer, report.own_disk);
        state.judge.record_stalls(now, peer.broker, report);
    }

    pub(super) fn handle_retry_floors(&self, peer: BrokerId, process: u64, floors: Vec<Seq>) {
        self.retry_floors.observe(Instant::now(), peer, Report { process, floors });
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
    pub(super) fn handle_reply(
        &self,
        peer: BrokerIncarnation,
        token: u64,
        wall_ms: u64,
        sync_us: u32,
    ) {
        let now = Instant::now();
        let sent_after = Duration::from_micros(token);
        let Some(round_trip) = (now - self.began).checked_sub(sent_after) else { return };
        self.cluster_time.observe(peer.broker, wall_ms, self.began + sent_after, now);
        let mut state = self.state();
        state.has_heard_peer = true;
        state.longest_sync_us = state.longest_sync_us.max(sync_us);
        let delay = PeerDelay { round_trip_us: micros(round_trip), sync_us };
        state.observer.record(now, peer.broker, delay);
        state.stalls.record_reply(peer);
        if round_trip + Duration::from_micros(sync_us.into()) > QUIET_DELAY_MAX {
            state.rounds.active_at = Some(now);
        }
    }

    /// Forgets the measurements of a connection that has ended.
    pub(super) fn forget(&self, peer: BrokerId) {
        self.state().observer.forget(peer);
    }

    fn probe(&self, peer: BrokerIncarnation) -> Option<PeerFrame> {
        let state = self.state();
        let now = Instant::now();
        state.peers.contains(&peer).then(|| PeerFrame::Probe {
            token: u64::try_from((now - self.began).as_micros()).unwrap_or(u64::MAX),
            comparison: state.observer.compare(now, peer.broker, state.own_sync_us),
        })
    }

    fn stall_report(&self, peer: BrokerIncarnation) -> Option<StallReport> {
        let state = self.state();
        state.peers.contains(&peer).then(|| state.stalls.report(Instant::now(), peer))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_share_a_round_and_a_quiet_broker_has_fewer() {
        let began = Instant::now();
        let mut rounds = Rounds { next: None, active_at: Some(began) };
        let first = rounds.next_after(began);
        assert!(INTERVAL_MS.contains(&((first - began).as_millis() as u64)));
        assert_eq!(rounds.next_after(began + Duration::from_millis(1)), first);
        let quiet_at = began + QUIET_AFTER;
        let interval = rounds.next_after(quiet_at) - quiet_at;
        assert!(QUIET_INTERVAL_MS.contains(&(interval.as_millis() as u64)));
    }
}
