//! Imports: adding the sessions and retained messages of an export, all or none. A node first
//! *stages* the export's messages in the log, and then sends its snapshot in parts.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::headers::Headers;

use super::Machine;
use crate::limits::Size;
use crate::retained::RetainedRecord;
use crate::session::{Entry, Session, SessionId};
use crate::{Answer, Content, LogError, Message, MessageId, NodeId, Part, Place, Published};

/// The messages of an import, by their ids in the export.
type Copies = BTreeMap<MessageId, Published>;

impl Machine {
    /// What an import of this saved state would add to `target`.
    ///
    /// # Errors
    /// The saved state is inconsistent.
    pub fn missing_from(mut self, target: &Machine) -> Result<Machine, LogError> {
        self.keep_missing(target);
        self.state.nodes.clear();
        self.state.wills.clear();
        Machine::restore(self.node, &self.snapshot())
    }

    pub(super) fn stage(
        &mut self,
        node: NodeId,
        saved: MessageId,
        content: Content,
        place: Place,
    ) -> Answer {
        let id = MessageId(self.state.new_id());
        if !has_valid_headers(&content) {
            return Answer::Invalid;
        }
        // The snapshot has the expiry, so this form of the message must not be cached.
        let shared = self.state.store.share(id, Message::expiring(content, None), Some(place));
        let published = Published { message: None, ..shared };
        if !self.admit_import(published.size(), 0) {
            return Answer::Full;
        }
        let Some(node) = self.state.nodes.get_mut(&node) else { return Answer::Fenced };
        self.state.store.hold(&published);
        if let Some(replaced) = node.staged.insert(saved, id) {
            self.state.store.release(replaced);
        }
        Answer::Done
    }

    /// Releases a node's staged messages, and returns them.
    pub(super) fn unstage(&mut self, node: NodeId) -> Copies {
        let Some(node) = self.state.nodes.get_mut(&node) else { return Copies::new() };
        let staged = std::mem::take(&mut node.staged).into_iter();
        staged.map(|(saved, id)| (saved, self.state.store.release(id))).collect()
    }

    /// Collects a node's import, and applies all of it with its last part.
    pub(super) fn import(&mut self, id: NodeId, part: &Part) -> Answer {
        let Some(node) = self.state.nodes.get_mut(&id) else { return Answer::Fenced };
        let mut bytes = std::mem::take(&mut node.import);
        if part.position == 0 {
            bytes.clear();
        }
        if part.position != bytes.len() as u64 {
            return Answer::Invalid;
        }
        bytes.extend_from_slice(&part.bytes);
        if bytes.len() as u64 > self.state.limits.state_bytes {
            return Answer::Full;
        }
        if !part.is_last {
            node.import = bytes;
            return Answer::Done;
        }
        let staged = self.unstage(id);
        match Machine::restore(self.node, &bytes) {
            Ok(saved) if saved.rules <= self.rules => self.merge(saved, &staged),
            Ok(_) | Err(_) => Answer::Invalid,
        }
    }

    /// Keeps the persistent sessions and retained messages that `target` lacks. A move from
    /// RabbitMQ also keeps the subscriptions that a session lacks. It leaves the index out of date.
    fn keep_missing(&mut self, target: &Machine) {
        let is_move = self.is_built_for_move();
        self.state.sessions.retain(|_, session| {
            match target.index.by_client_id.get(&session.client_id) {
                Some(id) => is_move && target.keep_new_subscriptions(*id, session),
                None => session.expiry_s > 0,
            }
        });
        for (topic, _) in target.retained.all() {
            self.retained.remove(&mut self.state.store, topic);
        }
    }

