//! Histories with one faulty broker and no other fault. The queue has `min_isr` healthy replicas
//! throughout, so it must keep confirming and delivering while the fault lasts (G18). That also
//! holds if its leader is told to stop just then.
//!
//! These histories also run the production [`StallWatch`](bellwether_replication::StallWatch).

use bellwether_protocol::ids::BrokerId;

use crate::checker::Violation;
use crate::degraded::Cause;
use crate::events::SimEvent;
use crate::mode::Mode;
use crate::ports::Input;
use crate::running::Running;
use crate::world::World;

/// The longest time without a confirm, or without a delivery, that the manual allows.
pub const PROGRESS_WITHIN_US: u64 = 15 * SECOND_US;

const SECOND_US: u64 = 1_000_000;
const WARM_UP_US: u64 = 2 * SECOND_US;
/// From the last registration to a serving leader.
const FIRST_ELECTION_US: u64 = SECOND_US;
const FAULT_US: u64 = PROGRESS_WITHIN_US + 3 * SECOND_US;
const STEP_US: u64 = 50_000;

const STUTTER_PERIOD_US: u64 = 3 * SECOND_US;
const STUTTER_FROZEN_US: u64 = 800_000;

/// Clients leave a frozen broker after this long, as they would for missed heartbeats.
const CLIENT_TIMEOUT_US: u64 = 3 * SECOND_US;

/// Lower seeds have no leader that stops.
pub const FIRST_STOPPING_SEED: u64 = 2_100_000_000;

/// The steps that a stopping broker gives its queue to record the final offset.
const SHUTDOWN_STEPS: u32 = 4;

/// What is wrong with the one faulty broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MinorityFault {
    Killed,
    Frozen,
    Stutters,
    Partitioned,
    /// Its network drops appends and padded reports, and passes smaller frames.
    BlackHole,
    HungReads,
    SlowDisk,
    SlowCpu,
    SlowLinks,
}

impl MinorityFault {
    pub const ALL: [MinorityFault; 9] = [
        MinorityFault::Killed,
        MinorityFault::Frozen,
        MinorityFault::Stutters,
        MinorityFault::Partitioned,
        MinorityFault::BlackHole,
        MinorityFault::HungReads,
        MinorityFault::SlowDisk,
        MinorityFault::SlowCpu,
        MinorityFault::SlowLinks,
    ];
}

/// One history with a faulty broker.
#[derive(Clone, Copy, Debug)]
pub struct MinorityHistory {
    pub seed: u64,
    pub fault: MinorityFault,
    /// Whether the fault hits the leader, or else a follower.
    pub hits_leader: bool,
    /// Whether the leader is told to stop as the fault hits a follower.
    pub leader_stops: bool,
    pub full_broker: bool,
    /// Without the stall watch, brokers behave as before release 0.1.4.
    pub watches_stalls: bool,
}

impl MinorityHistory {
    /// The history that `seed` selects. `None` if its cluster cannot do without any one broker, or
    /// if its coordinator has faults of its own.
    #[must_use]
    pub fn of(seed: u64, full_broker: bool) -> Option<MinorityHistory> {
        let world = World::new(seed, false);
        let is_redundant = world.shape.brokers == 3 && world.shape.min_isr <= 2;
        if !is_redundant || world.sites.is_some() || world.ensemble.is_embedded() {
            return None;
        }
        let fault = MinorityFault::ALL[(seed % MinorityFault::ALL.len() as u64) as usize];
        // Without the leader and a follower, `min_isr` 2 takes a fourth replica.
        let can_spare_two = world.shape.min_isr == 1 || world.shape.spares > 0;
        let leader_stops = seed >= FIRST_STOPPING_SEED && seed.is_multiple_of(2) && can_spare_two;
        let hits_leader = !leader_stops && !seed.is_multiple_of(5);
        let watches_stalls = true;
        Some(MinorityHistory {
            seed,
            fault,
            hits_leader,
            leader_stops,
            full_broker,
            watches_stalls,
        })
    }

    /// Runs the history, heals the fault and checks every guarantee.
    ///
    /// # Errors
    /// The first violation.
    pub fn run(self) -> Result<(), Violation> {
        let mut world = World::new(self.seed, false);
        self.run_in(&mut world);
        world.checker.violation.map_or(Ok(()), Err)
    }

