//! Retries: how often a message may be requeued, and the record that requeues it.

use bellwether_log::Record;
use bellwether_protocol::client::{RequeueCause, RetryDelays};
use bellwether_protocol::ids::OffsetRange;

use crate::options::LeaderOptions;
use crate::retry_delays::{Backoff, CauseDelays, DELAYS_MAX, schedule_retries};
use crate::state::State;

#[derive(Debug)]
pub(crate) struct Retries {
    /// How many times a message may be requeued.
    delivery_limit: Option<u32>,
    exponential: Option<RetryDelays>,
    by_cause: CauseDelays,
}

impl Retries {
    pub fn new(options: LeaderOptions) -> Retries {
        let delivery_limit = match options.forbids_requeue {
            true => Some(0),
            false => Some(options.delivery_limit).filter(|limit| *limit > 0),
        };
        Retries { delivery_limit, exponential: options.retries, by_cause: options.cause_delays }
    }

    /// Whether messages return at once and without a record. A retry delay needs a record.
    pub fn is_uncounted(&self, cause: RequeueCause) -> bool {
        match cause {
            RequeueCause::Failed | RequeueCause::Returned => false,
            RequeueCause::Unsent | RequeueCause::Released => self.by_cause.of(cause).is_none(),
        }
    }

    /// Splits `ranges` into the messages that may be requeued and the poison messages.
    pub fn split(
        &self,
        ranges: Vec<OffsetRange>,
        state: &State,
    ) -> (Vec<OffsetRange>, Vec<OffsetRange>) {
        match self.delivery_limit {
            None => (ranges, Vec::new()),
            Some(limit) => state.requeue_counts.split_at(&ranges, limit),
        }
    }

    /// The record that requeues `ranges` at `now_ms`, after `delay_ms` or otherwise the retry delay
    /// of `cause`.
    pub fn record(
        &self,
        cause: RequeueCause,
        delay_ms: Option<u64>,
        ranges: Vec<OffsetRange>,
        now_ms: u64,
        state: &State,
    ) -> Record {
        let delays = match delay_ms {
            Some(ms) => (ms > 0).then_some(Backoff::fixed(ms)),
            None => self.by_cause.of(cause).or(self.exponential.map(Backoff::Exponential)),
        };
        match delays.filter(|_| state.delays.len() < DELAYS_MAX) {
            None => Record::Requeue { ranges },
            Some(delays) => {
                let runs = schedule_retries(&ranges, &state.requeue_counts, delays, now_ms);
                Record::DelayedRequeue { runs }
            }
        }
    }
}
