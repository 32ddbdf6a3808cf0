//! Retained messages, sorted by topic. A filter's search skips the ranges that cannot match.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::limits::Size;
use crate::store::{MessageId, Published, Store};
use crate::usage::Usage;
use crate::{Message, Subscription};

#[derive(Default)]
pub(crate) struct Retained {
    by_topic: BTreeMap<Arc<str>, RetainedRecord>,
    by_expiry: BTreeMap<(u64, MessageId), Arc<str>>,
    pub usage: Usage,
}

/// A topic's message and who published it. This is a stored format.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct RetainedRecord {
    pub id: MessageId,
    pub user: NameHash,
    pub client: NameHash,
}

/// The retained message that a new one replaces. Its sizes are zero if the topic had none.
#[derive(Clone, Copy)]
pub(crate) struct Replaced {
    pub size: Size,
    /// Zero while a backlog still holds the message.
    pub freed_memory: u64,
}

/// The 64-bit FNV-1a hash of a name, which stands for it where the name would take too much memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NameHash(pub u64);

/// A new subscription's way through the retained messages. This is a stored format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Scan {
    pub(crate) subscription: Subscription,
    /// The last topic that it has got.
    pub(crate) after: String,
    /// The last id that was given before it subscribed.
    pub(crate) newest: MessageId,
}

impl RetainedRecord {
    pub fn of(id: MessageId, message: &Message) -> RetainedRecord {
        RetainedRecord { id, user: message.user(), client: message.client() }
    }
}

impl NameHash {
    pub(crate) const NONE: NameHash = NameHash(0);

    #[must_use]
    pub fn of(name: &str) -> NameHash {
        const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
        const PRIME: u64 = 0x0100_0000_01b3;
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(PRIME);
        NameHash(name.bytes().fold(OFFSET_BASIS, mix))
    }

    /// The hash of a session's filters, for [`crate::Command::Adopt`].
    pub(crate) fn of_filters(subscriptions: &[Subscription]) -> NameHash {
        let filters: Vec<_> = subscriptions.iter().map(|it| it.filter.as_str()).collect();
        NameHash::of(&filters.join("\0"))
    }
}

impl Scan {
    pub(crate) fn bytes(&self) -> u64 {
        (size_of::<Scan>() + self.subscription.filter.as_str().len() + self.after.len()) as u64
    }
}

/// How a topic relates to a filter.
enum Verdict {
    Match,
    Mismatch,
    /// No topic before this one matches.
    SkipTo(String),
    /// No later topic matches.
    End,
}

impl Retained {
    pub fn count(&self) -> usize {
        self.by_topic.len()
    }

    pub fn get(&self, topic: &str) -> Option<MessageId> {
        self.by_topic.get(topic).map(|record| record.id)
    }

    pub fn all(&self) -> impl Iterator<Item = (&str, RetainedRecord)> {
        self.by_topic.iter().map(|(topic, record)| (&**topic, *record))
    }

    pub fn insert(
        &mut self,
        store: &mut Store,
        topic: &str,
        record: RetainedRecord,
        published: &Published,
    ) {
        store.hold(published);
        self.remove(store, topic);
        let topic = Arc::<str>::from(topic);
        if let Some(at_ms) = published.expires_ms() {
            self.by_expiry.insert((at_ms, record.id), Arc::clone(&topic));
        }
        self.by_topic.insert(topic, record);
        self.usage.add(record.user, published.summary.size());
    }

    /// Returns the size of the topic's message.
    pub fn remove(&mut self, store: &mut Store, topic: &str) -> Size {
        let Some(record) = self.by_topic.remove(topic) else { return Size::default() };
        let summary = store.release(record.id).summary;
        if let Some(at_ms) = summary.expires_ms() {
            self.by_expiry.remove(&(at_ms, record.id));
        }
        self.usage.subtract(record.user, summary.size());
        summary.size()
    }

    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.by_expiry.first_key_value().map(|((at_ms, _), _)| *at_ms)
    }

    pub fn expire(&mut self, store: &mut Store, now_ms: u64) {
        while self.next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms)
            && let Some((_, topic)) = self.by_expiry.pop_first()
        {
            self.remove(store, &topic);
        }
    }

    /// The messages whose topics follow `after` and match an MQTT filter. A wildcard also matches
    /// a level that starts with `$`.
    pub fn matching<'a>(
        &'a self,
        filter: &str,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, RetainedRecord)> + use<'a> {
        let from =
            move |start: Bound<&str>| self.by_topic.range::<str, _>((start, Bound::Unbounded));
        let filter = filter.to_owned();
        let mut rest = from(Bound::Excluded(after));
        std::iter::from_fn(move || {
            loop {
                let (topic, record) = rest.next()?;
                match compare(&filter, topic) {
                    Verdict::Match => return Some((&**topic, *record)),
                    Verdict::Mismatch => {}
                    Verdict::SkipTo(next) => rest = from(Bound::Included(&next)),
                    Verdict::End => return None,
                }
            }
        })
    }
}

fn compare(filter: &str, topic: &str) -> Verdict {
    let mut levels = topic.split('/');
    // The part of the topic before this position has matched.
    let mut start = 0;
    for wanted in filter.split('/') {
        match levels.next() {
            _ if wanted == "#" => return Verdict::Match,
            None => return Verdict::Mismatch,
            Some(level) if wanted == "+" || wanted == level => start += level.len() + 1,
            Some(_) => return skip(topic, &topic[..start], wanted),
        }
    }
    if levels.next().is_none() { Verdict::Match } else { Verdict::Mismatch }
}

/// Where to go on from a topic that starts with `parent`, but whose next level is not `wanted`.
fn skip(topic: &str, parent: &str, wanted: &str) -> Verdict {
    for candidate in [format!("{parent}{wanted}"), format!("{parent}{wanted}/")] {
        if candidate.as_str() > topic {
            return Verdict::SkipTo(candidate);
        }
    }
    // No later topic below `parent` matches. `0` is the character after `/`, so it sorts past them.
    match parent.strip_suffix('/') {
        Some(parent) => Verdict::SkipTo(format!("{parent}0")),
        None => Verdict::End,
    }
}
