//! Relay requests. A broker sends them to a queue's leader on behalf of its AMQP clients, which
//! cannot follow a redirect. They are accepted only on a relay connection of the peer port.

use bytes::Bytes;

use super::relay_forms::{
    put_catch_up_on_log, put_close_for_shutdown, take_attach, take_catch_up, take_close,
};
use super::wire::check_ranges;
use super::{Binding, Claim, ConsumerHistory, ExchangeKind};
use crate::frame::FrameError;
use crate::ids::{BrokerIncarnation, ConsumerHandle, Epoch, OffsetRange, QueueId};
use crate::names::CursorName;
use crate::publishing_ids::{Fence, PublisherName};
use crate::stream::ReadTerms;
use crate::wire::{wire_enum, wire_struct, wire_table};

wire_table! {
    /// A request of a relay connection. Queues are named by id, so that a retry never reaches a
    /// newer queue of the same name.
    pub enum RelayRequest("request") {
        /// Attaches a consumer. Answered with `ConsumerAttached`.
        Attach(attach: RelayAttach [inline]) = 90, take: take_attach;
        /// Changes a consumer's flow control. Answered with `Done` once the leader has applied it,
        /// after every delivery that it made before.
        Regulate {
            /// The consumer's handle.
            consumer: ConsumerHandle,
            /// The new limits.
            flow: Flow,
        } = 91;
        /// Bounds the deliveries of the whole connection. Answered with `Done` only if a delivery
        /// has to wait before the next such request.
        Allow {
            /// No delivery above 64 KiB starts once the connection has carried this many bytes.
            large_total: u64,
            /// The same for smaller deliveries.
            small_total: u64,
        } = 240;
        /// Counts a queue's messages and consumers. Answered with `RelayCounts`.
        Counts {
            /// The queue.
            queue: QueueId,
            /// Counts as a use of the queue, which restarts its expiry.
            touch: bool,
            /// Answer only once everything that the leader accepted before is committed.
            committed: bool,
        } = 92;
        /// Reads the first messages in a range without consuming them. Answered with `Browsed`.
        Browse {
            /// The queue.
            queue: QueueId,
            /// The offsets.
            range: OffsetRange,
        } = 206;
        /// Reads a publisher's last id. Answered with `LastPublishingId` once that id is committed.
        LastPublishingId {
            /// The stream.
            queue: QueueId,
            /// The publisher.
            name: PublisherName,
        } = 220;
        /// Lets the receiving broker's connected publishers pass a fence that is about to be set.
        /// Answered with `Done` once none of its publishers of that name has earlier messages under
        /// way.
        AnnounceFence {
            /// The stream.
            queue: QueueId,
            /// The fence.
            fence: Fence,
        } = 227;
        /// Like `LastPublishingId`, but sets a fence first. Fails with `InUse` if the stream has
        /// another fence than the previous one.
        SetFence {
            /// The stream.
            queue: QueueId,
            /// The fence.
            fence: Fence,
        } = 228;
        /// Answered with `Done` once the offsets that the receiving broker's clients have stored
        /// are committed or have failed.
        FlushOffsets {
            /// The stream.
            queue: QueueId,
        } = 229;
        /// Removes the ready messages. Answered with `Purged`.
        Purge {
            /// The queue.
            queue: QueueId,
        } = 93;
        /// Deletes a queue. Answered with `Purged`, which holds the number of ready messages.
        Delete {
            /// The queue.
            queue: QueueId,
            /// Refuse if the queue has consumers.
            if_unused: bool,
            /// Refuse if the queue has messages.
            if_empty: bool,
        } = 94;
        /// Loads every declaration that the coordinator has committed. Answered with `Done`.
        CatchUp = 95, take: take_catch_up;
        /// `CatchUp` for a declaration that consists of these documents. A broker that has their
        /// versions answers at once. Older brokers read it as `CatchUp`, and all do if the list is
        /// empty.
        CatchUpOn(documents: Vec<DocumentVersion>) as 95;
        /// Answered with `Done` once the receiving broker has applied a topic log up to an offset.
        ///
        CatchUpOnLog {
            /// The topic log.
            queue: QueueId,
            /// The offset after the last record to apply.
            end: u64,
        } as 95, put: put_catch_up_on_log;
        /// Asks what the receiving broker knows of the sender. Answered with `PeerReport`.
        CheckPeer {
            /// The sender.
            from: BrokerIncarnation,
            /// The sender's role.
            role: BrokerRole,
        } = 238;
        /// Writes the deferred creates and deletes of the receiving broker's server-named queues to
        /// the coordinator. Answered with `Done`.
        Flush = 109;
        /// Loads one committed declaration, usually without a request to the coordinator. Answered
        /// with `Done`.
        Announce(announcement: Box<Announcement> [inline]) = 107;
        /// Loads a binding that was added to a page of a durable queue's bindings. Answered with
        /// `Done`.
        AnnounceBinding(added: Box<AddedBinding> [inline]) = 111;
        /// A settle that requeues messages and states why. Answered with `Done` at once, and then
        /// confirmed or refused like any other settle.
        Requeue(requeue: RelayRequeue [inline]) = 122;
        /// Detaches a consumer. Only the messages that reached its client count as requeued.
        /// Answered with `Done`.
        Close {
            /// The consumer's handle.
            consumer: ConsumerHandle,
            /// The unsettled offsets that were written to the client, ascending. May be empty.
            delivered: Vec<OffsetRange>,
        } = 123, take: take_close;
        /// `Close` because the consumer's broker stops, so no message is removed at its delivery
        /// limit. Older brokers read it as `Close`.
        CloseForShutdown {
            /// The consumer's handle.
            consumer: ConsumerHandle,
            /// As in `Close`.
            delivered: Vec<OffsetRange>,
        } as 123, put: put_close_for_shutdown;
        /// `Attach` for a consumer that was attached before. Older brokers read it as `Attach`.
        Reattach(attach: RelayAttach [inline], history: ConsumerHistory) as 90;
        /// Sent by a new leader. Answered with `Done` once every consumer that the receiving broker
        /// relays from the queue has attached to that leader or has ended.
        AwaitConsumers {
            /// The queue.
            queue: QueueId,
            /// The new leader.
            leader: BrokerIncarnation,
            /// Its epoch.
            epoch: Epoch,
        } = 124;
        /// Attaches a reader of a stream. Answered with `ReaderAttached`.
        Read(attach: RelayAttach, terms: Box<ReadTerms>) = 66;
        /// `Attach` or `Reattach` for the consumer of the shovel or federation link with this id. A
        /// link has one consumer at a time, whose messages return without counting as requeued.
        AttachLink(attach: RelayAttach [inline], history: Option<ConsumerHistory>, link: u64) as 90;
        /// Like `Requeue`, but it also annotates the messages, and may reject them instead.
        Modify(requeue: RelayRequeue, modification: Modification) = 198;
        /// Fails with `Stale` if the broker's cache lacks a binding. One of the default exchange
        /// stands for its queue.
        CheckBinding(binding: Box<Binding>) = 237;
        /// Says that a client was told of no stored offset, because its cursor is at offset 0.
        /// Answered with `Done`.
        ExpectReplay {
            /// The stream.
            queue: QueueId,
            /// The client's user and IP address.
            client: String,
            /// The cursor.
            cursor: CursorName,
        } = 235;
    }
}

