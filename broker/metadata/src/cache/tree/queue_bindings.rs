//! One queue's bindings in the cache: its pages, and an index of the page that holds each binding.
//! Pages are read one by one, so an update costs time proportional to one page.

use std::collections::{HashMap, HashSet};

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::records::{Binding, BindingsRecord, PageTable};
use bellwether_protocol::names::ExchangeName;

/// One document of a queue's bindings.
#[derive(Debug)]
pub struct Page {
    pub record: BindingsRecord,
    pub version: Version,
    /// The bytes that its bindings would add to another page.
    pub bytes: usize,
}

impl Page {
    pub fn new(record: BindingsRecord, version: Version, document_bytes: usize) -> Page {
        let envelope = record.envelope_bytes();
        let separator = usize::from(!record.bindings.is_empty());
        Page { record, version, bytes: document_bytes.saturating_sub(envelope) + separator }
    }
}

/// What replacing a page did to the queue's set of bindings.
#[derive(Debug, Default)]
pub(super) struct Difference {
    pub added: Vec<Binding>,
    pub removed: Vec<Binding>,
}

/// The cached pages of one queue.
#[derive(Debug, Default)]
pub(crate) struct QueueBindings {
    /// Indexed by page number.
    pages: Vec<Option<Page>>,
    /// The page in which each binding was last read. A binding that was removed and added again can
    /// be in two cached pages for a moment, and the later read is right.
    index: HashMap<Binding, u8>,
}

impl QueueBindings {
    pub fn page(&self, number: u8) -> Option<&Page> {
        self.pages.get(usize::from(number))?.as_ref()
    }

    /// The cached pages with their numbers.
    pub fn pages(&self) -> impl Iterator<Item = (u8, &Page)> {
        (0..=u8::MAX).zip(&self.pages).filter_map(|(number, page)| Some((number, page.as_ref()?)))
    }

    /// The table in page 0, if the queue has further pages.
    pub fn table(&self) -> Option<&PageTable> {
        self.page(0)?.record.pages.as_ref()
    }

    /// The only page to which a binding may be added without changing the table.
    pub fn open_page(&self) -> u8 {
        self.table().map_or(0, |table| table.open)
    }

    /// The pages that are missing or older than the table says, and so may lack bindings.
    pub fn outdated_pages(&self) -> impl Iterator<Item = u8> {
        let listed = self.table().into_iter().flat_map(PageTable::pages);
        listed.filter_map(|(number, version)| {
            // The open page can be any number of writes beyond its entry, so a comparison could
            // wrap. Every decision checks that page's version anyway.
            let is_closed = number != self.open_page();
            self.page(number)
                .is_none_or(|page| is_closed && page.version < version)
                .then_some(number)
        })
    }

    /// The number of the page that holds `binding`.
    pub fn page_of(&self, binding: &Binding) -> Option<u8> {
        self.index.get(binding).copied()
    }

    /// The numbers of the pages that hold a binding whose source is `exchange`.
    pub fn pages_with_source(&self, exchange: &ExchangeName) -> impl Iterator<Item = u8> {
        self.pages().filter_map(move |(number, page)| {
            page.record.bindings.iter().any(|held| held.exchange == *exchange).then_some(number)
        })
    }

    /// All bindings, unordered.
    pub fn iter(&self) -> impl Iterator<Item = &Binding> {
        self.index.keys()
    }

    pub fn count(&self) -> usize {
        self.index.len()
    }

    /// The total [`Page::bytes`].
    pub fn bytes(&self) -> usize {
        self.pages().map(|(_, page)| page.bytes).sum()
    }

    /// Replaces or removes a page.
    pub(super) fn replace(&mut self, number: u8, page: Option<Page>) -> Difference {
        let (slot, mut difference) = (usize::from(number), Difference::default());
        if slot >= self.pages.len() {
            // Most queues have one page, and a vector would reserve four.
            self.pages.reserve_exact(slot + 1 - self.pages.len());
            self.pages.resize_with(slot + 1, || None);
        }
        let now: HashSet<&Binding> = page.iter().flat_map(|page| &page.record.bindings).collect();
        for binding in self.pages[slot].take().into_iter().flat_map(|page| page.record.bindings) {
            if !now.contains(&binding) && self.page_of(&binding) == Some(number) {
                self.index.remove(&binding);
                difference.removed.push(binding);
            }
        }
        for binding in now {
            if let Some(holder) = self.index.get_mut(binding) {
                *holder = number;
            } else {
                self.index.insert(binding.clone(), number);
                difference.added.push(binding.clone());
            }
        }
        self.pages[slot] = page;
        difference
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::names::RoutingKey;

    use super::*;

    fn binding(key: &str) -> Binding {
        Binding {
            exchange: ExchangeName::new("events").unwrap(),
            routing_key: RoutingKey::new(key).unwrap(),
            arguments: Default::default(),
        }
    }

    fn page(keys: &[&str]) -> Option<Page> {
        let bindings = keys.iter().copied().map(binding).collect();
        let record = BindingsRecord { bindings, ..BindingsRecord::default() };
        let bytes = record.to_bytes().len();
        Some(Page::new(record, Version(0), bytes))
    }

    #[test]
    fn only_a_closed_page_behind_its_entry_is_outdated_across_the_wrap() {
        let mut first = page(&[]).unwrap();
        let table = first.record.pages.get_or_insert_default();
        table.versions = vec![i32::MAX, i32::MIN, 0];
        table.open = 3;
        let mut stored = QueueBindings::default();
        stored.replace(0, Some(first));
        for (number, version) in [(1, i32::MIN), (2, i32::MAX), (3, -5)] {
            stored
                .replace(number, page(&[]).map(|page| Page { version: Version(version), ..page }));
        }
        assert_eq!(Vec::from_iter(stored.outdated_pages()), [2]);
    }

    #[test]
    fn binding_that_moved_survives_the_late_read_of_its_former_page() {
        let mut stored = QueueBindings::default();
        assert_eq!(stored.replace(1, page(&["a"])).added, [binding("a")]);
        assert_eq!(stored.replace(2, page(&["a"])).added, []);
        // It moved back before page 1 was read again.
        stored.replace(1, page(&["a"]));
        assert_eq!(stored.replace(2, page(&[])).removed, []);
        assert_eq!((stored.page_of(&binding("a")), stored.count()), (Some(1), 1));
        assert_eq!(stored.replace(1, None).removed, [binding("a")]);
    }

    #[test]
    fn size_does_not_depend_on_the_division_into_pages() {
        let mut stored = QueueBindings::default();
        for (number, keys) in [(0, &["a", "b"][..]), (1, &[]), (2, &["c"])] {
            stored.replace(number, page(keys));
        }
        assert_eq!(stored.bytes(), page(&["a", "b", "c"]).unwrap().bytes);
    }
}
