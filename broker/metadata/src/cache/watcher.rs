//! The metadata watcher, which keeps the cache up to date. It reads the whole tree when a session
//! starts or events may have been lost, and otherwise only the changed documents. A watch event is
//! only a hint to read. All cache reads of a session are issued here in sequence, so the cache
//! never moves backwards.

mod full_read;
mod policy_pairs;
mod read_size;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bellwether_coordinator::coordinator::{Coordinator, Document, Path, ReadError, SessionEvent};
use bellwether_coordinator::paths::{self, PathKind};
use bellwether_coordinator::records::ReplicationSettings;
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::QueueKind;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tracing::{debug, warn};

use self::read_size::ReadSize;
use super::announced::AnnouncedQueues;
use super::feed::{Feed, publish};
use super::own_write::OwnWrite;
use super::pending::PendingReads;
use super::tree::Changes;
use super::users::publish_users;
use super::{Command, Shared};
use crate::session::IncarnationSession;

/// Documents that are applied under one lock of the tree, for which publishes wait.
const APPLIES_MAX: usize = 1_024;

/// Delay before retrying when the coordinator did not answer.
const RETRY: Duration = Duration::from_millis(200);

type Events = mpsc::Receiver<SessionEvent>;

/// The task that updates the cache.
pub(super) struct Watcher {
    shared: Arc<Shared>,
    commands: mpsc::Receiver<Command>,
    feed: Feed,
    pending: PendingReads,
    read_size: ReadSize,
    /// Bounded by the number of declarations in flight.
    own_writes: Vec<(OwnWrite, oneshot::Sender<()>)>,
    announced: AnnouncedQueues,
    /// Events may have been missed, so the whole tree must be read.
    needs_full_read: bool,
    /// Notified once everything committed before their request is in the cache.
    catching_up: Vec<oneshot::Sender<()>>,
    /// How many of `catching_up` it takes to include all that need a quorum.
    needing_quorum: usize,
    session_expired: bool,
    /// The configuration's settings that the cache has.
    configured_replication: Option<ReplicationSettings>,
    /// Notified once all due paths are in the cache.
    waiting: Vec<oneshot::Sender<()>>,
}

impl Watcher {
    pub fn new(shared: Arc<Shared>, commands: mpsc::Receiver<Command>) -> Watcher {
        let feed = Feed::new(shared.config.local_queues.iter().copied());
        Watcher {
            shared,
            commands,
            feed,
            pending: PendingReads::default(),
            read_size: ReadSize::default(),
            own_writes: Vec::new(),
            announced: AnnouncedQueues::default(),
            needs_full_read: true,
            catching_up: Vec::new(),
            needing_quorum: 0,
            session_expired: false,
            configured_replication: None,
            waiting: Vec::new(),
        }
    }

