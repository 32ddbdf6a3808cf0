//! The state machine that the topic log drives. This file dispatches records to the others.

mod deliveries;
mod disk;
mod eviction;
mod imports;
mod moved;
mod nodes;
mod offline;
mod quota;
mod refill;
mod reports;
mod room;
mod salvaged;
mod saved;
mod scans;
mod sessions;
mod share;
mod space;
mod steps;
mod subscriptions;
mod takeover;
mod versions;
mod will_progress;

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::ids::BrokerId;
use serde::{Deserialize, Serialize};

use crate::filter_tree::FilterTree;
use crate::retained::Retained;
use crate::session::{Backlog, Entry, Session, SessionId};
use crate::snapshot::Sequence;
use crate::store::{MessageId, Store};
use crate::{
    Answer, Command, ConnectionId, Event, Filter, Limits, LogError, NodeId, Place, Quota, Record,
    Rules,
};
use disk::Disk;
pub use disk::PIN_MS;
pub use eviction::Allowance;
use nodes::Node;
pub use offline::OfflineSessions;
pub use reports::{SessionInfo, Totals};
pub use room::{Recipient, Room};
use salvaged::Rereading;
pub use share::Shortage;
use subscriptions::Group;
pub use takeover::ForeignSession;
use will_progress::WillProgress;

/// What a record means for the node that applies it.
#[derive(Debug)]
pub enum Effect {
    Connection(ConnectionId, Event),
    /// The result of this node's command with that number. It follows the command's other effects.
    Answer(u64, Answer),
    /// This node must append a command, or it will be evicted.
    Probed,
    /// This node must append a [`Command::Pong`] with these values.
    Pinged(NodeId, u64),
    /// The node of this other broker has announced that it keeps unwanted messages out of the log.
    Skips(BrokerId),
    /// This node's connections have lost their sessions. The broker must start a new node.
    Evicted,
    /// The log holds a complete snapshot, which replaces the commands below this offset.
    Snapshot(u64),
    /// Something to count. Every node gets it.
    Count(Count),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    /// A message was not kept, because of a limit.
    Dropped,
    Expired,
    Will,
    Takeover,
    /// An offline session was deleted to make space for others.
    SessionEvicted,
}

/// One node's copy of the state.
pub struct Machine {
    node: NodeId,
    rules: Rules,
    state: State,
    retained: Retained,
    index: Index,
    snapshots: Sequence,
    /// The offset of the last record that advanced the time.
    batch_start: u64,
    /// Records are lost that preceded the commands with a lower forced epoch than this. No snapshot
    /// needs it, because whoever writes one has joined with this epoch or a later one.
    salvaged_in: u64,
    /// The last id that was given before the first lost record. Later ones may differ from before.
    last_sure_id: Option<u64>,
    /// Set while the records after a placeholder may be ones that the state includes.
    rereading: Option<Rereading>,
    /// Set while a message is published that may exceed the limits of a session.
    is_admitted: bool,
    effects: Vec<Effect>,
}

/// What a snapshot holds, apart from what `saved.rs` adds. This is a stored format.
#[derive(Default, Serialize, Deserialize)]
struct State {
    /// The offset of the next record.
    offset: u64,
    now_ms: u64,
    /// The last id of a session or a message.
    last_id: u64,
    limits: Limits,
    nodes: BTreeMap<NodeId, Node>,
    sessions: BTreeMap<SessionId, Box<Session>>,
    groups: BTreeMap<Filter, Group>,
    store: Store,
    /// The published wills that may not have reached their queues.
    wills: BTreeSet<MessageId>,
    #[serde(skip)]
    will_progress: WillProgress,
    dropped: u64,
    /// The highest forced epoch of any batch.
    forced_epoch: u64,
    #[serde(skip)]
    disk: Disk,
    #[serde(skip)]
    quota: Quota,
    /// The end of the last record whose quota was taken early.
    #[serde(skip)]
    quotas_taken_below: u64,
    #[serde(skip)]
    allowance: Allowance,
}

/// What follows from the state.
#[derive(Default)]
struct Index {
    by_client_id: BTreeMap<String, SessionId>,
    by_connection: BTreeMap<(NodeId, ConnectionId), SessionId>,
    deadlines: BTreeSet<(u64, SessionId)>,
    filters: FilterTree,
    /// The subscriptions that change no state and deliver on another node. A publish skips them.
    remote_filters: FilterTree,
    subscriptions_added: u64,
    anonymous: u64,
    subscriptions: u64,
    entries: u64,
    /// The memory of the entries before [`Rules::V4`].
    entry_bytes: u64,
    /// The memory that they share, from those rules on.
    extra_bytes: u64,
    expendable_entries: u64,
    with_expendable: BTreeSet<SessionId>,
    /// The memory of the sessions and their subscriptions.
    bytes: u64,
}

