//! Deliveries: matching, retaining, and the sessions' backlogs.

use super::subscriptions::REASSIGN_DELAY_MS;
use super::{Count, Effect, Machine};
use crate::filter_tree::Target;
use crate::inbox::{Holder, packet_id};
use crate::retained::{Replaced, RetainedRecord};
use crate::session::{Entry, SessionId, Terms};
use crate::store::{MessageId, Published};
use crate::subscription::Options;
use crate::{Answer, Content, Event, Filter, Item, Message, NameHash, Place};

/// Where a shared subscription's message comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Publisher,
    OtherMember,
}

impl Machine {
    /// `place` is where the log has the content.
    pub(super) fn publish(&mut self, content: Content, place: Option<Place>) {
        // The matches differ between nodes, so the id must not depend on them.
        let id = MessageId(self.state.new_id());
        let mut message = Message::new(content, self.state.now_ms);
        self.upgrade_transient(&mut message);
        // A will has no place, and is never a copy.
        if message.retain && place.is_some() && self.is_retain_copied(&message) {
            message.retain = false;
        }
        let matches = self.index.filters.matches(&message, self.dots());
        let is_retained = message.retain && message.is_for_mqtt();
        if matches.is_empty() && !is_retained {
            return;
        }
        let published = self.share_new(id, message, place);
        let message = published.message.as_deref().expect("a new message is in memory");
        if is_retained {
            self.retain(&published, message);
        }
        // The matches are sorted, so the subscriptions of one target are adjacent.
        for subscriptions in matches.chunk_by(|(one, _), (other, _)| one == other) {
            let (target, _) = &subscriptions[0];
            match target {
                Target::Group(filter) => {
                    self.deliver_to_group(filter, &published, Origin::Publisher)
                }
                Target::Session(id) => {
                    self.deliver_to_session(*id, subscriptions, &published, message)
                }
            }
        }
    }

    /// Replaces a topic's retained message. The older one is out of date, so it is removed even if
    /// the new one does not fit.
    fn retain(&mut self, published: &Published, message: &Message) {
        let memory_before = self.size().memory;
        let size = self.retained.remove(&mut self.state.store, &message.topic);
        let replaced = Replaced { size, freed_memory: memory_before - self.size().memory };
        if message.content.body.is_empty() {
            return;
        }
        let mut record = RetainedRecord::of(published.id, message);
        if !self.names_its_publisher(message) {
            record.client = NameHash::NONE;
        }
        if self.admit_retained(published, record.user, replaced) {
            self.retained.insert(&mut self.state.store, &message.topic, record, published);
        } else {
            self.count_drop();
        }
    }

    pub(super) fn remove_retained(&mut self, filter: &str) -> Answer {
        let found: Vec<_> =
            self.retained.matching(filter, "").map(|(it, _)| it.to_owned()).collect();
        for topic in &found {
            self.retained.remove(&mut self.state.store, topic);
        }
        Answer::Changed(found.len() as u64)
    }

    /// Delivers one copy for all of a session's matching subscriptions.
    fn deliver_to_session(
        &mut self,
        id: SessionId,
        subscriptions: &[(Target, Options)],
        published: &Published,
        message: &Message,
    ) {
        let is_own = || {
            self.names_its_publisher(message)
                && message.is_from(&self.state.sessions[&id].client_id)
        };
        let matched = subscriptions.iter().map(|(_, options)| *options);
        let wanted = matched.filter(|options| !(options.no_local && is_own()));
        if let Some(mut terms) = terms(published, wanted) {
            if message.content.is_moved() {
                terms.ids = self.ids_of_moved(id, message);
                self.restart_expiry(id);
            }
            self.deliver(id, published, terms, None);
        }
    }

    fn deliver_to_group(&mut self, filter: &Filter, published: &Published, origin: Origin) {
        if let Some(member) = self.choose_member(filter) {
            self.deliver_to_member(member, filter, published, origin);
        }
    }

    fn deliver_to_member(
        &mut self,
        (id, options): (SessionId, Options),
        filter: &Filter,
        published: &Published,
        origin: Origin,
    ) {
        if let Some(terms) = terms(published, std::iter::once(options)) {
            self.deliver(id, published, terms, Some((filter, origin)));
        }
    }

