//! Client and broker frames, including the handshake, publish, deliver and settle payloads.
//!
//! Clients use the kinds 1 to 31 and brokers 32 to 63, so that a misdirected frame is detected.

use super::login::{put_hello, take_hello};
use super::wire::{put_unreadable_request, take_request};
use super::{LoginData, LoginStart, Request, Response};
use crate::error::{BrokerAddress, ErrorBody};
use crate::ids::{
    BrokerId, ClusterId, ConsumerHandle, Epoch, Offset, OffsetRange, ProducerHandle, RequestId,
    Seq, SeqRange,
};
use crate::message::MessageBlock;
use crate::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
use crate::wire::wire_table;

wire_table! {
    /// A frame from a client to a broker.
    pub enum ClientFrame("client frame") {
        /// The first frame of a connection.
        Hello(hello: Hello) = 1, put: put_hello, take: take_hello;
        /// A request, answered by one [`BrokerFrame::Response`] or [`BrokerFrame::Failure`].
        Request {
            /// Chosen by the client, unique among its open requests.
            id: RequestId,
            /// The request body.
            request: Request,
        } = 2, take: take_request;
        /// A request of which only the id could be decoded, for example because it has an invalid
        /// name or comes from a newer version. Only the decoder produces this variant; the broker
        /// responds with a [`BrokerFrame::Failure`].
        UnreadableRequest {
            /// The request's id.
            id: RequestId,
            /// The decoding error.
            error: ErrorBody,
        } as 2, put: put_unreadable_request;
        /// Messages with the same exchange and consecutive sequence numbers.
        Publish(publish: Publish [inline]) = 3;
        /// Settles deliveries.
        Settle(settle: Settle [inline]) = 4;
        /// Acks deliveries and publishes messages, both or neither.
        Step(step: super::Step [inline]) = 8;
        /// Keeps an idle connection alive.
        Heartbeat = 5;
        /// The client is disconnecting. The broker requeues its unsettled messages and closes the
        /// connection.
        Goodbye = 6;
        /// Answers [`BrokerFrame::Challenge`].
        Authenticate(data: LoginData) = 7;
    }
}

