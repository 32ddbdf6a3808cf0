//! Retained messages, sorted by topic. A filter's search skips the ranges that cannot match.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::store::{MessageId, Published, Store};

#[derive(Default)]
pub(crate) struct Retained {
    by_topic: BTreeMap<String, MessageId>,
    by_expiry: BTreeSet<(u64, MessageId)>,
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
        self.by_topic.get(topic).copied()
    }

    pub fn all(&self) -> impl Iterator<Item = MessageId> {
        self.by_topic.values().copied()
    }

    pub fn insert(&mut self, store: &mut Store, published: &Published) {
        store.hold(published);
        self.remove(store, &published.message.topic);
        self.by_topic.insert(published.message.topic.clone(), published.id);
        if let Some(at_ms) = published.message.expires_ms {
            self.by_expiry.insert((at_ms, published.id));
        }
    }

    pub fn remove(&mut self, store: &mut Store, topic: &str) {
        let Some(id) = self.by_topic.remove(topic) else { return };
        let released = store.release(id);
        if let Some(at_ms) = released.message.expires_ms {
            self.by_expiry.remove(&(at_ms, id));
        }
    }

    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.by_expiry.first().map(|(at_ms, _)| *at_ms)
    }

    pub fn expire(&mut self, store: &mut Store, now_ms: u64) {
        while let Some(&(at_ms, id)) = self.by_expiry.first()
            && at_ms <= now_ms
        {
            let topic = store.get(id).topic.clone();
            self.remove(store, &topic);
        }
    }

    /// The messages whose topics follow `after` and match an MQTT filter. A wildcard also matches
    /// a level that starts with `$`.
    pub fn matching<'a>(
        &'a self,
        filter: &str,
        after: &str,
    ) -> impl Iterator<Item = MessageId> + use<'a> {
        let from =
            move |start: Bound<&str>| self.by_topic.range::<str, _>((start, Bound::Unbounded));
        let filter = filter.to_owned();
        let mut rest = from(Bound::Excluded(after));
        std::iter::from_fn(move || {
            loop {
                let (topic, id) = rest.next()?;
                match compare(&filter, topic) {
                    Verdict::Match => return Some(*id),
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
