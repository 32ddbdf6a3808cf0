//! A cluster of replica state machines with instant disks, connections and coordinator.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{Committed, QueueState};
use bellwether_log::EpochHistory;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Incarnation, Offset, StoreId};
use bellwether_protocol::peer::Position;
use bellwether_replication::{
    Admit, CasOutcome, Effect, Event, ForceRequest, Identity, LogContents, LogState, Membership,
    Replica, Timing,
};
use uuid::Uuid;

use crate::fixture::{member, queue};

const TICK: Duration = Duration::from_millis(250);
/// Longer than the lag limit and the wait of a forced election.
const TICKS_TO_SETTLE: u32 = 12;

/// Each record's epoch, and its message unless it is an epoch start or a consumer record.
pub type Log = Vec<(Epoch, Option<u64>)>;

pub fn messages(log: &[(Epoch, Option<u64>)]) -> BTreeSet<u64> {
    log.iter().filter_map(|(_, message)| *message).collect()
}

pub struct Node {
    pub replica: Replica,
    pub log: Log,
    pub life: BrokerIncarnation,
    /// The followers that it streams to.
    streams: BTreeSet<u32>,
    /// The offsets of the messages that it has appended as leader, and not yet confirmed.
    unconfirmed: BTreeMap<Offset, u64>,
}

/// Something that a broker did.
pub enum Step {
    Effect(Effect),
    Position(Position),
    Record(Offset, (Epoch, Option<u64>)),
    /// A leader appends a client's message.
    Append(Offset, u64),
    /// A leader tells a client whether its message is committed.
    Answer {
        message: u64,
        is_confirm: bool,
    },
    /// The coordinator has answered a write with the new version, or refused it.
    Written(Option<Version>),
}

pub struct Cluster {
    pub state: QueueState,
    /// The running brokers.
    pub nodes: BTreeMap<u32, Node>,
    /// The messages in set-aside files.
    pub set_aside: BTreeSet<u64>,
    /// The brokers that reach neither their peers nor the coordinator, but keep their sessions.
    pub isolated: BTreeSet<u32>,
    /// Recorded only if it is set.
    pub steps: Option<Vec<(u32, Step)>>,
    /// Whether the coordinator answers no write for now.
    pub holds_writes: bool,
    /// The writes that have not reached the coordinator.
    held_writes: Vec<(u32, Version, QueueState)>,
    version: Version,
    now: Instant,
    /// That of the brokers that start next.
    pub incarnation: Incarnation,
    stores: u128,
    inbox: VecDeque<(u32, Event)>,
}

impl Cluster {
    pub fn new(state: QueueState, incarnation: Incarnation) -> Cluster {
        Cluster {
            state,
            nodes: BTreeMap::new(),
            set_aside: BTreeSet::new(),
            isolated: BTreeSet::new(),
            steps: None,
            holds_writes: false,
            held_writes: Vec::new(),
            version: Version(0),
            now: Instant::now(),
            incarnation,
            stores: 100,
            inbox: VecDeque::new(),
        }
    }

    /// Starts a broker whose checkpoint knows `high_watermark`. Its log is corrupt if there is none.
    pub fn start(&mut self, broker: u32, log: Option<Log>, high_watermark: Offset) {
        if log.is_none() {
            self.lose_log(broker);
        }
        let log = log.unwrap_or_default();
        let end = Offset(log.len() as u64);
        let high_watermark = high_watermark.min(end);
        let facts =
            LogState { epochs: epochs(&log), start: Offset(0), end, durable: end, high_watermark };
        let identity = Identity { queue: queue(), member: member(broker), started: self.now };
        let mut replica = Replica::new(identity, Timing::default(), facts).unverified();
        replica.set_membership(&Membership { is_majority_live: true, ..Membership::default() });
        let life = BrokerIncarnation { broker: BrokerId(broker), incarnation: self.incarnation };
        let (streams, unconfirmed) = Default::default();
        self.nodes.insert(broker, Node { replica, log, life, streams, unconfirmed });
        self.inbox.push_back((broker, Event::Connected(true)));
        self.send(broker, Event::Incarnation(Some(life)));
    }

