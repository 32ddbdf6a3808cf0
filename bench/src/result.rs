//! The result of a run: one line of JSON with its parameters and its figures.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::load::hand_offs::HandOffs;
use crate::system::System;
use crate::workload::{REPLICAS, Workload};

/// One workload on one system, once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Run {
    pub workload: String,
    pub system: System,
    pub version: String,
    pub rules: Rules,
    #[serde(flatten)]
    pub outcome: Outcome,
}

/// A run's parameters, which are the same for every system.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rules {
    pub what: String,
    pub payload_bytes: usize,
    pub producers: usize,
    pub queues: usize,
    /// One for each queue.
    pub consumers: usize,
    /// One for each producer and each consumer.
    pub connections: usize,
    pub replicas: usize,
    /// The most unconfirmed messages per producer. Every message is confirmed.
    pub window: usize,
    /// The most unacked messages per consumer. `None` is the client's default.
    pub prefetch: Option<u32>,
    /// The most deliveries that one ack covers.
    pub acknowledged_together: usize,
    /// The length of the servers' warm-up before their first run.
    pub warm_up_seconds: u64,
    /// What a confirm guarantees on this system.
    pub confirmed_when: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "nearly every run has figures, and runs are few")]
pub enum Outcome {
    Figures(Figures),
    Failed(String),
}

/// The measurements of a run in which every confirmed message arrived.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Figures {
    pub messages: u64,
    /// Duplicate deliveries.
    pub duplicates: u64,
    /// From the first send to the last acknowledgement.
    pub seconds: f64,
    pub messages_per_second: f64,
    /// With concurrent consumers: the rate up to the last confirm. It is not recorded.
    #[serde(skip)]
    pub confirmed_per_second: f64,
    /// The producers' target rate.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub asked_per_second: Option<f64>,
    /// The fill rate, without a consumer.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub in_per_second: Option<f64>,
    /// The drain rate, without a producer.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub out_per_second: Option<f64>,
    /// After a cold start: the rate of the same amount on the warm cluster.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub warm_per_second: Option<f64>,
    /// The time that each block of 500 bindings took, in order.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub bind_seconds: Vec<f64>,
    /// From when a message was due to its confirm.
    pub confirm_ms: Latency,
    /// From when a message was due to its arrival at the consumer.
    pub arrival_ms: Latency,
    /// CPU time of all servers per message, in microseconds.
    pub servers_cpu_us: f64,
    /// CPU time of the load generator per message, in microseconds.
    pub load_cpu_us: f64,
    /// Total CPU time divided by elapsed time. A value near the number of cores means that the run
    /// is CPU-bound.
    pub cores_busy: f64,
    /// Measured on Bellwether, if the clients wait for each message.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub hand_offs: Option<HandOffs>,
}

impl Figures {
    /// The time that all bindings took.
    pub fn bind_total_seconds(&self) -> Option<f64> {
        self.bind_seconds.iter().copied().reduce(|total, block| total + block)
    }

    /// The time of the last block of bindings, relative to the first.
    pub fn bind_slowdown(&self) -> Option<f64> {
        Some(self.bind_seconds.last()? / self.bind_seconds.first()?)
    }
}

/// Percentiles in milliseconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Latency {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
}

impl Latency {
    /// Converts a histogram in microseconds.
    pub fn of(micros: &Histogram<u64>) -> Latency {
        let at = |quantile| micros.value_at_quantile(quantile) as f64 / 1e3;
        let max = micros.max() as f64 / 1e3;
        Latency { p50: at(0.5), p90: at(0.9), p99: at(0.99), p999: at(0.999), max }
    }

    /// Pairs of quantile and latency, from p50 upwards.
    pub fn percentiles(self) -> [(f64, f64); 4] {
        [(0.5, self.p50), (0.9, self.p90), (0.99, self.p99), (0.999, self.p999)]
    }
}

impl Run {
    pub fn new(
        workload: Workload,
        warm_up: Duration,
        system: System,
        version: String,
        outcome: Outcome,
    ) -> Run {
        let rules = Rules {
            what: workload.what.to_owned(),
            payload_bytes: workload.payload,
            producers: workload.producers,
            queues: workload.queues,
            consumers: workload.queues,
            connections: workload.producers + workload.queues,
            replicas: REPLICAS,
            window: workload.window,
            prefetch: workload.prefetch,
            acknowledged_together: workload.acks_max(),
            warm_up_seconds: warm_up.as_secs(),
            confirmed_when: system.confirms().to_owned(),
        };
        Run { workload: workload.name.to_owned(), system, version, rules, outcome }
    }

    pub fn figures(&self) -> Option<&Figures> {
        match &self.outcome {
            Outcome::Figures(figures) => Some(figures),
            Outcome::Failed(_) => None,
        }
    }
}
