//! The test fixture: one replica state machine, with helpers to feed it events and inspect its
//! effects. Tests name each fixture after its broker id: `one`, `two` or `three`.

#![allow(dead_code, reason = "each test uses only some of the helpers")]

use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::racks::Racks;
use bellwether_coordinator::records::{QueueState, UnknownFields};
use bellwether_log::EpochHistory;
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, Epoch, Incarnation, Member, Offset, QueueId, StoreId,
};
use bellwether_protocol::peer::{NoPosition, Position, Subscription};
use bellwether_replication::{
    Admit, CasOutcome, Effect, Event, Guard, Identity, LogContents, LogState, Membership, Replica,
    Timing,
};
use uuid::Uuid;

pub fn incarnation(broker: u32) -> BrokerIncarnation {
    BrokerIncarnation {
        broker: BrokerId(broker),
        incarnation: Incarnation(u64::from(broker) * 100),
    }
}

pub fn next_incarnation(broker: u32) -> BrokerIncarnation {
    BrokerIncarnation {
        broker: BrokerId(broker),
        incarnation: Incarnation(u64::from(broker) * 100 + 1),
    }
}

pub fn member(broker: u32) -> Member {
    Member { broker: BrokerId(broker), store: StoreId(Uuid::from_u128(u128::from(broker))) }
}

pub fn queue() -> QueueId {
    QueueId(Uuid::from_u128(7))
}

pub fn version(version: i32) -> Version {
    Version(version)
}

pub fn brokers(isr: &[Member]) -> Vec<u32> {
    isr.iter().map(|member| member.broker.0).collect()
}

pub fn state(epoch: u64, leader: Option<u32>, isr: &[u32]) -> QueueState {
    QueueState {
        epoch: Epoch(epoch),
        leader: leader.map(incarnation),
        isr: isr.iter().map(|broker| member(*broker)).collect(),
        min_isr: 2,
        replicas: [1, 2, 3].map(BrokerId).to_vec(),
        given_up: Vec::new(),
        history: Default::default(),
        unknown: UnknownFields::new(),
    }
}

pub type Cas = (Version, QueueState);

/// One replica and the effects that it has emitted.
pub struct Fixture {
    replica: Replica,
    me: Member,
    now: Instant,
    effects: Vec<Effect>,
    end: Offset,
}

impl Fixture {
    fn replica(broker: u32, store: u128, log: LogState) -> Fixture {
        Fixture::started(broker, store, log, Duration::from_secs(100))
    }

    /// A replica whose process started `ago` before now.
    fn started(broker: u32, store: u128, log: LogState, ago: Duration) -> Fixture {
        let now = Instant::now() + Duration::from_secs(1000);
        let me = Member { broker: BrokerId(broker), store: StoreId(Uuid::from_u128(store)) };
        let identity =
            Identity { queue: QueueId(Uuid::from_u128(7)), member: me, started: now - ago };
        let end = log.end;
        let replica = Replica::new(identity, Timing::default(), log);
        let mut fixture = Fixture { replica, me, now, effects: Vec::new(), end };
        fixture.handle(Event::Connected(true));
        fixture.handle(Event::Incarnation(Some(incarnation(broker))));
        fixture
    }

    /// Broker 1, named as the leader of epoch 1, with nothing durable yet.
    pub fn fresh_leader() -> Fixture {
        Fixture::fresh_leader_with_isr(&[1, 2, 3])
    }

    pub fn fresh_leader_with_isr(isr: &[u32]) -> Fixture {
        let mut fixture = Fixture::replica(1, 1, LogState::default());
        fixture.reads_state(state(1, Some(1), isr), 0);
        fixture
    }

    /// Broker 1, whose process has just started and has not read the state yet.
    pub fn just_started() -> Fixture {
        Fixture::started(1, 1, LogState::default(), Duration::ZERO)
    }

    pub fn leader_of_three() -> Fixture {
        Fixture::leader_with_isr(&[1, 2, 3])
    }

    /// Broker 1, serving in epoch 1 with an epoch start that is committed.
    pub fn leader_with_isr(isr: &[u32]) -> Fixture {
        let mut fixture = Fixture::replica(1, 1, LogState::default());
        fixture.reads_state(state(1, Some(1), isr), 0);
        let others: Vec<u32> = isr.iter().copied().filter(|broker| *broker != 1).collect();
        fixture.replicate_epoch_start(Epoch(1), &others);
        assert_eq!(fixture.serves(), Some(Epoch(1)));
        fixture.take_effects();
        fixture
    }

