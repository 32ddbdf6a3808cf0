//! Span exporter: one task that sends batches to an OpenTelemetry collector with OTLP over HTTP.
//!
//! The SDK's `BatchSpanProcessor` would export from a thread without the runtime that the HTTP client
//! needs, and does not tell how many spans it has dropped.

use std::time::{Duration, Instant};

use opentelemetry::KeyValue;
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::Traces;
use crate::log_rate_limit::LogRateLimiter;

/// Maximum number of spans per request: a few hundred KiB.
const BATCH_MAX: usize = 512;
/// How long a batch that is not full waits for more spans.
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
            stop.run_until_cancelled(fill(&mut batch, &mut spans)).await;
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

/// Adds to `batch` until it is full, for at most [`BATCH_DELAY`].
async fn fill<T>(batch: &mut Vec<T>, spans: &mut mpsc::Receiver<T>) {
    let due = tokio::time::Instant::now() + BATCH_DELAY;
    while batch.len() < BATCH_MAX {
        let free = BATCH_MAX - batch.len();
        let taken = tokio::time::timeout_at(due, spans.recv_many(batch, free)).await;
        if matches!(taken, Ok(0) | Err(_)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_batch_that_is_not_full_waits() {
        let (sender, mut spans) = mpsc::channel(2 * BATCH_MAX);
        for span in 0..BATCH_MAX + 3 {
            sender.try_send(span).unwrap();
        }
        for expected in [(BATCH_MAX, Duration::ZERO), (3, BATCH_DELAY)] {
            let began = tokio::time::Instant::now();
            let mut batch = Vec::new();
            fill(&mut batch, &mut spans).await;
            assert_eq!((batch.len(), began.elapsed()), expected);
        }
    }
}
