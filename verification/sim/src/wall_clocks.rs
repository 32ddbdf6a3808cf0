//! Wall clocks (G15, G18): one broker at a time starts with a wrong clock or has its clock set, ahead
//! or behind, and full brokers compare their clocks by the production rule.
//!
//! The monotonic clocks of these histories do not drift, so that the checker can measure simulated
//! time. In all other histories they do, and each broker trusts a wall clock that drifts alike.

use std::time::Duration;

use bellwether_protocol::ids::BrokerId;

use crate::clock_rule::ClockRule;
use crate::counts::Feature;
use crate::full_broker::FullBroker;
use crate::network::Connection;
use crate::running::Running;
use crate::schedule::drifted_us;
use crate::world::World;

/// Lower seeds have no wrong clocks, so that fixed seeds keep their histories.
pub const FIRST_SEED: u64 = 1_000_000_000;

/// The Unix time at which these histories begin.
pub(crate) const BEGAN_MS: u64 = 1_800_000_000_000;

const DAY_MS: i64 = 86_400_000;
const FAR_ERRORS_MS: [i64; 4] = [2_500, 3_600_000, 30 * DAY_MS, 365 * DAY_MS];

/// Errors around the 1 s within which a clock is part of the majority.
const NEAR_ERRORS_MS: [i64; 4] = [250, 900, 1_001, 1_500];

const ONE_WAY_US_MAX: u64 = 3_000;

/// The tolerances across a leader change in docs/internals/clocks.md.
const FAR_TOLERANCE_US: u64 = 100_000 + 2 * ONE_WAY_US_MAX;
const NEAR_TOLERANCE_US: u64 = 2_000_000;

/// Clocks that are wrong within this time of each other are wrong together.
const READING_LIFETIME_US: u64 = 2_100_000;

/// Whether the full-broker history of `seed` has wrong clocks.
#[must_use]
pub fn is_used(seed: u64) -> bool {
    seed >= FIRST_SEED && seed % 5 < 2
}

/// The wall clocks of a history that has wrong ones.
pub(crate) struct WallClocks {
    errors_ms: [i64; 4],
    /// The node whose clock was set last, by how much it is off, and since when.
    node: usize,
    error_ms: i64,
    set_at_us: u64,
    /// For each node, until when it gets no readings of other clocks.
    unanswered_until_us: Vec<u64>,
}

impl World {
    pub(crate) fn use_wall_clocks(&mut self) {
        let (errors_ms, tolerance_us) = match self.random.chance(20) {
            true => (NEAR_ERRORS_MS, NEAR_TOLERANCE_US),
            false => (FAR_ERRORS_MS, FAR_TOLERANCE_US),
        };
        for (node, it) in self.nodes.iter_mut().enumerate() {
            it.clock_ppm = 0;
            self.checker.schedules.set_drift(broker_of(node), 0);
        }
        self.checker.schedules.failover_tolerance_us = Some(tolerance_us);
        self.checker.clocks = ClockRule::new(tolerance_us);
        let unanswered_until_us = vec![0; self.nodes.len()];
        self.wall_clocks =
            Some(WallClocks { errors_ms, node: 0, error_ms: 0, set_at_us: 0, unanswered_until_us });
    }

    /// Gives a process that has just started its wall clock and its voters.
    pub(crate) fn start_wall_clock(&mut self, node: usize) {
        let mut voters = vec![broker_of(node)];
        if let Some(clocks) = &mut self.wall_clocks {
            voters = (0..self.nodes.len()).map(broker_of).collect();
            // Some brokers find no majority for so long that they serve without one.
            let wait_us =
                if self.random.chance(30) { self.random.between(0, 6_000_000) } else { 0 };
            clocks.unanswered_until_us[node] = self.schedule.now_us() + wait_us;
            if self.random.chance(50) {
                self.set_wrong_clock(node, [Feature::StartedAhead, Feature::StartedBehind]);
            }
        }
        let (now, time) = (self.now_of(node), self.wall_time(node));
        if let Some(broker) = self.awake_full_broker(node) {
            broker.cluster_time.set_voters(broker_of(node), voters);
            broker.read_wall_clock(now, time);
        }
    }

