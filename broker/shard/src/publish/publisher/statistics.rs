//! A publisher's statistics: counters for the broker's metrics, and the frames that were traced.

use std::time::{Duration, Instant};

use bellwether_protocol::error::{ErrorBody, Outcome};

use super::Publisher;
use super::pending_frame::PendingFrame;
use bellwether_telemetry::traces::Parent;

/// A completed frame with traced messages: its parent spans, arrival time and result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracedPublish {
    pub parents: Vec<Parent>,
    pub received_at: Instant,
    pub confirmed: bool,
}

/// Publish counters for the broker's metrics, accumulated since they were last taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishCounters {
    pub published_messages: u64,
    pub published_bytes: u64,
    pub confirmed_messages: u64,
    pub refused_messages: u64,
    pub unknown_messages: u64,
    pub unroutable_messages: u64,
    /// The latency of the most recent confirm.
    pub confirm_latency: Option<Duration>,
}

impl Publisher {
    /// The number of accepted, unanswered frames.
    #[must_use]
    pub fn frames_in_flight(&self) -> usize {
        self.pending.len()
    }

    /// The bytes of accepted, unanswered frames.
    #[must_use]
    pub fn bytes_in_flight(&self) -> u64 {
        self.bytes_in_flight
    }

    #[cfg(test)]
    pub(in crate::publish) fn outcomes_examined(&self) -> u64 {
        self.outcomes.examined
    }

    /// Takes the traced frames completed since the last call.
    pub fn take_traced(&mut self) -> Vec<TracedPublish> {
        std::mem::take(&mut self.traced)
    }

    /// Takes the counters accumulated since the last call.
    pub fn counters(&mut self) -> PublishCounters {
        std::mem::take(&mut self.counters)
    }

    /// Records a frame that is being answered. Without a `failure`, it is confirmed.
    pub(super) fn record_statistics(
        &mut self,
        now: Instant,
        frame: &mut PendingFrame,
        failure: Option<&ErrorBody>,
    ) {
        let received_at = frame.received_at;
        if !frame.traced.is_empty() {
            let parents = std::mem::take(&mut frame.traced);
            self.traced.push(TracedPublish { parents, received_at, confirmed: failure.is_none() });
        }
        let Some(error) = failure else {
            self.counters.confirmed_messages += frame.messages;
            self.counters.confirm_latency = Some(now.saturating_duration_since(received_at));
            return;
        };
        let is_rerouted = self.producer(frame.producer).is_caused_by_rerouting(error);
        match error.outcome {
            Outcome::NotDone if is_rerouted => {}
            Outcome::NotDone => self.counters.refused_messages += frame.messages,
            Outcome::Unknown => self.counters.unknown_messages += frame.messages,
        }
    }
}
