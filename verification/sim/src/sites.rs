//! Histories of a cluster in distant racks, with the rack floor on (G27). Besides all other faults,
//! a whole rack is cut off, or is destroyed with its disks, and brokers restart in other racks. No
//! election is forced.

use bellwether_coordinator::racks::Racks;
use bellwether_protocol::ids::BrokerId;

use crate::events::SimEvent;
use crate::nodes::member_of;
use crate::random::Random;
use crate::running::Running;
use crate::world::{Shape, World};

/// Lower seeds have no racks, so that fixed seeds keep their histories.
pub const FIRST_SEED: u64 = 5_000_000_000;

/// In lower seeds no broker changes its rack.
const FIRST_MOVING_SEED: u64 = 5_500_000_000;

const RACK_NAMES: [&str; 3] = ["a", "b", "c"];

/// A rack's share of a frame's delay. The longest round trip is four times this: 60 ms.
const DISTANCE_US_MAX: u64 = 15_000;

/// The percentage of faults that hit a whole rack.
const RACK_FAULT_PERCENT: u64 = 12;

/// Whether the history of `seed` has racks.
#[must_use]
pub fn is_used(seed: u64) -> bool {
    seed >= FIRST_SEED && !crate::outage::is_used(seed)
}

/// The racks of a history. The brokers take turns among them at first.
#[derive(Clone, Debug)]
pub(crate) struct Sites {
    /// Each rack's share of a frame's delay.
    distances_us: Vec<u64>,
    pub racks: Racks,
}

impl Sites {
    /// Draws one of the two layouts, and changes `shape` to it.
    pub fn draw(random: &mut Random, shape: &mut Shape) -> Sites {
        let count = if random.chance(50) { 2 } else { 3 };
        shape.brokers = if count == 2 { 4 } else { 3 };
        shape.min_isr = 2;
        let rack_of = |node: usize| (BrokerId(node as u32 + 1), Some(RACK_NAMES[node % count]));
        Sites {
            distances_us: (0..count).map(|_| random.between(0, DISTANCE_US_MAX)).collect(),
            racks: (0..shape.brokers + shape.spares).map(rack_of).collect(),
        }
    }

    fn rack_of(&self, node: usize) -> usize {
        let rack = self.racks.of(BrokerId(node as u32 + 1));
        RACK_NAMES.iter().position(|name| Some(*name) == rack).expect("every broker has a rack")
    }
}

impl World {
    /// What distance adds to the delay of a frame.
    pub(crate) fn distance_us(&self, from: usize, to: usize) -> u64 {
        let Some(sites) = &self.sites else { return 0 };
        let (from, to) = (sites.rack_of(from), sites.rack_of(to));
        if from == to { 0 } else { sites.distances_us[from] + sites.distances_us[to] }
    }

    /// The brokers in other racks than `node`.
    pub(crate) fn distant_brokers(&self, node: usize) -> Vec<BrokerId> {
        let others = self.nodes_by_rack(node).1.into_iter();
        others.map(|other| BrokerId(other as u32 + 1)).collect()
    }

    /// Whether the controller may choose this replica set.
    pub(crate) fn keeps_rack_floor(&self, replicas: &[BrokerId]) -> bool {
        self.sites.as_ref().is_none_or(|sites| sites.racks.span_two(replicas.iter().copied()))
    }

    /// Checks that the stored ISR is in two racks. With G1, so is every confirmed message.
    pub(crate) fn check_rack_floor(&mut self) {
        if self.sites.is_none() {
            return;
        }
        let isr = Vec::from_iter(self.ensemble.state().isr.iter().map(|member| member.broker));
        let what = || format!("the ISR {isr:?} is in one rack");
        if let Err(violation) =
            crate::stream_rule::require("G27", self.keeps_rack_floor(&isr), what)
        {
            self.checker.report(violation);
        }
    }

    /// Sometimes hits the rack of `node`, in place of another fault. Returns whether it did.
    pub(crate) fn maybe_hit_rack(&mut self, node: usize) -> bool {
        if self.sites.is_none() || !self.random.chance(RACK_FAULT_PERCENT) {
            return false;
        }
        let lasts_us = self.random.between(500_000, 5_000_000);
        if self.seed >= FIRST_MOVING_SEED && self.random.chance(50) {
            return self.move_to_next_rack(node, lasts_us);
        }
        if self.random.chance(50) && self.has_intact_disks_outside_rack(node) {
            self.destroy_rack(node, lasts_us);
        } else {
            self.cut_off_rack(node, lasts_us);
        }
        true
    }

