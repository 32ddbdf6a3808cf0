//! Request rules: the last column of the tables of requests. It says who may send a request, how it
//! is paced and audited, and what it needs. The broker enforces the rules; this module only names
//! them.

use std::fmt::Display;

use crate::names::{ExchangeName, QueueName};

/// How a broker treats one request.
#[derive(Clone, Copy)]
pub struct Rules<'a> {
    /// What the user needs.
    pub permission: Permission<'a>,
    /// Set for a lookup: a read whose answer may be large, and which the broker therefore paces.
    pub lookup: Option<Source>,
    /// Whether the answer comes from the catalog, which lacks objects until it has loaded.
    pub needs_catalog: bool,
    /// Whether another broker may send it on a relay connection.
    pub is_for_relays: bool,
    /// The queue whose messages it reads or removes, which must not be another connection's. The
    /// text names the action in the audit event of a refusal.
    pub used_queue: Option<(&'static str, &'a QueueName)>,
    /// The action and the object of its audit event, if one name describes the object.
    pub audit: Option<(&'static str, &'a (dyn Display + Sync))>,
}

/// What a user needs in order to send a request. A text completes "the user may not …".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission<'a> {
    /// Nothing. The answer is filtered by visibility, the request concerns what its connection
    /// already has, or its parts are admitted one by one.
    Open,
    /// The administrator tag.
    Administrator(&'static str),
    /// The administrator or the monitoring tag.
    Monitoring(&'static str),
    /// A tag that opens the management API.
    Management(&'static str),
    /// Any permission on the queue.
    SeeQueue(&'a QueueName),
    /// The read permission on the queue.
    ReadQueue(&'a QueueName),
    /// The configure permission on the queue.
    ConfigureQueue(&'a QueueName),
    /// The configure permission on the exchange.
    ConfigureExchange(&'a ExchangeName),
    /// Several permissions, or ones that depend on the user. The broker has a check for this
    /// request, and refuses it otherwise.
    Compound,
}

/// Where a lookup's answer comes from. Each source is limited separately, so a slow one does not
/// block the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The broker's own memory.
    Memory,
    /// Its shards.
    Shards,
    /// The coordinator.
    Coordinator,
    /// The other brokers' statistics.
    Statistics,
}

/// Seeing the state of the whole cluster.
pub(super) const VIEW_CLUSTER: Permission<'_> = Permission::Monitoring("view the cluster");

/// Reading or discarding the messages that a broker has set aside.
pub(super) const USE_SET_ASIDE: Permission<'_> =
    Permission::Administrator("read or discard set-aside data");

/// Reading everything that a virtual host declares.
pub(super) const READ_DEFINITIONS: Permission<'_> =
    Permission::Management("read all definitions of a virtual host, as a backup does");

/// The rules of a request that needs `permission` and nothing else.
pub(super) fn needs(permission: Permission<'_>) -> Rules<'_> {
    Rules {
        permission,
        lookup: None,
        needs_catalog: false,
        is_for_relays: false,
        used_queue: None,
        audit: None,
    }
}

/// The rules of a request that reads a queue's messages.
pub(super) fn reading<'a>(action: &'static str, queue: &'a QueueName) -> Rules<'a> {
    needs(Permission::ReadQueue(queue)).using(action, queue)
}

impl<'a> Rules<'a> {
    pub(super) fn lookup(self, source: Source) -> Rules<'a> {
        self.lookup_if(true, source)
    }

    pub(super) fn lookup_if(self, is_lookup: bool, source: Source) -> Rules<'a> {
        Rules { lookup: is_lookup.then_some(source), ..self }
    }

    pub(super) fn needing_catalog(self) -> Rules<'a> {
        Rules { needs_catalog: true, ..self }
    }

    /// A lookup in the catalog.
    pub(super) fn listing(self) -> Rules<'a> {
        self.lookup(Source::Memory).needing_catalog()
    }

    pub(super) fn for_relays(self) -> Rules<'a> {
        Rules { is_for_relays: true, ..self }
    }

    pub(super) fn using(self, action: &'static str, queue: &'a QueueName) -> Rules<'a> {
        Rules { used_queue: Some((action, queue)), ..self }
    }

    pub(super) fn audited(
        self,
        action: &'static str,
        object: &'a (dyn Display + Sync),
    ) -> Rules<'a> {
        Rules { audit: Some((action, object)), ..self }
    }

    /// An audited use of a queue.
    pub(super) fn changing(self, action: &'static str, queue: &'a QueueName) -> Rules<'a> {
        self.using(action, queue).audited(action, queue)
    }
}
