//! Sending retained messages to a new subscription, under flow control. A [`Scan`] walks through the
//! topics as the client takes the messages. A persistent session has one in the state for its QoS 1
//! and 2 messages, which outlives the connection. The inbox has one for all others.

use super::refill::PAGE_ITEMS;
use super::{Effect, Machine};
use crate::inbox::{Body, Holder, Progress};
use crate::retained::{NameHash, Scan};
use crate::session::{ENTRY_BYTES, Session, SessionId, Terms};
use crate::{Event, Filter, Item, MessageId, Subscription};

/// Scans fill a backlog up to this many entries, and then add one for each acknowledgement.
const WINDOW_ENTRIES: usize = 1024;

/// A retained message that a scan has found.
pub(super) struct Found<'a> {
    topic: &'a str,
    pub id: MessageId,
    pub terms: Terms,
}

impl Machine {
    pub(super) fn start_scans(&mut self, id: SessionId, subscription: &Subscription) {
        let Some(scan) = self.new_scan(subscription) else { return };
        let session = &self.state.sessions[&id];
        if session.is_persistent && subscription.qos > 0 {
            self.cancel_scan(id, &subscription.filter);
            self.state.session(id).backlog.extension.scans.push_back(scan.clone());
        }
        self.start_local_scan(id, scan);
    }

    pub(super) fn cancel_scan(&mut self, id: SessionId, filter: &Filter) {
        let scans = &mut self.state.session(id).backlog.extension.scans;
        scans.retain(|scan| scan.subscription.filter != *filter);
    }

    /// Fills the window, but adds at least `count_min` entries, so that live traffic cannot starve a
    /// scan. What does not fit waits for the next acknowledgement.
    pub(super) fn advance_scans(&mut self, id: SessionId, count_min: usize) {
        let length = self.state.sessions[&id].backlog.entries.len();
        let mut left = WINDOW_ENTRIES.saturating_sub(length).max(count_min);
        while left > 0 {
            let session = &self.state.sessions[&id];
            let Some(scan) = session.backlog.extension.scans.front() else { return };
            let has_space = self.can_adopt(id) && self.quota_takes_record(ENTRY_BYTES);
            if !session.backlog.entries.is_empty() && !has_space {
                return;
            }
            let next = self.scan(session, scan).find(|it| it.terms.qos > 0);
            let next = next.map(|it| (it.topic.to_owned(), self.state.store.get(it.id), it.terms));
            let scans = &mut self.state.session(id).backlog.extension.scans;
            let Some((topic, published, terms)) = next else {
                scans.pop_front();
                if scans.is_empty() {
                    scans.shrink_to_fit();
                }
                continue;
            };
            scans[0].after = topic;
            self.add_entry(id, &published, terms, None);
            left -= 1;
        }
    }

    /// The next items of an inbox's scan, and the scan if it goes on. Unsubscribing ends it.
    pub(super) fn retained_page(
        &self,
        session: &Session,
        mut scan: Box<Scan>,
        items_max: usize,
    ) -> (Vec<Item>, Option<Box<Scan>>) {
        if session.position(&scan.subscription.filter).is_err() {
            return (Vec::new(), None);
        }
        let mut items = Vec::new();
        let mut last = "";
        let is_local = |found: &Found<'_>| !session.is_persistent || found.terms.qos == 0;
        for Found { topic, id, terms } in self.scan(session, &scan).filter(is_local).take(items_max)
        {
            let holder = Holder::RetainedTopic;
            let progress = Progress::Unsent;
            items.push(Item { id, body: Body::Stored, terms, holder, progress, is_kept: false });
            last = topic;
        }
        scan.after = last.to_owned();
        let goes_on = items.len() == items_max;
        (items, goes_on.then_some(scan))
    }

    /// Only an MQTT subscription that is not shared gets retained messages.
    pub(super) fn new_scan(&self, subscription: &Subscription) -> Option<Scan> {
        let filter = &subscription.filter;
        let gets_any = matches!(filter, Filter::Mqtt(_)) && filter.shared().is_none();
        let newest = MessageId(self.state.last_id);
        gets_any.then(|| Scan { subscription: subscription.clone(), after: String::new(), newest })
    }

    /// Sends the first page at once, so that a few retained messages arrive as they were when the
    /// client subscribed.
    fn start_local_scan(&mut self, id: SessionId, scan: Scan) {
        let session = &self.state.sessions[&id];
        let Some(connection) = session.connection_at(self.node) else { return };
        // The first pages of all its subscriptions together must not fill the inbox.
        let page = PAGE_ITEMS.min(self.state.limits.session_messages as usize / 16);
        let items_max = (page / session.subscriptions.len()).max(1);
        let (items, rest) = self.retained_page(session, Box::new(scan), items_max);
        for mut item in items {
            if let Some(published) = self.resolve(&mut item) {
                item.body = Body::InLog(Box::new(published));
            }
            self.effects.push(Effect::Connection(connection, Event::Deliver(item)));
        }
        self.effects.extend(rest.map(|scan| Effect::Connection(connection, Event::Retained(scan))));
    }

    pub(super) fn scan<'a>(
        &'a self,
        session: &Session,
        scan: &'a Scan,
    ) -> impl Iterator<Item = Found<'a>> + use<'a> {
        let subscription = &scan.subscription;
        let filter = subscription.filter.as_str();
        let client = NameHash::of(&session.client_id);
        self.retained.matching(filter, &scan.after).filter_map(move |(topic, record)| {
            let is_hidden = topic.starts_with('$') && !filter.starts_with('$');
            let is_own = subscription.no_local && record.client == client;
            // The subscription has got a newer message as a live one.
            if is_hidden || is_own || record.id > scan.newest {
                return None;
            }
            let qos = self.state.store.summary(record.id).qos.min(subscription.qos);
            let terms = Terms { qos, retain: true, ids: subscription.id.into_iter().collect() };
            Some(Found { topic, id: record.id, terms })
        })
    }
}
