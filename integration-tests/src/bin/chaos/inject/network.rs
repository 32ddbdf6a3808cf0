//! Partitions, slow links and clock jumps.

use std::time::Duration;

use anyhow::Result;
use bellwether_integration_tests::faults::{Injection, LinkSet, slow_lane};
use bellwether_integration_tests::network::Lane;

use super::Injector;

/// The sizes of clock jumps in either direction, in milliseconds: less than a lease, a few seconds,
/// an hour and a year.
const JUMPS_MS: [i64; 4] = [250, 5_000, 3_600_000, 365 * 86_400_000];

impl Injector {
    pub(super) fn partition(&mut self, injection: Injection) -> Result<()> {
        let id = self.id(injection.victim);
        self.recorder.partitioned(self.cluster.broker(id).amqp_endpoint().address);
        self.change(injection, |lane| lane.held = true)
    }

    pub(super) fn heal_partitions(&mut self) -> Result<()> {
        self.cluster.network()?.change_all(|lane| lane.held = false);
        self.recorder.partitions_healed();
        Ok(())
    }

    pub(super) fn slow_down(&mut self, injection: Injection) -> Result<()> {
        let slow = slow_lane(injection.draw);
        self.recorder.note(&format!("links are slow: {slow:?}"));
        self.change(injection, move |lane| *lane = Lane { held: lane.held, ..slow })
    }

    pub(super) fn speed_up(&mut self) -> Result<()> {
        self.cluster.network()?.change_all(|lane| {
            lane.delay = Duration::ZERO;
            lane.bytes_per_second = None;
        });
        Ok(())
    }

    pub(super) fn set_the_clock(&mut self, id: u32, draw: u64) -> Result<()> {
        let jump = JUMPS_MS[draw as usize % JUMPS_MS.len()];
        let ahead = if draw & (1 << 32) == 0 { jump } else { -jump };
        self.recorder.note(&format!("the clock of broker {id} is ahead by {ahead} ms"));
        self.recorder.clock_jump_begins(Duration::from_millis(jump.unsigned_abs()));
        self.cluster.broker(id).set_clock_offset(ahead)
    }

    pub(super) fn reset_the_clock(&mut self, id: u32) -> Result<()> {
        self.cluster.broker(id).reset_clock()?;
        self.recorder.clock_jump_ended();
        Ok(())
    }

    fn change(&mut self, injection: Injection, change: impl Fn(&mut Lane) + Copy) -> Result<()> {
        let cut = LinkSet::drawn(injection.draw);
        let ids: Vec<u32> = self.cluster.brokers().iter().map(|broker| broker.id()).collect();
        let at = injection.victim % ids.len();
        for direction in cut.directions() {
            let hit = |other| cut.hits(&ids, at, other);
            self.cluster.network()?.change(ids[at], hit, direction, change);
        }
        Ok(())
    }
}
