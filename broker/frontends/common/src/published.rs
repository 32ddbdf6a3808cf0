//! Publish counters that are collected per message and added to the broker's metrics per batch, so
//! that a message touches no shared counter.

use bellwether_telemetry::metrics::Metrics;

/// What was published since the metrics were last updated.
#[derive(Default)]
pub struct Published {
    messages: u64,
    bytes: u64,
}

impl Published {
    pub fn count(&mut self, body: &[u8]) {
        self.messages += 1;
        self.bytes += body.len() as u64;
    }

    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// Adds the counts to the metrics, and resets them.
    pub fn flush(&mut self, metrics: &Metrics) {
        metrics.published_messages.add(self.messages);
        metrics.published_bytes.add(self.bytes);
        *self = Published::default();
    }
}