    pub(super) fn deliver(
        &mut self,
        id: SessionId,
        published: &Published,
        terms: Terms,
        shared: Option<(&Filter, Origin)>,
    ) {
        let (group, origin) = shared.unzip();
        let is_moved = origin == Some(Origin::OtherMember);
        let session = &self.state.sessions[&id];
        let needs_backlog = terms.qos > 0 && (session.is_persistent || group.is_some());
        if !needs_backlog {
            if let Some(connection) = session.connection_at(self.node) {
                let item = Item::unsent(published, terms, Holder::Nothing);
                self.effects.push(Effect::Connection(connection, Event::Deliver(item)));
            }
        } else if published.is_expendable {
            self.deliver_transient(id, published, terms, group);
        } else if (is_moved || self.quota_takes_entry(id, published))
            && self.admit_entry(id, published)
        {
            self.give_way_in(id);
            self.add_entry(id, published, terms, group);
        } else {
            // The newest message is dropped, because the client may have begun to receive any other.
            self.drop_for(id);
        }
    }

    /// Adds a delivery to a session's backlog, and passes it to the connection.
    pub(super) fn add_entry(
        &mut self,
        id: SessionId,
        published: &Published,
        terms: Terms,
        group: Option<&Filter>,
    ) {
        let seq = self.push_entry(id, published, terms.clone(), group);
        if let Some(connection) = self.state.sessions[&id].connection_at(self.node) {
            let item = Item::unsent(published, terms, self.holder(seq, packet_id(seq)));
            self.effects.push(Effect::Connection(connection, Event::Deliver(item)));
        }
        if published.expires_ms().is_some() {
            self.expect_expiry(id, published.expires_ms());
        }
    }

    /// Returns the entry's sequence number.
    pub(super) fn push_entry(
        &mut self,
        id: SessionId,
        published: &Published,
        terms: Terms,
        group: Option<&Filter>,
    ) -> u64 {
        let (session, store) = self.state.session_and_store(id);
        let backlog = &mut session.backlog;
        let seq = backlog.next_seq;
        let entry = Entry {
            seq,
            message: published.id,
            terms,
            is_received: false,
            is_expendable: published.is_expendable,
            group: group.cloned().map(Box::new),
        };
        self.index.note_entry(&entry);
        backlog.next_seq += 1;
        backlog.add(store, entry, published);
        self.index.note_backlog(id, backlog);
        seq
    }

    /// Schedules the search for expired messages, which visits the whole backlog.
    fn expect_expiry(&mut self, id: SessionId, expires_ms: Option<u64>) {
        let entries = self.state.sessions[&id].backlog.entries.len() as u64;
        let from_ms = self.state.now_ms + self.search_pause_ms(entries);
        self.update(id, |session| session.backlog.expect_expiry(expires_ms, from_ms));
    }

    /// Removes the expired messages that no connection has sent.
    pub(super) fn expire_backlog(&mut self, id: SessionId) {
        let now_ms = self.state.now_ms;
        let backlog = &self.state.sessions[&id].backlog;
        let mut expired = Vec::new();
        let mut next_ms: Option<u64> = None;
        for entry in backlog.entries.iter_from(backlog.sent_below) {
            match self.state.store.summary(entry.message).expires_ms() {
                Some(at_ms) if at_ms <= now_ms => expired.push(entry.seq),
                Some(at_ms) => next_ms = Some(next_ms.map_or(at_ms, |next| next.min(at_ms))),
                None => {}
            }
        }
        for seq in expired {
            self.remove_entry(id, seq);
            self.effects.push(Effect::Count(Count::Expired));
        }
        self.update(id, |session| session.backlog.expiry_check_ms = None);
        self.expect_expiry(id, next_ms);
    }

