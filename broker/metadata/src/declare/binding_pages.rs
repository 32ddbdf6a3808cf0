//! Pages of a queue's bindings: which page a change rewrites, and the steps that keep the page table
//! true. Pure. Page 0 takes the first bindings, and holds the table once there are more pages.
//! An exchange has the same pages, under the id in its document.
//!
//! *Invariants:*
//! - A page is created by a write that lists it in the table, and is deleted only with its queue.
//!   Deleting page 0 at a known version together with the listed pages therefore leaves none (G8).
//! - Bindings are added only to the open page, and the table records a page's version when it is
//!   closed. A cache that has those versions, and the current versions of the table and the open
//!   page, therefore knows every binding. The write checks the latter two, so it adds no duplicate
//!   and the limits are exact.
//! - A stored binding never moves. Brokers read pages one by one and would miss it in between.

use bellwether_coordinator::coordinator::{Document, Path, Version, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{self, BINDINGS_BYTES_MAX, BindingsRecord};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::QueueKind;
use tracing::warn;

use super::binding_ends::{BindingsDocument, DestinationState};
use crate::cache::tree::QueueBindings;

/// The size at which page 0 is full: about 300 bindings with short names. It is larger than the
/// others so that most queues have one document.
const FIRST_PAGE_BYTES: usize = 16 * 1024;

/// The size at which another page is full. Every broker parses a page for each change to it.
const PAGE_BYTES: usize = 4 * 1024;

// A page is added only when all others are full, so page numbers fit in a byte.
const _: () = assert!(BINDINGS_BYTES_MAX / PAGE_BYTES + 1 < u8::MAX as usize);

/// The page to change in order to add (`wanted`) or remove a binding. `None` if the cache lacks
/// pages that may hold it. Without `may_add_page`, a full page keeps growing.
pub(super) fn choose_page(
    (id, stored): (QueueId, &QueueBindings),
    (binding, wanted): (&records::Binding, bool),
    may_add_page: bool,
) -> Option<DestinationState> {
    let holder = stored.page_of(binding);
    if holder.is_none() && stored.outdated_pages().next().is_some() {
        return None;
    }
    let (number, steps) = match holder {
        None if wanted => {
            let number = page_with_room(stored, may_add_page);
            (number, open_steps(id, stored, number)?)
        }
        holder => (holder.unwrap_or(0), Vec::new()),
    };
    let page = stored.page(number);
    Some(DestinationState {
        path: paths::bindings_page(id, number),
        document: BindingsDocument::Page(page.map(|page| page.record.clone()).unwrap_or_default()),
        version: page.map(|page| page.version),
        steps,
        is_bound: holder.is_some(),
        is_ephemeral: QueueKind::of(id).is_ephemeral(),
        count: stored.count(),
        bytes_elsewhere: stored.bytes() - page.map_or(0, |page| page.bytes),
    })
}

/// The pages that must be current for [`choose_page`] to be right about `binding`.
pub(super) fn deciding_pages(
    (id, stored): (QueueId, &QueueBindings),
    binding: &records::Binding,
) -> Vec<Path> {
    let numbers = [0, stored.open_page()].into_iter().chain(stored.page_of(binding));
    numbers.chain(stored.outdated_pages()).map(|number| paths::bindings_page(id, number)).collect()
}

/// Whether the queue has more than one page, or binds in flight could give it another.
pub(super) fn may_have_pages(stored: &QueueBindings) -> bool {
    stored.table().is_some() || stored.bytes() > FIRST_PAGE_BYTES / 4
}

/// The steps that delete all of a queue's pages, unless page 0 has changed since it was read.
pub(super) fn delete_steps(id: QueueId, first: &Document) -> Vec<Write> {
    let table = BindingsRecord::parse(&first.bytes).map_or_else(
        |error| {
            warn!(queue.id = %id, %error, "deleting unreadable bindings; any further pages remain, without effect");
            None
        },
        |record| record.pages,
    );
    let mut steps = vec![Write::Delete { path: paths::bindings(id), version: Some(first.version) }];
    for (number, _) in table.iter().flat_map(records::PageTable::pages) {
        steps.push(Write::Delete { path: paths::bindings_page(id, number), version: None });
    }
    steps
}

/// The open page if it has room, else the emptiest page with room, else a new one.
fn page_with_room(stored: &QueueBindings, may_add_page: bool) -> u8 {
    let open = stored.open_page();
    let bytes = |number: &u8| stored.page(*number).map_or(0, |page| page.bytes);
    if bytes(&open) < if open == 0 { FIRST_PAGE_BYTES } else { PAGE_BYTES } {
        return open;
    }
    let last = stored.table().and_then(|table| table.pages().last()).map_or(0, |(last, _)| last);
    let emptiest = (1..=last).min_by_key(bytes).filter(|number| bytes(number) < PAGE_BYTES);
    emptiest.or(last.checked_add(1).filter(|_| may_add_page)).unwrap_or(open)
}

/// The steps that check that page `number` is open, or that open it.
fn open_steps(id: QueueId, stored: &QueueBindings, number: u8) -> Option<Vec<Write>> {
    if number == 0 {
        return Some(Vec::new());
    }
    let (first, open) = (stored.page(0)?, stored.open_page());
    let (path, version) = (paths::bindings(id), first.version);
    if number == open {
        return Some(vec![Write::Check { path, version }]);
    }
    let (mut record, mut steps) = (first.record.clone(), Vec::new());
    let table = record.pages.get_or_insert_default();
    if let Some(closed) = usize::from(open).checked_sub(1) {
        let version = stored.page(open)?.version;
        table.versions[closed] = version.0;
        steps.push(Write::Check { path: paths::bindings_page(id, open), version });
    }
    if usize::from(number) > table.versions.len() {
        table.versions.push(Version::default().0);
    }
    table.open = number;
    steps.push(Write::Set { path, bytes: record.to_bytes(), version });
    Some(steps)
}
