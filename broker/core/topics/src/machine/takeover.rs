//! Taking another user's session. The machine knows no permissions, so the client's broker checks a
//! [`ForeignSession`] and appends its hash. The machine refuses the connect if the session has
//! changed in between.

use std::collections::BTreeSet;

use bellwether_protocol::names::RoutingKey;
use bellwether_protocol::topic_log::session_queue;

use super::Machine;
use crate::session::Session;
use crate::{Connect, Filter, NameHash};

/// What a user needs permissions for to take another user's session, besides [`Machine::orphans`].
#[derive(Debug)]
pub struct ForeignSession {
    pub filters: Vec<Filter>,
    /// See [`Machine::session_queues`].
    pub queues: BTreeSet<String>,
    /// Empty for an imported session, until its first client connects.
    pub user: String,
    pub will_key: Option<RoutingKey>,
    /// The hash for [`crate::Command::Adopt`], unless the log's rules lack that command.
    pub hash: Option<NameHash>,
}

impl Machine {
    /// The queues in which RabbitMQ would keep this client's session.
    #[must_use]
    pub fn session_queues(&self, client_id: &str) -> BTreeSet<String> {
        let Some(id) = self.index.by_client_id.get(client_id) else { return BTreeSet::new() };
        let session = &self.state.sessions[id];
        let of_backlog = (!session.backlog.entries.is_empty()).then_some(1);
        let levels = session.subscriptions.iter().map(|it| it.qos).chain(of_backlog);
        levels.map(|qos| session_queue(client_id, qos)).collect()
    }

    /// The session of another user that this request would resume or replace.
    #[must_use]
    pub fn foreign_session(&self, request: &Connect) -> Option<ForeignSession> {
        let id = self.index.by_client_id.get(&request.client_id)?;
        let session = &self.state.sessions[id];
        if session.user == request.user {
            return None;
        }
        Some(ForeignSession {
            filters: session.subscriptions.iter().map(|it| it.filter.clone()).collect(),
            queues: self.session_queues(&request.client_id),
            user: session.user.to_string(),
            will_key: will_key(session),
            hash: self.checked_hash(session),
        })
    }
}

/// Covers all that the broker has checked. A subscription that has come and gone since then may
/// have left messages, and has then moved `orphans_below`.
pub(super) fn hash(session: &Session) -> NameHash {
    let filters = NameHash::of_filters(&session.subscriptions).0;
    let orphans_below = session.backlog.extension.orphans_below;
    let will_key = will_key(session);
    let will_key = will_key.as_ref().map_or("", RoutingKey::as_str);
    NameHash::of(&format!("{filters} {orphans_below} {will_key}"))
}

fn will_key(session: &Session) -> Option<RoutingKey> {
    session.will.as_ref().map(|will| will.content.whole_key())
}
