//! Routing keys with control characters, which AMQP and STOMP publishers may send.
//!
//! Such a key routes its message as it was sent. The message is stored under the key's
//! [printable](RoutingKey::printable) form, and a [hidden header](crate::hidden_headers) keeps the
//! exact form for AMQP consumers and for dead-lettering.

use bytes::Bytes;

use crate::headers::{HeaderValue, find_header, with_text_header};
use crate::message::HEADERS_BYTES_MAX;
use crate::names::{CONTROL_STAND_IN, RoutingKey};

/// The reserved header. Its name starts with [`SECTIONS`](crate::amqp_properties::SECTIONS), which
/// hides it from consumers.
pub const SENT_KEY: &str = "x-amqp-sections-key";

/// An encoded map without entries.
const NO_HEADERS: &[u8] = &[0x80];

/// Adds `key` to a message's encoded headers if it has control characters. Headers that have no
/// room for it stay as they are.
pub fn keep(headers: &mut Option<Bytes>, key: &RoutingKey) {
    if key.is_printable() {
        return;
    }
    let before = headers.clone().unwrap_or(Bytes::from_static(NO_HEADERS));
    let extended = with_text_header(&before, SENT_KEY, key.as_str());
    if let Some(extended) = extended.filter(|it| it.len() <= HEADERS_BYTES_MAX) {
        *headers = Some(extended);
    }
}

/// The exact form of a message's `stored` key, if that differs.
#[inline]
#[must_use]
pub fn find(stored: &RoutingKey, headers: Option<&Bytes>) -> Option<RoutingKey> {
    let headers = headers.filter(|_| may_differ(stored))?;
    exact_form(stored, &find_header(headers, SENT_KEY)?)
}

/// Whether `stored` can be the printable form of another key.
#[inline]
#[must_use]
pub fn may_differ(stored: &RoutingKey) -> bool {
    stored.as_str().contains(CONTROL_STAND_IN)
}

/// The key in a [`SENT_KEY`] header, unless the message has been given another key since.
#[must_use]
pub fn exact_form(stored: &RoutingKey, header: &HeaderValue) -> Option<RoutingKey> {
    let HeaderValue::Text(text) = header else { return None };
    RoutingKey::as_sent(text).ok().filter(|key| key.printable() == *stored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::Headers;

    #[test]
    fn the_exact_form_counts_only_under_its_own_printable_form() {
        let sent = RoutingKey::as_sent("logs.\u{85}é\r").unwrap();
        let stored = RoutingKey::new(sent.printable()).unwrap();
        assert_eq!(stored.as_str(), "logs.?é?");
        let mut headers = None;
        keep(&mut headers, &stored);
        assert_eq!(headers, None);
        keep(&mut headers, &sent);
        assert_eq!(find(&stored, headers.as_ref()), Some(sent));
        assert_eq!(find(&RoutingKey::new("other?").unwrap(), headers.as_ref()), None);
        assert!(RoutingKey::as_sent(&"\n".repeat(256)).is_err());
    }

    #[test]
    fn full_headers_stay_within_their_limit() {
        let filler = HeaderValue::Text("x".repeat(HEADERS_BYTES_MAX - 10));
        let full = Headers([("a".to_owned(), filler)].into()).encode().ok();
        let mut headers = full.clone();
        keep(&mut headers, &RoutingKey::as_sent("a\n").unwrap());
        assert!(full.is_some() && headers == full);
    }
}
