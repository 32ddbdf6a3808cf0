//! Reachability of live brokers: notices that one has had no outbound connection for a while, or
//! is judged slow and stalls again. It tells the shards, whose followers may then replace that
//! broker as leader.
//!
//! Time is counted in checks, so a pause of this process makes no peer look unreachable.

use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};
use bellwether_replication::UNREACHABLE_REPORT_INTERVAL;
use bellwether_shard::shard::input::{PeerEvent, Side};
use bellwether_telemetry::beat;
use parking_lot::{Mutex, MutexGuard};

use super::dial::DialError;
use super::late_grants::LateGrants;
use super::{LEADER_SILENCE_MIN, Peers, Shared};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Consecutive checks without a connection before the first report. They span 300 ms, in which a
/// connection that was merely reset is dialed several times.
const CHECKS_BEFORE_REPORT: u32 = 4;

const CHECKS_PER_REPORT: u32 =
    (UNREACHABLE_REPORT_INTERVAL.as_millis() / CHECK_INTERVAL.as_millis()) as u32;

/// Time for the news of an expired session to reach this broker.
const EXPIRY_NOTICE: Duration = Duration::from_millis(250);

/// The live brokers to which there is no outbound connection.
#[derive(Default)]
pub(super) struct Outages(Mutex<HashMap<BrokerIncarnation, Outage>>);

#[derive(Clone, Copy, Default)]
struct Outage {
    checks: u32,
    /// The peer's host did not answer the last dial. Its connection then ended by the idle timeout,
    /// not because a process died.
    is_host_silent: bool,
    /// The connection ended by the idle timeout. Behind a proxy, dials do not show that.
    has_timed_out: bool,
    /// The peer or its host ended the connection, as happens when a process dies.
    was_reset: bool,
    /// Nothing listened at the last dial.
    is_refused: bool,
}

impl Outages {
    /// Records that the connection to `peer` ended by the idle timeout.
    pub fn record_silent_connection(&self, peer: BrokerIncarnation) {
        self.lock().entry(peer).or_default().has_timed_out = true;
    }

    /// Records that `peer` or its host ended the connection.
    pub fn record_reset(&self, peer: BrokerIncarnation) {
        self.lock().entry(peer).or_default().was_reset = true;
    }

    fn was_reset(&self, peer: BrokerIncarnation) -> bool {
        self.lock().get(&peer).is_some_and(|outage| outage.was_reset)
    }

    pub fn is_refused(&self, peer: BrokerIncarnation) -> bool {
        self.lock().get(&peer).is_some_and(|outage| outage.is_refused)
    }

    /// Records why a dial failed.
    pub fn record_failed_dial(&self, peer: BrokerIncarnation, error: &DialError) {
        if let Some(outage) = self.lock().get_mut(&peer) {
            outage.is_host_silent = matches!(error, DialError::Io(io) if is_silence(io.kind()));
            outage.is_refused = matches!(error, DialError::Refused);
        }
    }

    /// Counts one check that found exactly `unconnected` without a connection. Returns those to
    /// report.
    fn count_check(&self, mut unconnected: Vec<BrokerIncarnation>) -> Vec<BrokerIncarnation> {
        let mut outages = self.lock();
        outages.retain(|peer, _| unconnected.contains(peer));
        unconnected.retain(|peer| {
            let outage = outages.entry(*peer).or_default();
            outage.checks = outage.checks.saturating_add(1);
            let since_first = outage.checks.checked_sub(CHECKS_BEFORE_REPORT);
            since_first.is_some_and(|checks| checks.is_multiple_of(CHECKS_PER_REPORT))
        });
        unconnected
    }

    /// The peers that have not been heard for `limit`.
    fn silent_for(&self, limit: Duration, idle_timeout: Duration) -> Vec<BrokerIncarnation> {
        let silence = |outage: &Outage| {
            // A connection also times out when this process was paused, and is then redialed at
            // once.
            let stays_down = outage.has_timed_out && outage.checks >= CHECKS_BEFORE_REPORT;
            let before =
                if outage.is_host_silent || stays_down { idle_timeout } else { Duration::ZERO };
            before + CHECK_INTERVAL * outage.checks
        };
        let outages = self.lock();
        let silent = outages.iter().filter(|(_, outage)| silence(outage) >= limit);
        silent.map(|(peer, _)| *peer).collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<BrokerIncarnation, Outage>> {
        self.0.lock()
    }
}

impl Peers {
    /// Whether a broker that refuses connections may be behind a firewall. A refusal shows a death
    /// only after a reset, and without any later sign of life.
    #[must_use]
    pub fn may_be_running(&self, peer: BrokerIncarnation, session_timeout: Duration) -> bool {
        !self.shared.outages.was_reset(peer)
            || self.shared.connection(peer, Side::Accepted).is_some()
            || self.partitioned(session_timeout).contains(&peer)
    }

