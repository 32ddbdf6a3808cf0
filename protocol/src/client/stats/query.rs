//! Filtering, sorting and paging of listings.

use bytes::BytesMut;

use crate::frame::FrameError;
use crate::ids::{BrokerId, QueueId};
use crate::names::{QueueName, UserName, VirtualHost};
use crate::wire::{Items, Reader, Wire, put_array, wire_enum};

record! {
    /// A filter on names. The default matches every name.
    #[derive(Default)]
    NameFilter {
        /// The text or pattern to search for, at most 1,024 bytes. Case is ignored.
        text: String,
        /// Whether `text` is a regular expression.
        regex: bool,
    }
}

impl NameFilter {
    /// Matches the names that contain `text`.
    pub fn containing(text: impl Into<String>) -> NameFilter {
        NameFilter { text: text.into(), regex: false }
    }

    /// Matches the names that contain a match of `pattern`.
    pub fn regex(pattern: impl Into<String>) -> NameFilter {
        NameFilter { text: pattern.into(), regex: true }
    }
}

record! {
    /// Selects queues. The default selects all that the user may see, in every virtual host.
    #[derive(Default)]
    QueueQuery {
        /// Only this virtual host.
        virtual_host: Option<VirtualHost>,
        /// Only queues whose name matches.
        name: NameFilter,
        /// Only queues that this broker leads.
        leader: Option<BrokerId>,
        /// Only queues whose state is not [`Running`](super::QueueState::Running).
        unhealthy: bool,
        /// The sort column. Unknown values come last in both directions.
        sort: QueueSort,
        /// Sort from high to low.
        descending: bool,
        /// The number of rows to skip.
        offset: u32,
        /// The maximum number of rows; `None` for all.
        limit: Option<u32>,
    }
    added {
        /// Leave out streams. Older brokers ignore it.
        without_streams: bool,
    }
}

/// The sort column of a queue listing. Ties are sorted by virtual host and name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum QueueSort {
    /// The virtual host.
    #[default]
    VirtualHost,
    /// The queue's name.
    Name,
    /// The state, from healthy to unavailable.
    State,
    /// The leader's id.
    Leader,
    /// The policy's name.
    Policy,
    /// Ready plus unacked messages.
    Messages,
    /// Ready messages.
    Ready,
    /// Unacked messages.
    Unacked,
    /// The number of consumers.
    Consumers,
    /// Stored bytes.
    Bytes,
    /// The age of the oldest message.
    Age,
    /// The publish rate.
    PublishRate,
    /// The delivery rate.
    DeliverRate,
    /// The ack rate.
    AckRate,
    /// The redelivery rate.
    RedeliverRate,
}

wire_enum!(QueueSort "sort column" {
    VirtualHost = 1, Name = 2, State = 3, Leader = 4, Policy = 5, Messages = 6, Ready = 7,
    Unacked = 8, Consumers = 9, Bytes = 10, Age = 11, PublishRate = 12, DeliverRate = 13,
    AckRate = 14, RedeliverRate = 15,
});

record! {
    /// Selects connections, channels or consumers. The default selects all that the user may see.
    #[derive(Default)]
    ClientQuery {
        /// Only this virtual host.
        virtual_host: Option<VirtualHost>,
        /// Only this user's.
        user: Option<UserName>,
        /// Only the connection with exactly this name, or its channels or consumers.
        connection: Option<String>,
        /// Only consumers of queues with this name. Other listings ignore it.
        queue: Option<QueueName>,
        /// Only rows that match in the connection's name, its user or the name that the client gave
        /// it, or in a consumer's queue or tag.
        name: NameFilter,
        /// The sort column.
        sort: ClientSort,
        /// Sort from high to low.
        descending: bool,
        /// The number of rows to skip.
        offset: u32,
        /// The maximum number of rows; `None` for all.
        limit: Option<u32>,
    }
    added {
        /// Only connections that have this queue among the last 64 that they published to.
        publishes_to: Option<QueueId>,
    }
}

/// The sort column of a client listing. Ties, and rows without the column, are sorted by name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ClientSort {
    /// The connection's name, then the channel number and the consumer tag.
    #[default]
    Name,
    /// The user.
    User,
    /// The virtual host.
    VirtualHost,
    /// The broker's id.
    Broker,
    /// When a connection was opened.
    ConnectedAt,
    /// A connection's number of channels.
    Channels,
    /// The number of consumers of a connection or channel.
    Consumers,
    /// The unacked messages of a channel or consumer.
    Unacked,
    /// A consumer's queue.
    Queue,
    /// The publish rate of a connection or channel.
    PublishRate,
    /// The delivery rate of a connection or channel.
    DeliverRate,
}

wire_enum!(ClientSort "sort column" {
    Name = 1, User = 2, VirtualHost = 3, Broker = 4, ConnectedAt = 5, Channels = 6, Consumers = 7,
    Unacked = 8, Queue = 9, PublishRate = 10, DeliverRate = 11,
});

/// Part of a listing. One response may hold fewer rows than were asked for, to bound its size.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The rows, in order.
    pub items: Vec<T>,
    /// The rows that the user may see in the selected virtual hosts. For clients, `user`,
    /// `connection` and `queue` also apply.
    pub total: u64,
    /// The rows that pass every filter, on all pages.
    pub filtered: u64,
    /// Brokers whose part is missing because they are dead or silent.
    pub unanswered: Vec<BrokerId>,
}

impl<T> Default for Page<T> {
    fn default() -> Page<T> {
        Page { items: Vec::new(), total: 0, filtered: 0, unanswered: Vec::new() }
    }
}

impl<T: Wire> Wire for Page<T> {
    fn put(&self, out: &mut BytesMut) {
        put_array(out, 4);
        self.items.put(out);
        self.total.put(out);
        self.filtered.put(out);
        self.unanswered.put(out);
    }

    fn take(reader: &mut Reader) -> Result<Page<T>, FrameError> {
        let mut fields = Items::begin(reader)?;
        let page = Page {
            items: fields.next("Page.items")?,
            total: fields.next("Page.total")?,
            filtered: fields.next("Page.filtered")?,
            unanswered: fields.next("Page.unanswered")?,
        };
        fields.end()?;
        Ok(page)
    }
}