    /// Adds what is missing here. Sessions and messages keep the time that they had left.
    fn merge(&mut self, mut saved: Machine, staged: &Copies) -> Answer {
        saved.keep_missing(self);
        let now_ms = self.state.now_ms;
        let saved_ms = saved.state.now_ms;
        let to_local_time = |at_ms: u64| at_ms.saturating_add(now_ms).saturating_sub(saved_ms);
        let Some(mut copies) = self.copy_messages(&saved, staged, to_local_time) else {
            return Answer::Invalid;
        };
        let sessions = saved.state.sessions;
        let message_bytes: u64 = copies.values().map(|copy| copy.size().memory).sum();
        let session_bytes: u64 = sessions.values().map(|session| total_bytes(session)).sum();
        let record_bytes: u64 = sessions.values().map(|session| session.record_bytes()).sum();
        if !self.admit_import(
            Size::of_memory(message_bytes + session_bytes),
            record_bytes + saved.retained.usage.total().memory,
        ) {
            return Answer::Full;
        }
        for copy in copies.values_mut() {
            copy.id = MessageId(self.state.new_id());
        }
        for (topic, record) in saved.retained.all() {
            let copy = &copies[&record.id];
            let record = RetainedRecord { id: copy.id, ..record };
            self.retained.insert(&mut self.state.store, topic, record, copy);
        }
        let added = (sessions.len() + saved.retained.count()) as u64;
        for mut session in sessions.into_values() {
            if let Some(&id) = self.index.by_client_id.get(&session.client_id) {
                for subscription in session.subscriptions {
                    self.add_subscription(id, subscription);
                }
                self.restart_expiry(id);
                continue;
            }
            session.disconnected_ms = to_local_time(session.disconnected_ms);
            self.adopt(session, &copies);
        }
        Answer::Changed(added)
    }

    /// The messages that `saved` needs, still with its ids. `None` if one is invalid.
    fn copy_messages(
        &self,
        saved: &Machine,
        staged: &Copies,
        to_local_time: impl Fn(u64) -> u64,
    ) -> Option<Copies> {
        let mut needed: BTreeSet<_> = saved.retained.all().map(|(_, record)| record.id).collect();
        for session in saved.state.sessions.values() {
            needed.extend(session.backlog.entries.iter().map(|entry| entry.message));
        }
        let mut copies = Copies::new();
        for id in needed {
            let mut copy = saved.state.store.get(id);
            let expires_ms = copy.expires_ms().map(&to_local_time);
            if let Some(inline) = &copy.message {
                let content = Some(inline.content.clone()).filter(has_valid_headers)?;
                copy = self.state.store.share(id, Message::expiring(content, expires_ms), None);
            } else if let Some(staged) = staged.get(&id) {
                copy.summary = staged.summary;
            } else {
                // Its record was lost before the export.
                copy.summary.place = None;
            }
            copy.summary.set_expiry(expires_ms);
            copies.insert(id, copy);
        }
        Some(copies)
    }

    /// Adds a saved session as disconnected. Its will belongs to a connection of the past.
    fn adopt(&mut self, mut session: Box<Session>, copies: &Copies) {
        session.will = None;
        // The client may have released these packet ids since, and use them for new messages (G20).
        session.release_all();
        if session.connection.take().is_some() {
            session.disconnected_ms = self.state.now_ms;
            session.backlog.sent_below = session.backlog.next_seq;
        }
        let backlog = &mut session.backlog;
        backlog.expiry_check_ms = Some(self.state.now_ms);
        backlog.bytes = 0;
        for entry in &mut backlog.entries {
            let copy = &copies[&entry.message];
            self.state.store.hold(copy);
            backlog.bytes += copy.bytes();
            entry.message = copy.id;
        }
        for scan in &mut backlog.extension.scans {
            scan.newest = MessageId(self.state.last_id);
        }
        let next_seq = backlog.next_seq;
        backlog.extension.orphans_below = next_seq;
        let id = SessionId(self.state.new_id());
        self.add_session(id, session);
        self.mark_ids_stale(id, next_seq);
    }
}

fn has_valid_headers(content: &Content) -> bool {
    content.headers.as_ref().is_none_or(|encoded| Headers::decode(encoded).is_ok())
}

fn total_bytes(session: &Session) -> u64 {
    session.record_bytes() + session.backlog.entries.iter().map(Entry::bytes).sum::<u64>()
}