    /// Delivers `event`, and everything that follows from it at once.
    pub fn send(&mut self, broker: u32, event: Event) {
        self.inbox.push_back((broker, event));
        while let Some((broker, event)) = self.inbox.pop_front() {
            self.step(broker, event);
        }
    }

    /// Lets `time` pass, and then every short timeout.
    pub fn settle(&mut self, time: Duration) {
        self.now += time;
        for _ in 0..TICKS_TO_SETTLE {
            self.now += TICK;
            for broker in Vec::from_iter(self.nodes.keys().copied()) {
                self.stream_from(broker);
                self.send(broker, Event::Tick);
            }
        }
    }

    /// The running broker that the state names as leader.
    pub fn leader(&self) -> Option<&Node> {
        self.nodes.values().find(|node| Some(node.life) == self.state.leader)
    }

    pub fn is_serving(&self) -> bool {
        self.leader().is_some_and(|leader| leader.replica.serving_epoch().is_some())
    }

    pub fn publish(&mut self, message: u64) {
        self.write(Some(message));
    }

    /// Lets the leader append a message, or else a consumer record.
    pub fn write(&mut self, message: Option<u64>) {
        let broker = self.state.leader.expect("the queue has a leader").broker.0;
        self.append(broker, (self.state.epoch, message));
        self.settle(Duration::ZERO);
    }

    /// The leader's commit position, as its shard would report it.
    pub fn committed(&self) -> Committed {
        let leader = self.leader().expect("the queue has a leader");
        let end = leader.replica.log().high_watermark;
        let enqueued = messages(&leader.log[..end.0 as usize]).len() as u64;
        Committed { end, enqueued, settled: 0, at_ms: 0, term: None, content: None }
    }

    /// Orders `broker` to lead, as `recover --force` does.
    pub fn force(&mut self, broker: u32) {
        let replica = &self.nodes[&broker].replica;
        let mut given_up = self.state.isr.clone();
        given_up.retain(|member| *member != replica.member());
        let others = given_up.iter().map(|member| member.broker.0).filter(|other| *other != broker);
        let must_reply = others.filter_map(|other| Some(self.nodes.get(&other)?.life)).collect();
        let request = ForceRequest {
            version: self.version,
            last_epoch: replica.log().epochs.last().unwrap_or_default(),
            log_end: replica.log().end,
            given_up,
            must_reply,
            lost: 0,
            maybe_more_lost: true,
        };
        self.send(broker, Event::ForceLeader(request));
        self.settle(Duration::ZERO);
    }

    fn node(&mut self, broker: u32) -> &mut Node {
        self.nodes.get_mut(&broker).expect("the broker runs")
    }

    fn step(&mut self, broker: u32, event: Event) {
        let Some(Node { replica, log, .. }) = self.nodes.get_mut(&broker) else { return };
        let last_message = log.iter().rposition(|(_, message)| message.is_some());
        let committed = log.iter().take(replica.log().high_watermark.0 as usize);
        replica.set_contents(LogContents {
            end: Offset(log.len() as u64),
            content_end: Offset(last_message.map_or(0, |at| at as u64 + 1)),
            messages: messages(log).len() as u64,
            committed_messages: committed.filter(|(_, message)| message.is_some()).count() as u64,
        });
        if let Some(from) = replica.lossy_truncation(&event) {
            self.set_aside.extend(messages(&log[from.0 as usize..]));
        }
        let mut effects = Vec::new();
        replica.step(self.now, event, &mut effects);
        for effect in effects {
            self.perform(broker, effect);
        }
    }