/// A document in the coordinator, as a broker's cache has it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DocumentVersion {
    /// The path below the cluster's root.
    pub path: String,
    /// Equal on brokers that route alike by this document. It is 0 if the document does not exist.
    pub version: u64,
}

/// Whether a broker serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerRole {
    /// It has yet to load the metadata, after its start or under a new session, and routes nothing.
    Starting,
    /// It routes publishes.
    Serving,
    /// It has lost the coordinator while its peers have not, and sends its clients away.
    LeftBehind,
}

/// What a broker knows of the peer that asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerReport {
    /// The answering broker's role.
    pub role: BrokerRole,
    /// The peer may lack a declaration that this broker has answered.
    pub may_have_skipped: bool,
    /// The peer's registration is gone, and this broker has reached the coordinator for a whole
    /// session timeout.
    pub is_unregistered: bool,
}

/// What a consumer changes in the messages that it gives up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Modification {
    /// The messages are rejected, not requeued.
    pub rejects: bool,
    /// Encoded headers to set. See [`crate::annotations`].
    pub annotations: Bytes,
}

/// Requeues deliveries of a relayed consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayRequeue {
    /// The consumer's handle.
    pub consumer: ConsumerHandle,
    /// The next number in the consumer's sequence of settles.
    pub number: u64,
    /// The epoch that the deliveries carried.
    pub epoch: Epoch,
    /// Why the messages return.
    pub cause: RequeueCause,
    /// The offsets, ascending and non-overlapping.
    pub ranges: Vec<OffsetRange>,
}

