//! Topic exchange matching: binding patterns stored as a trie of words.
//!
//! A routing key follows all matching paths at once, word by word. Each node is visited at most
//! once per word, so patterns with many `#` wildcards cannot cause exponential backtracking.

use std::collections::{HashMap, HashSet};

use bellwether_protocol::names::RoutingKey;

use crate::Target;
use crate::target_counts::TargetCounts;

/// Index of a node; the root is zero.
type NodeId = usize;

/// *Invariants:* every node except the root has a target in its subtree. `free` lists the slots of
/// removed nodes.
#[derive(Clone, Debug)]
pub(crate) struct TopicTrie {
    nodes: Vec<Node>,
    free: Vec<NodeId>,
    /// The number of `#` nodes. Without any, no node can be reached by two paths.
    hashes: usize,
}

#[derive(Clone, Debug, Default)]
struct Node {
    words: HashMap<Box<str>, NodeId>,
    /// The child for `*`, which matches exactly one word.
    star: Option<NodeId>,
    /// The child for `#`, which matches zero or more words.
    hash: Option<NodeId>,
    /// This node is a `#`, so it stays active for any word.
    is_hash: bool,
    /// The targets of the pattern that ends here.
    targets: TargetCounts,
}

impl Node {
    fn is_unused(&self) -> bool {
        self.words.is_empty()
            && self.star.is_none()
            && self.hash.is_none()
            && self.targets.is_empty()
    }

    fn child(&self, word: &str) -> Option<NodeId> {
        match word {
            "*" => self.star,
            "#" => self.hash,
            word => self.words.get(word).copied(),
        }
    }
}

impl Default for TopicTrie {
    fn default() -> TopicTrie {
        TopicTrie { nodes: vec![Node::default()], free: Vec::new(), hashes: 0 }
    }
}

/// The words of a routing key or pattern. The empty string has none, as in AMQP.
fn words(key: &RoutingKey) -> impl Iterator<Item = &str> {
    let key = key.as_str();
    key.split('.').take(if key.is_empty() { 0 } else { usize::MAX })
}

impl TopicTrie {
    pub fn bind(&mut self, pattern: &RoutingKey, target: Target) {
        let mut at = 0;
        for word in words(pattern) {
            at = match self.nodes[at].child(word) {
                Some(next) => next,
                None => self.add_child(at, word),
            };
        }
        self.nodes[at].targets.add(target);
    }

    pub fn unbind(&mut self, pattern: &RoutingKey, target: &Target) {
        let mut path = vec![0];
        for word in words(pattern) {
            let Some(next) = self.nodes[path[path.len() - 1]].child(word) else { return };
            path.push(next);
        }
        self.nodes[path[path.len() - 1]].targets.remove(target);
        self.prune(&path, pattern);
    }

    fn add_child(&mut self, at: NodeId, word: &str) -> NodeId {
        let node = Node { is_hash: word == "#", ..Node::default() };
        self.hashes += usize::from(node.is_hash);
        let new = match self.free.pop() {
            Some(free) => {
                self.nodes[free] = node;
                free
            }
            None => {
                self.nodes.push(node);
                self.nodes.len() - 1
            }
        };
        let parent = &mut self.nodes[at];
        match word {
            "*" => parent.star = Some(new),
            "#" => parent.hash = Some(new),
            word => {
                parent.words.insert(word.into(), new);
            }
        }
        new
    }

    /// Removes unused nodes, starting at the end of `path`.
    fn prune(&mut self, path: &[NodeId], pattern: &RoutingKey) {
        let text: Vec<&str> = words(pattern).collect();
        for (depth, word) in text.into_iter().enumerate().rev() {
            let (parent, node) = (path[depth], path[depth + 1]);
            if !self.nodes[node].is_unused() {
                return;
            }
            self.hashes -= usize::from(self.nodes[node].is_hash);
            self.nodes[node] = Node::default();
            self.free.push(node);
            let parent = &mut self.nodes[parent];
            match word {
                "*" => parent.star = None,
                "#" => parent.hash = None,
                word => {
                    parent.words.remove(word);
                }
            }
        }
    }

    /// Calls `found` for each target of a pattern that matches `key`, once per matching pattern.
    pub fn matches<'a>(&'a self, key: &RoutingKey, found: impl FnMut(&'a Target)) {
        self.matches_from(0, words(key), found);
    }

    /// Like [`TopicTrie::matches`], without the patterns that start with a wildcard.
    pub fn matches_with_first_word<'a>(&'a self, key: &str, found: impl FnMut(&'a Target)) {
        let mut words = key.split('.');
        if let Some(start) = words.next().and_then(|first| self.nodes[0].words.get(first)) {
            self.matches_from(*start, words, found);
        }
    }