    fn perform(&mut self, broker: u32, effect: Effect) {
        self.record(broker, || Step::Effect(effect.clone()));
        match effect {
            Effect::Cas { version, state }
                if self.holds_writes || self.isolated.contains(&broker) =>
            {
                self.held_writes.push((broker, version, state));
            }
            Effect::HighWatermark { end } => self.answer_clients(broker, end, true),
            Effect::ReadState => self.read_state(broker),
            Effect::Cas { version, state } => self.cas(broker, version, state),
            Effect::RequestPositions { brokers } => self.ask_positions(broker, &brokers),
            Effect::AppendEpochStart { epoch } => self.append(broker, (epoch, None)),
            Effect::Truncate { to } => self.node(broker).log.truncate(to.0 as usize),
            Effect::Superseded { from, .. } => {
                let log = std::mem::take(&mut self.node(broker).log);
                self.set_aside.extend(messages(&log[from.0 as usize..]));
                self.lose_log(broker);
            }
            Effect::FetchSnapshot { leader, .. } => self.install_snapshot(broker, leader),
            Effect::Stream { to, .. } => _ = self.node(broker).streams.insert(to.broker.0),
            Effect::StopStream { to } => _ = self.node(broker).streams.remove(&to.broker.0),
            Effect::StopLeading { .. } => {
                self.node(broker).streams.clear();
                self.answer_clients(broker, Offset(u64::MAX), false);
            }
            other => {
                let frame = frame_of(self.nodes[&broker].life, &other);
                let to_live = frame.filter(|(to, _)| {
                    self.nodes.get(&to.broker.0).is_some_and(|node| node.life == *to)
                        && self.are_connected(broker, to.broker.0)
                });
                self.inbox.extend(to_live.map(|(to, event)| (to.broker.0, event)));
            }
        }
    }

    fn answer_clients(&mut self, broker: u32, end: Offset, is_confirm: bool) {
        let later = self.node(broker).unconfirmed.split_off(&end);
        for message in std::mem::replace(&mut self.node(broker).unconfirmed, later).into_values() {
            self.record(broker, || Step::Answer { message, is_confirm });
        }
    }

    /// Lets the held writes reach the coordinator, in their order.
    pub fn release_writes(&mut self) {
        self.holds_writes = false;
        for (broker, version, state) in std::mem::take(&mut self.held_writes) {
            self.cas(broker, version, state);
        }
    }

    fn record(&mut self, broker: u32, step: impl FnOnce() -> Step) {
        if let Some(steps) = &mut self.steps {
            steps.push((broker, step()));
        }
    }

    fn are_connected(&self, one: u32, other: u32) -> bool {
        !self.isolated.contains(&one) && !self.isolated.contains(&other)
    }

    pub fn read_state(&mut self, broker: u32) {
        if self.isolated.contains(&broker) {
            return;
        }
        let state = Event::State { state: self.state.clone(), version: self.version, synced: true };
        self.inbox.push_back((broker, state));
        if let Some(incarnation) = self.state.leader.filter(|_| self.leader().is_none()) {
            self.inbox.push_back((broker, Event::SessionExpired { incarnation }));
        }
    }

    fn cas(&mut self, broker: u32, version: Version, state: QueueState) {
        let mut outcome = CasOutcome::Refused;
        if version == self.version {
            self.state = state.clone();
            self.version.0 += 1;
            outcome = CasOutcome::Done { version: self.version };
        }
        let written = (outcome != CasOutcome::Refused).then_some(self.version);
        self.record(broker, || Step::Written(written));
        self.inbox.push_back((broker, Event::Cas { version, state, outcome }));
        for watcher in Vec::from_iter(self.nodes.keys().copied()) {
            self.read_state(watcher);
        }
    }

    fn ask_positions(&mut self, asker: u32, brokers: &[BrokerId]) {
        for BrokerId(broker) in brokers.iter().copied() {
            let Some(node) = self.nodes.get(&broker).filter(|_| self.are_connected(asker, broker))
            else {
                continue;
            };
            let answer = match node.replica.position() {
                Ok(position) => Event::Position { from: node.life, position },
                Err(without) => Event::NoPosition { from: node.life, without },
            };
            if let Event::Position { position, .. } = answer {
                self.record(broker, || Step::Position(position));
            }
            self.inbox.push_back((asker, answer));
        }
    }

