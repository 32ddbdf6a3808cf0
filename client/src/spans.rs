//! `tracing` spans for publishing and handling, with OpenTelemetry's messaging names.

#[cfg(feature = "opentelemetry")]
mod context;

use bellwether_protocol::headers::{HeaderValue, find_header};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bytes::Bytes;
use tracing::field::Empty;
use tracing::{Level, Span, debug_span, span_enabled};

#[cfg(feature = "opentelemetry")]
pub(crate) use context::propagate;

use crate::{Delivery, Message, PublishError};

const TARGET: &str = "bellwether_client::messaging";
const SYSTEM: &str = "bellwether";
const TRACEPARENT: &str = "traceparent";

/// Boxed, because every receipt has room for it.
#[inline]
pub(crate) fn of_send(
    exchange: &ExchangeName,
    key: &RoutingKey,
    message: &Message,
) -> Option<Box<Span>> {
    span_enabled!(target: TARGET, Level::DEBUG).then(|| Box::new(new_send(exchange, key, message)))
}

fn new_send(exchange: &ExchangeName, key: &RoutingKey, message: &Message) -> Span {
    let destination = if exchange.is_default() { key.as_str() } else { exchange.as_str() };
    debug_span!(
        target: TARGET,
        "send",
        otel.name = format!("send {destination}"),
        otel.kind = "producer",
        otel.status_code = Empty,
        otel.status_description = Empty,
        "error.type" = Empty,
        messaging.system = SYSTEM,
        messaging.operation.name = "send",
        "messaging.operation.type" = "send",
        messaging.destination.name = destination,
        messaging.bellwether.destination.routing_key = key.as_str(),
        messaging.message.body.size = message.body.len(),
        traceparent = traceparent(message.headers.as_ref()),
    )
}

pub(crate) fn of_handler(queue: &QueueName, delivery: &Delivery) -> Span {
    let span = debug_span!(
        target: TARGET,
        "process",
        otel.name = format!("process {queue}"),
        otel.kind = "consumer",
        otel.status_code = Empty,
        otel.status_description = Empty,
        "error.type" = Empty,
        messaging.system = SYSTEM,
        messaging.operation.name = "process",
        "messaging.operation.type" = "process",
        messaging.destination.name = queue.as_str(),
        messaging.bellwether.offset = delivery.offset(),
        messaging.message.body.size = delivery.body().len(),
        traceparent = traceparent(delivery.encoded_headers()),
    );
    #[cfg(feature = "opentelemetry")]
    context::join(&span, delivery.encoded_headers());
    span
}

/// Sets the status of a span to an error. `kind` becomes its `error.type`.
pub(crate) fn fail(span: &Span, kind: &'static str, cause: impl std::fmt::Display) {
    if !span.is_disabled() {
        span.record("otel.status_code", "ERROR");
        span.record("otel.status_description", cause.to_string());
        span.record("error.type", kind);
    }
}

pub(crate) fn fail_send(span: &Span, error: &PublishError) {
    let kind = match error {
        PublishError::TooLarge { .. } => "too_large",
        PublishError::NoSuchQueue { .. } => "no_such_queue",
        PublishError::NoSuchExchange { .. } => "no_such_exchange",
        PublishError::Unroutable { .. } => "unroutable",
        PublishError::Forgotten { .. } => "forgotten",
        PublishError::Refused { .. } => "refused",
        PublishError::Unavailable { .. } => "unavailable",
        PublishError::Unconfirmed { .. } => "unconfirmed",
        PublishError::Closed { .. } => "closed",
        PublishError::Unsettled { .. } => "unsettled",
    };
    fail(span, kind, error);
}

fn traceparent(headers: Option<&Bytes>) -> Option<String> {
    text_header(headers, TRACEPARENT)
}

fn text_header(headers: Option<&Bytes>, name: &str) -> Option<String> {
    match find_header(headers?, name)? {
        HeaderValue::Text(text) => Some(text),
        _ => None,
    }
}
