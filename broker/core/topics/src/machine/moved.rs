//! Sessions that move over from RabbitMQ. Besides its topic filters, such a session subscribes to
//! the name of the queue that it had there. A message for that name reaches this session alone, and
//! carries its topic in a header. That subscription's identifier is a checksum of the imported
//! filters, so that the same import does not bring back a filter that the client has removed.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::sparkplug;
use bellwether_protocol::topic_log::session_queue;

use super::Machine;
use crate::filter_tree::{FilterTree, Target};
use crate::limits::Size;
use crate::session::{Session, SessionId};
use crate::{Filter, Ids, Message, NameHash, Subscription};

/// MQTT's limit.
const SUBSCRIPTION_ID_MAX: u64 = 268_435_455;

impl Machine {
    /// Adds a disconnected session to a state that is built for an import. It has no user, so its
    /// first client needs the permissions to take it over.
    pub fn add_moved_session(&mut self, client_id: &str, expiry_s: u32, filters: &[Subscription]) {
        let filter = queue_filter(client_id);
        let texts: BTreeSet<_> =
            filters.iter().map(|it| format!("{} {}", it.qos, it.filter.as_str())).collect();
        let checksum = NameHash::of(&Vec::from_iter(texts).join("\0"));
        let id = Some(1 + (checksum.0 % SUBSCRIPTION_ID_MAX) as u32);
        let queue =
            Subscription { filter, qos: 1, no_local: false, retain_as_published: false, id };
        let session = Session {
            client_id: client_id.to_owned(),
            is_persistent: true,
            expiry_s,
            subscriptions: [&[queue], filters].concat(),
            ..Session::default()
        };
        let id = SessionId(self.state.new_id());
        self.add_session(id, Box::new(session));
    }

    /// Whether [`Machine::add_moved_session`] has built this state. One from a log has a time.
    #[must_use]
    pub(super) fn is_built_for_move(&self) -> bool {
        self.state.now_ms == 0 && self.state.sessions.values().any(|session| is_moved(session))
    }

    /// Reduces a moved session to the subscriptions that the session `id` should gain. Returns
    /// whether that session can take them.
    pub(super) fn keep_new_subscriptions(&self, id: SessionId, moved: &mut Session) -> bool {
        let present = &self.state.sessions[&id];
        let is_repeat = queue_subscription(present) == queue_subscription(moved);
        let by_filter: BTreeMap<_, _> =
            present.subscriptions.iter().map(|it| (it.filter.as_moved(), it)).collect();
        let is_new = |wanted: &Subscription| match by_filter.get(&wanted.filter) {
            // A filter that the client has spelled itself stays as it is.
            Some(found) => found.filter == wanted.filter && found.qos < wanted.qos,
            None => true,
        };
        moved
            .subscriptions
            .retain(|it| matches!(it.filter, Filter::Queue(_)) || (!is_repeat && is_new(it)));
        present.is_persistent
    }

    /// RabbitMQ still has this session, so its client may have been connected there until now.
    pub(super) fn restart_expiry(&mut self, id: SessionId) {
        let now_ms = self.state.now_ms;
        self.update(id, |session| {
            // The delay of a will counts from the same time.
            if session.connection.is_none() && session.will.is_none() {
                session.disconnected_ms = now_ms;
            }
        });
    }

    /// The identifiers of the subscriptions for which RabbitMQ has queued a moved message.
    pub(super) fn ids_of_moved(&self, id: SessionId, message: &Message) -> Ids {
        let mut filters = FilterTree::default();
        for subscription in &self.state.sessions[&id].subscriptions {
            if subscription.id.is_some() {
                filters.insert(&subscription.filter, Target::Session(id), subscription.options());
            }
        }
        let key = message.topic.replace('/', ".");
        let keys = sparkplug::escaped(&key, '.').into_iter().chain([key]);
        let matched = keys.flat_map(|key| filters.options_of_key(&key, self.dots()));
        let ids: BTreeSet<_> = matched.filter_map(|it| it.id).collect();
        ids.into_iter().collect()
    }

    /// The number of messages that a moved session has dropped. `None` if there is no such session.
    #[must_use]
    pub fn drops_of_moved_session(&self, client_id: &str) -> Option<u64> {
        let session = &self.state.sessions[self.index.by_client_id.get(client_id)?];
        is_moved(session).then_some(session.dropped)
    }

    /// Whether a message fits without trimming any backlog.
    #[must_use]
    pub fn has_room_for(&self, bytes: u64) -> bool {
        self.admit_import(Size { memory: bytes, disk: bytes }, 0)
    }
}

fn is_moved(session: &Session) -> bool {
    queue_subscription(session).is_some()
}

fn queue_subscription(session: &Session) -> Option<&Subscription> {
    let at = session.position(&queue_filter(&session.client_id)).ok()?;
    Some(&session.subscriptions[at])
}

fn queue_filter(client_id: &str) -> Filter {
    Filter::Queue(session_queue(client_id, 1))
}
