//! Degraded brokers (G18): a lasting slow disk, CPU or network, and the probes with which the
//! production [`Observer`] and [`Judge`] find it. Some verdicts are simply wrong, which must lose
//! nothing. Followers also give up a frozen leader before its session expires.

use std::time::Duration;

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};
use bellwether_protocol::peer::{PeerDelay, PeerFrame};
use bellwether_replication::{Circumstances, Judge, Observer, SlownessLimits, StallWatch};

use crate::counts::Fault;
use crate::events::SimEvent;
use crate::network::other;
use crate::ports::Side;
use crate::world::World;

/// Lower seeds have no degraded brokers, so that fixed seeds keep their histories.
pub const FIRST_SEED: u64 = 1_000_000_000;

/// The delay of a slow sync or frame, and the period of a CPU quota.
const SLOW_US: u64 = 120_000;
const FAST_SYNC_US: u64 = 300;

/// Probe rounds, of 50 ms, after which the followers of a frozen broker close their connections.
const SILENT_ROUNDS_MAX: u32 = 24;

/// The same in microseconds.
const SILENCE_MAX_US: u64 = 1_200_000;

const LIMITS: SlownessLimits =
    SlownessLimits { threshold: Duration::from_millis(20), probation: Duration::from_millis(500) };

/// Whether the history of `seed` has degraded brokers.
#[must_use]
pub fn is_used(seed: u64) -> bool {
    seed >= FIRST_SEED && seed % 7 < 4
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Disk,
    /// The process runs only once per period.
    Cpu,
    Links,
    /// A large frame from or to the broker stalls its connection.
    BlackHole,
    HungReads,
    /// The broker is healthy, and is called slow anyway.
    WrongVerdict,
}

/// One broker's degradation and slow-broker detection.
#[derive(Default)]
pub(crate) struct Degradation {
    /// The fault and its end.
    fault: Option<(Cause, u64)>,
    observer: Observer,
    pub stalls: StallWatch,
    pub judge: Judge,
    /// When the first read began that hangs.
    reads_hung_since_us: Option<u64>,
    silent_rounds: u32,
    /// Whether the broker's registration calls it slow.
    is_announced: bool,
}

impl World {
    /// Runs one round of probes and verdicts.
    pub(crate) fn probe_round(&mut self) {
        if !is_used(self.seed) && !self.has_minority_fault {
            return;
        }
        for node in 0..self.nodes.len() {
            self.probe_from(node);
        }
        let slow = self.nodes.iter().filter(|node| node.degradation.is_announced);
        let slow: Vec<BrokerIncarnation> = slow.filter_map(|node| node.incarnation).collect();
        for node in self.nodes.iter_mut().filter(|node| node.connected && !node.paused) {
            // Brokers learn of a verdict at different times.
            if let Some(process) = node.process.as_mut().filter(|_| self.random.chance(60)) {
                process.set_slow_brokers(&slow);
            }
        }
    }

    /// Sometimes degrades `node` for seconds, in place of another fault. Returns whether it did.
    pub(crate) fn maybe_degrade(&mut self, node: usize) -> bool {
        if !is_used(self.seed) || !self.random.chance(15) {
            return false;
        }
        let causes = [Cause::Disk, Cause::Cpu, Cause::Links, Cause::WrongVerdict];
        let cause = causes[self.random.between(0, 3) as usize];
        let lasts_us = self.random.between(2_000_000, 8_000_000);
        self.degrade(node, cause, lasts_us);
        true
    }

    /// How long a sync of `node` takes, if a degradation slows it.
    pub(crate) fn degraded_sync_us(&self, node: usize) -> Option<u64> {
        match self.cause(node)? {
            Cause::Disk => Some(SLOW_US),
            Cause::Cpu => Some(self.until_next_period_us()),
            Cause::Links | Cause::BlackHole | Cause::HungReads | Cause::WrongVerdict => None,
        }
    }

    /// What degradations add to the delay of a frame.
    pub(crate) fn degraded_frame_us(&self, from: usize, to: usize) -> u64 {
        match (self.cause(from), self.cause(to)) {
            (Some(Cause::Links), _) | (_, Some(Cause::Links)) => SLOW_US / 2,
            (_, Some(Cause::Cpu)) => self.until_next_period_us(),
            _ => 0,
        }
    }

