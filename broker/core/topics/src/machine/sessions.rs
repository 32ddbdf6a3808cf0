//! The lifecycle of a session: connects, takeovers, disconnects, wills and expiry.

use super::{Count, Effect, Machine};
use crate::session::{Backlog, Session, SessionId};
use crate::store::MessageId;
use crate::{
    Answer, Connect, ConnectionId, DelayedWill, End, Event, Message, NameHash, NodeId, Resumed,
};

impl Machine {
    /// `checked` is the hash of another user's session that this user may take.
    pub(super) fn connect(
        &mut self,
        connection: (NodeId, ConnectionId),
        request: Connect,
        checked: Option<NameHash>,
    ) -> Answer {
        let earlier = self.index.by_client_id.get(&request.client_id).copied();
        let foreign = earlier.filter(|id| self.needs_check(&self.state.sessions[id], &request));
        if foreign.is_some_and(|id| checked != self.checked_hash(&self.state.sessions[&id])) {
            return Answer::OtherUser;
        }
        let Connect { client_id, user, clean_start, expiry_s, will } = request;
        let expiry_s = if client_id.is_empty() { 0 } else { expiry_s };
        let new = Session {
            client_id,
            user,
            connection: Some(connection),
            is_persistent: expiry_s > 0,
            expiry_s,
            will: will.map(Box::new),
            ..Session::default()
        };
        let freed = earlier.map_or(0, |id| self.state.sessions[&id].own_bytes());
        if new.own_bytes() > freed && !self.admit_record(new.own_bytes() - freed, earlier) {
            return Answer::Full;
        }
        // A resumed session changes its user, and drops the earlier user's will.
        if let Some(id) = foreign
            && self.state.sessions[&id].is_resumed_by(clean_start)
        {
            self.update(id, |session| {
                session.user.clone_from(&new.user);
                session.will = None;
            });
        }
        let resumed = match earlier {
            Some(id) => self.take_over(id, &new.user, clean_start),
            None => None,
        };
        let id = resumed.unwrap_or_else(|| SessionId(self.state.new_id()));
        if resumed.is_some() {
            self.update(id, |session| {
                session.connection = Some(connection);
                session.expiry_s = expiry_s;
                // This cancels a delayed will (MQTT-3.1.3-9).
                session.will = new.will;
            });
        } else {
            self.add_session(id, Box::new(new));
        }
        let answer = self.open(id, resumed.is_some());
        self.resume_deliveries(id);
        answer
    }

    /// Lets a session that has connected take shared and retained messages again.
    fn resume_deliveries(&mut self, id: SessionId) {
        let filters = self.state.sessions[&id].subscriptions.iter().map(|it| &it.filter);
        for filter in self.attended_groups(filters) {
            self.schedule_reassignment(id, &filter);
        }
        self.advance_scans(id, 0);
    }

    /// Closes the session's connection. Returns the session if the new connection may resume it,
    /// and otherwise ends it.
    fn take_over(&mut self, id: SessionId, user: &str, clean_start: bool) -> Option<SessionId> {
        if self.state.sessions[&id].connection.is_some() {
            self.effects.push(Effect::Count(Count::Takeover));
            self.cut_off(id, End::TakenOver);
        }
        let session = &self.state.sessions[&id];
        if session.is_resumed_by(clean_start) && session.user == user {
            self.pass_deadline(id);
            Some(id)
        } else {
            self.end_session(id);
            None
        }
    }

    /// Gives a new connection its backlog.
    fn open(&mut self, id: SessionId, is_present: bool) -> Answer {
        let session = &self.state.sessions[&id];
        let Some(connection) = session.connection_at(self.node) else { return Answer::Done };
        let opened = Event::Opened { is_persistent: session.is_persistent };
        let backlog = &session.backlog;
        let stale = Event::StaleIds(backlog.extension.stale_ids.clone());
        let waiting = backlog.entries.front().map(|it| Event::Backlog(it.seq..backlog.next_seq));
        let events = [opened, stale].into_iter().chain(waiting);
        self.effects.extend(events.map(|event| Effect::Connection(connection, event)));
        Answer::Connected(Resumed {
            is_present,
            subscriptions: session.subscriptions.clone(),
            received: session.unreleased(),
        })
    }

    /// Adds a session whose backlog already holds its messages.
    pub(super) fn add_session(&mut self, id: SessionId, mut session: Box<Session>) {
        if !session.client_id.is_empty() {
            self.index.by_client_id.insert(session.client_id.clone(), id);
        }
        self.index.note(id, &session);
        for entry in session.backlog.entries.iter() {
            self.index.note_entry(&entry);
        }
        self.index.note_backlog(id, &mut session.backlog);
        let subscriptions = std::mem::take(&mut session.subscriptions);
        self.state.sessions.insert(id, session);
        for subscription in subscriptions {
            self.add_subscription(id, subscription);
        }
    }

