//! The requests with which operators' commands gather evidence about a queue's logs, and give up
//! the set-aside files of a broker that is down.

use std::hash::Hasher as _;

use bytes::Bytes;
use siphasher::sip128::{Hasher128 as _, SipHasher24};

use super::rules::Permission::SeeQueue;
use super::rules::{Rules, USE_SET_ASIDE, needs};
use super::stats::record;
use crate::ids::{BrokerId, Epoch, Offset, QueueId, Seq};
use crate::names::{ProducerName, QueueName};
use crate::reported_log::ReportedLog;
use crate::wire::wire_table;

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

wire_table! {
    /// A step of a recovery. Every request may be repeated.
    pub enum RecoveryRequest("recovery step") -> Rules {
        /// Asks a broker for its replica's evidence.
        Evidence(queue: QueueName) = 1 => needs(SeeQueue(queue));
        /// Asks a leader for the identities of the messages that its queue has stored after an
        /// epoch.
        Identities {
            /// The queue.
            queue: QueueId,
            /// The epoch.
            after: Epoch,
            /// Zeros for the first page, and then [`IdentityPage::next`].
            from: (Offset, u64),
        } = 2 => needs(USE_SET_ASIDE);
        /// Makes the cluster forget the set-aside files of a broker that is down.
        ForgetFiles(broker: BrokerId) = 3 => needs(USE_SET_ASIDE);
    }
}

wire_table! {
    /// The response to a [`RecoveryRequest`].
    pub enum RecoveryResponse("recovery result") {
        /// The files are forgotten.
        Done = 1;
        /// The answer to [`RecoveryRequest::Evidence`]. `None` if the broker has no replica.
        Evidence(evidence: Option<ReplicaEvidence>) = 2;
        /// The answer to [`RecoveryRequest::Identities`].
        Identities(page: IdentityPage) = 3;
    }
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