wire_table! {
    /// A frame from a broker to a client.
    pub enum BrokerFrame("broker frame") {
        /// Answers [`Hello`].
        Welcome(welcome: Welcome [inline]) = 32;
        /// A request succeeded.
        Response {
            /// The request's id.
            id: RequestId,
            /// The result.
            response: Response,
        } = 33;
        /// A request failed.
        Failure {
            /// The request's id.
            id: RequestId,
            /// The cause.
            error: ErrorBody,
        } = 34;
        /// Publisher confirm: every queue that these messages were routed to has committed them.
        Confirmed {
            /// The producer's handle.
            producer: ProducerHandle,
            /// The sequence numbers, ascending.
            ranges: Vec<SeqRange>,
        } = 35;
        /// A route report, for producers that requested them. Sent before the confirm, and never
        /// for the default exchange.
        Routed {
            /// The producer's handle.
            producer: ProducerHandle,
            /// The sequence numbers.
            range: SeqRange,
            /// The number of queues that must store the messages before they are confirmed.
            queues: u32,
            /// A fingerprint of the route, below 2^63. It is the same on all brokers and changes
            /// when the bindings route the messages differently.
            stamp: u64,
        } = 45;
        /// A queue has dropped these messages because it has their keys. Sent before the confirm,
        /// and only if [`Publish::is_retry`] was set.
        Duplicates {
            /// The producer's handle.
            producer: ProducerHandle,
            /// The sequence numbers, ascending.
            ranges: Vec<SeqRange>,
        } = 58;
        /// The messages were not stored, or the outcome is unknown; see `error.outcome`.
        PublishFailed {
            /// The producer's handle.
            producer: ProducerHandle,
            /// The sequence numbers.
            range: SeqRange,
            /// The cause.
            error: ErrorBody,
        } = 36;
        /// Flow control: the cumulative amount that the producer may publish since it attached.
        PublishCredit {
            /// The producer's handle.
            producer: ProducerHandle,
            /// The cumulative message limit.
            messages: u64,
            /// The cumulative limit on message block bytes.
            bytes: u64,
            /// Why further credit is withheld. If `None`, more is granted as publishes complete.
            withheld: Option<Withheld> [optional],
        } = 37;
        /// Messages for a consumer.
        Deliver(deliver: Deliver [inline]) = 38;
        /// Settles up to and including this number are committed.
        Settled {
            /// The consumer's handle.
            consumer: ConsumerHandle,
            /// The highest committed [`Settle::number`]. Lower ones are committed or have already
            /// failed.
            up_to: u64,
        } = 39;
        /// A settle was not applied, or its outcome is unknown.
        SettleFailed {
            /// The consumer's handle.
            consumer: ConsumerHandle,
            /// The [`Settle::number`].
            number: u64,
            /// The cause.
            error: ErrorBody,
        } = 40;
        /// The ack timeout expired: these deliveries were revoked from the consumer and requeued.
        TakenBack {
            /// The consumer's handle.
            consumer: ConsumerHandle,
            /// The offsets, ascending.
            ranges: Vec<OffsetRange>,
        } = 50;
        /// On a relay connection, ahead of the answer to an attach: the epochs that a link's
        /// message ids include.
        LinkEpochs {
            /// The consumer's handle.
            consumer: ConsumerHandle,
            /// Each epoch with its first offset, as deliveries count offsets. Ascending.
            starts: Vec<(Epoch, Offset)>,
        } = 57;
        /// A group member's role has changed. The frame may overtake deliveries.
        ReaderRole {
            /// The reader's handle.
            consumer: ConsumerHandle,
            /// Its new role.
            role: crate::partitions::ReaderRole,
        } = 56;
        /// The broker closed the consumer because its queue was deleted, stopped or changed leader.
        ConsumerClosed {
            /// The consumer's handle.
            consumer: ConsumerHandle,
            /// The cause, and the new leader if known.
            error: ErrorBody,
        } = 41;
        /// Keeps an idle connection alive.
        Heartbeat = 42;
        /// The last frame: why the broker closes the connection.
        Goodbye(error: ErrorBody) = 43;
        /// The next step of a multi-step login. [`Welcome`] follows when the login completes.
        Challenge(data: LoginData) = 44;
    }
}

/// Why a producer gets no more credit for now, even as its publishes complete (backpressure).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Withheld {
    /// The broker is at its memory limit. Credit resumes when consumers have drained messages.
    Memory,
    /// A reason from a newer version.
    Other(u64),
}

/// The first frame of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The lowest protocol version that the client supports.
    pub version_min: u16,
    /// The highest protocol version that the client supports.
    pub version_max: u16,
    /// Shown to operators.
    pub client_name: String,
    /// The interval at which the client expects frames, in milliseconds; 0 disables heartbeats.
    pub heartbeat_ms: u32,
    /// The virtual host for all names on this connection.
    pub virtual_host: VirtualHost,
    /// The start of the login, or `None` for an anonymous client.
    pub login: Option<LoginStart>,
}

/// The broker's answer to [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The highest version that both sides support.
    pub version: u16,
    /// The cluster.
    pub cluster: ClusterId,
    /// The broker.
    pub broker: BrokerId,
    /// The interval at which the broker expects frames, in milliseconds. It disconnects after two
    /// silent intervals.
    pub heartbeat_ms: u32,
    /// Longest frame, in bytes, that either side may send from now on.
    pub frame_bytes_max: u32,
    /// Largest message in bytes.
    pub message_bytes_max: u32,
    /// Addresses of the live brokers, this one included.
    pub brokers: Vec<BrokerAddress>,
    /// The last message of the login: the broker's proof that it knows the user's credentials.
    pub proof: Option<LoginData>,
    /// Whether the broker accepts publishes with a keyed [`MessageBlock`].
    pub keyed: bool,
    /// Whether the broker honours a message's [`Schedule`](crate::message::Schedule).
    pub schedules: bool,
    /// Whether the broker knows [`ClientFrame::Step`].
    pub steps: bool,
    /// Whether the broker knows [`RelayRequest::Allow`](super::RelayRequest::Allow).
    pub allowances: bool,
    /// Whether the broker reads [`QueueOptions::further`](super::QueueOptions::further).
    pub further_options: bool,
}

