//! A shard's view of the cluster time. The shard reads it once per turn, and visits its queues only
//! when the time becomes known or is corrected.

use std::time::{Duration, Instant};

use super::log::CORRECTION_MS_MIN;
use crate::cluster_time::Timeline;

/// How long the leaders of a starting broker wait for the cluster time. A queue that stores a
/// message without it loses its downtime.
const AGREEMENT_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct ShardClock {
    agreed: Option<Timeline>,
    /// The cluster time when the queues were last visited.
    announced: Option<Timeline>,
    /// The last known value of `LiveBrokers::clock_records`.
    clock_records: Option<bool>,
    waits_until: Option<Instant>,
    has_waited: bool,
}

impl ShardClock {
    pub fn new(agreed: Option<Timeline>) -> ShardClock {
        ShardClock { agreed, announced: agreed, ..ShardClock::default() }
    }

    pub fn agreed(&self) -> Option<Timeline> {
        self.agreed
    }

    /// Whether new leaders may serve.
    pub fn is_ready(&self) -> bool {
        self.agreed.is_some() || self.has_waited
    }

    /// Returns whether the queues must learn of a change.
    pub fn update(
        &mut self,
        now: Instant,
        agreed: Option<Timeline>,
        clock_records: Option<bool>,
    ) -> bool {
        let before = (self.announced, self.is_ready(), self.clock_records);
        (self.agreed, self.clock_records) = (agreed, clock_records);
        let moved_ms = agreed.zip(self.announced).map(|(is, was)| is.ms_ahead_of(was));
        if moved_ms.is_none_or(|ms| ms.abs() > CORRECTION_MS_MIN) {
            self.announced = agreed;
        }
        // No majority can be found before the metadata is loaded, which ends with the format.
        if !self.is_ready() && clock_records.is_some() {
            self.has_waited = now >= *self.waits_until.get_or_insert(now + AGREEMENT_WAIT);
        }
        before != (self.announced, self.is_ready(), self.clock_records)
    }
}
