//! Annotations: headers that a consumer sets on a message when it requeues or rejects it. The queue
//! keeps them beside the stored message, and merges them into it whenever it is read.

use bytes::Bytes;

use crate::error::{ErrorBody, ErrorCode};
use crate::headers::{HeaderValue, Headers};

/// Maximum bytes of one message's encoded annotations.
pub const ANNOTATIONS_BYTES_MAX: usize = 4096;

/// The end of a text that [`fit`] has shortened.
const ELLIPSIS: &str = "...";

/// The most bytes that the length of a map, a name or a text takes within the limit.
const LENGTH_BYTES: usize = 3;

/// A consumer must not forge the publisher's properties, or the histories that end cycles of dead
/// letters and of federation.
const RESERVED_PREFIXES: [&str; 3] = ["x-amqp", "x-death", "x-received-from"];

/// Checks the size and the names of encoded annotations.
///
/// # Errors
/// [`ErrorCode::InvalidOption`], with the rule that they break.
pub fn check(annotations: &Bytes) -> Result<(), ErrorBody> {
    let invalid = |text: String| ErrorBody::not_done(ErrorCode::InvalidOption, text);
    if annotations.len() > ANNOTATIONS_BYTES_MAX {
        return Err(invalid(format!(
            "annotations of {} bytes are over the limit of {ANNOTATIONS_BYTES_MAX} bytes",
            annotations.len()
        )));
    }
    let headers = Headers::decode(annotations).map_err(|error| invalid(error.to_string()))?;
    match headers.0.keys().find(|name| !is_allowed(name)) {
        None => Ok(()),
        Some(name) => Err(invalid(format!(
            "annotation {name:?} is not allowed: a name starts with x-, but not with one of {RESERVED_PREFIXES:?}"
        ))),
    }
}

/// Sets `annotations` in the encoded `headers`. `None` if the result would exceed `bytes_max`, or
/// either is malformed.
#[must_use]
pub fn merge(headers: Option<&Bytes>, annotations: &Bytes, bytes_max: usize) -> Option<Bytes> {
    let mut merged = headers.map(Headers::decode).transpose().ok()?.unwrap_or_default();
    merged.0.extend(Headers::decode(annotations).ok()?.0);
    merged.encode().ok().filter(|encoded| encoded.len() <= bytes_max)
}

/// Encodes as much of `annotations` as [`ANNOTATIONS_BYTES_MAX`] allows, and returns whether that is
/// all. The smallest get their space first, so an oversized annotation costs only itself: a text is
/// shortened, and another value is left out.
#[must_use]
pub fn fit(annotations: Headers) -> (Option<Bytes>, bool) {
    if let Ok(whole) = annotations.encode()
        && whole.len() <= ANNOTATIONS_BYTES_MAX
    {
        return ((!annotations.0.is_empty()).then_some(whole), true);
    }
    let mut entries: Vec<_> = annotations.0.into_iter().collect();
    entries.sort_by_cached_key(|(name, value)| entry_bytes(name, value));
    let mut free = ANNOTATIONS_BYTES_MAX - LENGTH_BYTES;
    let mut kept = Headers::default();
    for (name, mut value) in entries {
        if entry_bytes(&name, &value) > free
            && let HeaderValue::Text(text) = &mut value
            && let Some(length) = free.checked_sub(name.len() + 2 * LENGTH_BYTES + ELLIPSIS.len())
        {
            let end = (0..=length).rfind(|at| text.is_char_boundary(*at));
            text.truncate(end.unwrap_or(0));
            text.push_str(ELLIPSIS);
        }
        if let Some(rest) = free.checked_sub(entry_bytes(&name, &value)) {
            free = rest;
            kept.0.insert(name, value);
        }
    }
    (kept.encode().ok().filter(|_| !kept.0.is_empty()), false)
}

/// Whether a consumer may set an annotation of this name.
#[must_use]
pub fn is_allowed(name: &str) -> bool {
    name.starts_with("x-") && !RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(*prefix))
}

/// The encoded size of one annotation, or `usize::MAX` if headers cannot hold it.
fn entry_bytes(name: &str, value: &HeaderValue) -> usize {
    let alone = Headers([(name.to_owned(), value.clone())].into());
    alone.encode().map_or(usize::MAX, |map| map.len() - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::amqp_properties::ENVELOPE;

    fn one(name: &str, value_bytes: usize) -> Bytes {
        let value = HeaderValue::Text("v".repeat(value_bytes));
        Headers([(name.to_owned(), value)].into()).encode().unwrap()
    }

    #[test]
    fn an_oversized_annotation_costs_only_itself() {
        for repeats in [3_000, 50_000] {
            let entries = [
                ("x-dump", HeaderValue::Binary(vec![0; 5_000].into())),
                ("x-trace", HeaderValue::Text("é".repeat(repeats))),
                ("x-tries", HeaderValue::UInt(2)),
            ];
            let (fitted, is_whole) =
                fit(Headers(entries.map(|(name, value)| (name.to_owned(), value)).into()));
            let fitted = fitted.unwrap();
            assert_eq!((check(&fitted), is_whole), (Ok(()), false));
            let kept = Headers::decode(&fitted).unwrap().0;
            assert_eq!(Vec::from_iter(kept.keys()), ["x-trace", "x-tries"]);
            let HeaderValue::Text(trace) = &kept["x-trace"] else { panic!("{kept:?}") };
            assert!(trace.len() > 4_000 && trace.ends_with("é..."), "{trace}");
        }
    }

    #[test]
    fn reserved_names_and_large_annotations_are_refused() {
        assert_eq!(check(&one("x-opt-reason", 100)), Ok(()));
        assert!(check(&one("x-opt-reason", ANNOTATIONS_BYTES_MAX)).is_err());
        for name in [ENVELOPE, "x-death", "x-received-from", "reply-to"] {
            assert!(check(&one(name, 1)).is_err(), "{name}");
        }
    }
}
