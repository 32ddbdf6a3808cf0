//! Every small recovery: up to three replicas, each whole, short, corrupt or absent, with every
//! `min_isr` and start order, after a crash or an orderly shutdown (G21, G22, G23 and G25).
//!
//! The checks compare message numbers, and share no code with the recovery rule.

mod complete;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Incarnation, Offset};
use bellwether_replication::Event;

use crate::cluster::{Cluster, Log, messages};
use crate::fixture::state;

const REPLACE_AFTER: Duration = Duration::from_mins(10);
/// A short log keeps its epoch start and its first message.
const SHORT_RECORDS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Disk {
    Whole,
    Short,
    Corrupt,
    /// Whole, but it returns only after the operator has acted.
    Absent,
}

/// When the last broker stops, if it does so before the others.
#[derive(Clone, Copy, Debug, PartialEq)]
enum EarlyStop {
    Never,
    BeforeLastMessage,
    AfterLastMessage,
}

/// A stopped cluster, before any disk is damaged.
#[derive(Debug)]
struct Outage {
    state: QueueState,
    logs: BTreeMap<u32, Log>,
    /// The messages are numbered from 0.
    confirmed: u64,
    is_orderly: bool,
}

#[derive(Debug)]
struct Case<'a> {
    outage: &'a Outage,
    /// In start order.
    disks: Vec<(u32, Disk)>,
    /// Whether each replica's checkpoint shows what was committed.
    has_checkpoints: bool,
}

#[test]
fn every_small_recovery_after_a_crash_keeps_the_guarantees() {
    check_all(false);
}

#[test]
fn every_small_recovery_after_an_orderly_shutdown_keeps_the_guarantees() {
    check_all(true);
}

fn check_all(is_orderly: bool) {
    let mut cases = 0;
    for (replicas, min_isr) in [(1, 1), (2, 1), (2, 2), (3, 1), (3, 2), (3, 3)] {
        let brokers = Vec::from_iter(1..=replicas);
        for early in [EarlyStop::Never, EarlyStop::BeforeLastMessage, EarlyStop::AfterLastMessage] {
            if replicas == 1 && early != EarlyStop::Never {
                continue;
            }
            let outage = Outage::new(&brokers, min_isr, early, is_orderly);
            for disks in starts(&brokers) {
                for has_checkpoints in [false, true] {
                    Case { outage: &outage, disks: disks.clone(), has_checkpoints }.run();
                    cases += 1;
                }
            }
        }
    }
    assert_eq!(cases, 7_304);
}

/// Every order of `brokers`, with every state of their disks.
fn starts(brokers: &[u32]) -> Vec<Vec<(u32, Disk)>> {
    if brokers.is_empty() {
        return vec![Vec::new()];
    }
    let mut all = Vec::new();
    for last in brokers {
        let others: Vec<u32> = brokers.iter().copied().filter(|other| other != last).collect();
        for earlier in starts(&others) {
            for disk in [Disk::Whole, Disk::Short, Disk::Corrupt, Disk::Absent] {
                all.push([&earlier[..], &[(*last, disk)]].concat());
            }
        }
    }
    all
}

impl Outage {
    fn new(brokers: &[u32], min_isr: u8, early: EarlyStop, is_orderly: bool) -> Outage {
        let leader = Some(BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) });
        let replicas = brokers.iter().copied().map(BrokerId).collect();
        let declared = QueueState { leader, replicas, min_isr, ..state(1, None, brokers) };
        let mut cluster = Cluster::new(declared, Incarnation(1));
        for broker in brokers {
            cluster.start(*broker, Some(Log::new()), Offset(0));
        }
        cluster.settle(Duration::ZERO);
        cluster.publish(0);
        cluster.publish(1);
        let mut stopped = None;
        if early == EarlyStop::BeforeLastMessage {
            stopped = cluster.nodes.pop_last();
        }
        cluster.publish(2);
        if early == EarlyStop::AfterLastMessage {
            stopped = cluster.nodes.pop_last();
            let broker = BrokerId(brokers[brokers.len() - 1]);
            let incarnation = BrokerIncarnation { broker, incarnation: Incarnation(1) };
            cluster.send(1, Event::SessionExpired { incarnation });
        }
        let committed = cluster.committed();
        cluster.send(1, Event::RecordCommitted(committed));
        if is_orderly {
            cluster.send(1, Event::ShutDown(committed));
        }
        let nodes = cluster.nodes.into_iter().chain(stopped);
        let logs = nodes.map(|(broker, node)| (broker, node.log)).collect();
        Outage { state: cluster.state, logs, confirmed: committed.enqueued, is_orderly }
    }
}

