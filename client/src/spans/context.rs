//! Carries a span's context in the header `traceparent`, as version 00 of W3C Trace Context.

use bytes::Bytes;
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, TraceContextExt as _, TraceState};
use opentelemetry::{SpanId, TraceFlags, TraceId};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

use super::{TRACEPARENT, traceparent};
use crate::Message;

/// Writes the context of `send` into its message, unless that would exceed `bytes_max`. A message
/// that has a context keeps it, and `send` is linked to it.
pub(crate) fn propagate(send: &Span, message: &mut Message, bytes_max: usize) {
    if let Some(given) = traceparent(message.headers.as_ref()) {
        return parse(&given).into_iter().for_each(|given| send.add_link(given));
    }
    let own = send.context().span().span_context().clone();
    if !own.is_valid() {
        return;
    }
    let text = format!("00-{}-{}-{:02x}", own.trace_id(), own.span_id(), own.trace_flags());
    match message.clone().with_header(TRACEPARENT, text) {
        Ok(traced) if traced.size() <= bytes_max => *message = traced,
        Ok(_) | Err(_) => tracing::debug!("a message has no room for its trace context"),
    }
}

/// Links `process` to the span that its message names, and makes it a child of that span.
pub(super) fn join(process: &Span, headers: Option<&Bytes>) {
    if process.is_disabled() {
        return;
    }
    let Some(send) = traceparent(headers).as_deref().and_then(parse) else { return };
    // It fails only if the application has no OpenTelemetry layer.
    if process.set_parent(Context::new().with_remote_span_context(send.clone())).is_ok() {
        process.add_link(send);
    }
}

fn parse(text: &str) -> Option<SpanContext> {
    let ["00", trace, span, flags] = text.split('-').collect::<Vec<_>>()[..] else { return None };
    let (trace, span) = (TraceId::from_hex(trace).ok()?, SpanId::from_hex(span).ok()?);
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?);
    Some(SpanContext::new(trace, span, flags, true, TraceState::NONE)).filter(SpanContext::is_valid)
}
