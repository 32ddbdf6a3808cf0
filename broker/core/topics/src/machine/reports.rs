//! What brokers and operators read from the state.

use std::ops::Bound;
use std::sync::Arc;

use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::message::Properties;
use bellwether_protocol::names::RoutingKey;
use bellwether_protocol::topic_log::exchange_name;
use bytes::Bytes;

use super::Machine;
use crate::store::MessageId;
use crate::{
    Address, ConnectionId, Content, DelayedWill, Limits, Message, Published, Subscription,
};

/// A session with a client id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    pub client_id: String,
    pub user: String,
    /// The broker of its connection, if it has one.
    pub broker: Option<BrokerId>,
    pub is_persistent: bool,
    pub expiry_s: u32,
    /// The log time at which it ends, unless its client returns.
    pub expires_ms: Option<u64>,
    /// The log time at which its last connection ended, unless it has one.
    pub offline_since_ms: Option<u64>,
    pub subscriptions: Vec<Subscription>,
    /// The messages in its backlog.
    pub pending: u64,
    pub pending_bytes: u64,
    /// The messages that its backlog had no space for.
    pub dropped: u64,
    pub has_will: bool,
}

/// The size of the state. It is the same on every node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The sessions with a client id.
    pub sessions: u64,
    /// Those of them that have a connection.
    pub connected: u64,
    pub subscriptions: u64,
    pub retained: u64,
    /// The entries of all backlogs.
    pub pending: u64,
    /// The distinct messages that are waiting or retained.
    pub messages: u64,
    /// The memory that counts toward [`Limits::state_bytes`].
    pub bytes: u64,
    /// That limit.
    pub bytes_max: u64,
    /// The size of the messages that the log keeps for the state.
    pub disk_bytes: u64,
    /// Its limit, which is 0 unless [`Machine::uses_disk`].
    pub disk_bytes_max: u64,
    /// The memory of the entries that are evicted before others. `messages`, `bytes` and
    /// `disk_bytes` leave out what only they need.
    pub expendable_bytes: u64,
    /// The messages that the state has ever had no space for.
    pub dropped: u64,
}

impl Totals {
    /// All memory of the state.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.bytes + self.expendable_bytes
    }
}

impl Machine {
    /// The bytes in the backlog of the session that has this connection of this node.
    #[must_use]
    pub fn backlog_bytes(&self, connection: ConnectionId) -> u64 {
        let session = self.index.by_connection.get(&(self.node, connection));
        session.map_or(0, |id| self.state.sessions[id].backlog.firm().bytes)
    }

    /// The subscriptions of the session that has this connection of this node.
    #[must_use]
    pub fn subscriptions_of(&self, connection: ConnectionId) -> &[Subscription] {
        let session = self.index.by_connection.get(&(self.node, connection));
        session.map_or(&[], |id| &self.state.sessions[id].subscriptions)
    }

