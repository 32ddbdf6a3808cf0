//! The figures that the planner works with: the brokers' last reports, and the traffic derived from
//! their counters. Traffic is smoothed per queue, so it survives a change of leader.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use bellwether_coordinator::balance::{BrokerFigures, ClusterView};
use bellwether_protocol::client::{BrokerUsage, LoadReport, ReplicaLoad};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, QueueId};
use bellwether_shard::names::QueueKind;

use super::smoothed::Smoothed;

/// How long the report of a live broker is used while it does not answer.
const REPORT_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Figures {
    brokers: BTreeMap<BrokerId, Reported>,
    /// The queues that have traffic.
    traffic: HashMap<QueueId, Traffic>,
    updated: Option<Instant>,
}

/// One broker's last report.
struct Reported {
    incarnation: BrokerIncarnation,
    at: Instant,
    /// Without traffic.
    usage: BrokerUsage,
    replicas: HashMap<QueueId, ReplicaLoad>,
    /// The traffic of its exclusive queues, and what it delivers as a follower.
    local: Traffic,
}

#[derive(Clone, Copy, Default)]
struct Traffic {
    written: Smoothed,
    delivered: Smoothed,
}

impl Traffic {
    fn total(&self) -> u64 {
        self.written.per_second() + self.delivered.per_second()
    }
}

impl Figures {
    /// Takes the answers of all live brokers. `None` stands for one that did not answer.
    pub fn update(&mut self, now: Instant, answers: Vec<(BrokerIncarnation, Option<LoadReport>)>) {
        let mut before = std::mem::take(&mut self.brokers);
        for (incarnation, report) in answers {
            let last = before
                .remove(&incarnation.broker)
                .filter(|last| last.incarnation == incarnation && now < last.at + REPORT_LIFETIME);
            let reported = match report {
                Some(report) => Some(self.absorb(now, incarnation, report, last)),
                None => last,
            };
            self.brokers.extend(reported.map(|reported| (incarnation.broker, reported)));
        }
        let elapsed = now - self.updated.replace(now).unwrap_or(now);
        let local = self.brokers.values_mut().map(|reported| &mut reported.local);
        for traffic in self.traffic.values_mut().chain(local) {
            traffic.written.advance(elapsed);
            traffic.delivered.advance(elapsed);
        }
        self.traffic.retain(|_, traffic| traffic.total() > 0);
    }

    pub fn has_report_of(&self, broker: BrokerIncarnation) -> bool {
        self.brokers.get(&broker.broker).is_some_and(|reported| reported.incarnation == broker)
    }

    /// The bytes of `queue` that `broker` has.
    pub fn bytes_on(&self, queue: QueueId, broker: BrokerId) -> u64 {
        let replica = self.brokers.get(&broker).and_then(|reported| reported.replicas.get(&queue));
        replica.map_or(0, |replica| replica.bytes)
    }

    /// Adds the figures to a view of the metadata.
    pub fn fill_in(&self, cluster: &mut ClusterView<'_>) {
        let mut planned_bytes: BTreeMap<BrokerId, u64> = BTreeMap::new();
        for view in &mut cluster.queues {
            for broker in view.state.replicas.iter().copied().chain(view.state.departing()) {
                let bytes = self.bytes_on(view.queue, broker);
                *planned_bytes.entry(broker).or_default() += bytes;
                if view.state.is_in_sync(broker) {
                    view.figures.bytes = view.figures.bytes.max(bytes);
                }
            }
            if let Some(traffic) = self.traffic.get(&view.queue) {
                view.figures.written = traffic.written.per_second();
                view.figures.delivered = traffic.delivered.per_second();
            }
        }
        for view in &mut cluster.brokers {
            let planned = planned_bytes.get(&view.broker).copied().unwrap_or(0);
            view.figures = self.brokers.get(&view.broker).map(|reported| BrokerFigures {
                capacity_bytes: reported.usage.capacity_bytes,
                other_bytes: reported.usage.stored_bytes.saturating_sub(planned),
                other_load: reported.local.total(),
            });
        }
    }

