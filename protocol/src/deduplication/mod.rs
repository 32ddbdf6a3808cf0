//! Deduplication by key: a queue drops a message whose key it already has, whichever connection or
//! broker the message comes from.
//!
//! An exchange of type [`DEDUPLICATING_TYPE`] is declared and listed as a fanout exchange, like a
//! [hash exchange](crate::hash_exchange). Its messages pass through a
//! [delay queue](crate::delayed_exchange) that holds its keys.

mod key;
mod marks;
mod per_send;
mod received;
mod received_marks;
mod sender;

pub use key::own_ttl_ms;
pub use marks::{
    MARKS_HEADER, Marked, Marker, Original, split_marks, widen_all_marks, widen_marks,
};
pub use received::ReceivedIds;
pub use received_marks::{ReceivedMarks, may_have_marks};
pub use sender::{Role, Sender};

/// The name of the exchange type, and of the queue argument that turns deduplication on.
pub const DEDUPLICATING_TYPE: &str = "x-message-deduplication";

/// The header that holds a message's key, unless the queue names another.
pub const KEY_HEADER: &str = "x-deduplication-header";

/// The header in which a message shortens its key's window, in milliseconds.
pub const TTL_HEADER: &str = "x-cache-ttl";

/// A native producer has [`Role::Restore`] if its name begins with this and ends with the queue's id.
pub const RESTORE_PRODUCER_PREFIX: &str = "restore-";

/// How a queue recognizes duplicates. A key always counts while its message is in the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deduplication {
    /// What makes a message's key.
    pub by: DeduplicateBy,
    /// A key also counts for this many milliseconds after its message was stored.
    pub ttl_ms: Option<u64>,
    /// The most keys to remember after their messages have left. Only an exchange may set it
    /// without `ttl_ms`, and then keeps keys until they are evicted.
    pub size: Option<u64>,
    /// Keys of different generations never match, so an exchange that is declared again starts
    /// without those of its predecessor.
    pub generation: u64,
}

/// The part of a message that makes its key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DeduplicateBy {
    /// The header of this name. A number or a boolean is the same key as its text.
    Header(String),
    /// The message id, together with the user, the address, the body, and the headers and
    /// properties that do not change with each send. A connection that has received the id is not
    /// checked.
    MessageId,
}

impl Default for DeduplicateBy {
    fn default() -> DeduplicateBy {
        DeduplicateBy::Header(KEY_HEADER.to_owned())
    }
}