impl Machine {
    /// The state of an empty log, as `node` sees it.
    #[must_use]
    pub fn new(node: NodeId) -> Machine {
        Machine {
            node,
            rules: Rules::V1,
            state: State::default(),
            retained: Retained::default(),
            index: Index::default(),
            snapshots: Sequence::default(),
            batch_start: 0,
            salvaged_in: 0,
            last_sure_id: None,
            rereading: None,
            is_admitted: false,
            effects: Vec::new(),
        }
    }

    /// Applies the next record.
    ///
    /// # Errors
    /// It is not the next one, or cannot be decoded. The state is then unchanged.
    pub fn apply(&mut self, record: Record, emit: &mut dyn FnMut(Effect)) -> Result<(), LogError> {
        if let Some(epoch) = record.salvage_epoch()
            && record.offset >= self.state.offset
        {
            // The snapshot of the records before a placeholder may be lost as well.
            self.state.offset = record.offset + 1;
            self.note_loss(epoch);
            return Ok(());
        }
        if record.offset != self.state.offset {
            return Err(LogError::Gap { expected: self.state.offset, found: record.offset });
        }
        if self.reread(&record)? {
            return Ok(());
        }
        let batch = record.batch()?;
        self.advance(&record);
        self.retained.expire(&mut self.state.store, self.state.now_ms);
        self.pass_deadlines(emit);
        let Some(batch) = batch else {
            self.is_admitted = record.is_admitted && self.keeps_admitted();
            self.publish(record.content, Some(Place::new(record.offset, 0)));
            self.is_admitted = false;
            self.give_way(emit);
            self.effects.drain(..).for_each(emit);
            return Ok(());
        };
        self.note_forced_epoch(batch.forced_epoch);
        let follows_loss = batch.forced_epoch < self.salvaged_in;
        for (command, number) in batch.commands.into_iter().zip(batch.first..) {
            if follows_loss && !self.admit_after_loss(batch.node, &command) {
                continue;
            }
            let place = Place::new(record.offset, (number - batch.first) as u32);
            let answer = self.execute(batch.node, number, command, place);
            self.pass_deadlines(emit);
            self.give_way(emit);
            if batch.node == self.node {
                emit(Effect::Answer(number, answer));
            }
        }
        Ok(())
    }

    /// Moves the offset and the time past a record.
    fn advance(&mut self, record: &Record) {
        self.state.offset += 1;
        if record.time_ms > self.state.now_ms {
            self.state.now_ms = record.time_ms;
            self.batch_start = record.offset;
            self.state.store.sections.begin_batch(record.offset);
        }
        self.state.store.sections.add_written(record.content.bytes());
    }

    /// Emits the effects so far, and those of each session that is due. An eviction can publish
    /// thousands of wills, whose deliveries must not pile up here.
    fn pass_deadlines(&mut self, emit: &mut dyn FnMut(Effect)) {
        loop {
            self.effects.drain(..).for_each(&mut *emit);
            match self.index.deadlines.first() {
                Some(&(at_ms, id)) if at_ms <= self.state.now_ms => self.pass_deadline(id),
                Some(_) | None => return,
            }
        }
    }