    /// Makes the epoch start record durable on the leader and on `followers`.
    pub fn replicate_epoch_start(&mut self, epoch: Epoch, followers: &[u32]) {
        self.durable_here();
        let last = self.replica.log().epochs.starts().iter().rev().nth(1).map(|(epoch, _)| epoch.0);
        let before = self.end.0 - 1;
        for follower in followers {
            self.follower_joins_epoch(*follower, epoch, last, before);
            self.handle(Event::Durable { from: incarnation(*follower), epoch, end: self.end });
        }
    }

    pub fn follower_of_three(broker: u32) -> Fixture {
        Fixture::follower(broker, &[1, 2, 3])
    }

    /// A follower of broker 1 in epoch 1. Their logs agree on one committed record.
    pub fn follower(broker: u32, isr: &[u32]) -> Fixture {
        Fixture::follower_with_store(broker, u128::from(broker), isr)
    }

    pub fn follower_with_store(broker: u32, store: u128, isr: &[u32]) -> Fixture {
        let mut fixture = Fixture::replica(broker, store, LogState::default());
        fixture.reads_state(state(1, Some(1), isr), 0);
        fixture.epoch_ends(1, 1, None, 0);
        fixture.streamed(1, 1);
        fixture.handle(Event::LocalDurable { end: Offset(1) });
        fixture.receives_commit(1, 1, 1);
        fixture.take_effects();
        fixture
    }

    /// Restarts the replica with the given log.
    pub fn restart_with_log(&mut self, epochs: &[(u64, u64)], end: u64, high_watermark: u64) {
        let starts = epochs.iter().map(|(epoch, start)| (Epoch(*epoch), Offset(*start))).collect();
        let log = LogState {
            epochs: EpochHistory::new(starts).expect("the epochs ascend"),
            start: Offset(0),
            end: Offset(end),
            durable: Offset(end),
            high_watermark: Offset(high_watermark),
        };
        *self = Fixture::replica(self.me.broker.0, self.me.store.0.as_u128(), log);
    }

    /// A replica after a restart, whose log is unverified and has no known high watermark.
    pub fn restarted(broker: u32, epochs: &[(u64, u64)], end: u64) -> Fixture {
        let mut fixture = Fixture::replica(broker, u128::from(broker), LogState::default());
        fixture.restart_with_log(epochs, end, 0);
        fixture.replica = fixture.replica.unverified();
        fixture
    }

    pub fn set_membership(&mut self, membership: &Membership) {
        self.replica.set_membership(membership);
        self.handle(Event::Tick);
    }

    /// The log has `messages` messages, and its other records are settles.
    pub fn holds_messages(&mut self, messages: u64) {
        let end = self.end;
        let contents = LogContents { end, content_end: end, messages, committed_messages: 0 };
        self.replica.set_contents(contents);
    }

    /// Compaction has removed every record below `start`.
    pub fn log_starts(&mut self, start: u64) {
        self.replica.set_log_start(Offset(start));
    }

    /// The leader of `epoch` answers the last subscription.
    pub fn epoch_ends(&mut self, leader: u32, epoch: u64, last_epoch: Option<u64>, end: u64) {
        let asked = self.subscription().expect("the replica has subscribed");
        self.handle(Event::EpochEnd {
            from: incarnation(leader),
            epoch: Epoch(epoch),
            last_epoch: last_epoch.map(Epoch),
            end: Offset(end),
            number: asked.number,
        });
    }

    /// The leader streamed `count` records of `epoch`.
    pub fn streamed(&mut self, epoch: u64, count: u64) {
        let base = self.end;
        self.end = base.plus(count);
        let leader = incarnation(1);
        assert_eq!(self.admits(leader, epoch, base.0), Admit::From(base));
        self.replica.record_replicated(&[(Epoch(epoch), base)], self.end);
    }

    /// Whether the replica admits a batch at `base` that `from` streams in `epoch`.
    pub fn admits(&mut self, from: BrokerIncarnation, epoch: u64, base: u64) -> Admit {
        self.replica.admit(self.now, from, Epoch(epoch), Offset(base))
    }