    /// The trace of the history, with at most `lines_max` steps.
    #[must_use]
    pub fn trace(self, lines_max: usize) -> Vec<String> {
        let mut world = World::new(self.seed, true);
        self.run_in(&mut world);
        crate::trace::steps(&mut world, lines_max)
    }

    fn run_in(self, world: &mut World) {
        world.full_broker = self.full_broker;
        world.has_minority_fault = true;
        world.watches_stalls = self.watches_stalls;
        world.slow_syncs_percent = 0;
        if self.leader_stops && world.shape.min_isr > 1 {
            world.ensemble.move_to([1, 2, 3, 4].map(BrokerId).to_vec());
            world.ensemble_changed();
        }
        world.run_without_faults(WARM_UP_US);
        // A simulated broker can take 2.4 s to register, and the first election may need it.
        let mut deadline_us = WARM_UP_US + FIRST_ELECTION_US;
        while world.serving().is_none() && world.schedule.now_us() < deadline_us {
            if world.nodes.iter().any(|node| node.incarnation.is_none()) {
                deadline_us += STEP_US;
            }
            world.run_without_faults(STEP_US);
        }

        let leader = world.serving().and_then(|(leader, _)| world.node_of(leader));
        let leader = leader.expect("a cluster without faults has a leader");
        let victim = if self.hits_leader { leader } else { (leader + 1) % 3 };
        world.begin_minority_fault(victim, self.fault);
        let stop = self.leader_stops.then(|| Stop::begin(world, leader));
        world.require_progress(victim, self.fault, stop);
        if world.checker.violation.is_some() {
            return;
        }

        world.heal();
        let until_us = world.schedule.now_us() + crate::SETTLE_US;
        while world.unsettled().is_some()
            && world.checker.violation.is_none()
            && world.schedule.now_us() < until_us
        {
            world.run_without_faults(STEP_US);
        }
        world.run_final_checks(Mode::Liveness);
    }
}

/// A broker that stops as on SIGTERM, with a drain timeout that outlasts the history.
struct Stop {
    node: usize,
    /// The steps since the drain has ended.
    shutdown_steps: u32,
}

impl Stop {
    fn begin(world: &mut World, node: usize) -> Stop {
        world.feed(node, Input::HandOver);
        Stop { node, shutdown_steps: 0 }
    }

    fn step(&mut self, world: &mut World) {
        let Some(process) = &world.nodes[self.node].process else { return };
        let now = world.now_of(self.node);
        let is_draining = Running::replica(process).is_some_and(|it| it.is_handover_viable(now));
        if is_draining && self.shutdown_steps == 0 {
            return;
        }
        self.shutdown_steps += 1;
        world.feed(self.node, Input::ShutDown);
        if self.shutdown_steps == SHUTDOWN_STEPS {
            world.kill(self.node);
        }
    }
}

/// A counter that must keep growing.
struct Progress {
    what: &'static str,
    count: u64,
    grew_at_us: u64,
}

impl Progress {
    fn check(&mut self, count: u64, now_us: u64) -> Result<(), Violation> {
        if count > self.count {
            self.count = count;
            self.grew_at_us = now_us;
        }
        let waited_us = now_us - self.grew_at_us;
        crate::stream_rule::require("G18", waited_us <= PROGRESS_WITHIN_US, || {
            format!("with one faulty broker, there was no {} for {waited_us} us", self.what)
        })
    }
}

impl World {
    /// Runs for `duration_us`, and injects no random fault.
    pub(crate) fn run_without_faults(&mut self, duration_us: u64) {
        let until_us = self.schedule.now_us() + duration_us;
        while let Some(event) = self.schedule.next(until_us) {
            if !matches!(event, SimEvent::Fault) {
                self.handle_event(event);
            }
        }
    }

