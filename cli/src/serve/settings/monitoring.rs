//! Monitoring settings: per-queue metrics and OpenTelemetry tracing.

use bellwether_cluster::config::{Ratio, TelemetryConfig};
use clap::Args;

/// Metrics and tracing settings.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Monitoring")]
pub struct MonitoringSettings {
    /// Queues that export per-queue metrics: comma-separated glob patterns with * and ?
    ///
    /// Each queue adds about a dozen time series, so select only those that you monitor.
    #[arg(long, value_name = "PATTERN", env = "BELLWETHER_METRICS_QUEUES", default_value_t = TelemetryConfig::default().queues)]
    pub metrics_queues: String,
    /// Maximum number of queues with per-queue metrics
    ///
    /// Bounds the cost of a scrape regardless of the pattern. Queues with a backlog come first, and
    /// temporary ones last. Omitted queues are counted in `bellwether_metrics_queues_left_out`.
    #[arg(long, value_name = "N", env = "BELLWETHER_METRICS_QUEUES_MAX", default_value_t = TelemetryConfig::default().queues_max)]
    pub metrics_queues_max: usize,
    /// OpenTelemetry collector for message traces, using OTLP over HTTP: http://host:4318 [default:
    /// disabled]
    ///
    /// Messages with a sampled `traceparent` header are traced from publish to settle. Without this
    /// setting, headers are not inspected for tracing.
    #[arg(long, value_name = "URL", env = "BELLWETHER_OTLP_ENDPOINT")]
    pub otlp_endpoint: Option<String>,
    /// Fraction of producer-sampled traces to record, 0 to 1
    ///
    /// Lower it if producers sample more than the collector can handle.
    #[arg(long, value_name = "RATIO", env = "BELLWETHER_TRACE_SAMPLE", default_value_t = TelemetryConfig::default().trace_sample)]
    pub trace_sample: Ratio,
}

impl MonitoringSettings {
    pub fn to_watch(&self) -> TelemetryConfig {
        TelemetryConfig {
            queues: self.metrics_queues.clone(),
            queues_max: self.metrics_queues_max,
            otlp_endpoint: self.otlp_endpoint.clone(),
            trace_sample: self.trace_sample,
        }
    }
}
