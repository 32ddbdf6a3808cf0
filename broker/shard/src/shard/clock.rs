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
    /// The cluster time of this turn. `None` until a majority of the brokers has agreed on one.
    agreed: Option<Timeline>,
    /// The cluster time when the queues were last visited.
    announced: Option<Timeline>,
    /// The end of the [`AGREEMENT_WAIT`], once it has begun.
    wait_deadline: Option<Instant>,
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

    /// Stores this turn's cluster time. Returns whether anything has changed that the queues must
    /// be told.
    pub fn update(
        &mut self,
        now: Instant,
        agreed: Option<Timeline>,
        is_metadata_loaded: bool,
    ) -> bool {
        let was_ready = self.is_ready();
        self.agreed = agreed;

        let time_changed = self.differs_from_announced();
        if time_changed {
            self.announced = agreed;
        }
        // The broker cannot find a majority before it has loaded the metadata, so the wait begins
        // only then.
        if is_metadata_loaded && !self.is_ready() {
            let deadline = *self.wait_deadline.get_or_insert(now + AGREEMENT_WAIT);
            self.has_waited = now >= deadline;
        }
        time_changed || self.is_ready() != was_ready
    }

    /// Whether the cluster time has become known or unknown, or has moved by more than
    /// [`CORRECTION_MS_MIN`], since the queues were last visited.
    fn differs_from_announced(&self) -> bool {
        match (self.agreed, self.announced) {
            (Some(agreed), Some(announced)) => {
                agreed.ms_ahead_of(announced).abs() > CORRECTION_MS_MIN
            }
            (Some(_), None) | (None, Some(_)) => true,
            (None, None) => false,
        }
    }
}