    /// Stalls the connection that is about to carry a large frame, if one of its ends has a black
    /// hole. The dialer closes it after a silence.
    pub(crate) fn send_large_frame(&mut self, from: usize, to: BrokerIncarnation, side: Side) {
        let ends = [from, to.broker.0 as usize - 1];
        let ends_us = ends.map(|node| self.end_of(node, Cause::BlackHole));
        let Some(until_us) = ends_us.into_iter().flatten().max() else { return };
        for (number, connection) in &mut self.connections {
            let carries_it = connection.end(side).0 == from && connection.end(other(side)).1 == to;
            if carries_it && connection.frozen_until_us[side as usize] < until_us {
                connection.frozen_until_us[side as usize] = until_us;
                let timeout = SimEvent::ConnectionTimeout { connection: *number };
                self.schedule.after(SILENCE_MAX_US, timeout);
            }
        }
    }

    /// How long a read that `node` begins now hangs, if it does.
    pub(crate) fn begin_hung_read(&mut self, node: usize) -> Option<u64> {
        let until_us = self.end_of(node, Cause::HungReads)?;
        let now_us = self.schedule.now_us();
        self.nodes[node].degradation.reads_hung_since_us.get_or_insert(now_us);
        Some(until_us - now_us)
    }

    pub(crate) fn reads_blocked_for(&self, node: usize) -> Duration {
        match self.nodes[node].degradation.reads_hung_since_us {
            Some(since_us) if self.cause(node) == Some(Cause::HungReads) => {
                Duration::from_micros(self.schedule.now_us() - since_us)
            }
            Some(_) | None => Duration::ZERO,
        }
    }

    pub(crate) fn is_announced_slow(&self, broker: BrokerIncarnation) -> bool {
        self.node_of(broker).is_some_and(|node| self.nodes[node].degradation.is_announced)
    }

    /// Handles a probe or its reply, as a connection does. Returns `false` for any other frame.
    pub(crate) fn handle_probe(
        &mut self,
        node: usize,
        peer: BrokerIncarnation,
        frame: &PeerFrame,
    ) -> bool {
        let now = self.now_of(node);
        match *frame {
            PeerFrame::Probe { .. } | PeerFrame::ProbeReply { .. } | PeerFrame::Stalls { .. }
                if self.nodes[node].paused => {}
            PeerFrame::Stalls { report, .. } => self.handle_stall_report(node, peer, report),
            PeerFrame::Probe { token, comparison } => {
                if let Some(comparison) = comparison {
                    self.nodes[node].degradation.judge.record(now, peer.broker, comparison);
                }
                let reply =
                    PeerFrame::ProbeReply { token, wall_ms: 0, sync_us: self.sync_us(node) };
                self.send_frame(node, peer, Side::Dialed, reply);
            }
            PeerFrame::ProbeReply { token, sync_us, .. } => {
                let round_trip_us = (self.schedule.now_us() - token) as u32;
                let delay = PeerDelay { round_trip_us, sync_us };
                self.nodes[node].degradation.observer.record(now, peer.broker, delay);
                self.nodes[node].degradation.stalls.record_reply(peer);
            }
            _ => return false,
        }
        true
    }

    pub(crate) fn degrade(&mut self, node: usize, cause: Cause, lasts_us: u64) {
        self.counts.fault(match cause {
            Cause::Disk | Cause::HungReads => Fault::SlowDisk,
            Cause::Cpu => Fault::Stopped,
            Cause::Links | Cause::BlackHole => Fault::SlowLink,
            Cause::WrongVerdict => Fault::WrongEvidence,
        });
        self.log_step(|| format!("fault: b{} is degraded ({cause:?}) for {lasts_us} us", node + 1));
        self.nodes[node].degradation.fault = Some((cause, self.schedule.now_us() + lasts_us));
    }

