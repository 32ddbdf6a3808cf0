//! Steps: what a connection does with its session.

use super::{Effect, Machine};
use crate::session::SessionId;
use crate::{Answer, Event, Place, Step};

impl Machine {
    pub(super) fn step(&mut self, id: SessionId, step: Step, place: Place) -> Answer {
        match step {
            Step::Subscribe(wanted) => return Answer::Each(self.subscribe(id, wanted)),
            Step::Unsubscribe(filters) => {
                let existed = filters.iter().map(|filter| self.unsubscribe(id, filter)).collect();
                return Answer::Each(existed);
            }
            Step::Acknowledge(seq) => self.acknowledge(id, seq),
            Step::Received(seq) => self.mark_received(id, seq),
            Step::PublishOnce(packet_id, content) => {
                let is_new = self.update(id, |session| session.received.insert(packet_id));
                if is_new {
                    self.track_publish(id, packet_id, &content);
                    self.publish(*content, Some(place));
                }
            }
            Step::Release(packet_id) => {
                self.update(id, |session| session.release(packet_id));
            }
            Step::DiscardWill => self.update(id, |session| session.will = None),
            Step::Disconnect { with_will, expiry_s, sent_below } => {
                self.leave(id, with_will, expiry_s, sent_below)
            }
            Step::Renumber(seq, packet_id) => self.renumber(id, seq, packet_id),
            Step::ClearIds(below) => self.clear_ids(id, below),
            Step::Keep(messages) => return self.keep(id, messages),
        }
        Answer::Done
    }

    fn acknowledge(&mut self, id: SessionId, seq: u64) {
        let packet_id = self.state.sessions[&id].backlog.packet_id(seq);
        if !self.remove_entry(id, seq) {
            // An expendable entry may have given way in flight. Its packet id must become free.
            if !self.has_expendable_entries() {
                return;
            }
            self.state.session(id).backlog.extension.packet_ids.remove(&seq);
        }
        let session = &self.state.sessions[&id];
        if let Some(connection) = session.connection_at(self.node)
            && session.is_persistent
        {
            self.effects.push(Effect::Connection(connection, Event::Acknowledged(packet_id)));
        }
        if !session.backlog.extension.scans.is_empty() {
            self.advance_scans(id, 1);
        }
    }

    fn mark_received(&mut self, id: SessionId, seq: u64) {
        let backlog = &mut self.state.session(id).backlog;
        if backlog.entries.mark_received(seq) {
            let packet_id = backlog.packet_id(seq);
            self.notify(id, Event::Received(packet_id));
        }
    }

    fn renumber(&mut self, id: SessionId, seq: u64, packet_id: u16) {
        let may_have_given_way = self.has_expendable_entries();
        let backlog = &mut self.state.session(id).backlog;
        if may_have_given_way || backlog.entries.get(seq).is_some() {
            backlog.extension.packet_ids.insert(seq, packet_id);
        }
        self.notify(id, Event::Renumbered(seq, packet_id));
    }

    fn clear_ids(&mut self, id: SessionId, below: u64) {
        let stale = &mut self.state.session(id).backlog.extension.stale_ids;
        stale.start = stale.start.max(below);
        let stale = stale.clone();
        self.notify(id, Event::StaleIds(stale));
    }

    fn leave(&mut self, id: SessionId, with_will: bool, expiry_s: Option<u32>, sent_below: u64) {
        self.update(id, |session| {
            if !with_will {
                session.will = None;
            }
            if let Some(expiry_s) = expiry_s
                && session.is_persistent
            {
                session.expiry_s = expiry_s;
            }
            let reported = &mut session.backlog.extension.reported_below;
            *reported = sent_below.max(*reported);
        });
        self.disconnect(id, sent_below);
        self.reassign(id);
    }
}