    /// Broker `from` announces the high watermark `end` in `epoch`.
    pub fn receives_commit(&mut self, from: u32, epoch: u64, end: u64) {
        let (from, epoch, high_watermark) = (incarnation(from), Epoch(epoch), Offset(end));
        self.handle(Event::Committed { from, epoch, high_watermark });
    }

    /// Records that the connection to the old leader kept granting the lease until `at`.
    pub fn granted_lease_at(&mut self, at: Instant) {
        self.replica.record_lease_grant(at);
    }

    /// Sets the wall clock, which is used for timestamps in the election history.
    pub fn set_wall_clock(&mut self, unix_ms: u64) {
        self.replica.set_wall_clock(unix_ms);
    }

    /// Marks exactly these brokers as having a stalled, recovering or full disk.
    pub fn set_unready(&mut self, brokers: &[u32]) {
        let brokers: Vec<BrokerId> = brokers.iter().copied().map(BrokerId).collect();
        self.replica.set_unready_brokers(&brokers);
    }

    /// Turns the rack floor on, with one letter per broker as its rack, or `?` if that is unknown.
    /// Without letters, lifts it.
    pub fn set_rack_floor(&mut self, letters: &str) {
        let rack = |at: usize| letters.get(at..=at).filter(|letter| *letter != "?");
        let racks = Racks::from_iter((1..).map(BrokerId).zip((0..letters.len()).map(rack)));
        self.replica.set_rack_floor((!letters.is_empty()).then_some(&racks));
        self.handle(Event::Tick);
    }

    /// Marks exactly these brokers as slow.
    pub fn set_slow(&mut self, brokers: &[u32]) {
        let brokers: Vec<BrokerId> = brokers.iter().copied().map(BrokerId).collect();
        self.replica.set_slow_brokers(&brokers);
        self.handle(Event::Tick);
    }

    /// Tells the replica that `queues` queues lose `leader` at once.
    pub fn set_election_stagger(&mut self, leader: u32, queues: usize) {
        self.replica.set_election_stagger(incarnation(leader), queues);
    }

    pub fn handle(&mut self, event: Event) {
        let from = self.effects.len();
        self.replica.step(self.now, event, &mut self.effects);
        let starts =
            self.effects[from..].iter().any(|e| matches!(e, Effect::AppendEpochStart { .. }));
        if starts {
            self.end = self.end.plus(1);
            let end = self.end;
            self.replica.step(self.now, Event::Appended { end }, &mut self.effects);
        }
    }

    pub fn reads_state(&mut self, state: QueueState, version: i32) {
        self.handle(Event::State { state, version: Version(version), synced: true });
    }

    pub fn appends(&mut self, count: u64) {
        self.end = self.end.plus(count);
        self.handle(Event::Appended { end: self.end });
    }

    pub fn durable_here(&mut self) {
        self.handle(Event::LocalDurable { end: self.end });
    }

    pub fn durable_at(&mut self, broker: u32, end: u64) {
        let epoch = self.replica.log().epochs.last().expect("a leader has begun its epoch");
        self.handle(Event::Durable { from: incarnation(broker), epoch, end: Offset(end) });
    }

    pub fn follower_joins(&mut self, broker: u32, last_epoch: Option<u64>, log_end: u64) {
        self.follower_joins_epoch(broker, Epoch(1), last_epoch, log_end);
    }

    pub fn follower_joins_epoch(
        &mut self,
        broker: u32,
        epoch: Epoch,
        last_epoch: Option<u64>,
        log_end: u64,
    ) {
        self.follower_subscribes(incarnation(broker), epoch, last_epoch, log_end);
    }

    pub fn follower_subscribes(
        &mut self,
        from: BrokerIncarnation,
        epoch: Epoch,
        last_epoch: Option<u64>,
        log_end: u64,
    ) {
        let broker = from.broker.0;
        let subscription = Subscription {
            queue: QueueId(Uuid::from_u128(7)),
            epoch,
            member: member(broker),
            last_epoch: last_epoch.map(Epoch),
            log_end: Offset(log_end),
            number: 1,
            rank: None,
            evidence: None,
        };
        self.handle(Event::Subscribe { from, subscription });
    }

