//! The full read: loads the coordinator's whole tree when a session starts or events were lost.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bellwether_coordinator::coordinator::{Coordinator, Path, ReadError};
use bellwether_coordinator::paths::{self, PathKind};
use futures::future::try_join_all;
use tracing::debug;

use super::{Events, Watcher};
use crate::cache::tree::existence_path;

/// Child lists per pipelined read: all buckets of one directory.
const LISTS_MAX: usize = paths::BUCKETS;

/// What the children of a directory are.
#[derive(Clone, Copy)]
enum Holds {
    Documents,
    /// Hash buckets, which hold documents.
    Buckets,
    /// Virtual hosts, which hold buckets.
    Hosts,
}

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
        let directories = [
            (paths::virtual_hosts(), Holds::Documents),
            (paths::virtual_host_deletions(), Holds::Documents),
            (paths::all_policies(), Holds::Documents),
            (paths::all_parameters(), Holds::Documents),
        ];
        let of_hosts = self.list(session, events, &directories).await?;
        self.read_listed(session, events, of_hosts, &mut listed).await?;
        let queues = self.list(session, events, &[(paths::queues(), Holds::Buckets)]).await?;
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
        // Listed after the queues, so that a queue that was deleted meanwhile has its tombstone.
        let directories = [
            (paths::exchanges(), Holds::Hosts),
            (paths::names(), Holds::Hosts),
            (paths::all_bindings(), Holds::Buckets),
            (paths::all_deleted(), Holds::Buckets),
            (paths::all_drained(), Holds::Documents),
            (paths::all_stores(), Holds::Documents),
            (paths::users(), Holds::Documents),
        ];
        let mut others = self.list(session, events, &directories).await?;
        others.extend([paths::controller(), paths::login()]);
        self.read_listed(session, events, others, &mut listed).await?;
        self.read_brokers(session).await?;
        listed.extend(
            self.shared.tree().brokers.keys().map(|incarnation| paths::live_broker(*incarnation)),
        );
        self.read_unlisted(session, events, &listed).await?;
        self.feed.finish_full_read();
        self.read_size.on_full_read();
        self.feed.send_live_brokers(&self.shared).await;
        self.shared.complete.store(true, Ordering::Release);
        // Wake the tasks that wait for the initial load, even if the cluster is empty.
        self.shared.notify_changed();
        debug!(queues = queues.len(), "loaded the cluster metadata");
        Ok(())
    }

    /// The documents in `directories`, in their order. Directories are listed side by side, because
    /// a broker that wakes holds publishes until it has read them (G29), however distant they are.
    async fn list(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
        directories: &[(Path, Holds)],
    ) -> Result<Vec<Path>, ReadError> {
        let mut documents = vec![Vec::new(); directories.len()];
        let mut unlisted = VecDeque::from_iter(directories.iter().cloned().enumerate());
        while !unlisted.is_empty() {
            let round = Vec::from_iter(unlisted.drain(..unlisted.len().min(LISTS_MAX)));
            let lists = try_join_all(round.iter().map(|(_, (dir, _))| session.children(dir)));
            let lists = lists.await?;
            let is_full_round = round.len() == LISTS_MAX;
            for ((root, (dir, holds)), names) in round.into_iter().zip(lists) {
                for child in names.iter().map(|name| dir.child(name)) {
                    match holds {
                        Holds::Documents => documents[root].push(child),
                        Holds::Buckets => {
                            self.shared.buckets.lock().insert(&child);
                            unlisted.push_back((root, (child, Holds::Documents)));
                        }
                        Holds::Hosts => unlisted.push_back((root, (child, Holds::Buckets))),
                    }
                }
            }
            if is_full_round {
                self.serve_declarations(session, events).await?;
            }
        }
        Ok(documents.into_iter().flatten().collect())
    }

    async fn read_listed(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
        paths: Vec<Path>,
        listed: &mut HashSet<Path>,
    ) -> Result<(), ReadError> {
        let mut unread = paths.as_slice();
        while !unread.is_empty() {
            let (piece, rest) = unread.split_at(unread.len().min(self.read_size.documents()));
            unread = rest;
            self.read(session, piece, true).await?;
            self.serve_declarations(session, events).await?;
        }
        listed.extend(paths);
        Ok(())
    }

    /// Reads the changed paths. A declaration waits for those, and must not wait for the whole tree.
    async fn serve_declarations(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
    ) -> Result<(), ReadError> {
        let refreshed = self.read_urgent(session, events).await?;
        for reply in self.waiting.drain(..refreshed) {
            // The requester may have timed out.
            let _gone = reply.send(());
        }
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