    /// The offset of the next record.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.state.offset
    }

    /// An offset below which a snapshot of this state replaces the log. A stream is trimmed by whole
    /// batches, and a record with a new time starts one.
    #[must_use]
    pub fn trim_offset(&self) -> u64 {
        self.batch_start
    }

    /// The log time of the last record.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.state.now_ms
    }

    #[must_use]
    pub fn limits(&self) -> Limits {
        self.state.limits
    }

    #[must_use]
    pub fn totals(&self) -> Totals {
        Totals {
            sessions: self.index.by_client_id.len() as u64,
            connected: (self.index.by_connection.len() as u64).saturating_sub(self.index.anonymous),
            subscriptions: self.index.subscriptions,
            retained: self.retained.count() as u64,
            pending: self.index.entries,
            messages: self.state.store.message_count(),
            bytes: self.size().memory,
            disk_bytes: self.size().disk,
            disk_bytes_max: self.state.disk.bytes_max,
            bytes_max: self.state.limits.state_bytes,
            expendable_bytes: self.expendable_size().memory,
            dropped: self.state.dropped,
        }
    }

    /// The memory of the messages that only this node's connections hold.
    #[must_use]
    pub fn unstored_bytes(&self) -> u64 {
        self.state.store.unstored_bytes()
    }

    #[must_use]
    pub fn has_session(&self, client_id: &str) -> bool {
        self.index.by_client_id.contains_key(client_id)
    }

    /// The sessions whose client ids follow `after`, in that order.
    pub fn sessions<'a>(&'a self, after: &str) -> impl Iterator<Item = SessionInfo> + use<'a> {
        let ids =
            self.index.by_client_id.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        ids.map(|(_, id)| {
            let session = &self.state.sessions[id];
            let node = session.connection.and_then(|(node, _)| self.state.nodes.get(&node));
            SessionInfo {
                client_id: session.client_id.clone(),
                user: session.user.clone(),
                broker: node.map(|node| BrokerId(node.broker)),
                is_persistent: session.expiry_s > 0,
                expiry_s: session.expiry_s,
                expires_ms: session.expires_ms(),
                offline_since_ms: session.connection.is_none().then_some(session.disconnected_ms),
                subscriptions: session.subscriptions.clone(),
                pending: session.backlog.entries.len() as u64,
                pending_bytes: session.backlog.bytes,
                dropped: session.dropped,
                has_will: session.will.is_some(),
            }
        })
    }

    /// The retained messages whose topics match `filter` and follow `after`, in that order. Unlike
    /// a subscriber's, this filter's wildcards also match topics that start with `$`.
    pub fn retained<'a>(
        &'a self,
        filter: &str,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, Published)> + use<'a> {
        self.retained
            .matching(filter, after)
            .map(|(topic, it)| (topic, self.state.store.get(it.id)))
    }

    /// Whether a subscription on any node matches a message of `amq.topic`. `keys` has its routing
    /// key, and then those of `CC` and `BCC`.
    #[must_use]
    pub fn has_subscribers(&self, keys: &[&RoutingKey], headers: Option<&Bytes>) -> bool {
        let [key, extra_keys @ ..] = keys else { return false };
        let extra_keys = extra_keys.iter().map(ToString::to_string).collect();
        let content = Content {
            exchange: exchange_name(),
            routing_key: RoutingKey::clone(key),
            headers: headers.cloned(),
            properties: Properties::default(),
            body: Bytes::new(),
            address: Some(Address { topic: None, extra_keys }.into()),
        };
        self.has_match(&Message::new(content, 0))
    }

    /// Whether any node would deliver or retain this message, if it were the log's next record.
    #[must_use]
    pub fn wants(&self, content: &Content) -> bool {
        let message = Message::new(content.clone(), 0);
        message.retain || self.has_match(&message)
    }

    fn has_match(&self, message: &Message) -> bool {
        self.index.filters.has_match(message, self.dots())
            || self.index.remote_filters.has_match(message, self.dots())
    }

    /// How many subscriptions this node has loaded or added.
    #[must_use]
    pub fn subscriptions_added(&self) -> u64 {
        self.index.subscriptions_added
    }

    /// A session's waiting messages that may match none of its subscriptions, with their sequence
    /// numbers from `seq` on.
    pub fn orphans<'a>(
        &'a self,
        client_id: &str,
        seq: u64,
    ) -> impl Iterator<Item = (u64, Published)> + use<'a> {
        let session = self.index.by_client_id.get(client_id).map(|id| &self.state.sessions[id]);
        let entries = session.into_iter().flat_map(move |it| {
            it.backlog
                .entries
                .iter_from(seq)
                .take_while(|entry| entry.seq < it.backlog.extension.orphans_below)
        });
        entries.filter(|it| !it.is_received).map(|it| (it.seq, self.state.store.get(it.message)))
    }

    /// A message that the state holds.
    #[must_use]
    pub fn message(&self, id: MessageId) -> Option<Published> {
        self.state.store.find(id)
    }

    /// The retained message of one topic.
    #[must_use]
    pub fn retained_at(&self, topic: &str) -> Option<Published> {
        self.retained.get(topic).map(|id| self.state.store.get(id))
    }

    /// The unpublished wills that have a delay.
    pub fn delayed_wills(&self) -> impl Iterator<Item = DelayedWill> {
        self.state.sessions.values().filter_map(|session| session.delayed_will())
    }

    /// The published wills that must be forwarded to queues, with their ids, oldest first.
    pub fn wills(&self) -> impl Iterator<Item = (u64, &Arc<Message>)> {
        self.wills_after(0)
    }

    /// Those of [`Machine::wills`] with a higher id than `id`.
    pub fn wills_after(&self, id: u64) -> impl Iterator<Item = (u64, &Arc<Message>)> {
        self.state.wills.range(MessageId(id + 1)..).map(|id| (id.0, &self.state.store.inline()[id]))
    }

    /// One of [`Machine::wills`].
    #[must_use]
    pub fn will(&self, id: u64) -> Option<&Arc<Message>> {
        self.state.wills.get(&MessageId(id)).map(|id| &self.state.store.inline()[id])
    }
}
