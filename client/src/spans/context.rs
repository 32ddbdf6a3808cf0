//! Carries a span's context in the headers `traceparent` and `tracestate`, as version 00 of W3C
//! Trace Context.

use bytes::Bytes;
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, TraceContextExt as _, TraceState};
use opentelemetry::{SpanId, TraceFlags, TraceId};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

use super::{TRACEPARENT, text_header, traceparent};
use crate::Message;

const TRACESTATE: &str = "tracestate";

/// Writes the context of `send` into its message, unless that would exceed `bytes_max`. A message
/// that has a context keeps it, and `send` is linked to it.
pub(crate) fn propagate(send: &Span, message: &mut Message, bytes_max: usize) {
    if traceparent(message.headers.as_ref()).is_some() {
        return extract(message.headers.as_ref())
            .into_iter()
            .for_each(|given| send.add_link(given));
    }
    let own = send.context().span().span_context().clone();
    if !own.is_valid() {
        return;
    }
    let text = format!("00-{}-{}-{:02x}", own.trace_id(), own.span_id(), own.trace_flags());
    let mut add = |name: &str, value: String| match message.clone().with_header(name, value) {
        Ok(traced) if traced.size() <= bytes_max => {
            *message = traced;
            true
        }
        Ok(_) | Err(_) => {
            tracing::debug!(header = name, "a message has no room for its trace context");
            false
        }
    };
    let state = own.trace_state().header();
    if add(TRACEPARENT, text) && !state.is_empty() {
        add(TRACESTATE, state);
    }
}

/// Links `process` to the span that its message names, and makes it a child of that span.
pub(super) fn join(process: &Span, headers: Option<&Bytes>) {
    if process.is_disabled() {
        return;
    }
    let Some(send) = extract(headers) else { return };
    // It fails only if the application has no OpenTelemetry layer.
    if process.set_parent(Context::new().with_remote_span_context(send.clone())).is_ok() {
        process.add_link(send);
    }
}

fn extract(headers: Option<&Bytes>) -> Option<SpanContext> {
    let text = traceparent(headers)?;
    let ["00", trace, span, flags] = text.split('-').collect::<Vec<_>>()[..] else { return None };
    let (trace, span) = (TraceId::from_hex(trace).ok()?, SpanId::from_hex(span).ok()?);
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?);
    // An invalid state is dropped, and does not make the parent invalid.
    let state = text_header(headers, TRACESTATE).and_then(|text| parse_state(&text));
    Some(SpanContext::new(trace, span, flags, true, state.unwrap_or_default()))
        .filter(SpanContext::is_valid)
}

/// The format allows spaces around its members, and empty members. The SDK's parser allows neither.
fn parse_state(text: &str) -> Option<TraceState> {
    let members = text.split(',').map(str::trim).filter(|member| !member.is_empty());
    members.collect::<Vec<_>>().join(",").parse().ok()
}