    /// Restarts a broker in another rack, unless that would leave the queue in one.
    fn move_to_next_rack(&mut self, node: usize, lasts_us: u64) -> bool {
        let with_capacity = self.replicas_with_capacity();
        let Some(sites) = &mut self.sites else { return false };
        let broker = BrokerId(node as u32 + 1);
        let rack = RACK_NAMES[(sites.rack_of(node) + 1) % sites.distances_us.len()];
        let mut racks = sites.racks.clone();
        racks.set(broker, Some(rack));
        let in_flight = self.in_flight.iter().map(|cas| &cas.state);
        let keeps_floor = in_flight.chain([self.ensemble.state()]).all(|state| {
            racks.span_two(state.isr.iter().map(|member| member.broker))
                && racks.span_two(state.replicas.iter().copied())
        });
        if !keeps_floor || !racks.span_two(with_capacity) {
            return false;
        }
        sites.racks = racks.clone();
        self.log_step(|| format!("fault: b{broker} moves to rack {rack}"));
        for process in self.nodes.iter_mut().filter_map(|it| it.process.as_mut()) {
            match process {
                Running::Plain(process) => {
                    process.replica.set_rack_floor(Some(&racks));
                    process.racks = Some(racks.clone());
                }
                Running::FullBroker(broker) => broker.change_racks(racks.clone()),
            }
        }
        if self.nodes[node].process.is_some() {
            self.kill(node);
        }
        self.schedule.after(lasts_us, SimEvent::Restart { node });
        true
    }

    fn destroy_rack(&mut self, node: usize, lasts_us: u64) {
        self.log_step(|| format!("fault: the rack of b{} is destroyed", node + 1));
        for node in self.nodes_by_rack(node).0 {
            if self.nodes[node].process.is_some() {
                self.kill(node);
            }
            self.new_disk(node);
            self.schedule.after(lasts_us, SimEvent::Restart { node });
        }
    }

    fn cut_off_rack(&mut self, node: usize, lasts_us: u64) {
        self.log_step(|| format!("fault: the rack of b{} is cut off", node + 1));
        let until_us = self.schedule.now_us() + lasts_us;
        let (inside, outside) = self.nodes_by_rack(node);
        for node in inside {
            for other in &outside {
                self.partition(node, *other, until_us);
            }
            self.disconnect(node);
            self.schedule.at(until_us, SimEvent::Reconnect { node });
        }
    }

    /// Whether no earlier fault has taken the disk of a member that is, or may soon be, in the ISR
    /// outside the rack. It does not ask whether there is such a member, because G27 promises one.
    fn has_intact_disks_outside_rack(&self, node: usize) -> bool {
        let in_flight = self.in_flight.iter().map(|cas| &cas.state);
        let states: Vec<_> = in_flight.chain([self.ensemble.state()]).collect();
        let is_intact = |other: usize| {
            let it = &self.nodes[other];
            let me = member_of(other, &it.disk);
            let mut members = states.iter().flat_map(|state| &state.isr);
            let is_replaced = members.any(|member| member.broker == me.broker && *member != me);
            !it.store_failed && !it.disk.is_corrupt() && !is_replaced
        };
        self.forgetful.is_none() && self.nodes_by_rack(node).1.into_iter().all(is_intact)
    }

    /// The nodes in the rack of `node`, and the others.
    fn nodes_by_rack(&self, node: usize) -> (Vec<usize>, Vec<usize>) {
        let rack_of = |node| self.sites.as_ref().map(|sites| sites.rack_of(node));
        (0..self.nodes.len()).partition(|other| rack_of(*other) == rack_of(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mode::Mode;
    use crate::partition::tests::SECOND_US;

    fn seeds() -> impl Iterator<Item = u64> {
        (FIRST_SEED..).filter(|seed| is_used(*seed))
    }

    #[test]
    fn random_faults_in_distant_racks_violate_no_guarantee() {
        for (index, seed) in seeds().take(30).enumerate() {
            let run =
                if index < 8 { crate::full_broker::run_and_check } else { crate::run_and_check };
            run(seed, Mode::Liveness);
        }
    }

    #[test]
    fn brokers_that_change_their_racks_violate_no_guarantee() {
        for seed in (FIRST_MOVING_SEED..).filter(|seed| is_used(*seed)).take(20) {
            crate::run_and_check(seed, Mode::Liveness);
        }
    }

    #[test]
    fn confirms_go_on_without_one_of_three_racks_and_pause_without_one_of_two() {
        let worlds = seeds().map(|seed| World::new(seed, false));
        for mut world in worlds.filter(|world| !world.ensemble.is_embedded()).take(8) {
            world.slow_syncs_percent = 0;
            world.longest_stall_us(6 * SECOND_US);
            assert!(world.nodes.iter().all(|node| node.degradation.judge.evidence().is_none()));
            let leader = world.serving().and_then(|(leader, _)| world.node_of(leader)).unwrap();
            world.destroy_rack(leader, 9 * SECOND_US);
            let stall_us = world.longest_stall_us(8 * SECOND_US);
            let has_two_racks = world.shape.brokers == 4;
            assert_eq!(stall_us > 7 * SECOND_US, has_two_racks, "seed {}", world.seed);
            world.longest_stall_us(2 * SECOND_US);
            world.assert_recovers();
        }
    }
}
