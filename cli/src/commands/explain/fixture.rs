//! Test fixture: a healthy queue on three brokers, led by broker 1, with builder methods that
//! introduce faults.

use bellwether_client::admin::{
    BrokerIncarnation, CommittedNote, Epoch, FollowerHealth, Incarnation, LiveBroker, Member,
    Offset, QueueCondition, QueueId, ReplicaDetail, ReplicaRole, StoreId,
};
use bellwether_client::stats::BrokerCondition;
use bellwether_client::{BrokerId, QueueClass, QueueName, QueueSummary};
use bellwether_coordinator::recovery::ReportedLog;
use bellwether_protocol::client::ReplicaEvidence;
use uuid::Uuid;

use super::facts::{Disk, Facts, ReplicaHost, ReplicaReport};

pub fn member(broker: u32) -> Member {
    Member { broker: BrokerId(broker), store: StoreId(Uuid::from_u128(u128::from(broker))) }
}

pub fn incarnation(broker: u32) -> BrokerIncarnation {
    BrokerIncarnation { broker: BrokerId(broker), incarnation: Incarnation(1) }
}

fn replica(broker: u32) -> ReplicaDetail {
    ReplicaDetail {
        member: member(broker),
        role: ReplicaRole::Follows,
        why: None,
        starved: false,
        last_epoch: Some(Epoch(4)),
        log_start: Offset(0),
        log_end: Offset(1_001),
        durable: Offset(1_001),
        high_watermark: Offset(1_001),
        heard_committed: Offset(1_001),
        enqueued: 1_000,
        counted: true,
        last_message_ms: Some(1_700_000_000_000),
        others: Vec::new(),
        epoch_start: Some(Offset(0)),
        enqueued_below: None,
    }
}

/// The evidence that a replica with this status sends.
fn evidence(copy: &ReplicaDetail) -> ReplicaEvidence {
    let epoch = copy.last_epoch.unwrap_or_default();
    let last = (epoch, copy.log_end);
    let mut log = ReportedLog::at(copy.member, last, last);
    if copy.epoch_start.is_some_and(|start| copy.high_watermark > start.plus(1)) {
        log.committed = (epoch, copy.high_watermark);
    }
    if !copy.counted || copy.high_watermark == copy.log_end {
        log.committed_messages = copy.enqueued;
    }
    if copy.is_unverified() {
        log.heard_committed = (epoch, copy.heard_committed);
    }
    log.is_verified = !copy.is_unverified();
    log.is_corrupt = copy.is_damaged() || copy.role == ReplicaRole::Fetches;
    let mut evidence = ReplicaEvidence::new(copy.is_unverified());
    evidence.log = Some(log);
    evidence
}

pub struct Fixture(pub Facts);

impl Fixture {
    pub fn healthy() -> Fixture {
        let ids = [1, 2, 3];
        let queue = QueueSummary {
            name: QueueName::new("orders").unwrap(),
            id: QueueId(Uuid::from_u128(7)),
            replicas: ids.map(BrokerId).to_vec(),
            in_sync: ids.map(BrokerId).to_vec(),
            min_isr: 2,
            leader: Some(BrokerId(1)),
            epoch: Epoch(4),
            class: QueueClass::Standard,
            single_active_consumer: false,
            limits: bellwether_client::QueueLimits::default(),
            dead_letters: bellwether_client::DeadLetters::default(),
            tainted: false,
            lifetime: bellwether_client::Lifetime::default(),
            policy: None,
            consumer_timeout_ms: None,
        };
        let condition = QueueCondition {
            queue,
            version: 9,
            fresh: true,
            leader: Some(incarnation(1)),
            isr: ids.map(member).to_vec(),
            replicas_wanted: 3,
            min_isr_wanted: 2,
            live: ids
                .map(|id| LiveBroker { life: incarnation(id), address: format!("h:{id}") })
                .to_vec(),
            resigned: None,
            committed: None,
            taint: None,
            drained: Vec::new(),
        };
        let hosts = ids
            .map(|id| ReplicaHost {
                broker: BrokerId(id),
                report: ReplicaReport::Replica(replica(id)),
                evidence: None,
            })
            .to_vec();
        let mut given =
            Fixture(Facts { condition, hosts, disk: Disk::Normal, brokers: Default::default() });
        given.replica(1).role = ReplicaRole::Serves;
        let healthy = |id| FollowerHealth {
            member: member(id),
            in_sync: true,
            gone: false,
            durable: Some(Offset(1_001)),
        };
        given.replica(1).others = [2, 3].map(healthy).to_vec();
        given
    }

