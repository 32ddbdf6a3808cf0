//! Partitions, black holes and slow links.

use std::time::Duration;

use anyhow::Result;
use bellwether_integration_tests::faults::{Injection, LinkSet, slow_lane};
use bellwether_integration_tests::network::{Lane, Station};
use bellwether_integration_tests::recorder::Impairment;

use super::Injector;

impl Injector {
    pub(super) fn partition(&mut self, injection: Injection) -> Result<()> {
        let id = self.id(injection.victim);
        self.record_impaired(Impairment::Partitioned, |broker| broker == id);
        self.change(injection, LinkSet::drawn(injection.draw), |lane| lane.held = true)
    }

    pub(super) fn heal_partitions(&mut self) -> Result<()> {
        self.cluster.network()?.change_all(|lane| lane.held = false);
        self.recorder.impairment_ended(Impairment::Partitioned);
        Ok(())
    }

    pub(super) fn drop_large_packets(&mut self, injection: Injection) -> Result<()> {
        let id = self.id(injection.victim);
        self.record_impaired(Impairment::Partitioned, |broker| broker == id);
        let links = LinkSet::drawn_between_brokers(injection.draw);
        self.change(injection, links, |lane| lane.drops_large_packets = true)
    }

    pub(super) fn pass_large_packets(&mut self) -> Result<()> {
        self.cluster.network()?.change_all(|lane| lane.drops_large_packets = false);
        self.recorder.impairment_ended(Impairment::Partitioned);
        Ok(())
    }

    pub(super) fn slow_down(&mut self, injection: Injection) -> Result<()> {
        let slow = slow_lane(injection.draw);
        self.recorder.note(&format!("links are slow: {slow:?}"));
        self.change(injection, LinkSet::drawn(injection.draw), move |lane| {
            lane.delay = slow.delay;
            lane.bytes_per_second = slow.bytes_per_second;
        })
    }

    pub(super) fn speed_up(&mut self) -> Result<()> {
        self.cluster.network()?.change_all(|lane| {
            lane.delay = Duration::ZERO;
            lane.bytes_per_second = None;
        });
        Ok(())
    }

    fn change(
        &mut self,
        injection: Injection,
        cut: LinkSet,
        change: impl Fn(&mut Lane) + Copy,
    ) -> Result<()> {
        let ids: Vec<u32> = self.cluster.brokers().iter().map(|broker| broker.id()).collect();
        let at = injection.victim % ids.len();
        self.record_impaired(Impairment::Delayed, |broker| {
            broker == ids[at] || cut.hits(&ids, at, Station::Broker(broker))
        });
        for direction in cut.directions() {
            let hit = |other| cut.hits(&ids, at, other);
            self.cluster.network()?.change(ids[at], hit, direction, change);
        }
        Ok(())
    }
}
