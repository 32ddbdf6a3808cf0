//! What is written of a run: one line of JSON that says what was done and what came of it.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::system::System;
use crate::workload::{ACKS_MAX, Course, REPLICAS, Workload};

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

/// The same for every system.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rules {
    pub what: String,
    pub payload_bytes: usize,
    pub producers: usize,
    pub queues: usize,
    /// Messages in a row to one queue.
    pub in_a_row: u64,
    /// One for each queue.
    pub consumers: usize,
    /// One for each producer and each consumer.
    pub connections: usize,
    pub replicas: usize,
    /// Most unconfirmed messages of a producer. Every message is confirmed.
    pub window: usize,
    /// Most unacknowledged messages of a consumer.
    pub prefetch: u32,
    /// Every message is acknowledged, so many together at most.
    pub acknowledged_together: usize,
    /// How long servers were used before their first run.
    pub warm_up_seconds: u64,
    /// What a confirm says.
    pub confirmed_when: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Figures(Figures),
    Failed(String),
}

/// What was measured. Everything confirmed has arrived, or there are none.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figures {
    pub messages: u64,
    /// Messages that came twice.
    pub duplicates: u64,
    /// From the first send to the last acknowledgement.
    pub seconds: f64,
    pub messages_per_second: f64,
    /// The rate that producers were to keep.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub asked_per_second: Option<f64>,
    /// Without a consumer.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub in_per_second: Option<f64>,
    /// Without a producer.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub out_per_second: Option<f64>,
    /// From when a message was due to its confirm.
    pub confirm_ms: Latency,
    /// From when a message was due to its consumer.
    pub arrival_ms: Latency,
    /// Processor time of all servers for each message, in microseconds.
    pub servers_cpu_us: f64,
    /// The same of the process that makes the load.
    pub load_cpu_us: f64,
    /// Processor time of all of them by the time it took: at the number of cores, they are what bounds it.
    pub cores_busy: f64,
}

/// Percentiles in milliseconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Latency {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
}

impl Latency {
    /// Of a histogram in microseconds.
    pub fn of(micros: &Histogram<u64>) -> Latency {
        let at = |quantile| micros.value_at_quantile(quantile) as f64 / 1e3;
        let max = micros.max() as f64 / 1e3;
        Latency { p50: at(0.5), p90: at(0.9), p99: at(0.99), p999: at(0.999), max }
    }

    /// With the share of messages that were no slower, from the fastest half on.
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
            in_a_row: workload.in_a_row,
            consumers: workload.queues,
            connections: workload.producers + workload.queues,
            replicas: REPLICAS,
            window: workload.window,
            prefetch: workload.prefetch,
            acknowledged_together: ACKS_MAX,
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

    /// Whether its speed says how fast the system is with one producer, one queue and a payload.
    pub fn is_of_payloads(&self) -> bool {
        let is_top = Workload::named(&self.workload).is_ok_and(|it| it.course == Course::TopSpeed);
        is_top && self.rules.producers == 1 && self.rules.queues == 1 && self.rules.window > 1
    }
}