    fn matches_from<'a, 'k>(
        &'a self,
        start: NodeId,
        words: impl Iterator<Item = &'k str>,
        mut found: impl FnMut(&'a Target),
    ) {
        let mut walk = Walk { topics: self, at: Vec::new(), hashes: HashSet::new() };
        walk.reach(start);
        for word in words {
            walk.step(word);
        }
        for node in walk.at {
            self.nodes[node].targets.iter().for_each(&mut found);
        }
    }
}

/// The nodes reached by the words so far.
struct Walk<'a> {
    topics: &'a TopicTrie,
    at: Vec<NodeId>,
    /// The `#` nodes among them, which are the only ones reachable by two paths.
    hashes: HashSet<NodeId>,
}

impl Walk<'_> {
    fn step(&mut self, word: &str) {
        let from = std::mem::take(&mut self.at);
        self.hashes.clear();
        for node in from {
            let Node { words: text, star, is_hash, .. } = &self.topics.nodes[node];
            let next = [text.get(word).copied(), *star, is_hash.then_some(node)];
            next.into_iter().flatten().for_each(|next| self.reach(next));
        }
    }

    /// Adds a node and the chain of `#` children that match zero words.
    fn reach(&mut self, node: NodeId) {
        let mut next = Some(node);
        while let Some(node) = next {
            if self.topics.nodes[node].is_hash && !self.hashes.insert(node) {
                return;
            }
            self.at.push(node);
            next = self.topics.nodes[node].hash;
        }
    }
}

#[cfg(test)]
impl TopicTrie {
    pub fn is_empty(&self) -> bool {
        self.nodes[0].is_unused() && self.free.len() + 1 == self.nodes.len() && self.hashes == 0
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::QueueId;
    use uuid::Uuid;

    use super::*;

    fn key(text: &str) -> RoutingKey {
        RoutingKey::new(text).unwrap()
    }

    fn matched(pattern: &str, text: &str) -> bool {
        let mut topics = TopicTrie::default();
        topics.bind(&key(pattern), Target::Queue(QueueId(Uuid::nil())));
        let mut found = 0;
        topics.matches(&key(text), |_| found += 1);
        assert!(found <= 1, "{pattern} {text}: matched {found} times");
        found == 1
    }

    #[test]
    fn a_star_is_one_word_and_a_hash_any_number() {
        for (pattern, fits, does_not) in [
            ("order.new", vec!["order.new"], vec!["order", "order.new.eu", "order.", ""]),
            ("*", vec!["a", "*"], vec!["", "a.b"]),
            ("#", vec!["", "a", "a.b", "."], vec![]),
            ("order.*", vec!["order.new", "order."], vec!["order", "order.new.eu", "orders.new"]),
            ("order.#", vec!["order", "order.new", "order.new.eu"], vec!["orders", ""]),
            ("#.eu", vec!["eu", "order.eu", "order.new.eu"], vec!["eu.order", ""]),
            ("*.#", vec!["a", "a.b"], vec![""]),
            ("#.*", vec!["a", "a.b"], vec![""]),
            ("#.#", vec!["", "a", "a.b.c"], vec![]),
            ("a.#.b.#.c", vec!["a.b.c", "a.x.b.y.z.c", "a.b.b.c.c"], vec!["a.c", "a.b", "a.c.b"]),
            ("", vec![""], vec!["a", "."]),
            ("a#.b*", vec!["a#.b*"], vec!["a.b", "ax.by"]),
        ] {
            for text in fits {
                assert!(matched(pattern, text), "{pattern:?} must match {text:?}");
            }
            for text in does_not {
                assert!(!matched(pattern, text), "{pattern:?} must not match {text:?}");
            }
        }
    }

    #[test]
    fn unbinding_leaves_nothing_behind() {
        let mut topics = TopicTrie::default();
        let target = |n| Target::Queue(QueueId(Uuid::from_u128(n)));
        let patterns = ["a.b.c", "a.b", "a.*.c", "#", "a.#.#", "", "a.b.c.d"];
        for (n, pattern) in patterns.iter().enumerate() {
            topics.bind(&key(pattern), target(n as u128));
            topics.bind(&key(pattern), target(100));
        }
        for (n, pattern) in patterns.iter().enumerate() {
            assert!(!topics.is_empty());
            topics.unbind(&key(pattern), &target(n as u128));
            topics.unbind(&key(pattern), &target(100));
            topics.unbind(&key(pattern), &target(100));
            topics.unbind(&key("x.y"), &target(100));
        }
        assert!(topics.is_empty(), "{topics:?}");
    }

    /// With backtracking, each `#` doubles the paths to try, and one key of 255 bytes would keep a
    /// connection busy for years.
    #[test]
    fn no_pattern_makes_a_lookup_exponential() {
        let mut topics = TopicTrie::default();
        let pattern = "#.a.".repeat(60) + "b";
        topics.bind(&key(&pattern), Target::Queue(QueueId(Uuid::nil())));
        let mut walk = Walk { topics: &topics, at: Vec::new(), hashes: HashSet::new() };
        walk.reach(0);
        for word in words(&key(&("a.".repeat(127) + "a"))) {
            walk.step(word);
            assert!(walk.at.len() <= topics.nodes.len(), "each node must be active at most once");
        }
    }
}