    /// Each broker's usage, with the traffic of the queues that it now leads and follows.
    pub fn usages(&self, cluster: &ClusterView<'_>) -> Vec<BrokerUsage> {
        let mut usages = BTreeMap::new();
        for (broker, reported) in &self.brokers {
            let mut usage = reported.usage.clone();
            usage.written_per_second = reported.local.written.per_second();
            usage.sent_per_second = reported.local.delivered.per_second();
            usages.insert(*broker, usage);
        }
        for view in &cluster.queues {
            for member in &view.state.isr {
                let Some(usage) = usages.get_mut(&member.broker) else { continue };
                usage.written_per_second += view.figures.written;
                if view.state.leader.is_some_and(|leader| leader.broker == member.broker) {
                    usage.sent_per_second += view.figures.sent(view.state.isr.len());
                }
            }
        }
        usages.into_values().collect()
    }

    fn absorb(
        &mut self,
        now: Instant,
        incarnation: BrokerIncarnation,
        report: LoadReport,
        last: Option<Reported>,
    ) -> Reported {
        let local = last.map(|last| self.add_traffic(now, &report, &last)).unwrap_or_default();
        let mut usage = BrokerUsage::new(incarnation.broker);
        usage.stored_bytes = report.replicas.iter().map(|replica| replica.bytes).sum();
        usage.capacity_bytes = report.capacity_bytes;
        usage.free_bytes = report.free_bytes;
        usage.connections = report.connections;
        let replicas = report.replicas.into_iter().map(|one| (one.queue, one)).collect();
        Reported { incarnation, at: now, usage, replicas, local }
    }

    /// Adds what the counters have gained since `last`. Returns the broker's local traffic.
    fn add_traffic(&mut self, now: Instant, report: &LoadReport, last: &Reported) -> Traffic {
        let mut local = last.local;
        for replica in &report.replicas {
            let queue = replica.queue;
            let before = last.replicas.get(&queue).copied().unwrap_or(ReplicaLoad::new(queue));
            let written = replica.published_bytes.saturating_sub(before.published_bytes);
            let delivered = replica.delivered_bytes.saturating_sub(before.delivered_bytes);
            if written + delivered == 0 {
                continue;
            }
            let has_led = replica.is_leader || before.is_leader || written > 0;
            let traffic = match has_led && QueueKind::of(queue).is_replicated() {
                true => self.traffic.entry(queue).or_default(),
                false => &mut local,
            };
            traffic.written.add(written, now - last.at);
            traffic.delivered.add(delivered, now - last.at);
        }
        local
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Incarnation;

    use super::*;

    const QUEUE: QueueId = QueueId(uuid::Uuid::from_u128(0x4000_8000_0000_0000_0001));

    fn answer(
        broker: u32,
        is_leader: bool,
        published: u64,
    ) -> (BrokerIncarnation, Option<LoadReport>) {
        let mut replica = ReplicaLoad::new(QUEUE);
        replica.is_leader = is_leader;
        replica.published_bytes = published;
        let mut report = LoadReport::default();
        report.replicas = vec![replica];
        (BrokerIncarnation { broker: BrokerId(broker), incarnation: Incarnation(1) }, Some(report))
    }

    #[test]
    fn traffic_ignores_earlier_counts_and_survives_a_change_of_leader() {
        const HANDOVER: u64 = 60;
        let start = Instant::now();
        let mut figures = Figures::default();
        for second in 0..HANDOVER + 10 {
            let old = answer(1, second < HANDOVER, (1 << 40) + second.min(HANDOVER) * 1_000);
            let new = answer(2, second >= HANDOVER, second.saturating_sub(HANDOVER) * 1_000);
            figures.update(start + Duration::from_secs(second), vec![old, new]);
            let rate = figures.traffic.get(&QUEUE).map_or(0, Traffic::total);
            assert!(rate <= 1_000 && (second < 50 || rate > 990), "{rate} after {second} s");
        }
    }

    #[test]
    fn report_of_a_silent_broker_expires() {
        let start = Instant::now();
        let mut figures = Figures::default();
        let (broker, report) = answer(1, true, 0);
        figures.update(start, vec![(broker, report)]);
        figures.update(start + REPORT_LIFETIME / 2, vec![(broker, None)]);
        assert!(figures.has_report_of(broker));
        figures.update(start + REPORT_LIFETIME, vec![(broker, None)]);
        assert!(!figures.has_report_of(broker));
    }
}
