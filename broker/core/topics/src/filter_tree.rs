//! The index of subscriptions: a tree of filter levels for each kind of filter. A topic follows all
//! matching paths together, so many `#` wildcards cannot cause exponential backtracking.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::session::SessionId;
use crate::subscription::Options;
use crate::{Filter, Message};

/// Who gets the messages of a filter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Session(SessionId),
    /// One member of the shared subscription with this filter.
    Group(Arc<Filter>),
}

#[derive(Default)]
pub(crate) struct FilterTree {
    mqtt: Level,
    patterns: Level,
    queues: Level,
}

/// *Invariant:* every level except a root has a target in its subtree.
#[derive(Default)]
struct Level {
    children: HashMap<Box<str>, Box<Level>>,
    targets: BTreeMap<Target, Options>,
    /// It is a `#`, which matches any number of words.
    repeats: bool,
}

impl FilterTree {
    pub fn insert(&mut self, filter: &Filter, target: Target, options: Options) {
        let (mut level, words) = self.path(filter);
        for word in words {
            level = level.children.entry(word.into()).or_default();
            level.repeats = word == "#";
        }
        level.targets.insert(target, options);
    }

    pub fn remove(&mut self, filter: &Filter, target: &Target) {
        let (root, words) = self.path(filter);
        root.remove(&words, target);
    }

    /// The matching subscriptions, sorted.
    pub fn matches(&self, message: &Message) -> Vec<(Target, Options)> {
        let key = message.content.routing_key.as_str();
        let mut levels = if message.content.exchange.is_default() {
            Vec::from_iter(self.queues.child(key))
        } else {
            self.patterns.walk(key_words(key), "*")
        };
        if message.is_for_mqtt() {
            levels.extend(self.mqtt_levels(&message.topic));
        }
        let targets = levels.into_iter().flat_map(|level| &level.targets);
        let mut found: Vec<_> =
            targets.map(|(target, options)| (target.clone(), *options)).collect();
        found.sort();
        found
    }

    pub fn has_match(&self, key: &str) -> bool {
        let levels =
            [self.patterns.walk(key_words(key), "*"), self.mqtt_levels(&key.replace('.', "/"))];
        levels.iter().flatten().any(|level| !level.targets.is_empty())
    }

    fn mqtt_levels(&self, topic: &str) -> Vec<&Level> {
        let mut words = topic.split('/');
        // No wildcard matches a first level that starts with `$` (MQTT-4.7.2-1).
        let start = if topic.starts_with('$') {
            words.next().and_then(|first| self.mqtt.child(first))
        } else {
            Some(&self.mqtt)
        };
        let Some(start) = start else { return Vec::new() };
        start.walk(words, "+")
    }

    fn path<'a>(&mut self, filter: &'a Filter) -> (&mut Level, Vec<&'a str>) {
        match filter {
            Filter::Mqtt(text) => {
                (&mut self.mqtt, filter.shared().unwrap_or(text).split('/').collect())
            }
            Filter::Pattern(text) => (&mut self.patterns, key_words(text).collect()),
            Filter::Queue(name) => (&mut self.queues, vec![name]),
        }
    }
}

impl Level {
    fn child(&self, word: &str) -> Option<&Level> {
        self.children.get(word).map(|child| &**child)
    }

    fn is_unused(&self) -> bool {
        self.children.is_empty() && self.targets.is_empty()
    }

    fn remove(&mut self, words: &[&str], target: &Target) {
        let Some((word, rest)) = words.split_first() else {
            self.targets.remove(target);
            return;
        };
        let Some(child) = self.children.get_mut(*word) else { return };
        child.remove(rest, target);
        if child.is_unused() {
            self.children.remove(*word);
        }
    }

    /// The levels whose filters match `words`. `any` is the wildcard for one word.
    fn walk<'a>(&self, words: impl Iterator<Item = &'a str>, any: &str) -> Vec<&Level> {
        if self.is_unused() {
            return Vec::new();
        }
        let mut reached: Vec<&Level> = self.with_hashes().collect();
        let mut next: Vec<&Level> = Vec::new();
        for word in words {
            for level in reached.drain(..) {
                let children = [level.child(word), level.child(any)].into_iter().flatten();
                next.extend(children.flat_map(Level::with_hashes));
                if level.repeats {
                    next.push(level);
                }
            }
            // Several paths can reach one level, which must be followed only once.
            next.sort_unstable_by_key(|level| std::ptr::from_ref::<Level>(*level));
            next.dedup_by_key(|level| std::ptr::from_ref::<Level>(*level));
            std::mem::swap(&mut reached, &mut next);
        }
        reached
    }

    /// This level, and the `#` levels below it, which also match no word at all.
    fn with_hashes(&self) -> impl Iterator<Item = &Level> {
        std::iter::successors(Some(self), |level| level.child("#"))
    }
}

/// The empty routing key has no words, as in AMQP.
fn key_words(key: &str) -> impl Iterator<Item = &str> {
    key.split('.').filter(move |_| !key.is_empty())
}
