//! A broker's hub. Each one acts as the steward now and then, as several can during a failover.

use std::collections::{BTreeMap, VecDeque};

use bellwether_protocol::ids::{BrokerId, Epoch};
use bellwether_topics::{
    Answer, Command, CommandWriter, ConnectionId, Effect, Inbox, Loader, Machine, NodeId, Part,
    Rules,
};

use super::World;
use super::log::Log;

/// Space for a few messages, so that some are cached and others are read.
const CACHE_BYTES_MAX: u64 = 8 * 1024;
const PAGE_BYTES_MAX: u64 = 4 * 1024;

pub struct Broker {
    id: BrokerId,
    pub node: NodeId,
    pub writer: CommandWriter,
    pub inboxes: BTreeMap<ConnectionId, Inbox>,
    pub answers: BTreeMap<u64, Answer>,
    machine: Machine,
    /// The rest of the snapshot that it is writing.
    parts: VecDeque<Command>,
    frozen_turns: u64,
    /// The offset of the newest snapshot that it has read.
    replaced_below: u64,
}

impl Broker {
    pub fn start(id: BrokerId, world: &mut World) -> Broker {
        let (node, log) = (NodeId(world.random.number()), &mut world.log);
        let (mut writer, mut loader) = (CommandWriter::new(node, Epoch(0)), Loader::new(node));
        writer.push(&Command::Join { broker: id.0 });
        writer.take().into_iter().for_each(|content| log.append(content));
        let (retained, filter) = (log.records[log.first as usize..].iter(), Loader::filter());
        let mut selected = retained.filter(|it| filter.selects(it.content.headers.as_ref()));
        assert!(selected.any(|record| loader.read(record).expect("the record is valid")));
        let mut machine = loader.finish().expect("the snapshot is valid");
        machine.set_cache_capacity(world.random.between(0, CACHE_BYTES_MAX));
        assert!(machine.offset() >= log.first, "G20: no snapshot covers the trimmed records");
        world.outcome.snapshots_loaded += u64::from(machine.offset() > 0);
        let (inboxes, answers, parts) = Default::default();
        Broker {
            id,
            node,
            writer,
            inboxes,
            answers,
            machine,
            parts,
            frozen_turns: 0,
            replaced_below: 0,
        }
    }

    pub fn take_turn(&mut self, world: &mut World) {
        if world.fault(150) {
            self.frozen_turns = world.random.between(1, 60);
        }
        if self.frozen_turns > 0 {
            self.frozen_turns -= 1;
            return;
        }
        self.act_as_steward(world);
        if !world.fault(3) {
            self.writer.take().into_iter().for_each(|content| world.log.append(content));
        }
        if world.fault(200) || !self.read(world) {
            *self = Broker::start(self.id, world);
        }
    }

    pub fn is_idle(&self, log: &Log) -> bool {
        self.machine.offset() == log.records.len() as u64 && self.writer.bytes() == 0
    }

    /// Reads a page for an inbox. A message that was moved is read once this broker has caught up.
    pub fn refill(&mut self, id: ConnectionId, inbox: &mut Inbox, world: &mut World) {
        let mut contents = Vec::new();
        for message in self.machine.refill(id, inbox, world.random.between(1, PAGE_BYTES_MAX)) {
            let content = world.log.read(&message);
            if content.is_some() || self.is_idle(&world.log) {
                world.outcome.read_from_log += 1;
                contents.push((message, content));
            }
        }
        self.machine.supply(inbox, contents);
    }

    fn compact(&mut self, world: &mut World) {
        let end = self.machine.compaction_end(self.replaced_below).unwrap_or(0);
        for message in [self.machine.messages_below(end), self.machine.inline_messages()].concat() {
            if let Some(content) = world.log.read(&message) {
                world.outcome.moved += u64::from(message.place().is_some());
                self.writer.push(&Command::Move(message.id, Box::new(content)));
            }
        }
    }

    fn act_as_steward(&mut self, world: &mut World) {
        world.log.first = world.log.first.max(self.replaced_below.min(self.machine.needed_from()));
        // Each history starts under the old rules.
        if world.fault(300) {
            self.writer.push(&Command::UseDisk(u64::MAX));
            if self.machine.uses_disk() {
                self.writer.push(&Command::UseRules3);
            }
            if self.machine.rules() >= Rules::V3 {
                self.writer.push(&Command::UseRules4);
            }
        }
        if world.fault(10) {
            self.compact(world);
        }
        if world.fault(8) {
            for command in self.machine.due_commands(world.log.now_ms, 0, &[]) {
                self.writer.push(&command);
            }
            if let Some((id, _)) = self.machine.wills().last() {
                self.writer.push(&Command::WillForwarded(id));
            }
        }
        if world.fault(80) {
            let (at, state) = (self.machine.trim_offset(), self.machine.snapshot());
            let size = state.len() / world.random.between(1, 8) as usize + 1;
            self.parts =
                Part::split(state, size).map(|part| Command::Snapshot { at, part }).collect();
        }
        if let Some(part) = self.parts.pop_front() {
            self.writer.push(&part);
        }
    }

    /// Applies some records. Returns `false` if the hub must restart.
    fn read(&mut self, world: &mut World) -> bool {
        for _ in 0..world.random.between(0, 30) {
            let next = self.machine.offset().max(world.log.first);
            let Some(record) = world.log.records.get(next as usize).cloned() else { break };
            let mut effects = Vec::new();
            if self.machine.apply(record, &mut |effect| effects.push(effect)).is_err() {
                assert!(self.machine.offset() < world.log.first, "a valid record was refused");
                world.outcome.overtaken += 1;
                return false;
            }
            world.log.compare(&self.machine);
            if !effects.into_iter().all(|effect| self.handle(effect, world)) {
                return false;
            }
        }
        true
    }

    fn handle(&mut self, effect: Effect, world: &mut World) -> bool {
        match effect {
            Effect::Connection(connection, event) => {
                if let Some(inbox) = self.inboxes.get_mut(&connection) {
                    inbox.handle(event, &self.machine.limits());
                }
            }
            Effect::Answer(number, answer) => _ = self.answers.insert(number, answer),
            Effect::Pinged(node, number) => _ = self.writer.push(&Command::Pong(node, number)),
            Effect::Probed => _ = self.writer.push(&Command::Tick),
            Effect::Snapshot(at) => self.replaced_below = self.replaced_below.max(at),
            Effect::Count(_) | Effect::Skips(_) => {}
            Effect::Evicted => {
                world.outcome.evictions += 1;
                return false;
            }
        }
        true
    }
}
