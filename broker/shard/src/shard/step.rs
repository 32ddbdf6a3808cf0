//! A pipeline step as a connection hands it to the shard: checked and routed.

use std::sync::Arc;
use std::time::Duration;

use bellwether_log::StepAddress;
use bellwether_protocol::message::MessageBlock;

use bellwether_telemetry::metrics::Metrics;
use bellwether_telemetry::overshoot::Overshoot;

/// What a step adds to its ack.
pub struct StepInput {
    /// The messages. `Err` says why the broker cannot take them now. The step then fails in its turn,
    /// and its deliveries are released.
    pub messages: Result<StepMessages, String>,
    /// How long it may wait.
    pub timeout: Duration,
}

/// The messages of one step. They count as publishes in flight until this is dropped.
pub struct StepMessages {
    parts: Vec<(StepAddress, MessageBlock)>,
    count: u64,
    bytes: u64,
    overshoot: Arc<Overshoot>,
    metrics: Arc<Metrics>,
}

impl StepMessages {
    /// `overshoot` is the connection's balance in a full virtual host.
    ///
    /// # Panics
    /// If there are no parts, or a part is empty or keyed.
    #[must_use]
    pub fn new(
        parts: Vec<(StepAddress, MessageBlock)>,
        overshoot: Arc<Overshoot>,
        metrics: Arc<Metrics>,
    ) -> StepMessages {
        let is_plain_run = |block: &MessageBlock| !block.is_empty() && !block.is_keyed();
        assert!(!parts.is_empty() && parts.iter().all(|(_, block)| is_plain_run(block)));
        let count = parts.iter().map(|(_, block)| u64::from(block.count())).sum();
        let sizes = parts.iter().map(|(address, block)| address.encoded_len() + block.len());
        let bytes = sizes.sum::<usize>() as u64;
        metrics.publish_bytes_in_flight.add(bytes);
        StepMessages { parts, count, bytes, overshoot, metrics }
    }

    pub(super) fn parts(&self) -> &[(StepAddress, MessageBlock)] {
        &self.parts
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// What the step adds to its record, apart from its acks.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn overshoot(&self) -> &Overshoot {
        &self.overshoot
    }

    pub(super) fn into_parts(mut self) -> Vec<(StepAddress, MessageBlock)> {
        std::mem::take(&mut self.parts)
    }
}

impl Drop for StepMessages {
    fn drop(&mut self) {
        self.metrics.publish_bytes_in_flight.subtract(self.bytes);
    }
}
