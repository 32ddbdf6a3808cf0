//! Publishing ids: the numbers that a named publisher of the stream protocol gives its messages.
//! They may have gaps. A stream drops a message whose id is not above its publisher's last one.

use bytes::BytesMut;
use sha2::{Digest, Sha256};

use crate::frame::FrameError;
use crate::wire::{Reader, Wire, wire_struct};

/// A publisher's name, as the first 128 bits of its SHA-256. Logs and backups hold it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublisherName(pub u128);

impl PublisherName {
    /// The publisher that calls itself `name`.
    #[must_use]
    pub fn of(name: &str) -> PublisherName {
        let digest = Sha256::digest(name);
        PublisherName(u128::from_be_bytes(std::array::from_fn(|at| digest[at])))
    }

    /// The name under which a stream stores this publisher's fence, as if that were a last id.
    #[must_use]
    pub fn of_fence(self) -> PublisherName {
        PublisherName(!self.0)
    }
}

/// The ids of the messages of one publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishingIds {
    /// Their publisher.
    pub name: PublisherName,
    /// Each id, with the number of consecutive messages that share it.
    pub entries: Vec<(u64, u32)>,
    /// The fences that their publisher may pass, where 0 stands for a name without one. If it is
    /// empty, the publisher passes any.
    pub passes: Vec<u64>,
}

impl PublishingIds {
    /// The number of messages that the ids cover.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.entries.iter().map(|(_, count)| u64::from(*count)).sum()
    }
}

wire_struct!(PublishingIds { name, entries; passes });

/// A fence shuts out the earlier publishers of a name, so that their messages cannot take the ids
/// that a successor has been told are free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The publishers' name.
    pub name: PublisherName,
    /// The fence that this one replaces, or 0 for none.
    pub previous: u64,
    /// A random number other than 0.
    pub number: u64,
}

wire_struct!(Fence { name, previous, number });

/// Encoded as its upper and lower 64 bits.
impl Wire for PublisherName {
    fn put(&self, out: &mut BytesMut) {
        ((self.0 >> u64::BITS) as u64, self.0 as u64).put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let (high, low): (u64, u64) = Wire::take(reader)?;
        Ok(PublisherName((u128::from(high) << u64::BITS) | u128::from(low)))
    }
}
