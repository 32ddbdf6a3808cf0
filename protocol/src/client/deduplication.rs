//! The deduplication options with which a client declares a queue or a stream.

use std::time::Duration;

use crate::deduplication::DeduplicateBy;
use crate::ids::POSITION_MAX;
use crate::message::TTL_MS_MAX;

/// How duplicates are recognized. By default, a message is a duplicate while another message with
/// the same `x-deduplication-header` is in the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[must_use]
pub struct Deduplication(Box<Rules>);

/// Boxed, because every `Request` has room for a queue's options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Rules {
    by: Option<DeduplicateBy>,
    ttl_ms: Option<u64>,
    size: Option<u64>,
}

impl Deduplication {
    /// Takes each message's key from this header.
    pub fn by_header(name: impl Into<String>) -> Self {
        Deduplication::by(DeduplicateBy::Header(name.into()))
    }

    /// Drops resends: messages with the same user, message id, headers and body. A client that has
    /// received the id is retrying the job, so its copy is stored.
    pub fn by_message_id() -> Self {
        Deduplication::by(DeduplicateBy::MessageId)
    }

    /// Also keeps a key for this long after its message was stored. A stream needs this.
    pub fn cache_ttl(mut self, ttl: Duration) -> Self {
        self.0.ttl_ms = Some(ttl.as_millis().min(TTL_MS_MAX.into()) as u64);
        self
    }

    /// Keeps at most this many keys after their messages have left.
    pub fn cache_size(mut self, keys: u64) -> Self {
        self.0.size = Some(keys.min(POSITION_MAX));
        self
    }

    /// The part of a message that makes its key. `None` means the default header.
    #[must_use]
    pub fn key_source(&self) -> Option<&DeduplicateBy> {
        self.0.by.as_ref()
    }

    /// The value of [`Self::cache_ttl`], in milliseconds.
    #[must_use]
    pub fn ttl_ms(&self) -> Option<u64> {
        self.0.ttl_ms
    }

    /// The value of [`Self::cache_size`].
    #[must_use]
    pub fn keys_max(&self) -> Option<u64> {
        self.0.size
    }

    fn by(source: DeduplicateBy) -> Self {
        Deduplication(Box::new(Rules { by: Some(source), ..Rules::default() }))
    }
}