impl Case<'_> {
    fn run(&self) {
        let mut cluster = Cluster::new(self.outage.state.clone(), Incarnation(2));
        for (broker, disk) in self.disks.iter().filter(|(_, disk)| *disk != Disk::Absent) {
            self.start(&mut cluster, *broker, *disk);
            self.settle_without_operator(&mut cluster, Duration::ZERO);
            self.check_complete_replica_leads(&cluster);
        }
        self.settle_without_operator(&mut cluster, REPLACE_AFTER);
        self.recover_by_force(&mut cluster);
        for (broker, disk) in self.disks.iter().filter(|(_, disk)| *disk == Disk::Absent) {
            self.start(&mut cluster, *broker, *disk);
            self.settle_without_operator(&mut cluster, Duration::ZERO);
        }
        self.recover_by_force(&mut cluster);
        self.check_nothing_is_destroyed(&cluster);
    }

    fn start(&self, cluster: &mut Cluster, broker: u32, disk: Disk) {
        let high_watermark = if self.has_checkpoints { self.outage.confirmed + 1 } else { 0 };
        cluster.start(broker, self.log_of(broker, disk), Offset(high_watermark));
    }

    fn log_of(&self, broker: u32, disk: Disk) -> Option<Log> {
        let log = &self.outage.logs[&broker];
        match disk {
            Disk::Whole | Disk::Absent => Some(log.clone()),
            Disk::Short => Some(log[..SHORT_RECORDS].to_vec()),
            Disk::Corrupt => None,
        }
    }

    fn confirmed_in(&self, log: &Log) -> u64 {
        messages(log).range(..self.outage.confirmed).count() as u64
    }

    /// The most confirmed messages that any running broker started with.
    fn most_present(&self, cluster: &Cluster) -> u64 {
        let running = self.disks.iter().filter(|(broker, _)| cluster.nodes.contains_key(broker));
        let logs = running.filter_map(|(broker, disk)| self.log_of(*broker, *disk));
        logs.map(|log| self.confirmed_in(&log)).max().unwrap_or(0)
    }

    fn recorded(&self) -> u64 {
        self.outage.state.history.committed.map_or(0, |recorded| recorded.enqueued)
    }

    /// How many messages the coordinator or a running broker can prove to be confirmed.
    fn provable(&self, cluster: &Cluster) -> u64 {
        self.recorded().max(if self.has_checkpoints { self.most_present(cluster) } else { 0 })
    }

    fn settle_without_operator(&self, cluster: &mut Cluster, time: Duration) {
        let had_leader = cluster.leader().is_some();
        cluster.settle(time);
        self.check_loss_is_reported(cluster);
        let Some(leader) = cluster.leader().filter(|_| !had_leader) else { return };
        let held = self.confirmed_in(&leader.log);
        let may_exist = self.most_present(cluster) > held
            || cluster.nodes.len() < self.disks.len()
            || self.disks.iter().any(|(_, disk)| *disk == Disk::Corrupt);
        assert!(held >= self.provable(cluster) || !may_exist, "G21: {self:?}");
    }

    fn check_loss_is_reported(&self, cluster: &Cluster) {
        let Some(leader) = cluster.leader().filter(|_| cluster.is_serving()) else { return };
        let held = self.confirmed_in(&leader.log);
        match cluster.state.history.uncleared_unclean_election() {
            Some(taint) => {
                let least = self.provable(cluster).saturating_sub(held);
                let bounds = least..=self.outage.confirmed - held;
                assert!(bounds.contains(&taint.lost), "G22: {taint:?} in {self:?}");
            }
            None => assert!(held >= self.provable(cluster), "G22: {self:?}"),
        }
    }

    fn check_complete_replica_leads(&self, cluster: &Cluster) {
        if self.outage.is_orderly && self.most_present(cluster) == self.outage.confirmed {
            let held = cluster.leader().map(|leader| self.confirmed_in(&leader.log));
            assert_eq!(held, Some(self.outage.confirmed), "G25: {self:?}");
            assert_eq!(cluster.state.history.unclean_election, None, "G25: {self:?}");
            let has_min_isr = cluster.nodes.len() >= cluster.state.min_isr.into();
            assert_eq!(cluster.is_serving(), has_min_isr, "G25: {self:?}");
        }
    }

    /// Tries the longest log first. Some order must succeed unless every log needs a salvage.
    fn recover_by_force(&self, cluster: &mut Cluster) {
        let mut brokers = Vec::from_iter(cluster.nodes.keys().copied());
        brokers.sort_by_key(|broker| messages(&cluster.nodes[broker].log).len());
        while let Some(broker) = brokers.pop().filter(|_| !cluster.is_serving()) {
            cluster.force(broker);
        }
        // No order gives up a working member, so two of them wait for capacity (G10).
        let lacks_capacity = (2..cluster.state.min_isr.into()).contains(&cluster.nodes.len());
        let is_recovered = cluster.is_serving() || (lacks_capacity && cluster.leader().is_some());
        assert_eq!(is_recovered, self.most_present(cluster) > 0, "G10: {self:?}");
        self.check_loss_is_reported(cluster);
    }

    fn check_nothing_is_destroyed(&self, cluster: &Cluster) {
        let Some(leader) = cluster.leader() else { return };
        assert_eq!(cluster.state.isr.len(), self.disks.len(), "G10: {self:?}");
        let kept: BTreeSet<u64> = &messages(&leader.log) | &cluster.set_aside;
        assert!((0..self.most_present(cluster)).all(|it| kept.contains(&it)), "G23: {self:?}");
    }
}
