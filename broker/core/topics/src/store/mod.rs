//! The message store. It holds a message once, for as long as a session waits for it or it is
//! retained. Of most messages it holds only a [`Summary`] with their place in the log. The others
//! are *inline*: wills, and messages from before the log's [`crate::Command::UseDisk`].

mod cache;
mod sections;
mod summaries;
mod summary;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::limits::Size;
use crate::{Content, Message};
use cache::Cache;
pub(crate) use sections::Sections;
use summaries::Counts;
pub(crate) use summaries::Summaries;
pub use summary::{MessageId, Place, Published};
pub(crate) use summary::{Origin, Summary, fingerprint};

/// The indexes of a message's counts: its expendable entries, and all its other holders.
const FIRM: usize = 0;
const EXPENDABLE: usize = 1;
const UNHELD: Counts = [0, 0];

#[derive(Default)]
pub(crate) struct Store {
    /// Each with the numbers of its holders.
    messages: Summaries,
    inline: BTreeMap<MessageId, Arc<Message>>,
    /// The messages with a firm holder, and those with only expendable ones.
    totals: [Total; 2],
    inline_bytes: u64,
    pub sections: Sections,
    /// It differs between nodes, so the state must not depend on it.
    pub cache: Cache,
    /// Counts every message in this node's memory.
    live_bytes: Arc<AtomicU64>,
}

#[derive(Default)]
struct Total {
    messages: u64,
    size: Size,
    /// See [`Published::packed_size`].
    packed_size: Size,
}

impl Store {
    /// A message without a place will be inline.
    pub fn share(&self, id: MessageId, message: Message, place: Option<Place>) -> Published {
        Published::new(id, Summary::of(&message, place), Some(self.count(message)))
    }

    /// Like [`Store::share`] for the record that is being applied. An inbox may keep its place.
    pub fn share_keepable(&self, id: MessageId, mut message: Message, place: Place) -> Published {
        let summary = Summary::of(&message, Some(place));
        message.origin = Some(Origin { summary, section: self.sections.open_start() });
        Published::new(id, summary, Some(self.count(message)))
    }

    /// Counts a message's memory until it is dropped.
    pub fn count(&self, message: Message) -> Arc<Message> {
        message.share(&self.live_bytes)
    }

    /// Adds a holder.
    pub fn hold(&mut self, published: &Published) {
        self.hold_as(published, false);
    }

    pub fn hold_as(&mut self, published: &Published, is_expendable: bool) {
        let kind = usize::from(is_expendable);
        let Some((summary, counts)) = self.messages.update(published.id, kind, |it| it + 1) else {
            let mut counts = UNHELD;
            counts[kind] = 1;
            self.messages.insert(published.id, published.summary, counts);
            return self.add(published, counts);
        };
        let mut before = counts;
        before[kind] -= 1;
        if before == UNHELD {
            self.add(published, counts);
        } else if total_of(before) != total_of(counts) {
            self.recount(&self.uncached(published.id, summary), before, counts);
        }
    }

    /// Removes a holder, and returns the message. It is not looked up in the cache while the store
    /// still holds it.
    pub fn release(&mut self, id: MessageId) -> Published {
        self.release_as(id, false)
    }

    pub fn release_as(&mut self, id: MessageId, is_expendable: bool) -> Published {
        let kind = usize::from(is_expendable);
        let (summary, before) = self.messages.get(id).expect("a held message is stored");
        let mut counts = before;
        counts[kind] -= 1;
        if counts == UNHELD {
            self.messages.remove(id);
            return self.subtract(id, summary, before);
        }
        self.messages.update(id, kind, |_| counts[kind]);
        let published = self.uncached(id, summary);
        self.recount(&published, before, counts);
        published
    }

    /// Gives a message a new place, or none if it is lost. A released message is ignored.
    pub fn relocate(&mut self, id: MessageId, place: Option<Place>, fingerprint: u64) {
        let Some((mut summary, counts)) = self.messages.get(id) else { return };
        let message = self.subtract(id, summary, counts).message.filter(|_| place.is_some());
        summary.place = place;
        summary.fingerprint = fingerprint;
        self.messages.insert(id, summary, counts);
        self.add(&Published::new(id, summary, message), counts);
    }

    /// A message that has a holder.
    pub fn get(&self, id: MessageId) -> Published {
        self.find(id).expect("a held message is stored")
    }

    pub fn find(&self, id: MessageId) -> Option<Published> {
        let (summary, _) = self.messages.get(id)?;
        Some(Published::new(id, summary, self.in_memory(id)))
    }

    /// The summary of a message that has a holder.
    pub fn summary(&self, id: MessageId) -> Summary {
        self.messages.get(id).expect("a held message is stored").0
    }

    pub fn bytes_per_holder(&self, id: MessageId) -> u64 {
        let (summary, counts) = self.messages.get(id).expect("a held message is stored");
        u64::from(summary.bytes).div_ceil(counts[FIRM] + counts[EXPENDABLE])
    }

    /// Oldest first.
    pub fn summaries(&self) -> impl Iterator<Item = (MessageId, Summary)> {
        self.messages.iter().map(|(id, summary, _)| (id, summary))
    }

    pub fn table(&self) -> &Summaries {
        &self.messages
    }

