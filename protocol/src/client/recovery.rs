//! The requests with which operators' commands gather evidence about a queue's logs, and give up
//! the set-aside files of a broker that is down.

use std::hash::Hasher as _;

use bytes::{Bytes, BytesMut};
use siphasher::sip128::{Hasher128 as _, SipHasher24};

use super::stats::record;
use super::wire::unknown;
use crate::frame::FrameError;
use crate::ids::{BrokerId, Epoch, Offset, QueueId, Seq};
use crate::names::{ProducerName, QueueName};
use crate::reported_log::ReportedLog;
use crate::wire::{Items, Reader, Wire, put_variant};

/// The kind of the request and of its response.
pub(super) const RECOVERY: u8 = 226;

/// The size of an identity: a hash of a message's body with its deduplication key, or with its
/// producer and sequence number. Two messages with the same identity are the same message, sent
/// twice.
pub const IDENTITY_BYTES: usize = 16;

/// The identity of a message by its origin.
#[must_use]
pub fn origin_identity(producer: &ProducerName, seq: Seq, body: &[u8]) -> [u8; IDENTITY_BYTES] {
    let name = producer.as_str().as_bytes();
    let mut hasher = SipHasher24::new();
    hasher.write(&seq.0.to_be_bytes());
    hasher.write(&(name.len() as u64).to_be_bytes());
    hasher.write(name);
    hasher.write(body);
    hasher.finish128().as_bytes()
}

/// The identity of a message by its deduplication key.
#[must_use]
pub fn key_identity(key: u128, body: &[u8]) -> [u8; IDENTITY_BYTES] {
    SipHasher24::new_with_key(&key.to_be_bytes()).hash(body).as_bytes()
}

/// A step of a recovery. Every request may be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryRequest {
    /// Asks a broker for its replica's evidence.
    Evidence(QueueName),
    /// Asks a leader for the identities of the messages that its queue has stored after an epoch.
    Identities {
        /// The queue.
        queue: QueueId,
        /// The epoch.
        after: Epoch,
        /// Zeros for the first page, and then [`IdentityPage::next`].
        from: (Offset, u64),
    },
    /// Makes the cluster forget the set-aside files of a broker that is down.
    ForgetFiles(BrokerId),
}

/// The response to a [`RecoveryRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryResponse {
    /// The files are forgotten.
    Done,
    /// The answer to [`RecoveryRequest::Evidence`]. `None` if the broker has no replica.
    Evidence(Option<ReplicaEvidence>),
    /// The answer to [`RecoveryRequest::Identities`].
    Identities(IdentityPage),
}

record! {
    /// What a replica gives to the recovery rule when it judges itself.
    ReplicaEvidence {
        /// Whether the rule keeps the replica from campaigning.
        is_waiting: bool,
    }
    with_defaults {
        /// Its log, unless the replica is starting or has stopped.
        log: Option<ReportedLog>,
        /// The version and the document of the queue state that it has read.
        state: Option<(u32, Bytes)>,
        /// The brokers that are retired and down.
        retired: Vec<BrokerId>,
    }
}

record! {
    /// The identities of committed messages.
    #[derive(Default)]
    IdentityPage {
        /// [`IDENTITY_BYTES`] for each.
        identities: Bytes,
        /// Where the next page starts. `None` after the last one.
        next: Option<(Offset, u64)>,
    }
}

impl Wire for RecoveryRequest {
    fn put(&self, out: &mut BytesMut) {
        match self {
            RecoveryRequest::Evidence(queue) => put_variant(out, 1, &[queue]),
            RecoveryRequest::Identities { queue, after, from } => {
                put_variant(out, 2, &[queue, after, from]);
            }
            RecoveryRequest::ForgetFiles(broker) => put_variant(out, 3, &[broker]),
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let request = match items.next("recovery step")? {
            1 => RecoveryRequest::Evidence(items.next("Evidence.queue")?),
            2 => RecoveryRequest::Identities {
                queue: items.next("Identities.queue")?,
                after: items.next("Identities.after")?,
                from: items.next("Identities.from")?,
            },
            3 => RecoveryRequest::ForgetFiles(items.next("ForgetFiles.broker")?),
            step => return Err(unknown("recovery step", step)),
        };
        items.end()?;
        Ok(request)
    }
}

impl Wire for RecoveryResponse {
    fn put(&self, out: &mut BytesMut) {
        match self {
            RecoveryResponse::Done => put_variant(out, 1, &[]),
            RecoveryResponse::Evidence(evidence) => put_variant(out, 2, &[evidence]),
            RecoveryResponse::Identities(page) => put_variant(out, 3, &[page]),
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let response = match items.next("recovery result")? {
            1 => RecoveryResponse::Done,
            2 => RecoveryResponse::Evidence(items.next("Evidence.evidence")?),
            3 => RecoveryResponse::Identities(items.next("Identities.page")?),
            result => return Err(unknown("recovery result", result)),
        };
        items.end()?;
        Ok(response)
    }
}
