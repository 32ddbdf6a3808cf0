//! What the state knows about a message without reading it. These are stored formats.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::limits::Size;
use crate::{Content, Message};

/// Approximate memory of a summary in the store, and of a retained topic without its text.
const SUMMARY_BYTES: usize = 112;
const RETAINED_BYTES: usize = 96;

/// What the summary of a waiting message counts from [`crate::Rules::V4`] on.
pub(crate) const PACKED_SUMMARY_BYTES: u64 = 18;

/// Ascends with the order of publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MessageId(pub(crate) u64);

/// Where the log has a message's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    pub offset: u64,
    /// The number of the command that carries it within a batch, and 1 in any other record.
    number: NonZeroU32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// `None` for a message that is inline, or whose record is lost.
    pub place: Option<Place>,
    /// Finds its record again after a salvage has renumbered the log. 0 while it is inline.
    pub fingerprint: u64,
    pub(super) expires_ms: Option<NonZeroU64>,
    /// See [`crate::Content::bytes`].
    pub bytes: u32,
    /// Its memory unless it is inline.
    pub memory: u32,
    pub qos: u8,
    pub retain: bool,
}

/// What the store needs to hold a message some time after its publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub summary: Summary,
    /// The start of the section that has its record.
    pub section: u64,
}

/// A reference to a message. The store need not hold it.
#[derive(Clone, Debug)]
pub struct Published {
    pub id: MessageId,
    pub(crate) summary: Summary,
    /// `None` unless it is in this node's memory.
    pub message: Option<Arc<Message>>,
    /// Whether a backlog's entry for it is evicted before other messages.
    pub(crate) is_expendable: bool,
}

impl Place {
    pub(crate) fn new(offset: u64, index: u32) -> Place {
        Place { offset, number: NonZeroU32::MIN.saturating_add(index) }
    }

    /// Its index in [`crate::Record::contents`].
    #[must_use]
    pub fn index(self) -> usize {
        self.number.get() as usize - 1
    }
}

impl Summary {
    pub fn of(message: &Message, place: Option<Place>) -> Summary {
        let retained_bytes = if message.retain { RETAINED_BYTES + message.topic.len() } else { 0 };
        Summary {
            place,
            fingerprint: if place.is_some() { fingerprint(&message.content) } else { 0 },
            expires_ms: compact(message.expires_ms),
            bytes: message.content.bytes() as u32,
            memory: (SUMMARY_BYTES + retained_bytes) as u32,
            qos: message.qos,
            retain: message.retain,
        }
    }

    pub fn expires_ms(&self) -> Option<u64> {
        self.expires_ms.map(NonZeroU64::get)
    }

    pub fn set_expiry(&mut self, at_ms: Option<u64>) {
        self.expires_ms = compact(at_ms);
    }

    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// What the message takes unless it is inline.
    pub fn size(&self) -> Size {
        Size { memory: self.memory.into(), disk: self.bytes.into() }
    }
}

impl Published {
    /// Stands for the dropped message of a delivery that still needs its PUBREL.
    pub(crate) const EMPTY: Published = Published {
        id: MessageId(0),
        summary: Summary {
            place: None,
            fingerprint: 0,
            expires_ms: None,
            bytes: 0,
            memory: 0,
            qos: 2,
            retain: false,
        },
        message: None,
        is_expendable: false,
    };

    pub(crate) fn new(id: MessageId, summary: Summary, message: Option<Arc<Message>>) -> Published {
        Published { id, summary, message, is_expendable: false }
    }

    #[must_use]
    pub fn place(&self) -> Option<Place> {
        self.summary.place
    }

    /// See [`crate::Content::bytes`].
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.summary.bytes.into()
    }

    #[must_use]
    pub fn qos(&self) -> u8 {
        self.summary.qos
    }

    /// The log time at which it expires.
    #[must_use]
    pub fn expires_ms(&self) -> Option<u64> {
        self.summary.expires_ms()
    }

    pub(crate) fn size(&self) -> Size {
        let is_inline = self.summary.place.is_none() && self.message.is_some();
        if is_inline {
            Size { memory: self.bytes(), disk: self.bytes() }
        } else {
            self.summary.size()
        }
    }

    /// Its size from [`crate::Rules::V4`] on.
    pub(crate) fn packed_size(&self) -> Size {
        let size = self.size();
        let is_packed = self.summary.place.is_some() && !self.summary.retain;
        if is_packed { Size { memory: PACKED_SUMMARY_BYTES, ..size } } else { size }
    }
}

/// Takes half the memory.
fn compact(at_ms: Option<u64>) -> Option<NonZeroU64> {
    at_ms.map(|at_ms| NonZeroU64::new(at_ms).unwrap_or(NonZeroU64::MIN))
}

/// A 64-bit hash of a message by folded multiplication. It is stored, so it must never change.
pub(crate) fn fingerprint(content: &Content) -> u64 {
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let mix = |hash: u64, word: u64| {
        let product = u128::from(hash ^ word) * u128::from(MULTIPLIER);
        (product as u64 ^ (product >> 64) as u64).wrapping_add(hash.rotate_left(29))
    };
    let key = content.long_topic().unwrap_or(content.routing_key.as_str());
    let mut hash = MULTIPLIER;
    for field in [key.as_bytes(), content.headers.as_deref().unwrap_or_default(), &content.body] {
        let (words, rest) = field.as_chunks::<8>();
        hash = words.iter().map(|word| u64::from_le_bytes(*word)).fold(hash, mix);
        hash = rest.iter().map(|byte| u64::from(*byte)).fold(hash, mix);
        hash = mix(hash, field.len() as u64);
    }
    hash
}
