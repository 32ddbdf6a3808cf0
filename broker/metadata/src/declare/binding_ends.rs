//! The two ends of a binding, as a bind or an unbind needs them: the source exchange, and the
//! document of the destination to change. They come from the cache where that is safe, because the
//! write checks their versions and a stale cache only costs a retry.

use bellwether_coordinator::coordinator::{Path, Version, Write};
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_coordinator::records::{
    self, BindingsRecord, ExchangeRecord, NameRecord, RecordError,
};
use bellwether_protocol::client::Destination;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use bellwether_shard::names::{QueueKind, ephemeral};
use bytes::Bytes;
use tokio::time::Instant;

use super::Declarations;
use super::binding_pages::{choose_page, deciding_pages};
use super::bindings::{BindingChange, check_source};
use super::ephemeral::held_exclusively;
use super::exchanges::{RACES_MAX, no_such_exchange, unreadable};
use super::queues::raced;
use crate::cache::lookups::no_such_queue;
use crate::cache::refresh::unavailable;
use crate::cache::tree::{QueueBindings, Tree};

/// A document that stores bindings: a page, or an exchange's record.
#[derive(Clone, Debug)]
pub(crate) enum BindingsDocument {
    Page(BindingsRecord),
    Exchange(Box<ExchangeRecord>),
}

impl BindingsDocument {
    /// Returns `None` if documents at `path` do not hold bindings.
    pub fn parse(path: &Path, bytes: &[u8]) -> Option<Result<BindingsDocument, RecordError>> {
        match paths::parse(path)? {
            PathKind::Bindings(..) => {
                Some(BindingsRecord::parse(bytes).map(BindingsDocument::Page))
            }
            PathKind::Exchange(..) => Some(
                ExchangeRecord::parse(bytes)
                    .map(|record| BindingsDocument::Exchange(Box::new(record))),
            ),
            _ => None,
        }
    }

    pub fn to_bytes(&self) -> Bytes {
        match self {
            BindingsDocument::Page(record) => record.to_bytes(),
            BindingsDocument::Exchange(record) => record.to_bytes(),
        }
    }

    pub(super) fn bindings(&self) -> &Vec<records::Binding> {
        match self {
            BindingsDocument::Page(record) => &record.bindings,
            BindingsDocument::Exchange(record) => &record.bindings,
        }
    }

    /// Adds a binding. `is_exact` means that the cluster keeps all arguments by now.
    pub(super) fn push(&mut self, binding: records::Binding, is_exact: bool) {
        match self {
            BindingsDocument::Page(record) => {
                if is_exact && record.exact_from.is_none() {
                    record.exact_from = Some(record.bindings.len());
                }
                record.bindings.push(binding);
            }
            BindingsDocument::Exchange(record) => record.bindings.push(binding),
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&records::Binding) -> bool) {
        match self {
            BindingsDocument::Page(record) => record.retain(keep),
            BindingsDocument::Exchange(record) => record.bindings.retain(keep),
        }
    }

    /// The bytes that do not count toward the size limit, because a restore cannot foresee them.
    pub(super) fn uncounted_bytes(&self) -> usize {
        match self {
            BindingsDocument::Page(record) => {
                record.envelope_bytes() - BindingsRecord::default().envelope_bytes()
            }
            BindingsDocument::Exchange(_) => 0,
        }
    }

    /// Removes the bindings whose source is `exchange`. Returns whether there were any.
    pub fn remove_bindings_from(&mut self, exchange: &ExchangeName) -> bool {
        let before = self.bindings().len();
        self.retain(|binding| binding.exchange != *exchange);
        self.bindings().len() < before
    }
}

/// The document of a binding's destination that holds the binding or is to get it.
pub(super) struct DestinationState {
    pub path: Path,
    pub document: BindingsDocument,
    /// `None` if the document does not exist yet.
    pub version: Option<Version>,
    /// Further steps of the write: for a queue, its page table and a check that it still exists.
    pub steps: Vec<Write>,
    /// The destination has the binding.
    pub is_bound: bool,
    pub is_ephemeral: bool,
    /// The number of the destination's bindings, in all of its documents.
    pub count: usize,
    /// The size of the bindings in its other documents.
    pub bytes_elsewhere: usize,
}

