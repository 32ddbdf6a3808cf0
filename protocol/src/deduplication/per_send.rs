//! The headers that libraries and brokers set differently at each send. A key by message id leaves
//! them out, so that a resend has its original's key. `x-death` and delivery counts stay in it,
//! because they tell retries apart.

use bytes::Bytes;

use super::marks::MARKS_HEADER;
use crate::amqp_properties::SECTIONS;
use crate::headers::{HeaderValue, Headers, has_header};
use crate::hidden_headers::MQTT_CLIENT_ID;

/// Trace context of the common tracers, the numbering of connections and publishes, and marks.
const NAMES: [&str; 20] = [
    "traceparent",
    "tracestate",
    "b3",
    "x-b3-traceid",
    "x-b3-spanid",
    "x-b3-parentspanid",
    "x-b3-sampled",
    "uber-trace-id",
    "x-datadog-trace-id",
    "x-datadog-parent-id",
    "x-datadog-sampling-priority",
    "x-datadog-tags",
    "x-amzn-trace-id",
    "diagnostic-id",
    "elastic-apm-traceparent",
    "newrelic",
    "sentry-trace",
    "x-dotnet-pub-seq-no",
    MQTT_CLIENT_ID,
    MARKS_HEADER,
];

/// The hidden headers that repeat other headers in a protocol's own encoding.
const EXACT_FORMS: [&str; 2] = [SECTIONS, "x-mqtt-properties"];

/// A shorter value could occur in an exact form by chance. Trace ids are longer.
const DISTINCTIVE_BYTES_MIN: usize = 16;

fn is_per_send(name: &str) -> bool {
    NAMES.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// `encoded` without those headers, or `None` if it has none.
pub(super) fn without(encoded: &Bytes) -> Option<Bytes> {
    if !has_header(encoded, is_per_send) {
        return None;
    }
    let mut headers = Headers::decode(encoded).ok()?;
    let removed = headers.0.iter().filter(|(name, _)| is_per_send(name));
    let mut values: Vec<Bytes> =
        removed.filter_map(|(_, value)| value.clone().into_key()).collect();
    headers.0.retain(|name, _| !is_per_send(name));
    values.retain(|value| value.len() >= DISTINCTIVE_BYTES_MIN);
    for (name, value) in &mut headers.0 {
        if let HeaderValue::Binary(bytes) = value
            && EXACT_FORMS.contains(&name.as_str())
        {
            *bytes = blanked(bytes, &values);
        }
    }
    headers.encode().ok()
}

/// Overwrites the first occurrence of each value with zeros.
fn blanked(form: &[u8], values: &[Bytes]) -> Bytes {
    let mut form = form.to_vec();
    for value in values {
        if let Some(at) = memchr::memmem::find(&form, value) {
            form[at..][..value.len()].fill(0);
        }
    }
    form.into()
}
