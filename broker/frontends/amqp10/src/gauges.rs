//! One connection's part of the gauges of AMQP 1.0 connections, sessions and links.

use std::sync::Arc;

use bellwether_telemetry::metrics::Metrics;

pub(super) struct Gauges {
    metrics: Arc<Metrics>,
    /// Its sessions, incoming links and outgoing links.
    counted: [u64; 3],
}

impl Gauges {
    pub fn new(metrics: &Arc<Metrics>) -> Gauges {
        metrics.amqp10_connections.add(1);
        Gauges { metrics: Arc::clone(metrics), counted: [0; 3] }
    }

    pub fn set(&mut self, sessions: u64, incoming: u64, outgoing: u64) {
        let counts = [
            (&self.metrics.amqp10_sessions, sessions),
            (&self.metrics.amqp10_incoming_links, incoming),
            (&self.metrics.amqp10_outgoing_links, outgoing),
        ];
        for ((gauge, count), counted) in counts.into_iter().zip(&mut self.counted) {
            if count != *counted {
                gauge.add(count);
                gauge.subtract(std::mem::replace(counted, count));
            }
        }
    }
}

impl Drop for Gauges {
    fn drop(&mut self) {
        self.set(0, 0, 0);
        self.metrics.amqp10_connections.subtract(1);
    }
}