    /// The brokers that run but are partitioned from this one: they are still registered after a
    /// silence that the session of a dead or frozen broker would not have survived, or their
    /// connections keep failing through this broker's fault.
    #[must_use]
    pub fn partitioned(&self, session_timeout: Duration) -> Vec<BrokerIncarnation> {
        // ZooKeeper rounds an expiry up to its next tick, which is at most half a session timeout.
        let limit = session_timeout * 3 / 2 + EXPIRY_NOTICE;
        let mut peers =
            self.shared.outages.silent_for(limit, self.shared.idle_timeout(Side::Dialed));
        for peer in self.shared.cut_off_peers() {
            let is_live =
                self.shared.target_of(peer.broker).is_some_and(|to| to.incarnation == peer);
            if is_live && !peers.contains(&peer) {
                peers.push(peer);
            }
        }
        peers
    }
}

/// Reports unreachable brokers and late lease grants to the shards until this broker stops.
pub(super) async fn monitor(shared: Arc<Shared>) {
    let next_check = || shared.shutdown.run_until_cancelled(beat::sleep(CHECK_INTERVAL));
    let mut slow_stalls = SlowStalls::default();
    let mut late_grants = LateGrants::default();
    let mut checked_at = Instant::now();
    while next_check().await.is_some() {
        let now = Instant::now();
        if now >= checked_at + LEADER_SILENCE_MIN / 2 {
            shared.flapping.record_own_stall(now);
        }
        checked_at = now;
        let unconnected = shared.outages.count_check(unconnected(&shared));
        let stalled = slow_stalls.count_check(shared.probes.stalled_slow_peers());
        for peer in unconnected.into_iter().chain(stalled) {
            shared.broadcast(|| PeerEvent::Unreachable { peer }).await;
        }
        if let Some(brokers) = late_grants.count_check(&lease_grants(&shared)) {
            if !brokers.is_empty() {
                tracing::warn!(
                    ?brokers,
                    "lease grants from these brokers arrive too late: the queues led here continue \
                     without them; check the network, or raise `promise`"
                );
            }
            shared.broadcast(|| PeerEvent::LateGrants { brokers: brokers.clone() }).await;
        }
    }
}

/// Whether the lease grant of each connected follower is valid now.
fn lease_grants(shared: &Shared) -> BTreeMap<BrokerId, bool> {
    if !*shared.has_had_follower.borrow() {
        return BTreeMap::new();
    }
    let now = Instant::now();
    let connections = shared.connections.read();
    let accepted = connections.values().filter(|connection| connection.side == Side::Accepted);
    accepted.map(|one| (one.peer.broker, one.lease_grants.is_valid(now))).collect()
}

/// The number of consecutive checks that found each slow broker stalled.
#[derive(Default)]
struct SlowStalls(HashMap<BrokerIncarnation, u32>);

impl SlowStalls {
    /// Counts one check that found exactly `stalled` stalled. Returns those to report.
    fn count_check(&mut self, stalled: Vec<BrokerIncarnation>) -> Vec<BrokerIncarnation> {
        self.0.retain(|peer, _| stalled.contains(peer));
        let mut due = Vec::new();
        for peer in stalled {
            let checks = self.0.entry(peer).or_default();
            if checks.is_multiple_of(CHECKS_PER_REPORT) {
                due.push(peer);
            }
            *checks = checks.wrapping_add(1);
        }
        due
    }
}

/// The live brokers that this broker dials without success.
fn unconnected(shared: &Shared) -> Vec<BrokerIncarnation> {
    if !shared.me.borrow().is_some_and(|me| me.ready) {
        return Vec::new();
    }
    let mut peers: Vec<BrokerIncarnation> = {
        let targets = shared.targets.lock();
        let live = targets.values().map(|one| one.borrow().as_ref().map(|to| to.incarnation));
        live.flatten().collect()
    };
    peers.retain(|peer| shared.connection(*peer, Side::Dialed).is_none());
    peers
}

fn is_silence(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable)
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Incarnation;

    use super::*;

    const PEER: BrokerIncarnation =
        BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) };

    /// The checks, out of `checks` without a connection, that report the peer.
    fn reporting(outages: &Outages, checks: u32) -> Vec<u32> {
        (1..=checks).filter(|_| outages.count_check(vec![PEER]) == [PEER]).collect()
    }

    #[test]
    fn outage_is_reported_after_a_delay_and_repeatedly_until_a_connection_is_up() {
        let outages = Outages::default();
        assert_eq!(reporting(&outages, 15), [4, 9, 14]);
        assert_eq!(outages.count_check(Vec::new()), []);
        assert_eq!(reporting(&outages, 5), [4]);
    }

    #[test]
    fn reset_counts_until_a_connection_is_up_and_a_timeout_is_none() {
        let outages = Outages::default();
        outages.record_silent_connection(PEER);
        outages.record_failed_dial(PEER, &DialError::Refused);
        assert!(!outages.was_reset(PEER));
        outages.record_reset(PEER);
        reporting(&outages, 10);
        assert!(outages.was_reset(PEER));
        outages.count_check(Vec::new());
        assert!(!outages.was_reset(PEER));
    }

    #[test]
    fn idle_timeout_counts_as_silence_if_the_host_does_not_answer() {
        let (outages, second) = (Outages::default(), Duration::from_secs(1));
        reporting(&outages, 10);
        outages.record_failed_dial(PEER, &DialError::Refused);
        assert_eq!(outages.silent_for(second, 2 * second), [PEER]);
        assert_eq!(outages.silent_for(3 * second, 2 * second), []);
        outages.record_failed_dial(PEER, &DialError::Io(ErrorKind::TimedOut.into()));
        assert_eq!(outages.silent_for(3 * second, 2 * second), [PEER]);
    }
}