    /// Watches each session in turn, until the session task ends.
    pub async fn run(mut self) {
        let mut incarnations = self.shared.incarnations.clone();
        loop {
            let session = incarnations
                .borrow_and_update()
                .as_ref()
                .map(|incarnation| Arc::clone(&incarnation.coordinator));
            if let Some(session) = session {
                self.watch_session(&session, &mut incarnations).await;
                if self.shared.session().is_none_or(|now| !Arc::ptr_eq(&now, &session)) {
                    continue;
                }
            }
            self.shared.up_to_date.store(false, Ordering::Release);
            self.waiting.clear();
            self.own_writes.clear();
            self.catching_up.clear();
            self.needing_quorum = 0;
            self.shared.notify_changed();
            if incarnations.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns when the session has expired or been replaced.
    async fn watch_session(
        &mut self,
        session: &Arc<dyn Coordinator>,
        incarnations: &mut watch::Receiver<Option<IncarnationSession>>,
    ) {
        let Some(mut events) = watch(session, incarnations).await else { return };
        self.needs_full_read = true;
        self.session_expired = false;
        let mut settings = self.shared.settings.clone();
        loop {
            let replication = settings.borrow_and_update().replication;
            self.configure_replication(replication).await;
            self.shared.reading_since().get_or_insert_with(std::time::Instant::now);
            let read = self.catch_up(session, &mut events).await;
            self.shared.reading_since().take_if(|_| read.is_ok());
            let resume_at = match read {
                // More work was queued during the read, and no further event will announce it.
                Ok(()) if self.has_unanswered_work() => Some(Instant::now()),
                Ok(()) => self.pending.due(),
                Err(ReadError::SessionOver) => return,
                Err(error) => {
                    debug!(%error, "failed to read from the coordinator; retrying");
                    // A full read resends any change that reached the cache but not the shards.
                    self.needs_full_read = true;
                    // Requests keep arriving throughout an outage.
                    self.catching_up.retain(|reply| !reply.is_closed());
                    self.needing_quorum = self.needing_quorum.min(self.catching_up.len());
                    Some(Instant::now() + RETRY)
                }
            };
            let reread = Arc::clone(&self.shared);
            tokio::select! {
                event = events.recv() => match event {
                    Some(event) => self.handle_event(event),
                    None => return,
                },
                Some(command) = self.commands.recv() => self.handle_command(command),
                () = reread.reread.notified() => {}
                Ok(()) = settings.changed() => {}
                changed = incarnations.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    // Clients waiting for a leader may now need a redirect.
                    self.shared.notify_changed();
                }
                () = sleep_until(resume_at) => {}
            }
            self.drain_inputs(&mut events);
            let same = self.shared.session().is_some_and(|now| Arc::ptr_eq(&now, session));
            if self.session_expired || !same {
                return;
            }
        }
    }

    async fn configure_replication(&mut self, settings: ReplicationSettings) {
        if self.configured_replication.replace(settings) == Some(settings) {
            return;
        }
        let mut changes = Changes::default();
        self.shared.tree_mut().configure_replication(settings, &mut changes);
        publish(&self.shared, &changes);
        // A full read sends every queue, and first reads the brokers that their states name.
        if !self.needs_full_read {
            self.feed.send_queue_events(&self.shared, &changes, false).await;
        }
    }

    fn has_unanswered_work(&self) -> bool {
        self.needs_full_read || !self.catching_up.is_empty() || !self.waiting.is_empty()
    }

    fn handle_event(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Connected => self.needs_full_read = true,
            SessionEvent::Overrun => {
                debug!("the watch dropped events; reloading all metadata");
                self.needs_full_read = true;
            }
            SessionEvent::Disconnected => self.shared.up_to_date.store(false, Ordering::Release),
            SessionEvent::Expired => self.session_expired = true,
            SessionEvent::Changed(path) => match paths::parse(&path) {
                Some(PathKind::Deleted(id)) if self.shared.tree().tombstones.contains_key(&id) => {
                    self.pending.postpone(path, Instant::now());
                }
                Some(_) => self.pending.changed(path, Instant::now()),
                None => self.shared.buckets.lock().on_changed(&path),
            },
        }
    }

