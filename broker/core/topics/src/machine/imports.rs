//! Imports: adding the sessions and retained messages of an export, all or none. A node first
//! *stages* the export's messages in the log, and then sends its snapshot in parts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_protocol::headers::Headers;

use super::Machine;
use crate::limits::Size;
use crate::retained::RetainedRecord;
use crate::session::{Session, SessionId};
use crate::store::Summaries;
use crate::{Answer, Content, LogError, Message, MessageId, NodeId, Part, Place, Published, Rules};

/// The messages of an import, by their ids in the export.
#[derive(Default)]
pub(super) struct Copies {
    /// The first count of each is its id here.
    summaries: Summaries,
    inline: BTreeMap<MessageId, Arc<Message>>,
}

impl Copies {
    fn insert(&mut self, saved: MessageId, copy: Published) {
        self.summaries.insert(saved, copy.summary, [copy.id.0, 0]);
        self.inline.extend(copy.message.map(|message| (saved, message)));
    }

    fn find(&self, saved: MessageId) -> Option<Published> {
        let (summary, [id, _]) = self.summaries.get(saved)?;
        Some(Published::new(MessageId(id), summary, self.inline.get(&saved).cloned()))
    }

    fn get(&self, saved: MessageId) -> Published {
        self.find(saved).expect("every needed message was copied")
    }

    fn saved_ids(&self) -> impl Iterator<Item = MessageId> {
        self.summaries.iter().map(|(saved, ..)| saved)
    }
}

impl Machine {
    /// What an import of this saved state would add to `target`.
    ///
    /// # Errors
    /// The saved state is inconsistent.
    pub fn missing_from(mut self, target: &Machine) -> Result<Machine, LogError> {
        self.keep_missing(target);
        self.state.nodes.clear();
        self.state.wills.clear();
        // The result must have the size that it will count in the target.
        if self.uses_disk() && target.rules >= Rules::V4 {
            self.rules = self.rules.max(Rules::V4);
        }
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
        let mut copies = Copies::default();
        let Some(node) = self.state.nodes.get_mut(&node) else { return copies };
        for (saved, id) in std::mem::take(&mut node.staged) {
            copies.insert(saved, Published { message: None, ..self.state.store.release(id) });
        }
        copies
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
        let Some(unnumbered) = self.copy_messages(&saved, staged, to_local_time) else {
            return Answer::Invalid;
        };
        let sessions = saved.state.sessions;
        let message_bytes: u64 =
            unnumbered.saved_ids().map(|id| self.memory_of_message(&unnumbered.get(id))).sum();
        let entry_bytes: u64 =
            sessions.values().map(|it| self.memory_of_entries(&it.backlog.entries)).sum();
        let record_bytes: u64 = sessions.values().map(|session| session.record_bytes()).sum();
        if !self.admit_import(
            Size::of_memory(message_bytes + entry_bytes + record_bytes),
            record_bytes + saved.retained.usage.total().memory,
        ) {
            return Answer::Full;
        }
        let mut copies = Copies::default();
        for saved in unnumbered.saved_ids() {
            let id = MessageId(self.state.new_id());
            copies.insert(saved, Published { id, ..unnumbered.get(saved) });
        }
        for (topic, record) in saved.retained.all() {
            let copy = copies.get(record.id);
            let record = RetainedRecord { id: copy.id, ..record };
            self.retained.insert(&mut self.state.store, topic, record, &copy);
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
        let retained = saved.retained.all().map(|(_, record)| record.id);
        let entries = saved.state.sessions.values().flat_map(|it| it.backlog.entries.iter());
        let mut copies = Copies::default();
        for id in retained.chain(entries.map(|entry| entry.message)) {
            if copies.find(id).is_some() {
                continue;
            }
            let mut copy = saved.state.store.get(id);
            let expires_ms = copy.expires_ms().map(&to_local_time);
            if let Some(inline) = &copy.message {
                let content = Some(inline.content.clone()).filter(has_valid_headers)?;
                copy = self.state.store.share(id, Message::expiring(content, expires_ms), None);
            } else if let Some(staged) = staged.find(id) {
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
        for mut entry in backlog.take_saved() {
            let copy = copies.get(entry.message);
            entry.message = copy.id;
            backlog.add(&mut self.state.store, entry, &copy);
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
