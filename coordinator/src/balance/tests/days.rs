//! Two simulated days of seeded clusters, with skewed traffic, unequal disks, uneven racks, churn
//! and failures, followed by a steady load. `BALANCE_SEEDS=N` tries `N` seeds for each size.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::world::{Queue, World};
use super::{GB, MB};
use crate::balance::BrokerAvailability;
use crate::placement::{BrokerLoad, DiskSpace, place};

/// The time between two changes of the workload.
const STEP: Duration = Duration::from_mins(15);
const STEPS_PER_DAY: u32 = 96;
const QUEUES_PER_BROKER: usize = 10;
/// The racks that brokers draw from: none, or two to five of unequal size.
const RACKS: [&str; 5] = [".", "aba", "abcab", "abcda", "abcdeaab"];
/// Backlogs grow up to this percentage of what the disks and racks can hold, in queues of at most
/// [`QUEUE_BYTES_MAX`]. A placement with room therefore always exists.
const FILL_PERCENT: u64 = 65;
const QUEUE_BYTES_MAX: u64 = 10 * GB;

#[test]
fn disks_keep_room_and_the_load_settles_near_the_optimum() {
    let requested = std::env::var("BALANCE_SEEDS").map(|seeds| seeds.parse().unwrap()).ok();
    for (brokers, seeds) in [(3, 0..5), (4, 0..5), (6, 0..5), (10, 0..5), (20, 0..4), (50, 4..5)] {
        for seed in requested.map_or(seeds, |count| 0..count) {
            let mut run = Run::new(brokers, seed);
            for _ in 0..2 * STEPS_PER_DAY {
                run.restart_all();
                run.change_workload();
                run.change_brokers();
                run.step();
            }
            run.check_steady_state();
        }
    }
}

struct Run {
    world: World,
    random: StdRng,
    racks: &'static str,
    name: String,
}

impl Run {
    fn new(brokers: usize, seed: usize) -> Run {
        let mut run = Run {
            world: World::default(),
            random: StdRng::seed_from_u64((seed * 100 + brokers) as u64),
            racks: RACKS[seed % RACKS.len()],
            name: format!("{brokers} brokers, seed {seed}"),
        };
        for rack in run.racks.chars().cycle().take(brokers) {
            run.add_broker(rack);
        }
        for _ in 0..brokers * QUEUES_PER_BROKER {
            run.declare();
        }
        run.world.round();
        run
    }

    fn add_broker(&mut self, rack: char) {
        self.world.add_broker(rack, (40 * GB) << self.random.random_range(0..3));
    }

    fn active(&self) -> Vec<usize> {
        let brokers = &self.world.brokers;
        (0..brokers.len())
            .filter(|at| brokers[*at].availability == BrokerAvailability::Active)
            .collect()
    }

    /// Places a queue by counts alone, so that all relief is the planner's.
    fn declare(&mut self) {
        let (replicas, leaders) = (self.world.replicas(), self.world.leaders());
        let candidates = self.active().into_iter().map(|at| BrokerLoad {
            broker: self.world.brokers[at].broker,
            rack: self.world.brokers[at].rack.clone(),
            replicas: replicas[at] as u32,
            leaders: leaders[at] as u32,
            may_lead: true,
            space: DiskSpace::Ample,
        });
        let id = bellwether_protocol::ids::QueueId(uuid::Uuid::from_u128(self.random.random()));
        let chosen =
            Vec::from_iter(place(id, &Vec::from_iter(candidates), 3).iter().map(|id| id.0));
        let traffic = self.draw_traffic();
        let queue = self.world.add_queue(&chosen, 0);
        queue.wanted = 3;
        queue.set_traffic(traffic);
    }

    /// A Pareto distribution: most queues are nearly idle, and a few carry up to 20 MB/s.
    fn draw_traffic(&mut self) -> u64 {
        (0.4 * MB as f64 * (1.0 / self.random.random_range(0.02..1.0) - 1.0)) as u64
    }

    fn change_workload(&mut self) {
        let count = self.world.queues.len();
        for _ in 0..count.div_ceil(100) {
            self.world.queues.remove(self.random.random_range(0..count));
            self.declare();
            let traffic = self.draw_traffic();
            self.world.queues[self.random.random_range(0..count)].set_traffic(traffic);
        }
        let mut room = (self.storable() / 100 * FILL_PERCENT).saturating_sub(self.data());
        for _ in 0..count / 4 {
            let queue = &mut self.world.queues[self.random.random_range(0..count)];
            // Consumers keep up with every other queue.
            if queue.id.0.as_u128().is_multiple_of(2) {
                let growth = (GB / 2).min(room).min(QUEUE_BYTES_MAX - queue.figures.bytes);
                queue.figures.bytes += growth;
                room -= growth;
            }
        }
    }

