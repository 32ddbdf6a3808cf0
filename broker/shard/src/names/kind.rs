//! Queue kinds. A queue's id states its kind, so a log found in the journal is recognized before
//! its definition is read, or after the definition has gone.
//!
//! ```text
//! | any: 48 | kind (the UUID version): 4 | any: 12 | UUID variant: 2 | any: 62 |
//! ```

use bellwether_protocol::ids::QueueId;
use uuid::Uuid;

const VERSION_SHIFT: u32 = 76;
const VARIANT: u128 = 0b10 << 62;
const KIND_BITS: u128 = 0xf << VERSION_SHIFT | 0b11 << 62;

/// The kind of a queue, which decides where it is stored and how long it lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueKind {
    /// A replicated queue, which exists until it is deleted.
    Durable,
    /// A queue with one replica and ephemeral znodes, which ends with its connection. AMQP calls it
    /// an exclusive queue.
    Ephemeral,
    /// A queue in one broker's memory, which ends with its connection and is unknown to the
    /// coordinator. It serves request/reply and AMQP's direct reply-to.
    Reply,
    /// A replicated log whose messages stay until their retention ends, whoever has read them.
    Stream,
}

impl QueueKind {
    /// The kind of the queue with this id.
    #[must_use]
    pub fn of(queue: QueueId) -> QueueKind {
        let bits = queue.0.as_u128() & KIND_BITS;
        let marked = [QueueKind::Ephemeral, QueueKind::Reply, QueueKind::Stream];
        marked.into_iter().find(|kind| kind.bits() == bits).unwrap_or(QueueKind::Durable)
    }

    #[must_use]
    pub fn is_ephemeral(self) -> bool {
        self == QueueKind::Ephemeral
    }

    #[must_use]
    pub fn is_reply(self) -> bool {
        self == QueueKind::Reply
    }

    #[must_use]
    pub fn is_stream(self) -> bool {
        self == QueueKind::Stream
    }

    /// Whether the queue outlives connections and brokers.
    #[must_use]
    pub fn is_replicated(self) -> bool {
        match self {
            QueueKind::Durable | QueueKind::Stream => true,
            QueueKind::Ephemeral | QueueKind::Reply => false,
        }
    }

    /// An id of this kind that takes all its other bits from `bits`.
    #[must_use]
    pub fn id(self, bits: u128) -> QueueId {
        QueueId(Uuid::from_u128(bits & !KIND_BITS | self.bits()))
    }

    /// These values are stored and sent, so they never change.
    fn bits(self) -> u128 {
        let version: u128 = match self {
            QueueKind::Durable => 4,
            QueueKind::Reply => 8,
            QueueKind::Stream => 0xd,
            QueueKind::Ephemeral => 0xe,
        };
        version << VERSION_SHIFT | VARIANT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_keeps_its_kind_whatever_its_other_bits_are() {
        for kind in [QueueKind::Durable, QueueKind::Ephemeral, QueueKind::Reply] {
            for bits in [0, u128::MAX, 0x0123_4567_89ab_cdef_0123_4567_89ab_cdef] {
                assert_eq!(QueueKind::of(kind.id(bits)), kind);
            }
        }
    }

    #[test]
    fn the_journal_gives_only_streams_a_sparse_index() {
        for kind in [QueueKind::Durable, QueueKind::Ephemeral, QueueKind::Reply, QueueKind::Stream]
        {
            for bits in [0, u128::MAX] {
                assert_eq!(bellwether_journal::has_sparse_index(kind.id(bits)), kind.is_stream());
            }
        }
    }

    #[test]
    fn ids_of_the_releases_keep_their_kinds() {
        let kind = |text| QueueKind::of(QueueId(Uuid::try_parse(text).unwrap()));
        assert_eq!(kind("00000000-0000-4000-8000-000000000000"), QueueKind::Durable);
        assert_eq!(kind("00000001-0000-8000-8000-000000000000"), QueueKind::Reply);
        assert_eq!(kind("00000000-0001-e000-8000-000000000000"), QueueKind::Ephemeral);
    }
}
