//! A machine with digests of the log that it has read and of what it has computed.

use std::collections::{BTreeMap, VecDeque};

use crate::command::put;
use crate::inbox::Holder;
use crate::store::fingerprint;
use crate::tests::*;

pub struct Replay {
    pub machine: Machine,
    pub writer: CommandWriter,
    pub now_ms: u64,
    /// The sequence numbers that each open connection has yet to acknowledge.
    pub connections: BTreeMap<ConnectionId, VecDeque<u64>>,
    log: Digest,
    snapshots: Digest,
    effects: Digest,
    evicted: u64,
}

/// A running hash in the manner of FNV-1a.
#[derive(Default)]
struct Digest(u64);

impl Replay {
    pub fn new() -> Replay {
        Replay {
            machine: Machine::new(THIS_NODE),
            writer: CommandWriter::new(THIS_NODE, NO_UNCLEAN_ELECTION),
            now_ms: 1_000,
            connections: BTreeMap::new(),
            log: Digest::default(),
            snapshots: Digest::default(),
            effects: Digest::default(),
            evicted: 0,
        }
    }

    pub fn run(&mut self, command: Command) {
        self.writer.push(&command);
        let batch = self.writer.take().remove(0);
        self.append(batch);
    }

    pub fn append(&mut self, content: Content) {
        self.log.add((self.now_ms, fingerprint(&content)));
        let record = Record {
            offset: self.machine.offset(),
            time_ms: self.now_ms,
            content,
            is_admitted: false,
        };
        let mut effects = Vec::new();
        self.machine.apply(record, &mut |effect| effects.push(effect)).unwrap();
        for effect in effects {
            self.handle(effect);
        }
        let Totals { bytes, disk_bytes, dropped, .. } = self.machine.totals();
        self.effects.add((bytes, disk_bytes, dropped, self.machine.needed_from()));
    }

    /// Adds a snapshot to the digest, and checks that it loads.
    pub fn take_snapshot(&mut self) {
        let snapshot = self.machine.snapshot();
        assert!(Machine::restore(THIS_NODE, &snapshot).unwrap().snapshot() == snapshot);
        self.snapshots.add(fingerprint(&Content { body: snapshot, ..message("state", QOS_0) }));
    }

    pub fn summary(&self) -> String {
        let Replay { log, snapshots, effects, evicted, .. } = self;
        let dropped = self.machine.totals().dropped;
        format!(
            "log={:016x} snapshots={:016x} effects={:016x} dropped={dropped} evicted={evicted}\n",
            log.0, snapshots.0, effects.0
        )
    }

    fn handle(&mut self, effect: Effect) {
        match effect {
            Effect::Connection(id, event) => self.handle_event(id, event),
            Effect::Answer(_, Answer::Connected(resumed)) => self.effects.add(resumed.is_present),
            Effect::Answer(_, answer) => self.effects.add(format!("{answer:?}")),
            Effect::Count(count) => self.evicted += u64::from(count == Count::SessionEvicted),
            Effect::Probed
            | Effect::Pinged(..)
            | Effect::Skips(_)
            | Effect::Evicted
            | Effect::Snapshot(_) => {}
        }
    }

    fn handle_event(&mut self, id: ConnectionId, event: Event) {
        let unacknowledged = self.connections.entry(id).or_default();
        match event {
            Event::Deliver(item) => {
                self.effects.add((id, item.id, &item.terms));
                if let Holder::Backlog { seq, packet_id, may_renumber } = item.holder {
                    self.effects.add((packet_id, may_renumber));
                    unacknowledged.push_back(seq);
                }
            }
            Event::Backlog(range) => unacknowledged.extend(range),
            Event::StaleIds(range) => self.effects.add(range),
            Event::Ended(_) => _ = self.connections.remove(&id),
            Event::Opened { .. }
            | Event::Kept(_)
            | Event::Retained(_)
            | Event::Acknowledged(_)
            | Event::Received(_)
            | Event::Renumbered(..) => {}
        }
    }
}

impl Digest {
    fn add(&mut self, value: impl serde::Serialize) {
        const PRIME: u64 = 0x0100_0000_01b3;
        for byte in put(&value, Vec::new()) {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(PRIME);
        }
    }
}
