//! Span exporter: one task that sends batches to an OpenTelemetry collector with OTLP over HTTP.

use std::time::{Duration, Instant};

use opentelemetry::KeyValue;
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::Traces;
use crate::telemetry::log_rate_limit::LogRateLimiter;

/// Maximum number of spans per request: a few hundred KiB.
const BATCH_MAX: usize = 512;
/// How long spans accumulate before they are sent.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// Timeout of an export request.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The exporter could not be created.
#[derive(Debug, thiserror::Error)]
#[error("otlp-endpoint {endpoint}: {why}")]
pub struct ExportError {
    endpoint: String,
    why: String,
}

/// A client of the collector.
#[derive(Debug)]
pub struct Exporter(SpanExporter);

impl Exporter {
    /// Creates an exporter for a collector such as `http://127.0.0.1:4318`. `broker` becomes the
    /// service instance id.
    ///
    /// # Errors
    /// The endpoint is not a valid address.
    pub fn new(endpoint: &str, broker: u32) -> Result<Exporter, ExportError> {
        let address = format!("{}/v1/traces", endpoint.trim_end_matches('/'));
        let mut exporter = SpanExporter::builder()
            .with_http()
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(address)
            .with_timeout(EXPORT_TIMEOUT)
            .build()
            .map_err(|error| ExportError {
                endpoint: bellwether_net::mask_credentials(endpoint),
                why: error.to_string(),
            })?;
        let resource = Resource::builder_empty()
            .with_service_name("bellwether")
            .with_attribute(KeyValue::new("service.instance.id", broker.to_string()))
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .build();
        exporter.set_resource(&resource);
        Ok(Exporter(exporter))
    }

    /// Exports spans until `stop`, then flushes the remaining ones.
    pub async fn run(
        self,
        traces: Traces,
        mut spans: mpsc::Receiver<SpanData>,
        stop: CancellationToken,
    ) {
        let mut failures = LogRateLimiter::default();
        loop {
            let mut batch = Vec::with_capacity(BATCH_MAX);
            let stops = tokio::select! {
                taken = spans.recv_many(&mut batch, BATCH_MAX) => taken == 0,
                () = stop.cancelled() => true,
            };
            if stops {
                spans.close();
                while spans.recv_many(&mut batch, BATCH_MAX).await > 0 {
                    self.send(&traces, std::mem::take(&mut batch), &mut failures).await;
                }
                return;
            }
            // Wait briefly so that a batch forms.
            tokio::select! {
                () = tokio::time::sleep(BATCH_DELAY) => {}
                () = stop.cancelled() => {}
            }
            while batch.len() < BATCH_MAX
                && let Ok(span) = spans.try_recv()
            {
                batch.push(span);
            }
            self.send(&traces, batch, &mut failures).await;
        }
    }

    async fn send(&self, traces: &Traces, batch: Vec<SpanData>, failures: &mut LogRateLimiter) {
        if batch.is_empty() {
            return;
        }
        let spans = batch.len() as u64;
        match self.0.export(batch).await {
            Ok(()) => traces.metrics.spans_exported.add(spans),
            Err(error) => {
                traces.metrics.spans_dropped.add(spans);
                if let Some(times) = failures.record(Instant::now()) {
                    tracing::warn!(%error, spans, times, "span export failed; dropping the spans");
                }
            }
        }
    }
}
