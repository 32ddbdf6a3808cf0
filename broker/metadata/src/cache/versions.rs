//! Document versions: how a broker names a declared object to its peers (G29).
//!
//! A peer whose cache has these versions answers at once, even without the coordinator. A peer that
//! is rereading the tree reads these documents first.

use bellwether_coordinator::coordinator::Path;
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_coordinator::records::ExchangeRecord;
use bellwether_protocol::client::{Binding, Destination, DocumentVersion};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use tokio::time::Instant;

use super::Catalog;
use super::feed::publish;
use super::refresh::{RETRY_DELAY, unavailable};
use super::tree::{Changes, Tree, without_destination};

/// The version of a document that does not exist.
const ABSENT: u64 = 0;

// Each list is empty if the cache lacks the object. A peer then loads all declarations.
impl Catalog {
    #[must_use]
    pub fn queue_versions(&self, host: &VirtualHost, name: &QueueName) -> Vec<DocumentVersion> {
        let tree = self.tree();
        versions_if_cached(&tree, queue_paths(&tree, host, name))
    }

    /// The versions with which a peer shows that it has seen the deletion of a queue.
    #[must_use]
    pub fn deleted_queue_versions(
        host: &VirtualHost,
        name: &QueueName,
        queue: QueueId,
    ) -> Vec<DocumentVersion> {
        let absent = |path: Path| DocumentVersion { path: path.0, version: ABSENT };
        vec![absent(paths::name(host, name)), absent(paths::queue(queue))]
    }

    #[must_use]
    pub fn exchange_versions(
        &self,
        host: &VirtualHost,
        name: &ExchangeName,
    ) -> Vec<DocumentVersion> {
        versions_if_cached(&self.tree(), Some(vec![paths::exchange(host, name)]))
    }

    #[must_use]
    pub fn binding_versions(&self, host: &VirtualHost, binding: &Binding) -> Vec<DocumentVersion> {
        let tree = self.tree();
        versions_if_cached(&tree, binding_paths(&tree, host, binding))
    }

    /// The version of this broker's registration.
    #[must_use]
    pub fn registration_versions(&self) -> Vec<DocumentVersion> {
        let path = self.incarnation().map(paths::live_broker);
        versions_if_cached(&self.tree(), path.map(|path| vec![path]))
    }

    /// Returns once the cache has these versions, or a later state.
    ///
    /// # Errors
    /// The coordinator is unreachable.
    pub async fn load_versions(
        &self,
        documents: Vec<DocumentVersion>,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        let (paths, wanted): (Vec<_>, Vec<_>) =
            documents.into_iter().map(|it| (Path(it.path), it.version)).unzip();
        let is_loaded = |tree: &Tree| {
            paths.iter().zip(&wanted).all(|(path, wanted)| version_of(tree, path) == *wanted)
        };
        self.load_until(&paths, is_loaded, deadline).await
    }

    /// Returns once `is_loaded` holds, or the cache has all that was committed before this call.
    /// `paths` are the documents on which `is_loaded` depends.
    pub(super) async fn load_until(
        &self,
        paths: &[Path],
        is_loaded: impl Fn(&Tree) -> bool,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        let is_loaded = || is_loaded(&self.tree());
        // A catch-up would wait for the whole tree.
        while !is_loaded() && !self.is_up_to_date() && !self.read_first(paths, deadline).await {
            if Instant::now() + RETRY_DELAY >= deadline {
                return Err(unavailable());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        // The watch has usually reported the change by now, which saves the sync. Only what it has
        // reported is read, because this broker's server may not have the rest yet.
        if !is_loaded() {
            self.refresh_paths(Vec::new(), deadline).await;
        }
        if !is_loaded() {
            self.catch_up(deadline).await?;
        }
        // Either the object has changed again, or the server follows a deposed ZooKeeper leader.
        if !is_loaded() {
            self.catch_up_with_quorum(deadline).await?;
        }
        // The watcher may have applied the documents without having published them yet.
        publish(&self.shared, &Changes { routing: true, ..Changes::default() });
        Ok(())
    }

    /// Returns whether the current contents of `paths` are in the cache.
    async fn read_first(&self, paths: &[Path], deadline: Instant) -> bool {
        let Some(session) = self.connected() else { return false };
        let synced = tokio::time::timeout_at(deadline, session.sync_without_quorum()).await;
        matches!(synced, Ok(Ok(()))) && self.try_refresh_paths(paths.to_vec(), deadline).await
    }
}

fn versions_if_cached(tree: &Tree, paths: Option<Vec<Path>>) -> Vec<DocumentVersion> {
    let cached = |path: Path| {
        let version = version_of(tree, &path);
        (version != ABSENT).then_some(DocumentVersion { path: path.0, version })
    };
    let versions: Option<Vec<_>> = paths.into_iter().flatten().map(cached).collect();
    versions.unwrap_or_default()
}

fn queue_paths(tree: &Tree, host: &VirtualHost, name: &QueueName) -> Option<Vec<Path>> {
    let queue = tree.routing.queue(host, name)?;
    Some(vec![paths::queue(queue), paths::queue_state(queue), paths::name(host, name)])
}

fn binding_paths(tree: &Tree, host: &VirtualHost, binding: &Binding) -> Option<Vec<Path>> {
    if !tree.has_binding(host, binding) {
        return None;
    }
    let (mut found, pages) = match &binding.destination {
        Destination::Queue(name) => {
            (queue_paths(tree, host, name)?, tree.routing.queue(host, name))
        }
        Destination::Exchange(name) => {
            (vec![paths::exchange(host, name)], tree.exchange_record(host, name)?.pages)
        }
    };
    found.push(paths::exchange(host, &binding.exchange));
    // Without a page, the binding is in its destination's own document.
    if let Some(id) = pages
        && let Some(stored) = tree.queue_bindings(id)
        && let Some(page) = stored.page_of(&without_destination(binding))
    {
        found.push(paths::bindings_page(id, page));
    }
    Some(found)
}

/// Covers only what routing depends on. The znode's version would not do: elections change a
/// queue's state, binds change their source exchange, and a recreated znode starts at 0 again.
fn version_of(tree: &Tree, path: &Path) -> u64 {
    let version = match paths::parse(path) {
        Some(PathKind::Name(host, name)) => tree.routing.queue(&host, &name).map(fold),
        Some(PathKind::Queue(id) | PathKind::QueueState(id)) => tree.queue(id).map(|_| 0),
        Some(PathKind::Exchange(host, name)) => {
            tree.exchange_record(&host, &name).map(exchange_version)
        }
        Some(PathKind::Bindings(id, number)) => {
            let page = tree.queue_bindings(id).and_then(|stored| stored.page(number));
            page.map(|page| u64::from(page.version.0.cast_unsigned()))
        }
        Some(PathKind::LiveBroker(broker)) => tree.brokers.get(&broker).map(|_| 0),
        _ => None,
    };
    version.map_or(ABSENT, |version| version << 1 | 1)
}

fn exchange_version(record: &ExchangeRecord) -> u64 {
    let own_bindings = record.bindings.len() as u64;
    record.pages.map_or(0, fold) ^ (own_bindings << 8) ^ record.options.kind as u64
}

fn fold(id: QueueId) -> u64 {
    let (high, low) = id.0.as_u64_pair();
    high ^ low
}

#[cfg(test)]
mod tests;
