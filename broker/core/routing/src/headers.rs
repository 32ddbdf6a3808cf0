//! Headers exchange matching: an inverted index from message headers to bindings.
//!
//! A match-*any* binding is indexed under each of its headers. A match-*all* binding is indexed
//! under one only, the header with the fewest entries so far. A message is compared only with the
//! bindings indexed under its own headers.

use std::collections::{HashMap, HashSet};

use bellwether_protocol::arguments::{Argument, Arguments};
use bellwether_protocol::headers::Headers;

use crate::Target;

/// Index into `entries`. There is one entry per distinct argument table.
type EntryId = usize;

/// *Invariants:* `by_arguments` refers to every used slot of `entries` exactly once. Each entry is
/// indexed under its `index_keys`.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeadersIndex {
    by_arguments: HashMap<Arguments, EntryId>,
    entries: Vec<Option<Entry>>,
    free: Vec<EntryId>,
    /// Entries by header name, then by required value or presence.
    by_name: HashMap<String, HeaderBucket>,
    /// Entries with no conditions, which match every message.
    unconditional: HashSet<EntryId>,
}

#[derive(Clone, Debug)]
struct Entry {
    arguments: Arguments,
    /// The targets bound with these arguments, and the number of bindings of each. Those differ in
    /// their routing keys, which a headers exchange ignores.
    targets: HashMap<Target, usize>,
    index_keys: Vec<(String, Argument)>,
}

#[derive(Clone, Debug, Default)]
struct HeaderBucket {
    by_value: HashMap<Argument, HashSet<EntryId>>,
    present: HashSet<EntryId>,
}

impl HeaderBucket {
    fn count_for(&self, argument: &Argument) -> usize {
        match argument {
            Argument::Present => self.present.len(),
            value => self.by_value.get(value).map_or(0, HashSet::len),
        }
    }

    fn is_empty(&self) -> bool {
        self.present.is_empty() && self.by_value.is_empty()
    }
}

impl HeadersIndex {
    pub fn bind(&mut self, arguments: &Arguments, target: Target) {
        let at = match self.by_arguments.get(arguments) {
            Some(at) => *at,
            None => self.add(arguments),
        };
        let entry = self.entries[at].as_mut().expect("an indexed entry exists");
        *entry.targets.entry(target).or_default() += 1;
    }

    pub fn unbind(&mut self, arguments: &Arguments, target: &Target) {
        let Some(at) = self.by_arguments.get(arguments).copied() else { return };
        let entry = self.entries[at].as_mut().expect("an indexed entry exists");
        if let Some(count) = entry.targets.get_mut(target) {
            *count -= 1;
            if *count == 0 {
                entry.targets.remove(target);
            }
        }
        if entry.targets.is_empty() {
            self.remove(at);
        }
    }

