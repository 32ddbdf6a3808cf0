//! Room: what the stream's leader asks before it confirms a publish under an operator's
//! `reject-publish`. None of it changes the state.

use super::Machine;
use crate::filter_tree::Target;
use crate::session::{Session, SessionId};
use crate::{Content, Message};

/// A persistent session or a shared subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Recipient(Target);

/// What a recipient can take before it is full. The last message may exceed `bytes`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    pub messages: u64,
    pub bytes: u64,
}

impl Machine {
    /// The recipients whose backlogs would get this message, each with its room. A shared
    /// subscription has the room of all members that it would choose from.
    #[must_use]
    pub fn rooms_for(&self, content: &Content) -> Vec<(Recipient, Room)> {
        let mut rooms = Vec::new();
        for target in self.backlog_targets(content) {
            let mut total = Room::default();
            for room in self.candidates(&target).into_iter().map(|it| self.room_of(it)) {
                total.messages = total.messages.saturating_add(room.messages);
                total.bytes = total.bytes.saturating_add(room.bytes);
            }
            rooms.push((Recipient(target), total));
        }
        rooms
    }

    /// Whether a recipient of this message has missed any message from the offset `from` on. That
    /// offset must be one that this machine has applied itself. Without it, every drop counts.
    #[must_use]
    pub fn has_recipient_dropped(&self, content: &Content, from: Option<u64>) -> bool {
        let has_dropped = |session: &Session| match from {
            Some(from) => session.last_drop.is_some_and(|at| at >= from),
            None => session.dropped > 0,
        };
        let targets = self.backlog_targets(content);
        targets.iter().flat_map(|target| self.sessions_of(target)).any(has_dropped)
    }

    /// Counts a new message that a session had no room for.
    pub(super) fn drop_for(&mut self, id: SessionId) {
        let offset = self.state.offset.saturating_sub(1);
        let session = self.state.session(id);
        session.dropped += 1;
        session.last_drop = Some(offset);
        self.count_drop();
    }

    /// The matching targets that keep this message until it is acknowledged.
    fn backlog_targets(&self, content: &Content) -> Vec<Target> {
        let message = Message::new(content.clone(), 0);
        // That includes a transient message, which is evicted and never makes its publisher fail.
        if message.qos == 0 {
            return Vec::new();
        }
        let mut targets = Vec::new();
        for (target, options) in self.index.filters.matches(&message, self.dots()) {
            let keeps_it = match &target {
                Target::Session(id) => {
                    let session = &self.state.sessions[id];
                    let is_own = options.no_local
                        && self.names_its_publisher(&message)
                        && message.is_from(&session.client_id);
                    session.is_persistent && options.qos > 0 && !is_own
                }
                Target::Group(filter) => self.sessions_of(&target).iter().any(|member| {
                    member.position(filter).is_ok_and(|at| member.subscriptions[at].qos > 0)
                }),
            };
            if keeps_it && targets.last() != Some(&target) {
                targets.push(target);
            }
        }
        targets
    }

    fn sessions_of(&self, target: &Target) -> Vec<&Session> {
        let session = |id: &SessionId| &*self.state.sessions[id];
        match target {
            Target::Session(id) => vec![session(id)],
            Target::Group(filter) => {
                let group = self.state.groups.get(&**filter);
                group.into_iter().flat_map(|group| &group.members).map(session).collect()
            }
        }
    }

    /// The sessions that may get the next message: the connected ones, if there are any.
    fn candidates(&self, target: &Target) -> Vec<&Session> {
        let mut sessions = self.sessions_of(target);
        if sessions.iter().any(|it| it.connection.is_some()) {
            sessions.retain(|it| it.connection.is_some());
        }
        sessions
    }

    fn room_of(&self, session: &Session) -> Room {
        let limits = &self.state.limits;
        if session.backlog.is_full(limits) {
            return Room::default();
        }
        let held = session.backlog.firm();
        Room {
            messages: limits.session_messages - held.messages,
            bytes: limits.session_bytes - held.bytes,
        }
    }
}