/// Messages with the same exchange and consecutive sequence numbers. They also share the routing
/// key, unless the block is keyed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// The producer's handle.
    pub producer: ProducerHandle,
    /// The first message's sequence number.
    pub first: Seq,
    /// Whether any of them may have been sent before.
    pub resent: bool,
    /// The target exchange.
    pub exchange: ExchangeName,
    /// The routing key.
    pub routing_key: RoutingKey,
    /// The messages.
    pub messages: MessageBlock,
    /// Reject unroutable messages with
    /// [`ErrorCode::Unroutable`](crate::error::ErrorCode::Unroutable) instead of dropping them.
    pub mandatory: bool,
    /// For resent messages, including previously rejected ones: the stamp that
    /// [`BrokerFrame::Routed`] reported for all of them on every attempt. If the connection was
    /// lost before the report, that attempt's `expected_route`.
    /// [`ROUTE_UNCERTAIN`] if there is no single stamp; `None` if none of the messages was ever
    /// routed.
    pub route: Option<u64>,
    /// The minimum time that these messages have waited in the client, in milliseconds. It is
    /// deducted from per-message TTLs, and is 0 for messages without one.
    pub waited_ms: u64,
    /// Route these messages only if their stamp is this one. The client then knows their route
    /// even if the connection is lost before [`BrokerFrame::Routed`].
    pub expected_route: Option<u64>,
    /// For resent messages: the maximum time since the first send, in milliseconds. It lets a queue
    /// tell a new producer from one that it has forgotten.
    pub age_ms: Option<u64>,
    /// Whether the client may have received these messages' ids, so that a queue that deduplicates
    /// by message id must store them. A client that says either gets [`BrokerFrame::Duplicates`].
    pub is_retry: Option<bool>,
}

/// A [`Publish::route`] value meaning that attempts had different stamps or that the route is
/// unknown. Higher than any real stamp.
pub const ROUTE_UNCERTAIN: u64 = u64::MAX;

/// How deliveries are settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Settlement {
    /// Processed: remove the message permanently.
    Ack,
    /// Rejected (nack without requeue): remove the message permanently.
    Reject,
    /// Requeue the message at its original position and increment its delivery count.
    Return,
    /// Move the message to the queue [`Settle::to`], where it arrives exactly once. The consumer
    /// must have been attached with moves enabled.
    Move,
}

/// Settles deliveries of one consumer atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settle {
    /// The consumer's handle.
    pub consumer: ConsumerHandle,
    /// Assigned by the client, starting at 1 and increasing by 1.
    pub number: u64,
    /// The epoch that the deliveries carried.
    pub epoch: Epoch,
    /// How to settle the deliveries.
    pub settlement: Settlement,
    /// The offsets, ascending and non-overlapping. Including an offset that the consumer does not
    /// hold is an error.
    pub ranges: Vec<OffsetRange>,
    /// The destination queue of a move.
    pub to: Option<QueueName>,
    /// The number of `TakenBack` frames that the client had read on this attachment when the
    /// application settled. Offsets named in a later one belong to a different delivery and are not
    /// settled. `None` if the client does not count them.
    pub take_backs: Option<u64>,
    /// The reason for a reject or a requeue, and a requeue's delay.
    pub failure: Option<Box<super::Failure>>,
}

/// Messages for a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deliver {
    /// The consumer's handle.
    pub consumer: ConsumerHandle,
    /// The leader epoch of the delivery. Clients drop deliveries older than the highest epoch seen.
    pub epoch: Epoch,
    /// The messages, in runs.
    pub runs: Vec<DeliveredRun>,
}

/// Messages with consecutive offsets and the same exchange and routing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveredRun {
    /// Offset of the first message.
    pub first: Offset,
    /// Whether they may have been delivered before.
    pub redelivered: bool,
    /// How many times the messages have been requeued.
    pub returns: u32,
    /// When the leader enqueued the messages, in Unix milliseconds.
    pub time_ms: u64,
    /// The exchange that they were published to.
    pub exchange: ExchangeName,
    /// The routing key.
    pub routing_key: RoutingKey,
    /// The messages.
    pub messages: MessageBlock,
}