    /// Encodes the summaries of the messages that are not inline, for [`Summaries::take`].
    pub fn put_summaries(&self, out: Vec<u8>) -> Vec<u8> {
        let count = self.messages.len() - self.inline.len();
        self.messages.put(count, |id| !self.inline.contains_key(&id), out)
    }

    pub fn inline(&self) -> &BTreeMap<MessageId, Arc<Message>> {
        &self.inline
    }

    /// Caches a message that was read from the log, if another connection may need it.
    pub fn cache_if_shared(&mut self, id: MessageId, message: &Arc<Message>) {
        if let Some((summary, counts)) = self.messages.get(id)
            && summary.place.is_some()
            && (summary.retain || counts[FIRM] + counts[EXPENDABLE] > 1)
        {
            self.cache.insert(id, message);
        }
    }

    /// Adds a saved summary, which has no holders yet. Returns `None` if it is inconsistent.
    pub fn restore(&mut self, id: MessageId, summary: Summary) -> Option<()> {
        let is_in_a_section = summary.place.is_none_or(|place| self.sections.contains(place));
        let is_new = self.messages.insert(id, summary, UNHELD);
        (is_in_a_section && is_new && summary.qos <= 2).then_some(())
    }

    /// Removes the saved messages that got no holder.
    pub fn drop_unheld(&mut self) {
        let unheld = self.messages.iter().filter(|(_, _, counts)| *counts == UNHELD);
        for id in unheld.map(|(id, ..)| id).collect::<Vec<_>>() {
            self.messages.remove(id);
            self.inline.remove(&id);
        }
    }

    /// What a firm holder of this message would add, at most.
    pub fn cost(&self, published: &Published) -> Size {
        let is_counted = self.messages.get(published.id).is_some_and(|(_, it)| it[FIRM] > 0);
        if is_counted { Size::default() } else { published.size() }
    }

    /// This and the next two leave out what only expendable entries hold.
    pub fn message_count(&self) -> u64 {
        self.totals[FIRM].messages
    }

    pub fn size(&self) -> Size {
        self.totals[FIRM].size
    }

    pub fn packed_size(&self) -> Size {
        self.totals[FIRM].packed_size
    }

    pub fn expendable_size(&self) -> Size {
        self.totals[EXPENDABLE].packed_size
    }

    pub fn inline_bytes(&self) -> u64 {
        self.inline_bytes
    }

    /// The bytes of the messages that are in memory only for connections.
    pub fn unstored_bytes(&self) -> u64 {
        let stored = self.inline_bytes + self.cache.bytes();
        self.live_bytes.load(Ordering::Relaxed).saturating_sub(stored)
    }

    fn in_memory(&self, id: MessageId) -> Option<Arc<Message>> {
        self.cache.get(id).or_else(|| self.inline.get(&id)).cloned()
    }

    fn uncached(&self, id: MessageId, summary: Summary) -> Published {
        let message = if summary.place.is_none() { self.inline.get(&id).cloned() } else { None };
        Published::new(id, summary, message)
    }

    /// Accounts for a message that had no holder.
    fn add(&mut self, published: &Published, counts: Counts) {
        self.recount(published, UNHELD, counts);
        let bytes = published.bytes();
        match (published.place(), &published.message) {
            (Some(place), message) => {
                self.sections.hold(place, bytes);
                if let Some(message) = message {
                    self.cache.insert(published.id, message);
                }
            }
            (None, Some(message)) => {
                self.inline.insert(published.id, Arc::clone(message));
                self.inline_bytes += bytes;
            }
            (None, None) => {}
        }
    }

    /// Undoes [`Store::add`].
    fn subtract(&mut self, id: MessageId, summary: Summary, counts: Counts) -> Published {
        let bytes = u64::from(summary.bytes);
        let message = match summary.place {
            Some(place) => {
                self.sections.release(place, bytes);
                self.cache.remove(id)
            }
            None => self.inline.remove(&id).inspect(|_| self.inline_bytes -= bytes),
        };
        let published = Published::new(id, summary, message);
        self.recount(&published, counts, UNHELD);
        published
    }

    /// Moves a message to the total of its new holders.
    fn recount(&mut self, published: &Published, before: Counts, after: Counts) {
        if let Some(total) = total_of(before).map(|kind| &mut self.totals[kind]) {
            total.messages -= 1;
            total.size -= published.size();
            total.packed_size -= published.packed_size();
        }
        if let Some(total) = total_of(after).map(|kind| &mut self.totals[kind]) {
            total.messages += 1;
            total.size += published.size();
            total.packed_size += published.packed_size();
        }
    }
}

/// The total in which a message with these holders counts.
fn total_of(counts: Counts) -> Option<usize> {
    [FIRM, EXPENDABLE].into_iter().find(|kind| counts[*kind] > 0)
}

/// Encodes only the inline messages. A snapshot lists the others separately.
impl Serialize for Store {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.inline.iter().map(|(id, it)| (id, &it.content, it.expires_ms)))
    }
}

/// The messages have no holders yet.
impl<'de> Deserialize<'de> for Store {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Store, D::Error> {
        let saved = Vec::<(MessageId, Content, Option<u64>)>::deserialize(deserializer)?;
        let mut store = Store::default();
        for (id, content, expires_ms) in saved {
            let message = store.count(Message::expiring(content, expires_ms));
            store.messages.insert(id, Summary::of(&message, None), UNHELD);
            store.inline.insert(id, message);
        }
        Ok(store)
    }
}