    /// The `others` report the same log end as this replica.
    pub fn positions_agree(&mut self, others: &[u32]) {
        let end = self.replica.log().end.0;
        for other in others {
            self.position_of(*other, 1, end);
        }
    }

    pub fn position_of(&mut self, broker: u32, last_epoch: u64, end: u64) {
        let position = Position {
            queue: QueueId(Uuid::from_u128(7)),
            member: member(broker),
            seen: Epoch(1),
            last_epoch: Epoch(last_epoch),
            log_end: Offset(end),
            rank: None,
            evidence: None,
        };
        self.handle(Event::Position { from: incarnation(broker), position });
    }

    /// Broker `from` replies that `member`, which is starting or stopped, has no log position.
    pub fn receives_no_position(&mut self, from: BrokerIncarnation, member: Member, stopped: bool) {
        let without = NoPosition { queue: queue(), member, stopped };
        self.handle(Event::NoPosition { from, without });
    }

    /// Whether the replica leads although another broker is preferred.
    pub fn is_non_preferred_leader(&self) -> bool {
        self.replica.is_non_preferred_leader()
    }

    /// Whether no other ISR member is available to take over.
    pub fn is_last_replica(&self) -> bool {
        self.replica.is_last_replica(self.now)
    }

    /// The replica's reply to a position request.
    pub fn position(&self) -> Result<Position, NoPosition> {
        self.replica.position()
    }

    /// Advances the clock in ticks of 10 ms, as the I/O layer does.
    pub fn advance(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.now += Duration::from_millis(10);
            self.handle(Event::Tick);
        }
    }

    /// Advances the clock without sending ticks.
    pub fn advance_without_ticks(&mut self, time: Duration) {
        self.now += time;
    }

    pub fn cas_completes(&mut self, cas: &Cas, outcome: CasOutcome) {
        self.take_effects();
        self.handle(Event::Cas { version: cas.0, state: cas.1.clone(), outcome });
    }

    /// The last CAS that the replica sent since the effects were last cleared.
    pub fn cas(&self) -> Option<Cas> {
        self.effects.iter().rev().find_map(|effect| match effect {
            Effect::Cas { version, state } => Some((*version, state.clone())),
            _ => None,
        })
    }

    pub fn subscription(&self) -> Option<Subscription> {
        self.effects.iter().rev().find_map(|effect| match effect {
            Effect::Subscribe { subscription, .. } => Some(*subscription),
            _ => None,
        })
    }

    pub fn deliver_from(&self) -> Option<Instant> {
        self.effects.iter().rev().find_map(|effect| match effect {
            Effect::Serve { deliver_from, .. } => Some(*deliver_from),
            _ => None,
        })
    }

    /// The state machine, for queries that have no shorthand here.
    pub fn machine(&self) -> &Replica {
        &self.replica
    }

    pub fn machine_mut(&mut self) -> &mut Replica {
        &mut self.replica
    }

    pub fn effects(&self) -> &[Effect] {
        &self.effects
    }

    pub fn take_effects(&mut self) {
        self.effects.clear();
    }

    pub fn now(&self) -> Instant {
        self.now
    }

    pub fn high_watermark(&self) -> Offset {
        self.replica.log().high_watermark
    }

    pub fn leads(&self) -> Option<Epoch> {
        self.replica.leader_epoch()
    }

    pub fn serves(&self) -> Option<Epoch> {
        self.replica.serving_epoch()
    }

    pub fn follows(&self) -> Option<(BrokerIncarnation, Epoch)> {
        self.replica.followed_leader()
    }

    /// How often `guard` triggered since the last call.
    pub fn guard_count(&mut self, guard: Guard) -> u64 {
        self.replica.take_guards().times(guard)
    }

    pub fn stopped(&self) -> Option<&str> {
        self.replica.stop_reason()
    }

    pub fn wants_ticks(&self) -> bool {
        self.replica.wants_ticks() || self.replica.wants_slow_ticks()
    }

    pub fn lacks_min_isr(&self) -> bool {
        self.replica.lacks_min_isr(self.now)
    }

    pub fn lease_members(&self) -> Option<Vec<BrokerIncarnation>> {
        self.replica.lease_members()
    }
}
