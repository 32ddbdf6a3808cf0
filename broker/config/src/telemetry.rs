//! Telemetry configuration: per-queue metrics and trace export.

use bellwether_telemetry::traces::ratio::Ratio;

use crate::{InvalidSetting, check_range};

/// Upper limit on queues with per-queue metrics. Each adds about 15 Prometheus series.
pub const METRICS_QUEUES_MAX: usize = 10_000;

/// Settings for metrics and tracing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TelemetryConfig {
    /// Comma-separated name patterns (`*` and `?`) that select which queues led by this broker get
    /// per-queue metrics. Narrow it when more queues match than `queues_max`. Default: `*`.
    pub queues: String,
    /// Maximum number of queues with per-queue metrics; the first by name are kept. Each series
    /// costs Prometheus memory for as long as it is retained. Default: 100.
    pub queues_max: usize,
    /// The OTLP/HTTP collector that receives the spans of traced messages. Default: none.
    pub otlp_endpoint: Option<String>,
    /// The fraction of the producers' sampled traces to record. Lower it if the collector is
    /// overloaded. Brokers with the same value select the same traces. Default: all.
    pub trace_sample: Ratio,
}

impl Default for TelemetryConfig {
    fn default() -> TelemetryConfig {
        TelemetryConfig {
            queues: "*".to_owned(),
            queues_max: 100,
            otlp_endpoint: None,
            trace_sample: Ratio::ALL,
        }
    }
}

impl TelemetryConfig {
    /// # Errors
    /// The invalid setting, with the allowed values.
    pub fn check(&self) -> Result<(), InvalidSetting> {
        if self.queues.split(',').any(|pattern| pattern.trim().is_empty()) {
            return Err(InvalidSetting {
                key: "metrics-queues",
                given: format!("{:?}", self.queues),
                allowed: "use comma-separated queue name patterns, such as orders.*,billing; to \
                          disable per-queue metrics, set metrics-queues-max to 0"
                    .to_owned(),
            });
        }
        if let Some(endpoint) = &self.otlp_endpoint
            && endpoint.strip_prefix("http://").is_none_or(str::is_empty)
        {
            return Err(InvalidSetting {
                key: "otlp-endpoint",
                given: format!("{:?}", bellwether_net::mask_credentials(endpoint)),
                allowed: "use the address of an OTLP/HTTP collector, such as \
                          http://127.0.0.1:4318; https is not supported, so run the collector on \
                          this machine or network"
                    .to_owned(),
            });
        }
        check_range("metrics-queues-max", self.queues_max as u64, 0, METRICS_QUEUES_MAX as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_pattern_is_refused_with_an_alternative() {
        let watch =
            TelemetryConfig { queues: "orders.*,".to_owned(), ..TelemetryConfig::default() };
        let refused = watch.check().unwrap_err().to_string();
        assert!(refused.contains("metrics-queues") && refused.contains("metrics-queues-max to 0"));
        assert_eq!(TelemetryConfig::default().check(), Ok(()));
    }

    #[test]
    fn collector_address_must_be_plain_http() {
        for (endpoint, allowed) in [
            ("http://127.0.0.1:4318", true),
            ("https://collector", false),
            ("collector:4318", false),
        ] {
            let otlp_endpoint = Some(endpoint.to_owned());
            let watch = TelemetryConfig { otlp_endpoint, ..TelemetryConfig::default() };
            assert_eq!(watch.check().is_ok(), allowed, "{endpoint}");
        }
    }

    #[test]
    fn ratio_samples_that_fraction_of_traces() {
        let trace = |lower: u64| {
            let mut id = [7; 16];
            id[8..].copy_from_slice(&lower.to_be_bytes());
            id
        };
        let quarter: Ratio = "0.25".parse().unwrap();
        assert_eq!(quarter.to_string(), "0.25");
        assert!(quarter.samples(trace(u64::MAX / 5)) && !quarter.samples(trace(u64::MAX / 3)));
        assert!(Ratio::ALL.samples(trace(u64::MAX)) && Ratio::ALL.samples(trace(0)));
        assert!(!"0".parse::<Ratio>().unwrap().samples(trace(0)));
        for wrong in ["1.1", "-0.1", "NaN", "half", ""] {
            assert!(wrong.parse::<Ratio>().unwrap_err().contains("0 to 1"), "{wrong}");
        }
    }
}
