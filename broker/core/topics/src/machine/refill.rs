//! Refilling an inbox: turns the run at its front into a page of items, and finds their messages.
//! None of this changes the state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::Machine;
use crate::inbox::{Body, Holder, Progress, Slot};
use crate::session::{Entry, Session};
use crate::{ConnectionId, Content, Inbox, Item, Message, Published};

/// The most items in a page.
pub(super) const PAGE_ITEMS: usize = 256;

impl Machine {
    /// Prepares about `bytes_max` bytes of a connection's next deliveries, and at least one. Returns
    /// the messages that the caller must read from the log and pass to [`Machine::supply`].
    pub fn refill(
        &self,
        connection: ConnectionId,
        inbox: &mut Inbox,
        bytes_max: u64,
    ) -> Vec<Published> {
        let Some(id) = self.index.by_connection.get(&(self.node, connection)) else {
            return Vec::new();
        };
        self.expand_front(&self.state.sessions[id], inbox);
        let mut wanted = Vec::new();
        let mut bytes = 0;
        let mut items = 0;
        inbox.waiting.change_front(|item| {
            if let Some(published) = self.resolve(item) {
                bytes += published.bytes();
                wanted.push(published);
            }
            bytes += item.loaded_bytes();
            items += 1;
            bytes < bytes_max && items < PAGE_ITEMS
        });
        wanted
    }

    /// Gives an inbox what was read for it. If the log lacked a content, the machine must have caught
    /// up since: the message is lost only if it was not moved or released meanwhile.
    pub fn supply(&mut self, inbox: &mut Inbox, read: Vec<(Published, Option<Content>)>) {
        let store = &mut self.state.store;
        let mut loaded = BTreeMap::new();
        let mut missing = BTreeSet::new();
        for (published, content) in read {
            let id = published.id;
            let has_moved = || store.find(id).is_some_and(|now| now.place() != published.place());
            if let Some(content) = content {
                let message = store.count(Message::expiring(content, published.expires_ms()));
                store.cache_if_shared(id, &message);
                loaded.insert(id, message);
            } else if !has_moved() {
                missing.insert(id);
            }
        }
        let body_of = |item: &Item| {
            if let Some(message) = loaded.get(&item.id) {
                return Some(Body::Loaded(message.clone()));
            }
            if !missing.contains(&item.id) {
                return None;
            }
            let is_replaced = item.holder == Holder::RetainedTopic && store.find(item.id).is_none();
            Some(if is_replaced { Body::Unneeded } else { Body::Lost })
        };
        let mut items = 0;
        inbox.waiting.change_front(|item| {
            if !item.is_ready()
                && let Some(body) = body_of(item)
            {
                item.body = body;
            }
            items += 1;
            items < PAGE_ITEMS
        });
    }

    fn expand_front(&self, session: &Session, inbox: &mut Inbox) {
        while let Some(slot) = inbox.waiting.pop_front() {
            let (items, rest) = match slot {
                Slot::Item(_) => return inbox.waiting.push_front(slot),
                Slot::Backlog(range) => self.backlog_page(session, range),
                Slot::Kept(count) => {
                    let Some(range) = inbox.places.take_granted(count.min(PAGE_ITEMS as u64))
                    else {
                        return inbox.waiting.push_front(slot);
                    };
                    let left = count - (range.end - range.start);
                    let (items, _) = self.backlog_page(session, range);
                    (items, (left > 0).then_some(Slot::Kept(left)))
                }
                Slot::Retained(scan) => {
                    let (items, rest) = self.retained_page(session, scan, PAGE_ITEMS);
                    (items, rest.map(Slot::Retained))
                }
            };
            for slot in items.into_iter().map(Slot::Item).chain(rest).rev() {
                inbox.waiting.push_front(slot);
            }
        }
    }

    fn backlog_page(&self, session: &Session, range: Range<u64>) -> (Vec<Item>, Option<Slot>) {
        let mut entries =
            session.backlog.entries.iter_from(range.start).take_while(|it| it.seq < range.end);
        let items =
            entries.by_ref().take(PAGE_ITEMS).map(|it| self.item_of(session, &it)).collect();
        (items, entries.next().map(|next| Slot::Backlog(next.seq..range.end)))
    }

    fn item_of(&self, session: &Session, entry: &Entry) -> Item {
        let backlog = &session.backlog;
        let is_kept = entry.is_expendable && entry.group.is_none() && !session.is_persistent;
        let progress = if entry.is_received {
            Progress::Received
        } else if entry.seq >= backlog.sent_below {
            Progress::Unsent
        } else if entry.seq < self.reported_below(backlog) {
            Progress::Sent
        } else {
            Progress::MaybeSent
        };
        Item {
            id: entry.message,
            body: if entry.is_received { Body::Unneeded } else { Body::Stored },
            terms: entry.terms.clone(),
            holder: self.holder(entry.seq, backlog.packet_id(entry.seq)),
            progress,
            is_kept,
        }
    }

    pub(super) fn holder(&self, seq: u64, packet_id: u16) -> Holder {
        Holder::Backlog { seq, packet_id, may_renumber: self.may_renumber() }
    }

    /// Makes an item ready, or returns its message if that must be read first.
    pub(super) fn resolve(&self, item: &mut Item) -> Option<Published> {
        let last_known = match &item.body {
            Body::Stored => None,
            Body::InLog(published) => Some(Published::clone(published)),
            Body::Loaded(_) | Body::Expired | Body::Lost | Body::Unneeded => return None,
        };
        let Some(published) = self.state.store.find(item.id).or(last_known) else {
            item.body = Body::Unneeded;
            return None;
        };
        if let Some(message) = published.message {
            item.body = Body::Loaded(message);
        } else if item.may_expire() && published.summary.has_expired(self.state.now_ms) {
            item.body = Body::Expired;
        } else if published.place().is_none() {
            item.body = Body::Lost;
        } else {
            return Some(published);
        }
        None
    }
}