    /// The facts, with the evidence that matches each replica's status.
    pub fn facts(&self) -> Facts {
        let mut facts = self.0.clone();
        for host in &mut facts.hosts {
            host.evidence = host.replica().map(evidence);
        }
        facts
    }

    pub fn replica(&mut self, broker: u32) -> &mut ReplicaDetail {
        let holder = self.0.hosts.iter_mut().find(|holder| holder.broker.0 == broker).unwrap();
        match &mut holder.report {
            ReplicaReport::Replica(replica) => replica,
            other => panic!("broker {broker} has no replica: {other:?}"),
        }
    }

    pub fn reports(mut self, broker: u32, report: ReplicaReport) -> Fixture {
        let holder = self.0.hosts.iter_mut().find(|holder| holder.broker.0 == broker).unwrap();
        holder.report = report;
        self
    }

    pub fn in_sync(mut self, brokers: &[u32]) -> Fixture {
        self.0.condition.isr = brokers.iter().map(|id| member(*id)).collect();
        self.0.condition.queue.in_sync = brokers.iter().copied().map(BrokerId).collect();
        self
    }

    /// Gives `broker` a rack or a degradation.
    pub fn registers(mut self, broker: u32, change: impl FnOnce(&mut BrokerCondition)) -> Fixture {
        let mut condition = BrokerCondition::default();
        change(&mut condition);
        self.0.brokers.registered.brokers.push((BrokerId(broker), condition));
        self
    }

    /// Takes `broker` offline.
    pub fn down(mut self, broker: u32) -> Fixture {
        self.0.condition.live.retain(|live| live.life.broker.0 != broker);
        for holder in &mut self.0.hosts {
            if let ReplicaReport::Replica(replica) = &mut holder.report {
                for other in &mut replica.others {
                    other.gone |= other.member.broker.0 == broker;
                }
            }
        }
        self.reports(broker, ReplicaReport::Down)
    }

    pub fn role(mut self, broker: u32, role: ReplicaRole) -> Fixture {
        self.replica(broker).role = role;
        self
    }

    pub fn stopped(mut self, broker: u32, why: &str) -> Fixture {
        self.replica(broker).role = ReplicaRole::Stopped;
        self.replica(broker).why = Some(why.to_owned());
        self
    }

    /// Replaces the disk of `broker` with an empty one.
    pub fn emptied(mut self, broker: u32) -> Fixture {
        let store = StoreId(Uuid::from_u128(99));
        let replica = self.replica(broker);
        replica.member.store = store;
        replica.role = ReplicaRole::Waits;
        replica.last_epoch = None;
        replica.log_end = Offset(0);
        replica.high_watermark = Offset(0);
        replica.heard_committed = Offset(0);
        replica.enqueued = 0;
        self
    }

    /// Makes the log of `broker` end after `messages` messages.
    pub fn holds(mut self, broker: u32, messages: u64) -> Fixture {
        let replica = self.replica(broker);
        replica.log_end = Offset(messages + 1);
        replica.high_watermark = Offset(messages + 1);
        replica.heard_committed = Offset(messages + 1);
        replica.enqueued = messages;
        self
    }

    pub fn with_commit_note(mut self, messages: u64) -> Fixture {
        self.0.condition.committed = Some(CommittedNote {
            end: Offset(messages + 1),
            enqueued: messages,
            settled: 0,
            at_ms: 1_700_000_060_000,
            term: Some((Epoch(4), Offset(0))),
        });
        self
    }
}