    /// Takes the session from its connection, which may have sent its whole backlog.
    pub(super) fn cut_off(&mut self, id: SessionId, why: End) {
        if self.state.sessions[&id].connection.is_some() {
            self.notify(id, Event::Ended(why));
            self.disconnect(id, u64::MAX);
        }
    }

    /// Starts the session's deadlines. Those of 0 s pass at the end of the command.
    pub(super) fn disconnect(&mut self, id: SessionId, sent_below: u64) {
        let now_ms = self.state.now_ms;
        if self.has_expendable_entries() {
            // Forgets the packet ids of the entries that gave way in flight.
            let Backlog { entries, extension, .. } = &mut self.state.session(id).backlog;
            extension.packet_ids.retain(|seq, _| entries.get(*seq).is_some());
        }
        self.update(id, |session| {
            session.connection = None;
            session.disconnected_ms = now_ms;
            let backlog = &mut session.backlog;
            backlog.sent_below = backlog.sent_below.max(sent_below.min(backlog.next_seq));
        });
        self.await_return(id);
    }

    /// Does what is due for a disconnected session.
    pub(super) fn pass_deadline(&mut self, id: SessionId) {
        let session = &self.state.sessions[&id];
        let now_ms = self.state.now_ms;
        let has_passed =
            |deadline_ms: Option<u64>| deadline_ms.is_some_and(|at_ms| at_ms <= now_ms);
        let has_expired = has_passed(session.expires_ms());
        let is_will_due = has_passed(session.will_due_ms());
        let is_check_due = has_passed(session.backlog.expiry_check_ms);
        if has_expired {
            return self.end_session(id);
        }
        if is_check_due {
            self.expire_backlog(id);
            self.reassign(id);
            self.await_return(id);
        }
        if is_will_due {
            self.publish_will(id);
        }
    }

    /// Ends a session for an operator, and closes its connection.
    pub(super) fn remove_session(&mut self, client_id: &str) -> Answer {
        let Some(&id) = self.index.by_client_id.get(client_id) else { return Answer::Changed(0) };
        self.cut_off(id, End::Removed);
        self.end_session(id);
        Answer::Changed(1)
    }

    /// Removes a disconnected session, and publishes its will whatever its delay.
    pub(super) fn end_session(&mut self, id: SessionId) {
        while let Some(last) = self.state.sessions[&id].subscriptions.last() {
            let filter = last.filter.clone();
            self.unsubscribe(id, &filter);
        }
        self.discard_backlog(id);
        self.publish_will(id);
        if let Some(session) = self.state.sessions.remove(&id) {
            self.index.forget(id, &session);
            self.index.by_client_id.remove(&session.client_id);
        }
    }

    /// Subscribers get the will at once. Queues get it when a node forwards it.
    fn publish_will(&mut self, id: SessionId) {
        let Some(will) = self.update(id, |session| session.will.take()) else { return };
        self.effects.push(Effect::Count(Count::Will));
        self.publish(will.content.clone(), None);
        if !self.admit_will(will.content.bytes()) {
            return self.count_drop();
        }
        let client_id = self.state.sessions[&id].client_id.clone();
        let id = MessageId(self.state.new_id());
        let published =
            self.state.store.share(id, Message::new(will.content, self.state.now_ms), None);
        self.state.store.hold(&published);
        self.state.wills.insert(id);
        self.track_will(id, client_id);
    }

    /// Frees the packet ids of QoS 2 publishes once after each unclean election. It may have lost
    /// their releases, and a new message with such an id would be acknowledged and ignored (G20).
    /// Clients could do the same with the packet ids of lost deliveries.
    pub(super) fn note_forced_epoch(&mut self, epoch: u64) {
        if epoch > self.state.forced_epoch {
            self.state.forced_epoch = epoch;
            for id in self.state.sessions.keys().copied().collect::<Vec<_>>() {
                self.update(id, Session::release_all);
                self.mark_ids_stale(id, self.state.sessions[&id].backlog.floor());
            }
        }
    }

    /// Marks the packet ids of deliveries as stale, also for the clients that are back already.
    pub(super) fn note_reported_loss(&mut self) {
        for id in self.state.sessions.keys().copied().collect::<Vec<_>>() {
            self.mark_ids_stale(id, self.state.sessions[&id].backlog.floor());
            let stale = self.state.sessions[&id].backlog.extension.stale_ids.clone();
            self.notify(id, Event::StaleIds(stale));
        }
    }

    pub(super) fn revoke_will(&mut self, will: &DelayedWill) {
        if let Some(&id) = self.index.by_client_id.get(&will.client_id)
            && self.state.sessions[&id].delayed_will().as_ref() == Some(will)
        {
            self.update(id, |session| session.will = None);
        }
    }

    pub(super) fn discard_will(&mut self, connection: (NodeId, ConnectionId)) {
        if let Some(&id) = self.index.by_connection.get(&connection) {
            self.update(id, |session| session.will = None);
        }
    }

    pub(super) fn forget_will(&mut self, id: MessageId) {
        self.state.will_progress.remove(id);
        if self.state.wills.remove(&id) {
            self.state.store.release(id);
        }
    }
}
