//! A native consumer's part in what its connection may publish into a full virtual host.

use std::collections::VecDeque;
use std::sync::Arc;

use bellwether_protocol::client::{DeliveredRun, Settlement};
use bellwether_protocol::ids::OffsetRange;
use bellwether_protocol::names::VirtualHost;
use bellwether_telemetry::held_bytes::HeldBytes;
use bellwether_telemetry::metrics::limits::LimitSamples;
use bellwether_telemetry::overshoot::Overshoot;

/// Further acks earn nothing until earlier ones are committed.
const UNCOMMITTED_RANGES_MAX: usize = 4096;

pub(super) struct HeldDeliveries {
    host: VirtualHost,
    bytes: HeldBytes,
    /// Acks by their numbers. A client can send any ack, so only a committed one earns room.
    uncommitted: VecDeque<(u64, OffsetRange)>,
}

impl HeldDeliveries {
    pub fn new(host: VirtualHost, overshoot: Arc<Overshoot>) -> HeldDeliveries {
        HeldDeliveries { host, bytes: HeldBytes::new(overshoot), uncommitted: VecDeque::new() }
    }

    pub fn on_delivered(&mut self, runs: &[DeliveredRun], limits: &LimitSamples) {
        let is_host_full = limits.full_host(&self.host).is_some();
        for run in runs {
            self.bytes.add(run.first.0, &run.messages, is_host_full);
        }
    }

    pub fn on_settle(
        &mut self,
        number: u64,
        settlement: Settlement,
        ranges: &[OffsetRange],
        limits: &LimitSamples,
    ) {
        let has_space = self.uncommitted.len() + ranges.len() <= UNCOMMITTED_RANGES_MAX;
        if settlement == Settlement::Ack && has_space && limits.full_host(&self.host).is_some() {
            self.uncommitted.extend(ranges.iter().map(|range| (number, *range)));
        } else {
            self.on_returned(ranges);
        }
    }

    pub fn on_returned(&mut self, ranges: &[OffsetRange]) {
        for range in ranges {
            self.bytes.remove(range.first.0..range.end.0, None);
        }
    }

    pub fn on_committed(&mut self, up_to: u64, limits: &LimitSamples) {
        let host = limits.full_host(&self.host);
        let count = self.uncommitted.partition_point(|(number, _)| *number <= up_to);
        for (_, range) in self.uncommitted.drain(..count) {
            self.bytes.remove(range.first.0..range.end.0, host.as_ref());
        }
    }

    pub fn on_refused(&mut self, refused: u64) {
        self.uncommitted.retain(|(number, _)| *number != refused);
    }
}