impl DestinationState {
    /// Whether this is a page with a binding from `source`. A delete of that exchange
    /// rewrites such a page, so it conflicts with any change to it.
    pub fn is_guarded_by(&self, source: &ExchangeName) -> bool {
        matches!(self.document, BindingsDocument::Page(_))
            && self.document.bindings().iter().any(|binding| binding.exchange == *source)
    }
}

/// A binding's source exchange and its destination.
pub(super) struct Ends {
    pub source: ExchangeRecord,
    pub source_version: Version,
    pub destination: DestinationState,
    pub is_cached: bool,
}

impl Declarations {
    /// The ends from the cache. `None` if the cache shows nothing to change, which no write would
    /// verify. A durable queue's first bind uses the cache only for its first attempt.
    pub(super) fn cached_ends(&self, change: &BindingChange<'_>, is_retry: bool) -> Option<Ends> {
        let BindingChange { host, binding, .. } = *change;
        let tree = self.catalog.tree();
        let id = tree.routing.queue(host, binding.destination.queue()?)?;
        let mut destination = self.cached_page(&tree, id, change)?;
        let is_usable = match destination.is_ephemeral {
            // Page 0 exists exactly as long as the queue has its name.
            true => ephemeral::broker(id) == self.catalog.me() && has_first_page(&tree, id),
            false => !is_retry || destination.is_guarded_by(&binding.exchange),
        };
        if !is_usable || destination.is_bound == change.wanted {
            return None;
        }
        if !destination.is_ephemeral {
            let (path, version) = (paths::queue(id), tree.definition_version(id));
            destination.steps.push(Write::Check { path, version });
        }
        let (source, source_version) =
            tree.exchanges.get(&(host.clone(), binding.exchange.clone()))?.clone();
        check_source(binding, &source).ok()?;
        Some(Ends { source, source_version, destination, is_cached: true })
    }

    /// Reads both ends of a binding.
    pub(super) async fn read_ends(&self, change: &BindingChange<'_>) -> Result<Ends, ErrorBody> {
        let BindingChange { host, binding, deadline, .. } = *change;
        let source_path = paths::exchange(host, &binding.exchange);
        let destination = async {
            match &binding.destination {
                Destination::Queue(name) => self.read_queue_end(name, change).await,
                Destination::Exchange(name) => self.read_exchange_end(name, change).await,
            }
        };
        let (source, destination) =
            tokio::join!(self.read_exchange(&source_path, deadline), destination);
        let (source, source_version) =
            source?.ok_or_else(|| no_such_exchange(host, &binding.exchange))?;
        Ok(Ends { source, source_version, destination: destination?, is_cached: false })
    }

    async fn read_exchange_end(
        &self,
        name: &ExchangeName,
        change: &BindingChange<'_>,
    ) -> Result<DestinationState, ErrorBody> {
        let path = paths::exchange(change.host, name);
        let found = self.read_exchange(&path, change.deadline).await?;
        let (record, version) = found.ok_or_else(|| no_such_exchange(change.host, name))?;
        let is_bound = record.bindings.contains(&change.stored);
        // A binding to itself stays in the document, which the write changes as its source anyway.
        if !is_bound && *name != change.binding.exchange {
            return self.read_exchange_page(path, (record, version), change).await;
        }
        let tree = self.catalog.tree();
        let paged = record.pages.and_then(|id| tree.queue_bindings(id));
        Ok(DestinationState {
            path,
            version: Some(version),
            steps: Vec::new(),
            is_bound,
            is_ephemeral: false,
            count: record.bindings.len() + paged.map_or(0, QueueBindings::count),
            bytes_elsewhere: paged.map_or(0, QueueBindings::bytes),
            document: BindingsDocument::Exchange(Box::new(record)),
        })
    }

