//! Sessions that move over from RabbitMQ. Besides its topic filters, such a session subscribes to
//! the name of the queue that it had there. A message for that name reaches this session alone, and
//! carries its topic in a header.

use bellwether_protocol::topic_log::session_queue;

use super::Machine;
use crate::limits::Size;
use crate::session::{Session, SessionId};
use crate::{Filter, Subscription};

impl Machine {
    /// Adds a disconnected session to a state that is built for an import. It has no user, so its
    /// first client needs the permissions to take it over.
    pub fn add_moved_session(&mut self, client_id: &str, expiry_s: u32, filters: &[Subscription]) {
        let filter = queue_filter(client_id);
        let queue =
            Subscription { filter, qos: 1, no_local: false, retain_as_published: false, id: None };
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

    /// The number of messages that a moved session has dropped. `None` if there is no such session.
    #[must_use]
    pub fn drops_of_moved_session(&self, client_id: &str) -> Option<u64> {
        let session = &self.state.sessions[self.index.by_client_id.get(client_id)?];
        let filter = queue_filter(client_id);
        session.subscriptions.iter().any(|it| it.filter == filter).then_some(session.dropped)
    }

    /// Whether a message fits without trimming any backlog.
    #[must_use]
    pub fn has_room_for(&self, bytes: u64) -> bool {
        self.admit_import(Size { memory: bytes, disk: bytes }, 0)
    }
}

fn queue_filter(client_id: &str) -> Filter {
    Filter::Queue(session_queue(client_id, 1))
}
