//! One queue of a pipeline: a cluster of full brokers, without the clients and the random faults of
//! an ordinary history.

use std::collections::BTreeMap;
use std::time::Instant;

use bellwether_log::Batch;
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset};
use bellwether_shard::publish::LeaderTerm;
use bellwether_shard::shard::dead_letter_port::TransferRequest;
use bellwether_shard::shard::input::ShardInput;

use crate::events::SimEvent;
use crate::ports::{Fact, Input};
use crate::random::Random;
use crate::running::Running;
use crate::world::World;

/// Higher seeds would give a cluster racks or other features that its faults assume.
const WORLD_SEED_MAX: u64 = 1_000_000;

/// One run of a broker's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProcessId {
    node: usize,
    generation: u64,
}

pub(super) struct Stage {
    world: World,
    committed: BTreeMap<Offset, Batch>,
}

impl Stage {
    /// With `max_length`, the queue refuses publishes at that length.
    pub fn new(random: &mut Random, max_length: Option<u64>) -> Stage {
        let mut world = World::new(random.between(0, WORLD_SEED_MAX), false);
        world.full_broker = true;
        world.stage_facts = Some(Vec::new());
        world.numbers.workload.max_length = max_length;
        world.numbers.workload.is_stage = true;
        Stage { world, committed: BTreeMap::new() }
    }

    /// The committed log, with the records that compaction has removed since.
    pub fn committed(&self) -> impl Iterator<Item = &Batch> {
        self.committed.values()
    }

    pub fn now(&self) -> Instant {
        self.world.schedule.now()
    }

    pub fn epoch(&self) -> Epoch {
        self.world.ensemble.state().epoch
    }

    /// The leader that the coordinator names.
    pub fn leader(&self) -> Option<LeaderTerm> {
        let incarnation = self.world.ensemble.state().leader?;
        Some(LeaderTerm { incarnation, epoch: self.epoch() })
    }

    pub fn process_of(&self, incarnation: BrokerIncarnation) -> Option<ProcessId> {
        let node = self.world.node_of(incarnation)?;
        Some(ProcessId { node, generation: self.world.nodes[node].generation })
    }

    pub fn leading_process(&self) -> Option<ProcessId> {
        self.process_of(self.leader()?.incarnation)
    }

    pub fn is_running(&self, process: ProcessId) -> bool {
        self.world.nodes[process.node].generation == process.generation
    }

    /// The time on the process's own clock.
    pub fn now_of(&self, process: ProcessId) -> Instant {
        self.world.now_of(process.node)
    }

    /// Whether a leader serves, and has neither jobs nor messages of steps.
    pub fn is_empty(&self) -> bool {
        let machine = self.world.serving().and_then(|(_, process)| process.machine());
        machine.is_some_and(|machine| machine.retained() == 0)
    }

    /// Gives an input to the process's shard, unless the process has ended.
    pub fn post(&mut self, to: ProcessId, input: ShardInput) {
        if self.is_running(to)
            && let Some(Running::FullBroker(broker)) = &mut self.world.nodes[to.node].process
        {
            broker.post(input);
            self.world.feed(to.node, Input::Turn);
        }
    }

    /// Takes the transfers that the shards have submitted.
    pub fn take_transfers(&self) -> Vec<(ProcessId, TransferRequest)> {
        let mut all = Vec::new();
        for (node, it) in self.world.nodes.iter().enumerate() {
            if let Some(Running::FullBroker(broker)) = &it.process {
                let from = ProcessId { node, generation: it.generation };
                all.extend(broker.take_transfers().into_iter().map(|request| (from, request)));
            }
        }
        all
    }

    /// # Panics
    /// If a replica stops, or two have committed different records.
    pub fn run_until(&mut self, until_us: u64) {
        while let Some(event) = self.world.schedule.next(until_us) {
            if !matches!(event, SimEvent::Fault | SimEvent::ClientTurn(_)) {
                self.world.handle_event(event);
            }
        }
        for fact in self.world.stage_facts.replace(Vec::new()).unwrap_or_default() {
            if let Fact::Applied { batch } = fact {
                let first = self.committed.entry(batch.base()).or_insert_with(|| batch.clone());
                assert_eq!(*first, batch, "replicas have committed different records");
            } else if let Fact::Stopped { why } | Fact::Lost { what: why } = fact {
                panic!("a replica has failed: {why}");
            }
        }
    }

    /// None of these faults loses a synced record, so no operator has to act.
    pub fn inject_fault(&mut self, random: &mut Random) {
        let any = random.between(0, self.world.nodes.len() as u64 - 1) as usize;
        let leader = self.leading_process().filter(|_| random.chance(70));
        let node = leader.map_or(any, |process| process.node);
        match random.between(0, 9) {
            0..6 => self.world.kill_for_a_while(node),
            6 => self.world.pause(node),
            7 => self.world.cut_or_freeze(node),
            _ => self.world.hand_over(node),
        }
    }

    pub fn heal(&mut self) {
        self.world.heal();
    }
}
