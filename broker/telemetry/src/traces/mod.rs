//! Distributed tracing of individual messages. A message with a sampled `traceparent` header (W3C
//! Trace Context) produces five spans, *publish*, *append*, *commit*, *deliver* and *settle*, all
//! children of the producer's span. The header reaches the consumer unchanged, because a batch is
//! encoded once and never modified.
//!
//! *Invariant:* without `--otlp-endpoint` there is no [`Traces`] and no header is inspected. With
//! it, spans that cannot be sent in time are dropped and counted; nothing waits for the collector.

mod export;
mod parent;
pub mod ratio;

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use bellwether_protocol::ids::Offset;
use bellwether_protocol::message::MessageBlock;
pub use export::{ExportError, Exporter};
use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
pub use parent::Parent;
use tokio::sync::mpsc;

use super::metrics::Metrics;

/// Capacity of the export buffer, at a few hundred bytes per span. Further spans are dropped to
/// bound memory.
const SPANS_WAITING_MAX: usize = 8192;
/// Maximum number of traced messages per batch, which bounds the cost when a producer samples every
/// message.
const TRACED_IN_BATCH_MAX: usize = 128;

/// A traced stage of a message's path through the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// From receipt on the producer's connection to the confirm or refusal.
    Publish,
    /// From the leader's journal append until the message is durable there.
    Append,
    /// From durable on the leader to committed (durable on every in-sync replica).
    Commit,
    /// Delivery to a consumer.
    Deliver,
    /// From the consumer's settle until it is committed.
    Settle,
}

impl Step {
    fn name(self) -> &'static str {
        match self {
            Step::Publish => "bellwether publish",
            Step::Append => "bellwether append",
            Step::Commit => "bellwether commit",
            Step::Deliver => "bellwether deliver",
            Step::Settle => "bellwether settle",
        }
    }

    fn kind(self) -> SpanKind {
        match self {
            Step::Publish | Step::Deliver | Step::Settle => SpanKind::Server,
            Step::Append | Step::Commit => SpanKind::Internal,
        }
    }
}

/// Handle for recording spans.
#[derive(Clone, Debug)]
pub struct Traces {
    spans: mpsc::Sender<SpanData>,
    sample: ratio::Ratio,
    scope: InstrumentationScope,
    metrics: Arc<Metrics>,
}

impl Traces {
    /// Creates a handle that traces the fraction `sample` of the producers' sampled traces, and the
    /// receiver for the exporter.
    #[must_use]
    pub fn new(sample: ratio::Ratio, metrics: Arc<Metrics>) -> (Traces, mpsc::Receiver<SpanData>) {
        let (spans, waiting) = mpsc::channel(SPANS_WAITING_MAX);
        let scope = InstrumentationScope::builder("bellwether")
            .with_version(env!("CARGO_PKG_VERSION"))
            .build();
        (Traces { spans, sample, scope, metrics }, waiting)
    }

    /// The offsets and parent spans of the traced messages in a block that starts at offset
    /// `first`.
    #[must_use]
    pub fn sampled_messages(
        &self,
        first: Offset,
        messages: &MessageBlock,
    ) -> Vec<(Offset, Parent)> {
        // Most blocks contain no such header, and need no decoding.
        if !parent::may_be_in(messages.bytes()) {
            return Vec::new();
        }
        let traced = messages.iter().enumerate().filter_map(|(at, message)| {
            let parent = Parent::of(message.headers.as_ref()?)?;
            let sampled = self.sample.samples(parent.trace.to_bytes());
            sampled.then_some((Offset(first.0 + at as u64), parent))
        });
        traced.take(TRACED_IN_BATCH_MAX).collect()
    }

    /// Records a span for a step that has just finished.
    pub fn record_span(
        &self,
        parent: Parent,
        step: Step,
        began: Instant,
        attributes: Vec<KeyValue>,
    ) {
        self.emit_span(parent, step, began, attributes, Status::Unset);
    }

    /// Records a span for a step whose outcome is unknown because the leadership was lost.
    pub fn record_aborted_span(
        &self,
        parent: Parent,
        step: Step,
        began: Instant,
        mut attributes: Vec<KeyValue>,
    ) {
        attributes.push(KeyValue::new("error.type", "leadership_lost"));
        let text = "the leadership was lost before the commit; the outcome is unknown";
        self.emit_span(parent, step, began, attributes, Status::error(text));
    }

    fn emit_span(
        &self,
        parent: Parent,
        step: Step,
        began: Instant,
        attributes: Vec<KeyValue>,
        status: Status,
    ) {
        let end_time = SystemTime::now();
        let start_time = end_time.checked_sub(began.elapsed()).unwrap_or(end_time);
        let span = SpanId::from(rand::random::<u64>());
        let state = TraceState::default();
        let span = SpanData {
            span_context: SpanContext::new(parent.trace, span, TraceFlags::SAMPLED, false, state),
            parent_span_id: parent.span,
            parent_span_is_remote: true,
            span_kind: step.kind(),
            name: step.name().into(),
            start_time,
            end_time,
            attributes,
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status,
            instrumentation_scope: self.scope.clone(),
        };
        if self.spans.try_send(span).is_err() {
            self.metrics.spans_dropped.increment();
        }
    }
}
