//! Operators' requests for MQTT sessions and retained messages. Any broker answers them, for the
//! connection's virtual host.

use bytes::Bytes;

use super::rules::Permission::Compound;
use super::rules::Source::{Memory, Statistics};
use super::rules::{Rules, needs};
use super::stats::record;
use crate::frame::FrameError;
use crate::ids::BrokerId;
use crate::names::VirtualHost;
use crate::wire::{Fields, Items, Wire, wire_struct, wire_table};

wire_table! {
    /// A request about sessions or retained messages.
    pub enum SessionsRequest("sessions operation") -> Rules {
        /// Counts what each virtual host holds.
        Totals = 1 => needs(Compound).lookup(Memory);
        /// Lists the sessions whose client id or user contains the filter, by client id.
        Sessions(query: TopicQuery) = 2 => needs(Compound).lookup(Statistics);
        /// Lists the retained messages that match an MQTT topic filter, by topic.
        Retained(query: TopicQuery) = 3 => needs(Compound).lookup(Statistics);
        /// Ends the session with this client id, and closes its connection. Answered with
        /// `Changed`.
        DeleteSession(client_id: String) = 4 => needs(Compound);
        /// Deletes the retained messages that match an MQTT topic filter. Answered with `Changed`.
        DeleteRetained(filter: String) = 5 => needs(Compound);
        /// Reads a part of a snapshot, which the request for offset 0 takes. Answered with
        /// `Exported`.
        Export {
            /// A random number that all parts share.
            id: u64,
            /// The number of bytes read so far.
            offset: u64,
        } = 6 => needs(Compound);
        /// Sends a part of a snapshot. Answered with `Received`, or with `Changed` if it is the
        /// last.
        Import(part: SnapshotPart) = 7 => needs(Compound);
        /// Ends sessions whose clients are not connected. Answered with `Changed`.
        DeleteOffline {
            /// A part of the client id or of the user's name.
            filter: String,
            /// The least time since the client's last connection ended.
            offline_ms: u64,
            /// Only counts the sessions.
            dry_run: bool,
        } = 8 => needs(Compound);
        /// Stores a message in one session that was imported from RabbitMQ. Answered with
        /// `Changed`.
        Append(message: MovedMessage) = 9 => needs(Compound);
    }
}

/// A message that has waited for an MQTT session in RabbitMQ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovedMessage {
    /// The session's client id.
    pub client_id: String,
    /// The message's topic.
    pub topic: String,
    /// The encoded native headers.
    pub headers: Option<Bytes>,
    /// Its TTL in milliseconds.
    pub ttl_ms: Option<u64>,
    /// Its body.
    pub body: Bytes,
}

wire_table! {
    /// The response to a [`SessionsRequest`].
    pub enum SessionsResponse("sessions result") {
        /// One row for each virtual host that has a topic log.
        Totals(hosts: Vec<TopicTotals>) = 1;
        /// A page of sessions.
        Sessions(page: TopicPage<SessionSummary> [inline]) = 2;
        /// A page of retained messages.
        Retained(page: TopicPage<RetainedMessage> [inline]) = 3;
        /// The number of sessions and retained messages that were deleted or added.
        Changed(count: u64) = 4;
        /// A part of a snapshot. The snapshot is empty if the virtual host has no topic log.
        Exported(part: SnapshotPart) = 5;
        /// The broker awaits the next part, of at most this many bytes.
        Received(bytes_max: u32) = 6;
    }
}

/// Selects a page of sessions or retained messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicQuery {
    /// Selects the rows.
    pub filter: String,
    /// [`TopicPage::next`] of the previous page, or empty for the first.
    pub after: String,
    /// The maximum number of rows.
    pub limit: u32,
}

/// A page of sessions or retained messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPage<T> {
    /// The rows.
    pub items: Vec<T>,
    /// Where the listing continues; `None` after the last page.
    pub next: Option<String>,
}

/// Consecutive bytes of a snapshot of a virtual host's sessions and retained messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPart {
    /// A random number that all parts share.
    pub id: u64,
    /// The size of the snapshot. In an export it is an upper bound until the last part.
    pub total: u64,
    /// The position of `bytes` in the snapshot.
    pub offset: u64,
    /// The contents, which only brokers interpret.
    pub bytes: Bytes,
}

record! {
    /// What the topic log of one virtual host holds.
    TopicTotals {
        /// The virtual host.
        virtual_host: VirtualHost,
    }
    with_defaults {
        /// Sessions.
        sessions: u64,
        /// Sessions whose client is connected.
        connected: u64,
        /// The subscriptions of those sessions.
        subscriptions: u64,
        /// Messages that persistent sessions have not acknowledged, counted for each session.
        pending: u64,
        /// Retained messages.
        retained: u64,
        /// The memory that all that takes on each broker.
        bytes: u64,
        /// The limit on `bytes`.
        bytes_max: u64,
    }
    added {
        /// The size of the pending and retained messages, each counted once.
        disk_bytes: u64,
        /// The limit on `disk_bytes`, or 0 while brokers hold those messages in memory.
        disk_bytes_max: u64,
    }
}

record! {
    /// An MQTT session.
    SessionSummary {
        /// Its client id.
        client_id: String,
        /// The user that opened it.
        user: String,
    }
    with_defaults {
        /// The broker that its client is connected to, if any.
        broker: Option<BrokerId>,
        /// Whether it outlives its connection.
        is_persistent: bool,
        /// When it ends unless its client returns, in Unix milliseconds.
        expires_ms: Option<u64>,
        /// The number of its subscriptions.
        subscriptions: u32,
        /// The filter and the QoS of up to 50 subscriptions.
        filters: Vec<(String, u8)>,
        /// Messages that it has not acknowledged, if it is persistent.
        pending: u64,
        /// The size of those messages.
        pending_bytes: u64,
        /// Messages that it lost to a limit, if it is persistent.
        dropped: u64,
        /// Whether it has a will.
        has_will: bool,
    }
}

record! {
    /// A retained message.
    RetainedMessage {
        /// Its topic.
        topic: String,
    }
    with_defaults {
        /// The QoS that it was published with.
        qos: u8,
        /// When it expires, in Unix milliseconds.
        expires_ms: Option<u64>,
        /// The size of its body.
        bytes: u64,
        /// The first 256 bytes of its body.
        preview: Bytes,
    }
}

impl SnapshotPart {
    /// Whether it reaches the end of the snapshot.
    #[must_use]
    pub fn is_last(&self) -> bool {
        self.offset.saturating_add(self.bytes.len() as u64) >= self.total
    }
}

impl<T> Default for TopicPage<T> {
    fn default() -> TopicPage<T> {
        TopicPage { items: Vec::new(), next: None }
    }
}

wire_struct!(MovedMessage { client_id, topic, headers, ttl_ms, body });
wire_struct!(TopicQuery { filter, after, limit });
wire_struct!(SnapshotPart { id, total, offset, bytes });

impl<T: Wire> Fields for TopicPage<T> {
    fn count(&self) -> u32 {
        2
    }

    fn put_fields(&self, out: &mut bytes::BytesMut) {
        self.items.put(out);
        self.next.put(out);
    }

    fn take_fields(items: &mut Items<'_>) -> Result<TopicPage<T>, FrameError> {
        Ok(TopicPage { items: items.next("TopicPage.items")?, next: items.next("TopicPage.next")? })
    }
}