    pub fn append(&mut self, broker: u32, record: (Epoch, Option<u64>)) {
        let now = self.now;
        let node = self.node(broker);
        node.log.push(record);
        let end = Offset(node.log.len() as u64);
        node.replica.record_appended(now, end);
        let offset = Offset(end.0 - 1);
        node.unconfirmed.extend(record.1.map(|message| (offset, message)));
        self.record(broker, || match record.1 {
            Some(message) => Step::Append(offset, message),
            None => Step::Record(offset, record),
        });
        self.inbox.push_back((broker, Event::LocalDurable { end }));
    }

    fn lose_log(&mut self, broker: u32) {
        self.stores += 1;
        let store = StoreId(Uuid::from_u128(self.stores));
        self.inbox.push_front((broker, Event::LogLost { store, why: "unusable".to_owned() }));
    }

    fn install_snapshot(&mut self, broker: u32, from: BrokerIncarnation) {
        let Some(leader) = self.leader().filter(|leader| leader.life == from) else { return };
        let at = leader.replica.log().high_watermark;
        let log = leader.log[..at.0 as usize].to_vec();
        let epochs = epochs(&log).starts().to_vec();
        self.node(broker).log = log;
        self.inbox.push_front((broker, Event::SnapshotInstalled { at, epochs }));
    }

    fn stream_from(&mut self, leader: u32) {
        let Node { replica, log, life: from, streams, .. } = &self.nodes[&leader];
        let Some(epoch) = replica.leader_epoch() else { return };
        let high_watermark = replica.log().high_watermark;
        let from = *from;
        let log = log.clone();
        let end = Offset(log.len() as u64);
        for broker in streams.clone() {
            if !self.are_connected(leader, broker) {
                continue;
            }
            let Some(node) = self.nodes.get_mut(&broker) else { continue };
            let Admit::From(base) = node.replica.admit(self.now, from, epoch, Offset(0)) else {
                continue;
            };
            for (offset, record) in (base.0..).map(Offset).zip(&log[base.0 as usize..]) {
                if let Some(steps) = &mut self.steps {
                    steps.push((broker, Step::Record(offset, *record)));
                }
                node.log.push(*record);
                node.replica.record_replicated(&[(record.0, offset)], offset.plus(1));
            }
            self.inbox.push_back((broker, Event::Committed { from, epoch, high_watermark }));
            self.inbox.push_back((broker, Event::LocalDurable { end }));
        }
    }
}

/// The receiver and the event of an effect that sends a frame.
fn frame_of(from: BrokerIncarnation, effect: &Effect) -> Option<(BrokerIncarnation, Event)> {
    Some(match *effect {
        Effect::Subscribe { leader, subscription } => {
            (leader, Event::Subscribe { from, subscription })
        }
        Effect::Unsubscribe { leader, epoch } => (leader, Event::Unsubscribe { from, epoch }),
        Effect::ReportDurable { leader, epoch, end } => {
            (leader, Event::Durable { from, epoch, end })
        }
        Effect::SendEpochEnd { to, epoch, last_epoch, end, number } => {
            (to, Event::EpochEnd { from, epoch, last_epoch, end, number })
        }
        Effect::SendNotLeading { to, epoch, seen } => (to, Event::NotLeading { from, epoch, seen }),
        Effect::SendSnapshotNeeded { to, epoch } => (to, Event::SnapshotNeeded { from, epoch }),
        _ => return None,
    })
}

fn epochs(log: &Log) -> EpochHistory {
    let mut history = EpochHistory::default();
    for (offset, (epoch, _)) in (0..).map(Offset).zip(log) {
        history.append(*epoch, offset);
    }
    history
}
