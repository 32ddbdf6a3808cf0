//! Partitions between brokers that still reach the coordinator, and the reports of unreachable
//! peers with which a broker reacts to them.

use crate::events::SimEvent;
use crate::network::Connection;
use crate::ports::{Input, Side};
use crate::running::Running;
use crate::world::{SESSION_TIMEOUT_US, World};

/// Redial rounds of 10 ms without a connection before the first report, and between reports.
const ROUNDS_BEFORE_REPORT: u32 = 40;
const ROUNDS_PER_REPORT: u32 = 50;

impl World {
    /// Nothing passes between two brokers before `until_us`. Their connections time out meanwhile.
    pub(crate) fn partition(&mut self, one: usize, other: usize, until_us: u64) {
        self.log_step(|| format!("fault: b{} and b{} are partitioned", one + 1, other + 1));
        let pairs = [(one, other), (other, one)];
        let timeout_us = self.schedule.now_us() + SESSION_TIMEOUT_US;
        for (number, connection) in &mut self.connections {
            if pairs.contains(&(connection.dialer.0, connection.acceptor.0)) {
                connection.freeze(until_us);
                if timeout_us < until_us {
                    self.schedule
                        .at(timeout_us, SimEvent::ConnectionTimeout { connection: *number });
                }
            }
        }
        self.blocked.extend(pairs.map(|pair| (pair, until_us)));
    }

    /// Counts one redial round, and tells `dialer` if the live `acceptor` stays unreachable.
    pub(crate) fn report_unreachable(&mut self, dialer: usize, acceptor: usize) {
        let from = &self.nodes[dialer];
        let me = from.process.as_ref().and_then(Running::incarnation).filter(|_| !from.paused);
        let live = self.nodes[acceptor].incarnation.filter(|peer| self.ensemble.has_session(*peer));
        let unlinked = me.zip(live).filter(|(me, peer)| {
            let links = |c: &Connection| (c.dialer.1, c.acceptor.1) == (*me, *peer);
            !self.connections.values().any(|c| links(c) && c.is_open(Side::Dialed))
        });
        let Some((_, peer)) = unlinked else {
            self.unlinked_rounds.remove(&(dialer, acceptor));
            return;
        };
        let rounds = self.unlinked_rounds.entry((dialer, acceptor)).or_default();
        *rounds += 1;
        if *rounds % ROUNDS_PER_REPORT == ROUNDS_BEFORE_REPORT {
            self.feed(dialer, Input::Unreachable(peer));
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::mode::Mode;

    pub(crate) const SECOND_US: u64 = 1_000_000;
    const STEP_US: u64 = 50_000;

    /// Clusters of three replicas with `min_isr` 2, each with its leader, both plain and full
    /// brokers. Disks and coordinator are reliable, so that only a partition causes an election.
    pub(crate) fn clusters_of(
        seeds: impl Iterator<Item = u64>,
    ) -> impl Iterator<Item = (World, usize)> {
        let fits = |world: &World| {
            (world.shape.brokers, world.shape.min_isr) == (3, 2) && !world.ensemble.is_embedded()
        };
        let worlds = seeds.map(|seed| World::new(seed, false)).filter(fits);
        worlds.zip([false, true, false, true]).map(|(mut world, full_broker)| {
            (world.full_broker, world.slow_syncs_percent) = (full_broker, 0);
            world.longest_stall_us(2 * SECOND_US);
            let leader = world.serving().and_then(|(leader, _)| world.node_of(leader));
            (world, leader.expect("a leader serves"))
        })
    }

    impl World {
        /// Runs without random faults, and returns the longest time without a confirm.
        pub(crate) fn longest_stall_us(&mut self, duration_us: u64) -> u64 {
            let (mut stall, mut longest) = (0, 0);
            for _ in 0..duration_us / STEP_US {
                let before = self.checker.confirmed();
                self.run_without_faults(STEP_US);
                stall = if self.checker.confirmed() > before { 0 } else { stall + STEP_US };
                longest = longest.max(stall);
            }
            longest
        }

        fn cut_links(&mut self, links: &[(usize, usize)], duration_us: u64) -> u64 {
            let until_us = self.schedule.now_us() + duration_us;
            links.iter().for_each(|(one, other)| self.partition(*one, *other, until_us));
            self.longest_stall_us(duration_us - STEP_US)
        }

        pub(crate) fn assert_recovers(mut self) {
            self.heal();
            self.longest_stall_us(5 * SECOND_US);
            self.run_final_checks(Mode::Liveness);
            assert_eq!(self.checker.violation, None, "seed {}", self.seed);
        }
    }

    #[test]
    fn majority_replaces_a_partitioned_leader_once_and_within_four_seconds() {
        for (mut world, leader) in clusters_of(0..) {
            let epoch = world.epoch();
            let links = [(leader, (leader + 1) % 3), (leader, (leader + 2) % 3)];
            let stall = world.cut_links(&links, 8 * SECOND_US);
            assert!(stall < 4 * SECOND_US, "seed {}: {stall} µs", world.seed);
            assert_eq!(world.epoch(), epoch + 1, "seed {}", world.seed);
            world.assert_recovers();
        }
    }

    #[test]
    fn follower_replaces_a_leader_that_had_removed_the_other_follower_from_the_isr() {
        for (mut world, leader) in clusters_of(0..) {
            let epoch = world.epoch();
            world.partition(leader, (leader + 1) % 3, 13 * SECOND_US);
            assert!(world.longest_stall_us(4 * SECOND_US) < 3 * SECOND_US);
            assert_eq!((world.epoch(), world.ensemble.state().isr.len()), (epoch, 2));
            let stall = world.cut_links(&[(leader, (leader + 2) % 3)], 7 * SECOND_US);
            assert!(stall < 4 * SECOND_US, "seed {}: {stall} µs", world.seed);
            assert_eq!(world.epoch(), epoch + 1, "seed {}", world.seed);
            world.assert_recovers();
        }
    }

    #[test]
    fn leadership_stays_without_a_connected_majority() {
        for (mut world, _) in clusters_of(0..) {
            let epoch = world.epoch();
            world.cut_links(&[(0, 1), (1, 2), (0, 2)], 8 * SECOND_US);
            assert_eq!(world.epoch(), epoch, "seed {}", world.seed);
            world.assert_recovers();
        }
    }
}
