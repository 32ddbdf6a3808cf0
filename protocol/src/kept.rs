//! The note with which a queue records why it must keep a message that it would otherwise drop.
//!
//! The note is a header of the stored message, so it outlasts a failover and a backup. The queue
//! removes it when the message leaves. [`KEPT_HEADER`] is a stored format:
//!
//! ```text
//! mandatory | retry: and the hash of the key, as 16 hexadecimal digits
//! ```

use bytes::Bytes;

use crate::headers::{HeaderValue, find_header, with_text_header, without_header};
use crate::message::{HEADERS_BYTES_MAX, MessageBlock};

/// The header that holds a [`KeptNote`].
pub const KEPT_HEADER: &str = "x-bellwether-kept";

const MANDATORY: &str = "mandatory";
const RETRY_PREFIX: &str = "retry:";

/// The most bytes that the header adds to a message.
const ADDED_BYTES_MAX: usize = 64;

/// Why a message is to be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptNote {
    /// It was published to a delayed exchange as mandatory.
    Mandatory,
    /// It is a duplicate that may be a worker's retry.
    Retry {
        /// A hash of its deduplication key.
        key: u64,
    },
}

impl KeptNote {
    /// The note in these encoded headers.
    #[must_use]
    pub fn of(headers: &Bytes) -> Option<KeptNote> {
        let HeaderValue::Text(text) = find_header(headers, KEPT_HEADER)? else { return None };
        if text == MANDATORY {
            return Some(KeptNote::Mandatory);
        }
        let key = u64::from_str_radix(text.strip_prefix(RETRY_PREFIX)?, 16).ok()?;
        Some(KeptNote::Retry { key })
    }

    fn text(self) -> String {
        match self {
            KeptNote::Mandatory => MANDATORY.to_owned(),
            KeptNote::Retry { key } => format!("{RETRY_PREFIX}{key:016x}"),
        }
    }
}

/// Gives each message that has headers the note for its index.
#[must_use]
pub fn with_notes(messages: &MessageBlock, note_of: impl Fn(u32) -> KeptNote) -> MessageBlock {
    messages.with_headers(|index, headers| {
        let headers = headers.filter(|it| it.len() + ADDED_BYTES_MAX <= HEADERS_BYTES_MAX)?;
        with_text_header(headers, KEPT_HEADER, &note_of(index).text())
    })
}

/// The messages as they were before [`with_notes`].
#[must_use]
pub fn without_notes(messages: &MessageBlock) -> MessageBlock {
    messages.with_headers(|_, headers| {
        let headers = headers.filter(|it| find_header(it, KEPT_HEADER).is_some())?;
        without_header(headers, KEPT_HEADER)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::Headers;

    #[test]
    fn note_keeps_its_stored_form_and_leaves_no_trace() {
        let headers = Headers([("a".to_owned(), HeaderValue::UInt(1))].into()).encode().unwrap();
        let plain = MessageBlock::from_messages([(Some(headers), Bytes::from("job"))]);
        let forms = [
            (KeptNote::Mandatory, "mandatory"),
            (KeptNote::Retry { key: 255 }, "retry:00000000000000ff"),
        ];
        for (note, text) in forms {
            let noted = with_notes(&plain, |_| note);
            let headers = noted.iter().next().unwrap().headers.unwrap();
            assert_eq!(find_header(&headers, KEPT_HEADER), Some(HeaderValue::Text(text.into())));
            assert_eq!(KeptNote::of(&headers), Some(note));
            assert!(without_notes(&noted) == plain);
        }
    }
}
