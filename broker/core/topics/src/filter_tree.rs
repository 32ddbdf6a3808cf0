//! The index of subscriptions: a tree of filter levels for each kind of filter. A topic follows all
//! matching paths together, so many `#` wildcards cannot cause exponential backtracking.
//!
//! *Invariant:* nothing here recurses, because a filter may have 65,536 levels.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::session::SessionId;
use crate::subscription::Options;
use crate::{Filter, Message};

/// Ends a path in [`FilterTree::mqtt_as_patterns`]. No key or filter contains it.
const END: &str = "\0";

/// Who gets the messages of a filter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Session(SessionId),
    /// One member of the shared subscription with this filter.
    Group(Arc<Filter>),
}

/// What the dots in an MQTT filter mean for a message that has only a routing key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dots {
    Literal,
    /// The filter also matches as the binding pattern that RabbitMQ makes of it.
    AlsoSeparators,
}

#[derive(Default)]
pub(crate) struct FilterTree {
    mqtt: Level,
    /// The MQTT filters with `.` or `*` again, as the binding patterns that RabbitMQ makes of them.
    /// Several can give one pattern, so each path ends with [`END`] and the filter's text.
    mqtt_as_patterns: Level,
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
        if let Some(words) = pattern_path(filter) {
            self.mqtt_as_patterns.insert(&words, target.clone(), options);
        }
        let (root, words) = self.path(filter);
        root.insert(&words, target, options);
    }

    pub fn remove(&mut self, filter: &Filter, target: &Target) {
        if let Some(words) = pattern_path(filter) {
            self.mqtt_as_patterns.remove(&words, target);
        }
        let (root, words) = self.path(filter);
        root.remove(&words, target);
    }

    /// The matching subscriptions, sorted.
    pub fn matches(&self, message: &Message, dots: Dots) -> Vec<(Target, Options)> {
        let levels = self.matching_levels(message, dots);
        let targets = levels.iter().flat_map(|level| &level.targets);
        let mut found: Vec<_> =
            targets.map(|(target, options)| (target.clone(), *options)).collect();
        found.sort();
        if dots == Dots::AlsoSeparators && found.len() > 1 && !message.content.has_exact_topic() {
            // One filter can match both as it is written and as a pattern.
            found.dedup();
        }
        found
    }

    pub fn has_match(&self, message: &Message, dots: Dots) -> bool {
        self.matching_levels(message, dots).iter().any(|level| !level.targets.is_empty())
    }

    fn matching_levels(&self, message: &Message, dots: Dots) -> Vec<&Level> {
        let content = &message.content;
        let key = content.whole_key();
        let key = key.as_str();
        let mut levels = if content.exchange.is_default() {
            Vec::from_iter(self.queues.child(key))
        } else {
            self.patterns.walk(key_words(key), "*")
        };
        let is_for_mqtt = message.is_for_mqtt();
        if is_for_mqtt {
            levels.extend(self.mqtt.walk_topic(&message.topic, '/'));
        }
        if is_for_mqtt && !self.mqtt_as_patterns.is_unused() && !content.has_exact_topic() {
            levels.extend(self.mqtt_pattern_levels(key, dots));
        }
        for key in content.extra_keys() {
            levels.extend(self.patterns.walk(key_words(key), "*"));
            if is_for_mqtt {
                levels.extend(self.mqtt_levels_of_key(key, dots));
            }
            dedup(&mut levels);
        }
        levels
    }

    /// The options of the subscriptions that a routing key matches, some of them twice.
    pub fn options_of_key(
        &self,
        key: &str,
        dots: Dots,
    ) -> impl Iterator<Item = &Options> + use<'_> {
        let levels = [self.patterns.walk(key_words(key), "*"), self.mqtt_levels_of_key(key, dots)];
        levels.into_iter().flatten().flat_map(|level| level.targets.values())
    }

    fn mqtt_levels_of_key(&self, key: &str, dots: Dots) -> Vec<&Level> {
        let mut levels = self.mqtt.walk_topic(&key.replace('.', "/"), '/');
        levels.extend(self.mqtt_pattern_levels(key, dots));
        levels
    }

    fn mqtt_pattern_levels(&self, key: &str, dots: Dots) -> Vec<&Level> {
        let patterns = match dots {
            Dots::Literal => return Vec::new(),
            Dots::AlsoSeparators => self.mqtt_as_patterns.walk_topic(key, '.'),
        };
        let ends = patterns.into_iter().filter_map(|level| level.child(END));
        ends.flat_map(|end| end.children.values()).map(|level| &**level).collect()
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

    fn insert(&mut self, words: &[&str], target: Target, options: Options) {
        let mut level = self;
        for &word in words {
            level = level.children.entry(word.into()).or_default();
            level.repeats = word == "#";
        }
        level.targets.insert(target, options);
    }

    fn remove(&mut self, words: &[&str], target: &Target) {
        // The depth of the last level on the path that is needed without this filter.
        let mut needed = 0;
        let mut level = &mut *self;
        for (depth, word) in words.iter().enumerate() {
            if level.children.len() > 1 || !level.targets.is_empty() {
                needed = depth;
            }
            let Some(child) = level.children.get_mut(*word) else { return };
            level = child;
        }
        level.targets.remove(target);
        if !level.is_unused() || words.is_empty() {
            return;
        }
        let mut level = self;
        for word in &words[..needed] {
            level = level.children.get_mut(*word).expect("the path exists");
        }
        level.children.remove(words[needed]);
    }

    /// The levels whose MQTT filters match a topic that has `separator` between its levels.
    fn walk_topic(&self, topic: &str, separator: char) -> Vec<&Level> {
        let mut words = topic.split(separator);
        // No wildcard matches a first level that starts with `$` (MQTT-4.7.2-1).
        let start = if topic.starts_with('$') {
            words.next().and_then(|first| self.child(first))
        } else {
            Some(self)
        };
        let Some(start) = start else { return Vec::new() };
        start.walk(words, "+")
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
            dedup(&mut next);
            std::mem::swap(&mut reached, &mut next);
        }
        reached
    }

    /// This level, and the `#` levels below it, which also match no word at all.
    fn with_hashes(&self) -> impl Iterator<Item = &Level> {
        std::iter::successors(Some(self), |level| level.child("#"))
    }
}

impl Drop for Level {
    fn drop(&mut self) {
        let mut below: Vec<_> = self.children.drain().collect();
        while let Some((_, mut level)) = below.pop() {
            below.extend(level.children.drain());
        }
    }
}

fn dedup(levels: &mut Vec<&Level>) {
    levels.sort_unstable_by_key(|level| std::ptr::from_ref::<Level>(*level));
    levels.dedup_by_key(|level| std::ptr::from_ref::<Level>(*level));
}

/// The path of a filter in [`FilterTree::mqtt_as_patterns`], if it has one.
fn pattern_path(filter: &Filter) -> Option<Vec<&str>> {
    let Filter::Mqtt(text) = filter else { return None };
    let text = filter.shared().unwrap_or(text);
    let words = text.split(['/', '.']).map(|word| if word == "*" { "+" } else { word });
    text.contains(['.', '*']).then(|| words.chain([END, text]).collect())
}

/// The empty routing key has no words, as in AMQP.
fn key_words(key: &str) -> impl Iterator<Item = &str> {
    key.split('.').filter(move |_| !key.is_empty())
}
