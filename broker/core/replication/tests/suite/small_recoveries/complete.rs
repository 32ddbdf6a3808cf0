//! After an orderly shutdown, a replica that lacks only a consumer record is complete (G25).

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Incarnation, Offset};
use bellwether_replication::Event;

use crate::cluster::{Cluster, Log, messages};
use crate::fixture::state;

const LONGER_LOG_WAIT: Duration = Duration::from_secs(5);

struct Restart {
    cluster: Cluster,
    logs: BTreeMap<u32, Log>,
}

impl Restart {
    /// The `early` brokers stop, the leader writes `last`, and then all others stop in order.
    fn after(min_isr: u8, early: &[u32], last: Option<u64>) -> Restart {
        let leader = Some(BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(1) });
        let declared = QueueState { leader, min_isr, ..state(1, None, &[1, 2, 3]) };
        let mut cluster = Cluster::new(declared, Incarnation(1));
        for broker in 1..=3 {
            cluster.start(broker, Some(Log::new()), Offset(0));
        }
        cluster.settle(Duration::ZERO);
        cluster.publish(0);
        let mut logs = BTreeMap::new();
        for broker in early {
            logs.insert(*broker, cluster.nodes.remove(broker).unwrap().log);
            let incarnation =
                BrokerIncarnation { broker: BrokerId(*broker), incarnation: Incarnation(1) };
            cluster.send(1, Event::SessionExpired { incarnation });
        }
        cluster.write(last);
        cluster.send(1, Event::ShutDown(cluster.committed()));
        logs.extend(cluster.nodes.into_iter().map(|(broker, node)| (broker, node.log)));
        Restart { cluster: Cluster::new(cluster.state, Incarnation(2)), logs }
    }

    fn start(&mut self, broker: u32) {
        let log = self.logs[&broker].clone();
        let end = Offset(log.len() as u64);
        self.cluster.start(broker, Some(log), end);
        self.cluster.settle(Duration::ZERO);
    }

    fn leader(&self) -> Option<u32> {
        self.cluster.leader().map(|leader| leader.replica.member().broker.0)
    }

    fn assert_recovered(&self) {
        let cluster = &self.cluster;
        assert!(cluster.is_serving());
        assert_eq!(messages(&cluster.leader().unwrap().log), [0].into());
        assert_eq!((cluster.state.history.taint(), cluster.set_aside.len()), (None, 0));
    }
}

#[test]
fn replica_that_lacks_only_a_consumer_record_leads_and_taints_nothing() {
    let mut restart = Restart::after(1, &[2, 3], None);
    restart.start(2);
    restart.cluster.settle(LONGER_LOG_WAIT);
    restart.assert_recovered();
    let history = &restart.cluster.state.history;
    assert_eq!(history.forced_epoch(), restart.cluster.state.epoch, "it reuses an offset (G24)");

    restart.start(1);
    restart.start(3);
    restart.assert_recovered();
    assert_eq!(restart.cluster.state.isr.len(), 3);
}

#[test]
fn replica_that_lacks_a_message_is_not_complete() {
    let mut restart = Restart::after(1, &[2, 3], Some(1));
    restart.start(2);
    restart.start(3);
    restart.cluster.settle(Duration::from_hours(1));
    assert_eq!(restart.leader(), None);
}

/// Its election would make the longer logs start over.
#[test]
fn short_complete_replica_that_boots_first_leaves_the_election_to_a_longer_log() {
    for (min_isr, head_start) in [(1, None), (2, Some(Duration::from_hours(1)))] {
        let mut restart = Restart::after(min_isr, &[3], None);
        restart.start(3);
        if let Some(time) = head_start {
            restart.cluster.settle(time);
        }
        assert_eq!(restart.leader(), None);
        restart.start(2);
        assert_eq!(restart.leader(), Some(2));
        restart.assert_recovered();
        assert_eq!(restart.cluster.state.history.unclean_election, None);
    }
}

#[test]
fn forcing_a_complete_replica_taints_nothing() {
    let mut restart = Restart::after(2, &[3], None);
    restart.start(3);
    restart.cluster.force(3);
    restart.assert_recovered();
}
