//! Leftovers: data that a broker keeps only for an operator. These are set-aside messages, which a
//! queue's leader lacks, and orphaned logs, whose queues the coordinator does not know. Each broker
//! answers for its own data directory.

use bytes::Bytes;

use super::rules::{Rules, USE_SET_ASIDE, VIEW_CLUSTER, needs};
use super::stats::record;
use crate::ids::{BrokerId, Epoch, Offset, QueueId};
use crate::names::{QueueName, VirtualHost};
use crate::saved::SavedPage;
use crate::wire::wire_table;

/// The most entries in each list of [`Leftovers`].
pub const LEFTOVERS_LISTED_MAX: usize = 1_000;

wire_table! {
    /// What to do with a broker's leftovers. Every request may be repeated.
    pub enum LeftoversRequest("leftovers step") -> Rules {
        /// Lists all leftovers, or the leftovers of the queue with this name or id.
        List(queue: Option<QueueName>) = 1 => needs(VIEW_CLUSTER);
        /// Reads a page of a set-aside file.
        Read {
            /// The file's name.
            file: String,
            /// Zeros for the first page, and then [`SetAsidePage::next`].
            from: (u64, Offset),
        } = 2 => needs(USE_SET_ASIDE);
        /// Deletes the set-aside file of this name.
        DiscardFile(file: String) = 3 => needs(USE_SET_ASIDE);
        /// Lets a [`WaitingReplica`] continue without setting its messages aside.
        DiscardWaiting(id: QueueId) = 4 => needs(USE_SET_ASIDE);
        /// Deletes this queue's log, if it is orphaned.
        DropOrphan(id: QueueId) = 5 => needs(USE_SET_ASIDE);
    }
}

wire_table! {
    /// The response to a [`LeftoversRequest`].
    pub enum LeftoversResponse("leftovers result") {
        /// The data is given up.
        Done = 1;
        /// The answer to [`LeftoversRequest::List`].
        Listed(leftovers: Leftovers) = 2;
        /// The answer to [`LeftoversRequest::Read`].
        Page(page: SetAsidePage) = 3;
    }
}

record! {
    /// The leftovers of one broker.
    #[derive(Default)]
    Leftovers {
        /// The set-aside files, sorted by name.
        files: Vec<SetAsideFile>,
        /// The replicas that cannot write theirs.
        waiting: Vec<WaitingReplica>,
        /// The orphaned logs, each with its size in bytes.
        orphans: Vec<(QueueId, u64)>,
    }
    added {
        /// The set-aside files of the brokers that are down.
        offline: Vec<OfflineFiles>,
        /// The replicas that have yet to compare their logs with a leader's, and may then set
        /// messages aside.
        comparing: u64,
    }
}

record! {
    /// One queue's set-aside files on a broker that is down, as that broker last recorded them.
    OfflineFiles {
        /// The broker.
        broker: BrokerId,
        /// The id of the messages' queue.
        id: QueueId,
        /// The number of messages, without those of files that state none.
        messages: u64,
    }
    with_defaults {
        /// The queue, unless it no longer exists.
        queue: Option<(VirtualHost, QueueName)>,
    }
}

record! {
    /// A file of messages that a replica held and its leader lacks.
    SetAsideFile {
        /// Its name in the data directory.
        file: String,
        /// The id of the messages' queue.
        id: QueueId,
        /// Its size.
        bytes: u64,
    }
    with_defaults {
        /// The queue, unless it no longer exists.
        queue: Option<(VirtualHost, QueueName)>,
        /// The number of messages. `None` if the file does not state it.
        messages: Option<u64>,
    }
    added {
        /// The queue has no recorded loss since the messages were stored. They were then never
        /// confirmed, unless several disks have lost synced data.
        is_probably_unconfirmed: bool,
    }
}

record! {
    /// A replica that stays out of sync because it cannot write its set-aside file.
    WaitingReplica {
        /// The queue's id.
        id: QueueId,
        /// The queue.
        queue: (VirtualHost, QueueName),
        /// Why the file cannot be written.
        why: String,
    }
    with_defaults {}
}

record! {
    /// Messages of a set-aside file, at their offsets in the replaced log.
    #[derive(Default)]
    SetAsidePage {
        /// The epoch in which they were stored. With an offset, it identifies a message in the
        /// files of all brokers, unless it is 0.
        epoch: Epoch,
        /// The messages.
        page: SavedPage,
        /// Where the next page starts. `None` after the last one.
        next: Option<(u64, Offset)>,
    }
    added {
        /// Two [identities](super::IDENTITY_BYTES) for each message: by origin and by key. Zeros
        /// stand for none.
        identities: Bytes,
    }
}