    /// Sometimes sets a clock, and lets every broker read its own and those of its peers.
    pub(crate) fn clock_round(&mut self) {
        let now_us = self.schedule.now_us();
        let Some(clocks) = &mut self.wall_clocks else { return };
        if clocks.error_ms != 0 && self.random.one_in(40) {
            (clocks.error_ms, clocks.set_at_us) = (0, now_us);
            self.log_step(|| "all wall clocks are right again".to_owned());
        } else if self.random.one_in(30) {
            let node = self.random.between(0, self.nodes.len() as u64 - 1) as usize;
            self.set_wrong_clock(node, [Feature::SteppedAhead, Feature::SteppedBack]);
        }
        for node in 0..self.nodes.len() {
            if let Some(broker) = self.awake_full_broker(node) {
                broker.read_wall_clock(self.now_of(node), self.wall_time(node));
            }
        }
        let works = |link: &&Connection| {
            !link.cut && link.frozen_until_us.iter().all(|until_us| *until_us <= now_us)
        };
        let links = self.connections.values().filter(works);
        for (node, peer) in Vec::from_iter(links.map(|link| (link.acceptor.0, link.dialer.0))) {
            self.read_peer_clock(node, peer);
        }
    }

    /// Makes the clock of `node` wrong, unless another is.
    fn set_wrong_clock(&mut self, node: usize, [ahead, behind]: [Feature; 2]) {
        let now_us = self.schedule.now_us();
        let Some(clocks) = self.wall_clocks.as_mut().filter(|_| !self.quiet) else { return };
        let all_right = clocks.error_ms == 0 && now_us > clocks.set_at_us + READING_LIFETIME_US;
        if clocks.node != node && !all_right {
            return;
        }
        let (sign, feature) = if self.random.chance(50) { (1, ahead) } else { (-1, behind) };
        let error_ms = sign * clocks.errors_ms[self.random.between(0, 3) as usize];
        (clocks.node, clocks.error_ms, clocks.set_at_us) = (node, error_ms, now_us);
        self.checker.clocks.used.insert(feature);
        self.log_step(|| format!("fault: the wall clock of b{} is off by {error_ms} ms", node + 1));
    }

    fn read_peer_clock(&mut self, node: usize, peer: usize) {
        let [there, back] =
            [(); 2].map(|()| Duration::from_micros(self.random.between(50, ONE_WAY_US_MAX)));
        if let Some(clocks) = &self.wall_clocks
            && clocks.unanswered_until_us[node] <= self.schedule.now_us()
            && let Some(broker) = self.awake_full_broker(node)
            && self.awake_full_broker(peer).is_some()
        {
            let (now, wall_ms) = (self.now_of(node), (self.wall_time(peer) - back).as_millis());
            broker.cluster_time.observe(broker_of(peer), wall_ms as u64, now - back - there, now);
        }
    }

    fn wall_time(&self, node: usize) -> Duration {
        let began_ms = self.wall_clocks.as_ref().map_or(0, |clocks| {
            BEGAN_MS.saturating_add_signed(if clocks.node == node { clocks.error_ms } else { 0 })
        });
        let elapsed_us = drifted_us(self.schedule.now_us(), self.nodes[node].clock_ppm);
        Duration::from_micros(began_ms * 1_000 + elapsed_us)
    }

    fn awake_full_broker(&self, node: usize) -> Option<&FullBroker> {
        match self.nodes[node].process.as_ref()? {
            Running::FullBroker(broker) if !self.nodes[node].paused => Some(broker),
            Running::FullBroker(_) | Running::Plain(_) => None,
        }
    }
}

fn broker_of(node: usize) -> BrokerId {
    BrokerId(node as u32 + 1)
}