    /// The page to change, of the exchange at `path`. The write that creates page 0 also rewrites
    /// the exchange, and the two are deleted together. Later writes therefore need not check it.
    async fn read_exchange_page(
        &self,
        path: Path,
        (mut record, version): (ExchangeRecord, Version),
        change: &BindingChange<'_>,
    ) -> Result<DestinationState, ErrorBody> {
        let id = *record.pages.get_or_insert(change.new_pages);
        for refreshes in 0..RACES_MAX {
            let page = self.cached_page(&self.catalog.tree(), id, change);
            let Some(mut page) = page.filter(|it| refreshes > 0 || it.is_bound != change.wanted)
            else {
                self.refresh_pages(id, change).await?;
                continue;
            };
            if page.version.is_none() && page.path == paths::bindings(id) {
                page.steps.push(Write::Set { path, bytes: record.to_bytes(), version });
            }
            let unpaged = BindingsRecord { bindings: record.bindings, ..BindingsRecord::default() };
            page.count += unpaged.bindings.len();
            page.bytes_elsewhere += unpaged.to_bytes().len() - unpaged.envelope_bytes();
            return Ok(page);
        }
        Err(raced())
    }

    /// Reads the queue's name. Its pages come from the cache, which is refreshed first if it shows
    /// nothing to change or lacks pages.
    async fn read_queue_end(
        &self,
        name: &QueueName,
        change: &BindingChange<'_>,
    ) -> Result<DestinationState, ErrorBody> {
        let (id, version) = self.read_queue_name(change.host, name, change.deadline).await?;
        if QueueKind::of(id).is_ephemeral() && ephemeral::broker(id) != self.catalog.me() {
            return Err(held_exclusively(name, id));
        }
        for refreshes in 0..RACES_MAX {
            let (page, is_missing) = {
                let tree = self.catalog.tree();
                // An ephemeral queue is created and deleted together with its page 0.
                let is_missing = QueueKind::of(id).is_ephemeral() && !has_first_page(&tree, id);
                (self.cached_page(&tree, id, change), is_missing)
            };
            match page {
                _ if is_missing && refreshes > 0 => return Err(no_such_queue(change.host, name)),
                Some(mut page)
                    if !is_missing && (refreshes > 0 || page.is_bound != change.wanted) =>
                {
                    page.steps.push(Write::Check { path: paths::name(change.host, name), version });
                    return Ok(page);
                }
                Some(_) | None => self.refresh_pages(id, change).await?,
            }
        }
        Err(raced())
    }

    async fn refresh_pages(
        &self,
        id: QueueId,
        change: &BindingChange<'_>,
    ) -> Result<(), ErrorBody> {
        if !change.wanted {
            // A lagging server may lack a binding that another broker has just added.
            self.catalog.catch_up(change.deadline).await?;
        }
        let mut refreshed = Vec::new();
        // The second round follows a page table that has changed.
        for _ in 0..2 {
            let pages = self.catalog.tree().queue_bindings(id).map_or_else(
                || vec![paths::bindings(id)],
                |stored| deciding_pages((id, stored), &change.stored),
            );
            let is_new = pages.iter().any(|page| !refreshed.contains(page));
            if is_new && !self.catalog.try_refresh_paths(pages.clone(), change.deadline).await {
                return Err(unavailable());
            }
            refreshed = pages;
        }
        Ok(())
    }

    fn cached_page(
        &self,
        tree: &Tree,
        id: QueueId,
        change: &BindingChange<'_>,
    ) -> Option<DestinationState> {
        let none = QueueBindings::default();
        let stored = tree.queue_bindings(id).unwrap_or(&none);
        let may_add_page = !QueueKind::of(id).is_ephemeral() || self.has_spare_paths(tree);
        choose_page((id, stored), (&change.stored, change.wanted), may_add_page)
    }

    async fn read_queue_name(
        &self,
        host: &VirtualHost,
        queue: &QueueName,
        deadline: Instant,
    ) -> Result<(QueueId, Version), ErrorBody> {
        let document = self.writer.read_document(&paths::name(host, queue), deadline).await?;
        let document = document.ok_or_else(|| no_such_queue(host, queue))?;
        let record = NameRecord::parse(&document.bytes).map_err(|error| unreadable(&error))?;
        Ok((record.queue, document.version))
    }
}

fn has_first_page(tree: &Tree, id: QueueId) -> bool {
    tree.queue_bindings(id).is_some_and(|stored| stored.page(0).is_some())
}