    fn execute(&mut self, node: NodeId, number: u64, command: Command, place: Place) -> Answer {
        let is_member = self.hear_from(node);
        match command {
            Command::Join { broker } => self.join(node, broker),
            // A loader cannot know who is a member, so this does not depend on it.
            Command::Snapshot { at, part } => {
                if self.snapshots.accepts(node, at, &part) && part.is_last {
                    self.effects.push(Effect::Snapshot(at));
                }
            }
            Command::DiscardWillOf(owner, connection) => self.discard_will((owner, connection)),
            _ if !is_member => return Answer::Fenced,
            Command::Tick => {}
            Command::Probe(suspect) => self.probe(suspect),
            Command::Evict(suspect) => self.evict_if_silent(suspect),
            Command::Ping(to) => self.ping(node, to, number),
            Command::Pong(to, ping) => self.note_pong(node, to, ping),
            Command::Configure(limits) => self.state.limits = limits,
            Command::UseDisk(bytes_max) => self.use_disk(bytes_max),
            Command::Connect(request) => {
                return self.connect((node, ConnectionId(number)), *request, None);
            }
            Command::Adopt(request, filters) => {
                return self.connect((node, ConnectionId(number)), *request, Some(filters));
            }
            Command::Session(connection, step) => {
                return match self.index.by_connection.get(&(node, connection)).copied() {
                    Some(id) => self.step(id, step, place),
                    None => Answer::Fenced,
                };
            }
            Command::WillForwarded(id) => self.forget_will(MessageId(id)),
            Command::WillReached(id, queue) => self.state.will_progress.reach(MessageId(id), queue),
            Command::RemoveOffline(wanted) => return self.remove_offline(&wanted),
            Command::RemoveSession(client_id) => return self.remove_session(&client_id),
            Command::RemoveRetained(filter) => return self.remove_retained(&filter),
            Command::Import(part) => return self.import(node, &part),
            Command::RevokeWill(will) => self.revoke_will(&will),
            // A salvage has lost the `UseDisk` that the other commands need.
            _ if !self.uses_disk() => return Answer::Invalid,
            Command::UseRules3 => self.rules = self.rules.max(Rules::V3),
            Command::SetQuota(quota) if self.has_quotas() => self.set_quota(quota, place.offset),
            Command::SetQuota(_) => return Answer::Invalid,
            Command::UseRules4 if self.has_quotas() => self.rules = self.rules.max(Rules::V4),
            Command::SetAllowance(bytes) if self.has_expendable_entries() => {
                self.state.allowance = bytes;
            }
            Command::UseRules4 | Command::SetAllowance(_) => return Answer::Invalid,
            Command::ReportLoss => self.note_reported_loss(),
            Command::Move(id, content) => self.move_message(id, &content, place),
            Command::Lose(id, at) => self.lose_message(id, at),
            Command::Pin(from) => self.pin(from),
            Command::Stage(id, content) => return self.stage(node, id, *content, place),
            Command::Unstage => drop(self.unstage(node)),
        }
        Answer::Done
    }

    /// Changes a session, and keeps its connection, deadline and size in the index.
    fn update<T>(&mut self, id: SessionId, change: impl FnOnce(&mut Session) -> T) -> T {
        let session = self.state.session(id);
        self.index.forget(id, session);
        let result = change(session);
        self.index.note(id, session);
        result
    }

    /// Tells the session's connection, if this node has it.
    fn notify(&mut self, id: SessionId, event: Event) {
        if let Some(connection) = self.state.sessions[&id].connection_at(self.node) {
            self.effects.push(Effect::Connection(connection, event));
        }
    }

    fn count_drop(&mut self) {
        self.state.dropped += 1;
        self.effects.push(Effect::Count(Count::Dropped));
    }
}

impl State {
    fn session(&mut self, id: SessionId) -> &mut Session {
        self.session_and_store(id).0
    }

    fn session_and_store(&mut self, id: SessionId) -> (&mut Session, &mut Store) {
        let session = self.sessions.get_mut(&id).expect("the index names only existing sessions");
        (session, &mut self.store)
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl Index {
    fn note_entry(&mut self, entry: &Entry) {
        self.entries += 1;
        self.entry_bytes += entry.bytes();
        self.expendable_entries += u64::from(entry.is_expendable);
    }

    fn forget_entry(&mut self, entry: &Entry) {
        self.entries -= 1;
        self.entry_bytes -= entry.bytes();
        self.expendable_entries -= u64::from(entry.is_expendable);
    }

    /// Call this after a backlog's entries have changed.
    fn note_backlog(&mut self, id: SessionId, backlog: &mut Backlog) {
        self.extra_bytes -= backlog.extra_bytes;
        backlog.extra_bytes = backlog.entries.extra_bytes();
        self.extra_bytes += backlog.extra_bytes;
        if backlog.expendable.messages > 0 {
            self.with_expendable.insert(id);
        } else {
            self.with_expendable.remove(&id);
        }
    }

    fn note(&mut self, id: SessionId, session: &Session) {
        if let Some(connection) = session.connection {
            self.by_connection.insert(connection, id);
        }
        if let Some(at_ms) = session.deadline_ms() {
            self.deadlines.insert((at_ms, id));
        }
        self.anonymous += u64::from(session.client_id.is_empty());
        self.bytes += session.own_bytes();
    }

    fn forget(&mut self, id: SessionId, session: &Session) {
        if let Some(connection) = &session.connection {
            self.by_connection.remove(connection);
        }
        if let Some(at_ms) = session.deadline_ms() {
            self.deadlines.remove(&(at_ms, id));
        }
        self.anonymous -= u64::from(session.client_id.is_empty());
        self.bytes -= session.own_bytes();
    }
}
