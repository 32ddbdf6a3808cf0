//! What the log holds for deduplication by keys and by publishing ids (guarantee G26).

use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::publishing_ids::PublisherName;
use bytes::Bytes;

use crate::record::Enqueue;

/// The digest by which a queue recognizes a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MessageKey(pub u128);

impl MessageKey {
    /// Stands for a missing key, which matches nothing.
    pub const NONE: MessageKey = MessageKey(0);
    pub const BYTES: usize = size_of::<u128>();
}

/// The result of the leader's search for duplicates in a publish. It is part of the enqueue, so no
/// failover can part a message from its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Screening {
    /// The duplicates that were left out. They have sequence numbers, but no offsets.
    pub dropped: u32,
    /// A big-endian [`MessageKey`] for each stored message. Empty if none has a key.
    pub keys: Bytes,
    /// The publisher and its last id, if that has risen.
    pub last_id: Option<(PublisherName, u64)>,
    /// In a delay queue, the client that published the messages, for the queues that they go on to.
    /// Its role is a client's, its `held` is sorted and disjoint, and its `settled` is empty.
    pub origin: Option<Sender>,
}

impl Screening {
    /// Each key, with the position of its message in the record.
    pub fn keys(&self) -> impl Iterator<Item = (u64, MessageKey)> {
        let (keys, _) = self.keys.as_chunks::<{ MessageKey::BYTES }>();
        let keys = keys.iter().map(|key| MessageKey(u128::from_be_bytes(*key)));
        (0..).zip(keys).filter(|(_, key)| *key != MessageKey::NONE)
    }

    /// Splits off the keys of the first `count` messages.
    pub(crate) fn split_to(&mut self, count: u32) -> Screening {
        let length = self.keys.len().min(count as usize * MessageKey::BYTES);
        Screening {
            keys: self.keys.split_to(length),
            origin: self.origin.clone(),
            ..Screening::default()
        }
    }
}

/// Which keys a queue remembers. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyWindow {
    /// A key counts while its message is in the queue.
    pub follows_messages: bool,
    /// It also counts for this long after its message was stored.
    pub ttl_ms: u64,
    /// The most keys whose messages have left.
    pub departed_max: u64,
    /// The most keys in all.
    pub keys_max: u64,
}

impl KeyWindow {
    /// The `ttl_ms` of keys that stay until a limit evicts them.
    pub const ENDLESS: u64 = u64::MAX;

    /// Whether a key from `stored_ms` counts at `now_ms`, wherever its message is.
    #[must_use]
    pub fn covers(self, stored_ms: u64, now_ms: u64) -> bool {
        self.ttl_ms > 0 && now_ms <= stored_ms.saturating_add(self.ttl_ms)
    }
}

/// A record about keys that stores no message. Times are log times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRecord {
    /// A publish of only duplicates, as an enqueue without messages. It advances its producer's
    /// sequence (G7), and only the current leader can commit it (G2).
    Dropped(Box<Enqueue>),
    /// Sets the window, and forgets the keys that lie outside it at `time_ms`.
    Window { window: KeyWindow, time_ms: u64 },
    /// Keys from a backup, each with the time at which its message was stored.
    RestoredKeys(Vec<(MessageKey, u64)>),
    /// Publishers from a backup, each with its last id.
    RestoredIds(Vec<(PublisherName, u64)>),
}