/// Why messages return to their queue. It decides their retry delay and whether the delivery counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequeueCause {
    /// Processing failed, or the consumer went away. This is the cause of an ordinary settle.
    #[default]
    Failed,
    /// The client returned them with `basic.nack`.
    Returned,
    /// They never reached the client, so they count as neither delivered nor requeued.
    Unsent,
    /// The client did not act on them. They are marked as redelivered, but no requeue is counted.
    Released,
}

/// A binding that was committed to a page of a queue's bindings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddedBinding {
    /// The binding's destination.
    pub queue: QueueId,
    /// The page's number.
    pub page: u8,
    /// A version of the page that holds the binding.
    pub version: u32,
    /// The binding.
    pub binding: Binding,
    /// The kind of the binding's source exchange.
    pub source_kind: ExchangeKind,
}

/// A server-named ephemeral queue that was created in the coordinator with one binding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The queue's definition, as the coordinator stores it.
    pub definition: Bytes,
    /// The binding.
    pub binding: Binding,
    /// The kind of the binding's source exchange.
    pub source_kind: ExchangeKind,
}

/// Attaches a consumer on behalf of an AMQP client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayAttach {
    /// Chosen by the relaying broker.
    pub consumer: ConsumerHandle,
    /// The queue to consume from.
    pub queue: QueueId,
    /// Deliveries from an earlier attachment that the consumer wants to keep.
    pub claim: Option<Claim>,
    /// The consumer receives nothing while a higher-priority consumer has capacity.
    pub priority: i16,
    /// The consumer receives only what it pulls, and does not count as a consumer.
    pub pulls: bool,
    /// The consumer must be the queue's only one.
    pub exclusive: bool,
    /// The initial limits.
    pub flow: Flow,
}

/// The flow control of a relayed consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// Maximum unsettled messages. It is at least 1 in an attach.
    pub prefetch: u32,
    /// The leader sends nothing more once the message blocks that it has sent on this attachment
    /// add up to this many bytes. One delivery may cross the limit.
    pub bytes_total: u64,
    /// The consumer receives nothing more and no longer counts as a consumer. It keeps the messages
    /// that it was sent and may settle them. This cannot be undone.
    pub cancelled: bool,
    /// The leader sends at most this many messages on this attachment. A settle frees none.
    pub messages_total: Option<u64>,
    /// The leader answers this `Regulate` only once it has reached `messages_total`, or has no more
    /// messages for the consumer.
    pub drains: bool,
}

impl Flow {
    /// The limits of a consumer without message credit.
    #[must_use]
    pub const fn new(prefetch: u32, bytes_total: u64) -> Flow {
        Flow { prefetch, bytes_total, cancelled: false, messages_total: None, drains: false }
    }
}

/// A queue's counts as AMQP reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RelayCounts {
    /// Messages waiting for a consumer.
    pub ready: u64,
    /// Consumers, excluding relayed ones that pull or are cancelled.
    pub consumers: u32,
    /// No message is ready, and a consumer whose priority is not negative has capacity.
    pub has_demand: bool,
    /// For a stream, the offset of its next message.
    pub stream_end: u64,
}

wire_struct!(RelayAttach { consumer, queue, claim, priority, pulls, exclusive, flow });
wire_struct!(Announcement { definition, binding, source_kind });
wire_struct!(AddedBinding { queue, page, version, binding, source_kind });
wire_struct!(Flow { prefetch, bytes_total, cancelled; messages_total, drains });
wire_struct!(Modification { rejects, annotations });
wire_struct!(RelayCounts { ready, consumers; has_demand, stream_end });
wire_struct!(RelayRequeue { consumer, number, epoch, cause, ranges } checked_by check_requeue);
wire_struct!(DocumentVersion { path, version });
wire_struct!(PeerReport { role, may_have_skipped, is_unregistered });
wire_enum!(BrokerRole "broker role" { Starting = 1, Serving = 2, LeftBehind = 3 });
wire_enum!(RequeueCause "requeue cause" { Failed = 1, Returned = 2, Unsent = 3, Released = 4 });

fn check_requeue(requeue: &RelayRequeue) -> Result<(), FrameError> {
    check_ranges(&requeue.ranges).map_err(|error| error.at("RelayRequeue.ranges"))
}