    fn begin_minority_fault(&mut self, victim: usize, fault: MinorityFault) {
        match fault {
            MinorityFault::Killed => self.kill(victim),
            MinorityFault::Frozen | MinorityFault::Stutters => self.freeze(victim),
            MinorityFault::Partitioned => {
                let until_us = self.schedule.now_us() + FAULT_US;
                for other in (0..self.nodes.len()).filter(|other| *other != victim) {
                    self.partition(victim, other, until_us);
                }
            }
            MinorityFault::BlackHole => self.degrade(victim, Cause::BlackHole, FAULT_US),
            MinorityFault::HungReads => self.degrade(victim, Cause::HungReads, FAULT_US),
            MinorityFault::SlowDisk => self.degrade(victim, Cause::Disk, FAULT_US),
            MinorityFault::SlowCpu => self.degrade(victim, Cause::Cpu, FAULT_US),
            MinorityFault::SlowLinks => self.degrade(victim, Cause::Links, FAULT_US),
        }
    }

    fn require_progress(&mut self, victim: usize, fault: MinorityFault, mut stop: Option<Stop>) {
        let began_us = self.schedule.now_us();
        let mut confirms = Progress { what: "confirm", count: 0, grew_at_us: began_us };
        let mut deliveries = Progress { what: "delivery", count: 0, grew_at_us: began_us };
        for step in 1..=FAULT_US / STEP_US {
            self.run_without_faults(STEP_US);
            self.continue_minority_fault(victim, fault, step * STEP_US);
            if let Some(stop) = &mut stop {
                stop.step(self);
            }
            let now_us = self.schedule.now_us();
            let checked = confirms
                .check(self.checker.confirmed(), now_us)
                .and_then(|()| deliveries.check(self.checker.deliveries, now_us));
            if let Err(violation) = checked {
                return self.checker.report(violation);
            }
        }
    }

    fn continue_minority_fault(&mut self, victim: usize, fault: MinorityFault, elapsed_us: u64) {
        if fault == MinorityFault::Frozen && elapsed_us.is_multiple_of(CLIENT_TIMEOUT_US) {
            self.drop_some_clients_of(victim);
        }
        if fault == MinorityFault::Stutters {
            match elapsed_us % STUTTER_PERIOD_US {
                0 => self.freeze(victim),
                STUTTER_FROZEN_US => self.resume(victim),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histories(fault: MinorityFault, hits_leader: bool) -> impl Iterator<Item = MinorityHistory> {
        let all = (0..).filter_map(|seed| MinorityHistory::of(seed, false));
        all.filter(move |history| history.fault == fault && history.hits_leader == hits_leader)
    }

    #[test]
    fn queue_makes_progress_while_its_leader_has_any_fault() {
        for fault in MinorityFault::ALL {
            let history = histories(fault, true).next().unwrap();
            let history = MinorityHistory { full_broker: true, ..history };
            assert_eq!(history.run(), Ok(()), "{history:?}");
        }
    }

    #[test]
    fn queue_makes_progress_while_a_follower_has_any_fault() {
        for fault in MinorityFault::ALL {
            let history = histories(fault, false).next().unwrap();
            assert_eq!(history.run(), Ok(()), "{history:?}");
        }
    }

    #[test]
    fn queue_makes_progress_while_its_leader_stops_and_a_follower_has_any_fault() {
        for fault in MinorityFault::ALL {
            let all = (FIRST_STOPPING_SEED..).filter_map(|seed| MinorityHistory::of(seed, true));
            for history in all.filter(|it| it.fault == fault && it.leader_stops).take(2) {
                assert_eq!(history.run(), Ok(()), "{history:?}");
            }
        }
    }

    /// Two of the five brokers hold no replica, so only padding shows them the black hole.
    #[test]
    fn idle_peers_take_part_in_the_verdict_on_a_black_hole() {
        assert_eq!(MinorityHistory::of(157, true).unwrap().run(), Ok(()));
    }

    #[test]
    fn black_hole_stops_the_queue_without_the_stall_watch() {
        let history = histories(MinorityFault::BlackHole, true).next().unwrap();
        let history = MinorityHistory { watches_stalls: false, ..history };
        assert_eq!(history.run().map_err(|violation| violation.guarantee), Err("G18"));
    }

    #[test]
    fn first_election_follows_a_registration_after_the_warm_up() {
        for seed in [2_985, 3_643] {
            assert_eq!(MinorityHistory::of(seed, false).unwrap().run(), Ok(()));
        }
    }
}