    /// Drains the queued events and commands, so that repeated changes to a document cause one
    /// read.
    fn drain_inputs(&mut self, events: &mut Events) {
        while let Ok(event) = events.try_recv() {
            self.handle_event(event);
        }
        while let Ok(command) = self.commands.try_recv() {
            self.handle_command(command);
        }
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Refresh(paths, reply) => {
                self.read_soon(paths);
                self.waiting.push(reply);
            }
            Command::RefreshUnless(is_loaded, paths, reply) => {
                let is_loaded = is_loaded(&self.shared.tree());
                if is_loaded {
                    // The requester may have timed out.
                    let _gone = reply.send(());
                } else {
                    self.handle_command(Command::Refresh(paths, reply));
                }
            }
            Command::Written(write, reply) => self.own_writes.push((write, reply)),
            Command::Announced(queue, reply) => self.announced.push(queue, reply),
            Command::CatchUp(reply) => self.catching_up.push(reply),
            Command::CatchUpWithQuorum(reply) => {
                self.catching_up.push(reply);
                self.needing_quorum = self.catching_up.len();
            }
        }
    }

    fn read_soon(&mut self, paths: Vec<Path>) {
        let now = Instant::now();
        paths.into_iter().for_each(|path| self.pending.add(path, now));
    }

    /// Performs all outstanding reads.
    async fn catch_up(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
    ) -> Result<(), ReadError> {
        // Requests that arrive after this point need a later sync.
        let asked = self.catching_up.len();
        let begun = std::time::Instant::now();
        if asked > 0 {
            if self.needing_quorum > 0 {
                session.sync().await?;
            } else {
                // Every cache miss waits for this, and nothing that is read here counts as synced.
                session.sync_without_quorum().await?;
            }
            // Events for earlier commits arrived before the sync response, but another task may
            // still be forwarding them.
            tokio::task::yield_now().await;
            self.drain_inputs(events);
            self.pending.hurry(Instant::now());
        }
        // Clear the flag first, because events may be dropped again during the full read.
        if std::mem::take(&mut self.needs_full_read) {
            self.shared.up_to_date.store(false, Ordering::Release);
            self.read_all(session, events).await?;
            self.shared.up_to_date.store(!self.needs_full_read, Ordering::Release);
        }
        let refreshed = self.read_urgent(session, events).await?;
        for reply in self.waiting.drain(..refreshed).chain(self.catching_up.drain(..asked)) {
            // The requester may have timed out.
            let _gone = reply.send(());
        }
        self.needing_quorum = self.needing_quorum.saturating_sub(asked);
        if asked > 0 && !self.needs_full_read {
            *self.shared.synced_at.lock() = Some(begun);
        }
        // After a gap in the watch, the cached source exchange may be long gone.
        if !self.needs_full_read && self.shared.up_to_date.load(Ordering::Acquire) {
            self.announced.answer(&self.shared.tree());
        }
        Ok(())
    }

    /// Reads the changed paths that are due now, and returns how many of `waiting` that answers. It
    /// alternates with the shards' refresh requests, because a shard that is not told the results
    /// requests more.
    ///
    /// Later changes are left to the next call. A slow coordinator may have a new one after every
    /// read, and a full read or a request that waited for a pause would never end (G10).
    async fn read_urgent(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
    ) -> Result<usize, ReadError> {
        self.apply_inputs(session, events).await?;
        if !self.waiting.is_empty() {
            self.pending.hurry_deferred(Instant::now());
        }
        let (refreshed, mut left) = (self.waiting.len(), self.pending.count_due(Instant::now()));
        loop {
            let rereads = std::mem::take(&mut *self.shared.rereads.lock());
            if !rereads.is_empty() {
                self.reread(session, events, rereads.into_iter().collect()).await?;
            }
            let documents = self.read_size.documents();
            if left > 0 {
                self.read_pending(session, documents).await?;
            }
            left = left.saturating_sub(documents);
            self.apply_inputs(session, events).await?;
            if left == 0 {
                return Ok(refreshed);
            }
        }
    }

    /// Takes the queued events and commands, and applies those that need no read.
    async fn apply_inputs(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
    ) -> Result<(), ReadError> {
        self.drain_inputs(events);
        self.apply_own_writes(session).await?;
        if !self.announced.is_empty() {
            let changes = self.announced.apply(&mut self.shared.tree_mut(), &mut self.pending);
            self.propagate(session, changes, false).await?;
        }
        Ok(())
    }

    async fn apply_own_writes(&mut self, session: &Arc<dyn Coordinator>) -> Result<(), ReadError> {
        if self.own_writes.is_empty() {
            return Ok(());
        }
        let (mut changes, mut replies) = (Changes::default(), Vec::new());
        for (write, reply) in std::mem::take(&mut self.own_writes) {
            let applied = write.apply(&mut self.shared.tree_mut(), &mut changes);
            match applied {
                Ok(()) => replies.push(reply),
                Err(paths) => self.handle_command(Command::Refresh(paths, reply)),
            }
        }
        if let Err(error) = self.propagate(session, changes, false).await {
            self.waiting.extend(replies);
            return Err(error);
        }
        for reply in replies {
            // The requester may have timed out.
            let _gone = reply.send(());
        }
        Ok(())
    }

    async fn read_pending(
        &mut self,
        session: &Arc<dyn Coordinator>,
        documents: usize,
    ) -> Result<(), ReadError> {
        let mut batch = self.pending.take_due(documents, Instant::now());
        // States first, brokers second: a broker's absence is meaningful only for states read
        // earlier.
        batch.sort_by_key(|path| matches!(paths::parse(path), Some(PathKind::LiveBroker(_))));
        self.read(session, &batch, false).await
    }

    /// Reads `paths`, applies them to the cache and propagates the changes.
    async fn read(
        &mut self,
        session: &Arc<dyn Coordinator>,
        paths: &[Path],
        synced: bool,
    ) -> Result<(), ReadError> {
        let begun = std::time::Instant::now();
        let (pairs, paths) = self.read_policy_pairs(session, paths).await?;
        let paths = &*paths;
        let mut documents = self.fetch(session, paths).await?;
        if self.would_remove_live_log(paths, &documents) {
            session.sync().await?;
            documents = session.read_many(paths).await?;
        }
        self.shared.deletes.hide_deferred(paths, &mut documents);
        debug!(documents = documents.len(), synced, took = ?begun.elapsed(), "read metadata documents");
        let mut changes = Changes::default();
        let mut pairs = pairs.iter().map(|(path, document)| (path, document));
        let mut others = paths.iter().zip(&documents);
        loop {
            {
                let mut tree = self.shared.tree_mut();
                for (path, document) in pairs.by_ref().chain(others.by_ref().take(APPLIES_MAX)) {
                    tree.apply(path, document.as_ref(), synced, &mut changes);
                }
            }
            if others.len() == 0 {
                break;
            }
            tokio::task::yield_now().await;
        }
        // Publish before anything that can fail or block, so that revoked permissions end at once.
        publish_users(&self.shared);
        self.propagate(session, changes, synced).await
    }

    /// Reads `paths`, and adapts the size of later reads to the time that it took.
    async fn fetch(
        &mut self,
        session: &Arc<dyn Coordinator>,
        paths: &[Path],
    ) -> Result<Vec<Option<Document>>, ReadError> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        let begun = Instant::now();
        let documents = session.read_many(paths).await;
        match &documents {
            Ok(_) => self.read_size.on_read(paths.len(), begun.elapsed()),
            Err(_) => self.read_size.on_failure(paths.len()),
        }
        documents
    }

    /// Whether the documents lack the definition of a local ephemeral queue that this broker is not
    /// deleting. A lagging server may not have it yet, and believing that server would remove a log
    /// with confirmed messages (G1).
    fn would_remove_live_log(&self, paths: &[Path], documents: &[Option<Document>]) -> bool {
        let missing = paths.iter().zip(documents).filter(|(_, document)| document.is_none());
        missing.filter_map(|(path, _)| paths::parse(path)).any(|kind| {
            matches!(kind, PathKind::Queue(id) if QueueKind::of(id).is_ephemeral()
                && self.feed.local().contains(&id)
                && !self.shared.deletes.is_deleting_ephemeral(id)
                && !self.shared.deletes.is_deferred(id))
        })
    }

    async fn propagate(
        &mut self,
        session: &Arc<dyn Coordinator>,
        mut changes: Changes,
        synced: bool,
    ) -> Result<(), ReadError> {
        self.resolve_missing_queues(session, &mut changes).await?;
        publish(&self.shared, &changes);
        if changes.format || self.feed.names_unknown_leader(&self.shared, &changes) {
            self.read_brokers(session).await?;
            self.feed.send_live_brokers(&self.shared).await;
            changes.brokers = true;
        }
        self.feed.send_queue_events(&self.shared, &changes, synced).await;
        // An ephemeral queue leaves no tombstone to acknowledge.
        changes.deleted.retain(|id| self.shared.tree().tombstones.contains_key(id));
        if !changes.deleted.is_empty() {
            // Tombstones may be acknowledged only after the shards have been notified.
            self.shared.deletes.shards_notified(&changes.deleted);
        }
        if changes.brokers {
            self.feed.send_live_brokers(&self.shared).await;
        }
        Ok(())
    }

    /// Determines whether the queues without a state were deleted or are missing.
    async fn resolve_missing_queues(
        &mut self,
        session: &Arc<dyn Coordinator>,
        changes: &mut Changes,
    ) -> Result<(), ReadError> {
        let missing: Vec<QueueId> = changes.missing.iter().copied().collect();
        for ids in missing.chunks(self.read_size.documents()) {
            let paths: Vec<Path> = ids.iter().map(|id| paths::deleted(*id)).collect();
            let tombstones = session.read_many(&paths).await?;
            let mut tree = self.shared.tree_mut();
            for ((id, path), tombstone) in ids.iter().zip(&paths).zip(&tombstones) {
                tree.apply(path, tombstone.as_ref(), true, changes);
                if tombstone.is_none() {
                    tree.mark_missing(*id, changes);
                    if self.feed.local().contains(id) {
                        warn!(
                            queue.id = %id,
                            "this broker has a log of the queue, but the coordinator has neither \
                             its state nor a tombstone; the log is kept but not served"
                        );
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads the full list of live brokers.
    async fn read_brokers(&mut self, session: &Arc<dyn Coordinator>) -> Result<(), ReadError> {
        let (live, cached) = self.list_brokers(session).await?;
        self.read_registrations(session, live.union(&cached).cloned().collect()).await
    }

    /// The paths of the registrations in the coordinator, and of those in the cache.
    async fn list_brokers(
        &mut self,
        session: &Arc<dyn Coordinator>,
    ) -> Result<(HashSet<Path>, HashSet<Path>), ReadError> {
        let dir = paths::live_brokers();
        let live = session.children(&dir).await?.iter().map(|name| dir.child(name)).collect();
        let cached = self.shared.tree().brokers.keys().copied().map(paths::live_broker).collect();
        Ok((live, cached))
    }

    async fn read_registrations(
        &mut self,
        session: &Arc<dyn Coordinator>,
        listed: Vec<Path>,
    ) -> Result<(), ReadError> {
        let documents = session.read_many(&listed).await?;
        let mut changes = Changes::default();
        {
            let mut tree = self.shared.tree_mut();
            for (path, document) in listed.iter().zip(&documents) {
                tree.apply(path, document.as_ref(), true, &mut changes);
            }
            tree.format.brokers_listed();
        }
        publish(&self.shared, &changes);
        Ok(())
    }

    /// Syncs, then reads the states and then the broker registrations on one session. This order
    /// proves that a missing leader is gone.
    async fn reread(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
        queues: Vec<QueueId>,
    ) -> Result<(), ReadError> {
        // The state of an ephemeral queue never changes, so the cache answers for it.
        let (cached, queues): (Vec<_>, Vec<_>) =
            queues.into_iter().partition(|id| QueueKind::of(*id).is_ephemeral());
        let cached = Changes { queues: cached.into_iter().collect(), ..Changes::default() };
        self.feed.send_queue_events(&self.shared, &cached, true).await;
        if queues.is_empty() {
            return Ok(());
        }
        let done = self.reread_now(session, events, &queues).await;
        if done.is_err() {
            self.shared.rereads.lock().extend(queues);
        }
        done
    }

    async fn reread_now(
        &mut self,
        session: &Arc<dyn Coordinator>,
        events: &mut Events,
        queues: &[QueueId],
    ) -> Result<(), ReadError> {
        session.sync().await?;
        for queues in queues.chunks(self.read_size.documents() / 2) {
            let paths: Vec<Path> =
                queues.iter().flat_map(|id| [paths::queue(*id), paths::queue_state(*id)]).collect();
            self.read(session, &paths, true).await?;
        }
        // Every new queue is reread. The cached registrations are current unless a broker has come
        // or gone, or the watch has reported a change.
        let (live, cached) = self.list_brokers(session).await?;
        self.drain_inputs(events);
        let has_changed = live != cached || live.iter().any(|path| self.pending.contains(path));
        if has_changed || self.needs_full_read {
            self.read_registrations(session, live.union(&cached).cloned().collect()).await?;
        }
        self.feed.send_live_brokers(&self.shared).await;
        Ok(())
    }
}

/// Sets one recursive watch per top-level directory, and none per queue.
async fn watch(
    session: &Arc<dyn Coordinator>,
    incarnations: &mut watch::Receiver<Option<IncarnationSession>>,
) -> Option<Events> {
    let dirs = [
        paths::live_brokers(),
        paths::all_drained(),
        paths::all_stores(),
        paths::controller(),
        paths::names(),
        paths::queues(),
        paths::exchanges(),
        paths::all_bindings(),
        paths::all_policies(),
        paths::all_parameters(),
        paths::virtual_hosts(),
        paths::virtual_host_deletions(),
        paths::all_deleted(),
        paths::users(),
        paths::login(),
        paths::cluster(),
        paths::settings(),
    ];
    loop {
        match session.watch(&dirs).await {
            Ok(events) => return Some(events),
            Err(ReadError::SessionOver) => return None,
            Err(error) => debug!(%error, "the coordinator cannot be watched yet"),
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY) => {}
            changed = incarnations.changed() => {
                let same = incarnations.borrow().as_ref().is_some_and(|incarnation| Arc::ptr_eq(&incarnation.coordinator, session));
                if changed.is_err() || !same {
                    return None;
                }
            }
        }
    }
}

async fn sleep_until(at: Option<tokio::time::Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use bellwether_coordinator::records::{BrokerRecord, FEATURE_LEVEL, FORMAT};

    use super::*;
    use crate::test_support::{TestBroker, incarnation_of, record, register_with};

    /// A document that was read early may have changed again. A follower that missed a resignation
    /// this way would never campaign (guarantee G10).
    #[tokio::test]
    async fn refresh_requested_during_a_full_read_is_handled_afterwards() {
        let world = TestBroker::new().await;
        let ((asks, commands), (tells, mut events)) = (mpsc::channel(1), mpsc::channel(1));
        let mut watcher = Watcher::new(Arc::clone(&world.catalog.shared), commands);
        let (reply, mut caught_up) = oneshot::channel();
        assert!(asks.try_send(Command::CatchUp(reply)).is_ok());
        tells.try_send(SessionEvent::Overrun).unwrap();
        watcher.catch_up(&world.session, &mut events).await.unwrap();
        assert!(watcher.needs_full_read && caught_up.try_recv().is_err());
        watcher.catch_up(&world.session, &mut events).await.unwrap();
        assert!(!watcher.needs_full_read && caught_up.try_recv().is_ok());
    }

    /// A new change is waiting after every read, as with a slow coordinator in a busy cluster. The
    /// broker must still finish loading, and answer the requests that came first (guarantee G10).
    #[tokio::test]
    async fn endless_changes_delay_neither_the_full_read_nor_a_refresh() {
        let world = TestBroker::without_watcher().await;
        let ((asks, commands), (tells, mut events)) = (mpsc::channel(1), mpsc::channel(1));
        let mut watcher = Watcher::new(Arc::clone(&world.catalog.shared), commands);
        let (reply, mut refreshed) = oneshot::channel();
        assert!(asks.try_send(Command::Refresh(vec![paths::cluster()], reply)).is_ok());
        let mut catching_up = std::pin::pin!(watcher.catch_up(&world.session, &mut events));
        for _ in 0..10_000 {
            let _still_queued = tells.try_send(SessionEvent::Changed(paths::controller()));
            if let std::task::Poll::Ready(done) = futures::poll!(&mut catching_up) {
                done.unwrap();
                return assert!(world.catalog.is_complete() && refreshed.try_recv().is_ok());
            }
            tokio::task::yield_now().await;
        }
        panic!("the watcher is still reading changes");
    }

    /// Events of different directories can arrive in any order.
    #[tokio::test]
    async fn raised_format_is_not_trusted_before_the_brokers_are_listed_again() {
        let world = TestBroker::without_watcher().await;
        let ((_asks, commands), (tells, mut events)) = (mpsc::channel(1), mpsc::channel(1));
        let mut watcher = Watcher::new(Arc::clone(&world.catalog.shared), commands);
        watcher.catch_up(&world.session, &mut events).await.unwrap();
        let older = BrokerRecord { feature_level: FEATURE_LEVEL - 1, ..record(incarnation_of(2)) };
        register_with(&*world.session, older).await;
        world.set_format(FORMAT).await;
        tells.try_send(SessionEvent::Changed(paths::cluster())).unwrap();
        watcher.catch_up(&world.session, &mut events).await.unwrap();
        assert_eq!(world.catalog.live_brokers().len(), 2);
        assert!(!world.catalog.is_finalized());
    }
}
