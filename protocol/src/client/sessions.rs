//! Operators' requests for MQTT sessions and retained messages. Any broker answers them, for the
//! connection's virtual host.

use bytes::{Bytes, BytesMut};

use super::stats::record;
use super::wire::unknown;
use crate::frame::FrameError;
use crate::ids::BrokerId;
use crate::names::VirtualHost;
use crate::wire::{Items, Reader, Wire, put_variant, wire_struct};

/// The kind of the request and of its response.
pub(super) const SESSIONS: u8 = 77;

/// A request about sessions or retained messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionsRequest {
    /// Counts what each virtual host holds.
    Totals,
    /// Lists the sessions whose client id or user contains the filter, by client id.
    Sessions(TopicQuery),
    /// Lists the retained messages that match an MQTT topic filter, by topic.
    Retained(TopicQuery),
    /// Ends the session with this client id, and closes its connection. Answered with `Changed`.
    DeleteSession(String),
    /// Deletes the retained messages that match an MQTT topic filter. Answered with `Changed`.
    DeleteRetained(String),
    /// Reads a part of a snapshot, which the request for offset 0 takes. Answered with `Exported`.
    Export {
        /// A random number that all parts share.
        id: u64,
        /// The number of bytes read so far.
        offset: u64,
    },
    /// Sends a part of a snapshot. Answered with `Received`, or with `Changed` if it is the last.
    Import(SnapshotPart),
    /// Ends sessions whose clients are not connected. Answered with `Changed`.
    DeleteOffline {
        /// A part of the client id or of the user's name.
        filter: String,
        /// The least time since the client's last connection ended.
        offline_ms: u64,
        /// Only counts the sessions.
        dry_run: bool,
    },
    /// Stores a message in one session that was imported from RabbitMQ. Answered with `Changed`.
    Append(MovedMessage),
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

/// The response to a [`SessionsRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionsResponse {
    /// One row for each virtual host that has a topic log.
    Totals(Vec<TopicTotals>),
    /// A page of sessions.
    Sessions(TopicPage<SessionSummary>),
    /// A page of retained messages.
    Retained(TopicPage<RetainedMessage>),
    /// The number of sessions and retained messages that were deleted or added.
    Changed(u64),
    /// A part of a snapshot. The snapshot is empty if the virtual host has no topic log.
    Exported(SnapshotPart),
    /// The broker awaits the next part, of at most this many bytes.
    Received(u32),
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

impl Wire for SessionsRequest {
    fn put(&self, out: &mut BytesMut) {
        match self {
            SessionsRequest::Totals => put_variant(out, 1, &[]),
            SessionsRequest::Sessions(query) => put_variant(out, 2, &[query]),
            SessionsRequest::Retained(query) => put_variant(out, 3, &[query]),
            SessionsRequest::DeleteSession(client_id) => put_variant(out, 4, &[client_id]),
            SessionsRequest::DeleteRetained(filter) => put_variant(out, 5, &[filter]),
            SessionsRequest::Export { id, offset } => put_variant(out, 6, &[id, offset]),
            SessionsRequest::Import(part) => put_variant(out, 7, &[part]),
            SessionsRequest::Append(message) => put_variant(out, 9, &[message]),
            SessionsRequest::DeleteOffline { filter, offline_ms, dry_run } => {
                put_variant(out, 8, &[filter, offline_ms, dry_run]);
            }
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let request = match items.next("sessions operation")? {
            1 => SessionsRequest::Totals,
            2 => SessionsRequest::Sessions(items.next("Sessions.query")?),
            3 => SessionsRequest::Retained(items.next("Retained.query")?),
            4 => SessionsRequest::DeleteSession(items.next("DeleteSession.client_id")?),
            5 => SessionsRequest::DeleteRetained(items.next("DeleteRetained.filter")?),
            6 => SessionsRequest::Export {
                id: items.next("Export.id")?,
                offset: items.next("Export.offset")?,
            },
            7 => SessionsRequest::Import(items.next("Import.part")?),
            8 => SessionsRequest::DeleteOffline {
                filter: items.next("DeleteOffline.filter")?,
                offline_ms: items.next("DeleteOffline.offline_ms")?,
                dry_run: items.next("DeleteOffline.dry_run")?,
            },
            9 => SessionsRequest::Append(items.next("Append.message")?),
            operation => return Err(unknown("sessions operation", operation)),
        };
        items.end()?;
        Ok(request)
    }
}

impl Wire for SessionsResponse {
    fn put(&self, out: &mut BytesMut) {
        match self {
            SessionsResponse::Totals(hosts) => put_variant(out, 1, &[hosts]),
            SessionsResponse::Sessions(page) => put_variant(out, 2, &[&page.items, &page.next]),
            SessionsResponse::Retained(page) => put_variant(out, 3, &[&page.items, &page.next]),
            SessionsResponse::Changed(count) => put_variant(out, 4, &[count]),
            SessionsResponse::Exported(part) => put_variant(out, 5, &[part]),
            SessionsResponse::Received(bytes_max) => put_variant(out, 6, &[bytes_max]),
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let response = match items.next("sessions result")? {
            1 => SessionsResponse::Totals(items.next("Totals.hosts")?),
            2 => SessionsResponse::Sessions(take_page(&mut items)?),
            3 => SessionsResponse::Retained(take_page(&mut items)?),
            4 => SessionsResponse::Changed(items.next("Changed.count")?),
            5 => SessionsResponse::Exported(items.next("Exported.part")?),
            6 => SessionsResponse::Received(items.next("Received.bytes_max")?),
            result => return Err(unknown("sessions result", result)),
        };
        items.end()?;
        Ok(response)
    }
}

fn take_page<T: Wire>(items: &mut Items<'_>) -> Result<TopicPage<T>, FrameError> {
    Ok(TopicPage { items: items.next("TopicPage.items")?, next: items.next("TopicPage.next")? })
}