    fn probe_from(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        if it.process.is_none() {
            it.degradation = Degradation { fault: it.degradation.fault, ..Degradation::default() };
            return;
        }
        if it.paused {
            return self.count_silent_round(node);
        }
        it.degradation.silent_rounds = 0;
        let (now, token) = (self.now_of(node), self.schedule.now_us());
        let me = BrokerId(node as u32 + 1);
        let peers: Vec<BrokerIncarnation> =
            (self.nodes.iter().filter_map(|other| other.incarnation))
                .filter(|peer| peer.broker != me && self.ensemble.has_session(*peer))
                .collect();
        let distant = self.distant_brokers(node);
        self.nodes[node].degradation.observer.set_distant_peers(&distant);
        for peer in &peers {
            let observer = &self.nodes[node].degradation.observer;
            let comparison = observer.compare(now, peer.broker, self.sync_us(node));
            self.send_frame(node, *peer, Side::Accepted, PeerFrame::Probe { token, comparison });
        }
        self.watch_stalls(node, &peers, LIMITS.threshold);
        let other_is_slow = (0..self.nodes.len())
            .any(|other| other != node && self.nodes[other].degradation.is_announced);
        let is_misjudged = self.cause(node) == Some(Cause::WrongVerdict);
        let it = &mut self.nodes[node];
        let stall_cause = it.degradation.stalls.cause(now);
        let circumstances =
            Circumstances { peers: peers.len(), other_is_slow, stall_cause, state_changes: 0 };
        it.degradation.judge.poll(now, LIMITS, circumstances);
        let is_slow = is_misjudged || it.degradation.judge.evidence().is_some();
        if it.connected && std::mem::replace(&mut it.degradation.is_announced, is_slow) != is_slow {
            self.log_step(|| format!("b{} announces slow: {is_slow}", node + 1));
        }
    }

    fn count_silent_round(&mut self, node: usize) {
        self.nodes[node].degradation.silent_rounds += 1;
        if self.nodes[node].degradation.silent_rounds == SILENT_ROUNDS_MAX {
            let silent = self.connections.iter().filter(|(_, link)| link.acceptor.0 == node);
            let silent: Vec<u64> = silent.map(|(number, _)| *number).collect();
            silent.into_iter().for_each(|number| self.cut(number));
        }
    }

    fn cause(&self, node: usize) -> Option<Cause> {
        let (cause, until_us) = self.nodes[node].degradation.fault?;
        (!self.quiet && self.schedule.now_us() < until_us).then_some(cause)
    }

    /// When the degradation of `node` ends, if it has this `cause`.
    fn end_of(&self, node: usize, cause: Cause) -> Option<u64> {
        let (_, until_us) = self.nodes[node].degradation.fault?;
        (self.cause(node) == Some(cause)).then_some(until_us)
    }

    fn sync_us(&self, node: usize) -> u32 {
        self.degraded_sync_us(node).unwrap_or(FAST_SYNC_US) as u32
    }

    fn until_next_period_us(&self) -> u64 {
        SLOW_US - self.schedule.now_us() % SLOW_US
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mode::Mode;
    use crate::partition::tests::{SECOND_US, clusters_of};

    fn seeds() -> impl Iterator<Item = u64> {
        (FIRST_SEED..).filter(|seed| is_used(*seed))
    }

    fn is_in_sync(world: &World, node: usize) -> bool {
        world.ensemble.state().isr.iter().any(|member| member.broker.0 as usize == node + 1)
    }

    #[test]
    fn slow_leader_leaves_the_isr_within_four_seconds_and_returns_after_its_probation() {
        for cause in [Cause::Disk, Cause::Cpu, Cause::Links] {
            for (mut world, leader) in clusters_of(seeds()).take(2) {
                world.degrade(leader, cause, 5 * SECOND_US);
                world.longest_stall_us(4 * SECOND_US);
                assert!(!is_in_sync(&world, leader), "seed {}, {cause:?}", world.seed);
                world.longest_stall_us(5 * SECOND_US);
                assert!(is_in_sync(&world, leader), "seed {}, {cause:?}", world.seed);
                world.assert_recovers();
            }
        }
    }

    /// G1: the slow replica lacks confirmed messages when the leader dies.
    #[test]
    fn slow_replica_rejoins_when_the_leader_dies() {
        for (mut world, leader) in clusters_of(seeds()).take(2) {
            let slow = (leader + 1) % 3;
            world.degrade(slow, Cause::Disk, 60 * SECOND_US);
            world.longest_stall_us(4 * SECOND_US);
            assert!(!is_in_sync(&world, slow), "seed {}", world.seed);
            world.kill(leader);
            world.longest_stall_us(4 * SECOND_US);
            assert!(is_in_sync(&world, slow), "seed {}", world.seed);
            world.assert_recovers();
        }
    }

    #[test]
    fn every_guarantee_holds_with_degraded_brokers_among_the_other_faults() {
        for seed in seeds().take(6) {
            crate::run_and_check(seed, Mode::of(seed));
            crate::full_broker::run_and_check(seed, Mode::of(seed));
        }
    }
}
