//! Histories whose queue deduplicates by message id (guarantee G26). A producer often loses its
//! connection, and then resends under a new name, as an AMQP client does through another broker.
//! The checker's usual rules apply: every confirmed message is committed, and none twice,
//! unless an operator has cancelled or purged the first copy, which frees its key.
//!
//! Only full brokers take part, and only from [`FIRST_SEED`] on.

use bellwether_protocol::deduplication::{DeduplicateBy, Deduplication};

pub const FIRST_SEED: u64 = 3_000_000_000;

/// The header that stands for the message id.
pub(crate) const ID_HEADER: &str = "x-message-id";

/// A producer with unconfirmed messages loses its connection in one of this many turns.
pub(crate) const TURNS_PER_LOSS: u64 = 10;

/// The window outlasts the history, but not the jump of a wrong clock (G15).
const WINDOW_MS: u64 = 600_000;

/// The simulated segments limit a queue to 3,072 keys. The producers stay below that, so that no
/// duplicate has an excuse.
const MESSAGES_MAX: u64 = 1_500;
const US_PER_MESSAGE: u64 = 10_000;

#[must_use]
pub fn is_used(seed: u64) -> bool {
    seed >= FIRST_SEED && seed % 11 < 5
}

pub(crate) fn settings() -> Deduplication {
    Deduplication { by: DeduplicateBy::MessageId, ttl_ms: Some(WINDOW_MS), ..Default::default() }
}

/// How many messages the producers may have created by `now_us`.
pub(crate) fn messages_allowed(now_us: u64) -> u64 {
    (now_us / US_PER_MESSAGE).min(MESSAGES_MAX)
}