    fn add(&mut self, arguments: &Arguments) -> EntryId {
        let index_keys = self.index_keys(arguments);
        let at = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() - 1
        });
        for (name, argument) in &index_keys {
            let named = self.by_name.entry(name.clone()).or_default();
            match argument {
                Argument::Present => named.present.insert(at),
                value => named.by_value.entry(value.clone()).or_default().insert(at),
            };
        }
        if index_keys.is_empty() {
            self.unconditional.insert(at);
        }
        let arguments = arguments.clone();
        self.by_arguments.insert(arguments.clone(), at);
        self.entries[at] = Some(Entry { arguments, targets: HashMap::new(), index_keys });
        at
    }

    /// The header conditions under which a binding is indexed.
    fn index_keys(&self, arguments: &Arguments) -> Vec<(String, Argument)> {
        let under = |(name, argument): &(&str, &Argument)| {
            self.by_name.get(*name).map_or(0, |named| named.count_for(argument))
        };
        let owned = |(name, argument): (&str, &Argument)| (name.to_owned(), argument.clone());
        match arguments.mode().is_any() {
            true => arguments.conditions().map(owned).collect(),
            // A value is more selective than a presence test.
            false => arguments
                .conditions()
                .min_by_key(|sign| (*sign.1 == Argument::Present, under(sign)))
                .map(owned)
                .into_iter()
                .collect(),
        }
    }

    fn remove(&mut self, at: EntryId) {
        let Some(entry) = self.entries[at].take() else { return };
        self.by_arguments.remove(&entry.arguments);
        self.unconditional.remove(&at);
        for (name, argument) in &entry.index_keys {
            let Some(named) = self.by_name.get_mut(name) else { continue };
            match argument {
                Argument::Present => {
                    named.present.remove(&at);
                }
                value => {
                    if let Some(under) = named.by_value.get_mut(value) {
                        under.remove(&at);
                        if under.is_empty() {
                            named.by_value.remove(value);
                        }
                    }
                }
            }
            if named.is_empty() {
                self.by_name.remove(name);
            }
        }
        self.free.push(at);
    }

    /// Calls `found` for each target whose arguments match `headers`, once per matching argument
    /// table. Returns the number of tables examined.
    pub fn matches<'a>(&'a self, headers: &Headers, mut found: impl FnMut(&'a Target)) -> usize {
        let mut seen = HashSet::new();
        let mut check = |at: EntryId| {
            if seen.insert(at)
                && let Some(entry) = &self.entries[at]
                && entry.arguments.match_headers(headers)
            {
                entry.targets.keys().for_each(&mut found);
            }
        };
        self.unconditional.iter().copied().for_each(&mut check);
        for (name, value) in &headers.0 {
            let Some(named) = self.by_name.get(name) else { continue };
            named.present.iter().copied().for_each(&mut check);
            let under = Argument::of(value).and_then(|value| named.by_value.get(&value));
            under.into_iter().flatten().copied().for_each(&mut check);
        }
        seen.len()
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::headers::HeaderValue;
    use bellwether_protocol::ids::QueueId;
    use uuid::Uuid;

    use super::*;

    fn headers(values: &[(&str, &str)]) -> Headers {
        let text = |text: &str| HeaderValue::Text(text.to_owned());
        Headers(values.iter().map(|(name, value)| ((*name).to_owned(), text(value))).collect())
    }

    fn arguments(values: &[(&str, &str)]) -> Arguments {
        Arguments::try_from(headers(values)).unwrap()
    }

    fn target(n: usize) -> Target {
        Target::Queue(QueueId(Uuid::from_u128(n as u128)))
    }

    #[test]
    fn only_candidate_bindings_out_of_ten_thousand_are_examined() {
        let mut index = HeadersIndex::default();
        for n in 0..10_000 {
            // All bindings share one header, which therefore selects nothing.
            index.bind(&arguments(&[("kind", "order"), ("shop", &n.to_string())]), target(n));
        }
        let mut found = Vec::new();
        let looked = index.matches(&headers(&[("kind", "order"), ("shop", "77")]), |target| {
            found.push(target.clone());
        });
        assert_eq!(found, [target(77)]);
        assert!(looked <= 2, "{looked} argument tables were examined");
    }

    #[test]
    fn unbinding_leaves_nothing_behind() {
        let mut index = HeadersIndex::default();
        let tables = [
            arguments(&[]),
            arguments(&[("a", "1")]),
            arguments(&[("a", "1"), ("b", "2"), ("x-match", "any")]),
        ];
        for table in &tables {
            index.bind(table, target(1));
            index.bind(table, target(1));
            index.bind(table, target(2));
        }
        for table in &tables {
            index.unbind(table, &target(2));
            index.unbind(table, &target(1));
            let mut found = 0;
            index.matches(&headers(&[("a", "1")]), |_| found += 1);
            assert!(found > 0, "still bound by another key");
            index.unbind(table, &target(1));
            index.unbind(table, &target(1));
        }
        let HeadersIndex { by_arguments, entries, free, by_name, unconditional } = index;
        assert!(by_arguments.is_empty() && by_name.is_empty() && unconditional.is_empty());
        assert_eq!(free.len(), entries.len());
    }
}