    /// Passes a disconnected session's shared messages to the members that are connected: unsent
    /// ones now, and those sent at QoS 1 if it stays away. Those that do not fit wait for the next
    /// check of its backlog.
    pub(super) fn reassign(&mut self, id: SessionId) {
        let mut groups = self.attended_groups(self.state.sessions[&id].backlog.entries.groups());
        let now_ms = self.state.now_ms;
        let session = self.state.session(id);
        // A session that ends now passes on all of them, in their order.
        if groups.is_empty() || session.expiry_s == 0 {
            return;
        }
        let sent_below = session.backlog.sent_below;
        let stays_away = now_ms >= session.disconnected_ms.saturating_add(REASSIGN_DELAY_MS);
        for entry in session.backlog.entries.drain() {
            let may_move =
                if stays_away { entry.may_move(sent_below) } else { entry.seq >= sent_below };
            if may_move
                && let Some(filter) = entry.group.as_deref()
                && groups.contains(filter)
            {
                if let Some(member) = self.choose_member(filter)
                    && self.can_adopt(member.0)
                {
                    let published = self.release_entry(id, &entry);
                    self.deliver_to_member(member, filter, &published, Origin::OtherMember);
                    continue;
                }
                // The group's later messages wait too, so that they keep their order.
                groups.remove(filter);
                self.update(id, |session| session.backlog.expect_expiry(Some(now_ms), now_ms));
            }
            self.state.session(id).backlog.entries.insert(entry);
        }
        self.index.note_backlog(id, &mut self.state.session(id).backlog);
    }

    /// Schedules the check that passes on the shared messages of a session that stays away.
    pub(super) fn await_return(&mut self, id: SessionId) {
        let session = &self.state.sessions[&id];
        let now_ms = self.state.now_ms;
        let backlog = &session.backlog;
        if backlog.entries.groups().next().is_none() {
            return;
        }
        let movable = backlog.entries.iter().filter(|it| it.may_move(backlog.sent_below));
        let mut groups = movable.filter_map(|entry| entry.group);
        let due_ms = session.disconnected_ms.saturating_add(REASSIGN_DELAY_MS);
        // A member that connects schedules no check for a session that has left the group.
        let has_left =
            |it: &Filter| self.state.groups.contains_key(it) && session.position(it).is_err();
        let at_ms = if now_ms < due_ms {
            let has_movable = groups.next().is_some();
            has_movable.then_some(due_ms)
        } else {
            groups.any(|it| has_left(&it)).then_some(now_ms + REASSIGN_DELAY_MS)
        };
        drop(groups);
        if at_ms.is_some() {
            self.update(id, |session| session.backlog.expect_expiry(at_ms, now_ms));
        }
    }

    /// Empties the backlog of a session that has left its groups.
    pub(super) fn discard_backlog(&mut self, id: SessionId) {
        let backlog = &mut self.state.session(id).backlog;
        let sent_below = backlog.sent_below;
        for entry in backlog.entries.drain() {
            self.pass_on(id, &entry, sent_below);
        }
    }

    /// Releases a removed entry. Another member gets a shared message that may move.
    fn pass_on(&mut self, id: SessionId, entry: &Entry, sent_below: u64) {
        let published = self.release_entry(id, entry);
        if let Some(filter) = &entry.group
            && entry.may_move(sent_below)
        {
            self.deliver_to_group(filter, &published, Origin::OtherMember);
        }
    }

    /// Returns whether the entry existed.
    pub(super) fn remove_entry(&mut self, id: SessionId, seq: u64) -> bool {
        let removed = self.state.session(id).backlog.entries.remove(seq);
        removed.map(|entry| self.release_entry(id, &entry)).is_some()
    }

    pub(super) fn release_entry(&mut self, id: SessionId, entry: &Entry) -> Published {
        let (session, store) = self.state.session_and_store(id);
        let backlog = &mut session.backlog;
        let published = backlog.release(store, entry);
        backlog.extension.packet_ids.remove(&entry.seq);
        self.index.forget_entry(entry);
        self.index.note_backlog(id, backlog);
        published
    }
}

/// Overlapping subscriptions give one copy, with the highest QoS and all their identifiers.
fn terms(published: &Published, matched: impl Iterator<Item = Options> + Clone) -> Option<Terms> {
    let highest_qos = matched.clone().map(|options| options.qos).max()?;
    Some(Terms {
        qos: highest_qos.min(published.qos()),
        retain: published.summary.retain
            && matched.clone().any(|options| options.retain_as_published),
        ids: matched.filter_map(|options| options.id).collect(),
    })
}
