//! The full read: loads the coordinator's whole tree when a session starts or events were lost.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_coordinator::coordinator::{Coordinator, Path, ReadError};
use bellwether_coordinator::paths::{self, PathKind};
use futures::future::try_join_all;
use tracing::debug;

use super::{Events, READS_MAX, Watcher};
use crate::cache::Shared;
use crate::cache::tree::existence_path;

/// Child lists per pipelined read.
const LISTS_MAX: usize = 64;

impl Watcher {
    /// Syncs and reads the whole tree. Changes that arrive meanwhile are handled between chunks.
    pub(super) async fn read_all(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
    ) -> Result<(), ReadError> {
        self.shared.tree_mut().updates.record_gap();
        self.shared.buckets.lock().clear();
        session.sync().await?;
        let mut listed = HashSet::new();
        // The format precedes the queues, because it decides what their elections record (G24).
        // So do the settings, which hold the rack floor (G27).
        let first = vec![paths::cluster(), paths::settings()];
        self.read_listed(session, events, first, &mut listed).await?;
        // Virtual hosts and policies first, because the definitions sent to the shards include them.
        for dir in [
            paths::virtual_hosts(),
            paths::virtual_host_deletions(),
            paths::all_policies(),
            paths::all_parameters(),
        ] {
            let hosts = session.children(&dir).await?.iter().map(|host| dir.child(host)).collect();
            self.read_listed(session, events, hosts, &mut listed).await?;
        }
        let queues = grandchildren(&self.shared, session, paths::queues()).await?;
        // Local queues first, because they may need an election.
        let (here, elsewhere): (Vec<&Path>, Vec<&Path>) =
            queues.iter().partition(|path| match paths::parse(path) {
                Some(PathKind::Queue(id)) => self.feed.local().contains(&id),
                _ => false,
            });
        let states = here
            .into_iter()
            .chain(elsewhere)
            .flat_map(|path| [path.clone(), path.child("state")])
            .collect();
        self.read_listed(session, events, states, &mut listed).await?;
        for dir in [paths::exchanges(), paths::names()] {
            for host in session.children(&dir).await? {
                let named = grandchildren(&self.shared, session, dir.child(&host)).await?;
                self.read_listed(session, events, named, &mut listed).await?;
            }
        }
        let bindings = grandchildren(&self.shared, session, paths::all_bindings()).await?;
        self.read_listed(session, events, bindings, &mut listed).await?;
        let tombstones = grandchildren(&self.shared, session, paths::all_deleted()).await?;
        self.read_listed(session, events, tombstones, &mut listed).await?;
        for dir in [paths::all_drained(), paths::all_stores()] {
            let of_brokers = session.children(&dir).await?;
            let of_brokers = of_brokers.iter().map(|id| dir.child(id)).collect();
            self.read_listed(session, events, of_brokers, &mut listed).await?;
        }
        let dir = paths::users();
        let users = session.children(&dir).await?.iter().map(|user| dir.child(user)).collect();
        self.read_listed(session, events, users, &mut listed).await?;
        let singles = vec![paths::controller(), paths::login()];
        self.read_listed(session, events, singles, &mut listed).await?;
        self.read_brokers(session).await?;
        listed.extend(
            self.shared.tree().brokers.keys().map(|incarnation| paths::live_broker(*incarnation)),
        );
        self.read_unlisted(session, events, &listed).await?;
        self.feed.finish_full_read();
        self.feed.send_live_brokers(&self.shared).await;
        self.shared.complete.store(true, Ordering::Release);
        // Wake the tasks that wait for the initial load, even if the cluster is empty.
        self.shared.notify_changed();
        debug!(queues = queues.len(), "loaded the cluster metadata");
        Ok(())
    }

    async fn read_listed(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
        paths: Vec<Path>,
        listed: &mut HashSet<Path>,
    ) -> Result<(), ReadError> {
        for piece in paths.chunks(READS_MAX) {
            self.read(session, piece, true).await?;
            // A declaration waits for these paths, and must not wait for the whole tree.
            let refreshed = self.read_urgent(session, events).await?;
            for reply in self.waiting.drain(..refreshed) {
                // The requester may have timed out.
                let _gone = reply.send(());
            }
        }
        listed.extend(paths);
        Ok(())
    }

    /// Reads the cached or local entries that the listing did not include. They were deleted or
    /// have just been created.
    async fn read_unlisted(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
        listed: &HashSet<Path>,
    ) -> Result<(), ReadError> {
        let mut unlisted = self.shared.tree().unlisted_paths(listed);
        let local = self.feed.local().iter().map(|id| existence_path(*id));
        let known: HashSet<Path> = unlisted.iter().cloned().collect();
        unlisted.extend(local.filter(|path| !listed.contains(path) && !known.contains(path)));
        self.read_listed(session, events, unlisted, &mut HashSet::new()).await
    }
}

/// The documents two levels below a directory whose children are hash buckets. Records the buckets.
async fn grandchildren(
    shared: &Shared,
    session: &Arc<dyn Coordinator>,
    dir: Path,
) -> Result<Vec<Path>, ReadError> {
    let buckets: Vec<Path> =
        session.children(&dir).await?.iter().map(|bucket| dir.child(bucket)).collect();
    for bucket in &buckets {
        shared.buckets.lock().insert(bucket);
    }
    let mut found = Vec::new();
    for buckets in buckets.chunks(LISTS_MAX) {
        let lists = try_join_all(buckets.iter().map(|bucket| session.children(bucket))).await?;
        for (bucket, children) in buckets.iter().zip(lists) {
            found.extend(children.iter().map(|child| bucket.child(child)));
        }
    }
    Ok(found)
}