    fn change_brokers(&mut self) {
        let active = self.active();
        let victim = active[self.random.random_range(0..active.len())];
        let rack =
            self.world.brokers[victim].rack.as_ref().map_or('.', |rack| rack.parse().unwrap());
        match self.random.random_range(0..60) {
            0..4 => self.world.kill(victim),
            event @ 4..7 => {
                // A broker is replaced while it is live, or dead, or its replacement crashes.
                self.world.add_broker(rack, self.world.capacity(victim));
                if event == 5 {
                    self.world.kill(victim);
                }
                self.world.retire(victim);
                self.world.round();
                if event == 6 {
                    self.world.kill(self.world.brokers.len() - 1);
                }
            }
            7 if active.len() < 50 => self.add_broker(rack),
            8 => self.world.memory = Default::default(),
            _ => {}
        }
    }

    fn restart_all(&mut self) {
        for broker in 0..self.world.brokers.len() {
            if self.world.brokers[broker].availability == BrokerAvailability::Offline {
                self.world.restart(broker);
            }
        }
    }

    /// Plans every 30 s while something moves, and skips the rest. Returns the number of moves.
    fn step(&mut self) -> usize {
        let end = self.world.now + STEP;
        let mut moves = 0;
        while self.world.now < end {
            let started = self.world.round().len();
            moves += started;
            let stored = self.world.stored();
            for broker in self.active() {
                let capacity = self.world.capacity(broker);
                assert!(stored[broker] <= capacity, "{}: broker {broker} is full", self.name);
            }
            let is_busy = started > 0 || self.world.memory.running().next().is_some();
            self.world.advance(if is_busy { 30 } else { (end - self.world.now).as_secs() });
        }
        moves
    }

    fn check_steady_state(&mut self) {
        self.restart_all();
        for _ in 0..STEPS_PER_DAY / 4 {
            self.step();
        }
        let moves: usize = (0..STEPS_PER_DAY / 4).map(|_| self.step()).sum();
        assert_eq!(moves, 0, "{}: a steady load causes moves", self.name);
        let active = self.active();
        for Queue { state, .. } in &self.world.queues {
            let in_sync = state.isr.iter().filter(|one| active.contains(&(one.broker.0 as usize)));
            assert_eq!(in_sync.count(), 3, "{}: {state:?}", self.name);
        }
        let busiest = self.world.loads().into_iter().max().unwrap();
        let ratio = busiest as f64 / self.lower_bound() as f64;
        println!("{}: the busiest broker has {ratio:.2} times the lower bound", self.name);
        assert!(ratio <= 1.25, "{}: {:?}", self.name, self.world.loads());
    }

    /// The active brokers of each rack.
    fn racks(&self) -> Vec<Vec<usize>> {
        let mut racks: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for broker in self.active() {
            racks
                .entry(self.world.brokers[broker].rack.as_ref().ok_or(broker))
                .or_default()
                .push(broker);
        }
        racks.into_values().collect()
    }

    /// Sets of brokers, each with how many of every queue's replicas the racks force onto it.
    /// `size` ranks the racks.
    fn forced_shares(&self, size: impl Fn(&[usize]) -> u64) -> Vec<(u64, u64)> {
        let mut sizes: Vec<u64> = self.racks().iter().map(|rack| size(rack)).collect();
        sizes.sort_unstable_by(|one, other| other.cmp(one));
        let without_largest = |racks: usize| sizes[racks..].iter().sum();
        match sizes.len() {
            2 => vec![(without_largest(0), 3), (without_largest(1), 1)],
            _ => vec![(without_largest(0), 3), (without_largest(1), 2), (without_largest(2), 1)],
        }
    }

    /// The size of all queues, with one replica each.
    fn data(&self) -> u64 {
        self.world.queues.iter().map(|queue| queue.figures.bytes).sum()
    }

    /// How large [`Run::data`] can be, given the racks and that a broker holds a queue only once.
    fn storable(&self) -> u64 {
        let mut disks = Vec::from_iter(self.active().into_iter().map(|at| self.world.capacity(at)));
        disks.sort_unstable_by(|one, other| other.cmp(one));
        let mut shares =
            self.forced_shares(|rack| rack.iter().map(|at| self.world.capacity(*at)).sum());
        shares.extend([(disks[1..].iter().sum(), 2), (disks[2..].iter().sum(), 1)]);
        shares.into_iter().map(|(capacity, replicas)| capacity / replicas).min().unwrap()
    }

    /// No placement gives the busiest broker less. It ignores the disks, so the best placement
    /// that they allow can only be worse.
    fn lower_bound(&self) -> u64 {
        let brokers = self.active().len();
        let mean = self.world.loads().iter().sum::<u64>() / brokers as u64;
        let written: u64 = self.world.queues.iter().map(|queue| queue.figures.written).sum();
        let shares = self.forced_shares(|rack| rack.len() as u64);
        let by_racks = shares.into_iter().map(|(brokers, replicas)| written * replicas / brokers);
        // With three brokers, a leader also follows every other queue.
        let leader = |queue: &Queue| {
            queue.leader_load() + if brokers == 3 { written - queue.figures.written } else { 0 }
        };
        self.world.queues.iter().map(leader).chain(by_racks).fold(mean, u64::max)
    }
}
