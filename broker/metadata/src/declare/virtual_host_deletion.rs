//! Deleting a virtual host. A marker document first makes every broker close and refuse its
//! connections. Any broker then removes the contents, and at last the marker. Every step can be
//! repeated, so any broker can continue an interrupted deletion.
//!
//! *Invariants (G8):*
//! - Nothing is removed unless the marker still exists, so a slow broker cannot harm a virtual host
//!   that was added again. Queues are deleted by id, and each id is read before the marker is.
//! - The last write also removes the directories of queue names and exchanges, and fails unless
//!   they are empty. A declaration that was in flight is therefore deleted too, or finds them
//!   missing and fails in [`Declarations::create_parents_in`].
//! - Policies and permissions are stored elsewhere, so their writes include [`HostAtStart::checks`].

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Path, ReadError, Version, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::ExchangeRecord;
use bellwether_coordinator::users::UserChange;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{QueueName, UserName, VirtualHost};
use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::Instant;
use tracing::info;

use super::Declarations;
use super::empty_hosts::remove_empty_directories;
use super::queues::{RACES_MAX, create, raced};
use super::writes::Decision;
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::users::being_deleted;

/// The exchanges that a deletion reads at once. A write ends with the exchange that gives it this
/// many steps, which keeps it within the size limit.
const EXCHANGE_BATCH: usize = 200;

/// What a deletion has to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeletionStep {
    /// These queues must be deleted by their leaders.
    DeleteQueues(Vec<(QueueName, QueueId)>),
    /// Something appeared meanwhile. Take another step.
    Repeat,
    /// The virtual host is gone.
    Finished,
}

/// A virtual host as the cache showed it when a declaration began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostAtStart<'a> {
    pub host: &'a VirtualHost,
    users_version: u64,
    /// It had a document or a marker. A paused broker may see them vanish, and nothing in between.
    was_added: bool,
}

impl HostAtStart<'_> {
    /// The steps that make a write fail during and after a deletion of the virtual host. After a
    /// refusal, call [`Declarations::prepare_host_checks`].
    pub fn checks(&self) -> Vec<Write> {
        if *self.host == VirtualHost::default() {
            return Vec::new();
        }
        let remains = Write::Check { path: paths::names_in(self.host), version: Version(0) };
        [remains]
            .into_iter()
            .chain(Write::absent(paths::virtual_host_deletion(self.host)))
            .collect()
    }
}

impl Declarations {
    pub(crate) fn host_at_start<'a>(&self, host: &'a VirtualHost) -> HostAtStart<'a> {
        let was_added = self.catalog.tree().virtual_hosts.contains_key(host);
        let was_added = was_added || self.catalog.is_being_deleted(host);
        HostAtStart { host, users_version: self.catalog.users_version(), was_added }
    }

    /// Creates the directories that a declaration lacks, and fails if its virtual host was deleted
    /// since it began. The first check keeps the directories from other slow declarations. After
    /// the second, a deletion would remove them again.
    pub(crate) async fn create_parents_in(
        &self,
        at_start: HostAtStart<'_>,
        paths: &[Path],
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        self.check_host_remains(at_start, deadline).await?;
        self.writer.create_parents(paths).await?;
        self.check_host_remains(at_start, deadline).await
    }

    /// Creates the directories that [`HostAtStart::checks`] needs, unless the virtual host is being
    /// deleted or was deleted since the request began.
    pub(crate) async fn prepare_host_checks(
        &self,
        at_start: HostAtStart<'_>,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        let host = at_start.host;
        if *host == VirtualHost::default() {
            return Ok(());
        }
        self.catalog.catch_up(deadline).await?;
        if self.catalog.is_being_deleted(host) {
            return Err(being_deleted(host, ErrorCode::NotAllowed));
        }
        let children = [paths::names_in(host).child("any"), paths::virtual_host_deletion(host)];
        self.create_parents_in(at_start, &children, deadline).await
    }

    async fn check_host_remains(
        &self,
        HostAtStart { host, users_version, was_added }: HostAtStart<'_>,
        deadline: Instant,
    ) -> Result<(), ErrorBody> {
        if *host == VirtualHost::default() {
            return Ok(());
        }
        self.catalog.catch_up(deadline).await?;
        let has_vanished = was_added && !self.catalog.tree().virtual_hosts.contains_key(host);
        // A deletion that is still running will remove the new object too.
        if (has_vanished || self.catalog.was_deleted_since(host, users_version))
            && !self.catalog.is_being_deleted(host)
        {
            let text = format!("virtual host {host} was deleted; add it again, then declare");
            return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
        }
        Ok(())
    }

    /// Marks a virtual host as being deleted, unless it already is. Returns whether it exists.
    ///
    /// # Errors
    /// It is the default virtual host, or the coordinator is unreachable.
    pub async fn begin_virtual_host_deletion(&self, host: &VirtualHost) -> Result<bool, ErrorBody> {
        if *host == VirtualHost::default() {
            let text = "the default virtual host / cannot be deleted; delete its queues instead";
            return Err(ErrorBody::not_done(ErrorCode::NotAllowed, text));
        }
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        self.sync_cache(deadline).await?;
        if !self.catalog.virtual_host_exists(host) {
            let remove = |session| async move { remove_empty_directories(&session, host).await };
            self.catalog.read_with_retry(deadline, remove).await?;
            return Ok(false);
        }
        let marker = &paths::virtual_host_deletion(host);
        let is_marked = |session: Arc<dyn Coordinator>| async move {
            Ok(session.read(marker).await?.is_some())
        };
        for _ in 0..RACES_MAX {
            let mark = vec![create(marker, Bytes::new())];
            let was_marked = self.catalog.read_with_retry(deadline, is_marked).await?;
            if was_marked || self.writer.decide(mark, deadline, is_marked).await? == Decision::Done
            {
                if !was_marked {
                    self.catalog.report_vhost("vhost.deleted", host);
                }
                self.catalog.refresh_paths(vec![marker.clone()], deadline).await;
                return Ok(true);
            }
            self.writer.create_parents(std::slice::from_ref(marker)).await?;
        }
        Err(raced())
    }

    /// Continues a deletion that has begun. Once the queues are gone, removes everything else.
    ///
    /// # Errors
    /// The coordinator is unreachable.
    pub async fn continue_virtual_host_deletion(
        &self,
        host: &VirtualHost,
    ) -> Result<DeletionStep, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        self.sync_cache(deadline).await?;
        let queues = self.catalog.tree().names.get(host).cloned().unwrap_or_default();
        let marker = &paths::virtual_host_deletion(host);
        let is_marked = |session: Arc<dyn Coordinator>| async move {
            session.sync().await?;
            Ok(session.read(marker).await?.is_some())
        };
        if !self.catalog.read_with_retry(deadline, is_marked).await? {
            return Ok(DeletionStep::Finished);
        }
        if !queues.is_empty() {
            return Ok(DeletionStep::DeleteQueues(queues.into_iter().collect()));
        }
        let marked = [Write::Check { path: marker.clone(), version: Version(0) }];
        let is_empty = self.revoke_all(host, &marked, deadline).await?
            && self.delete_exchanges(host, &marked, deadline).await?;
        if !is_empty || !self.remove_directories(host, deadline).await? {
            return Ok(DeletionStep::Repeat);
        }
        info!(virtual_host = %host, "virtual host deleted");
        self.catalog.catch_up(deadline).await?;
        Ok(DeletionStep::Finished)
    }

    /// Loads everything that was committed before this call into the cache.
    async fn sync_cache(&self, deadline: Instant) -> Result<(), ErrorBody> {
        self.catalog
            .read_with_retry(deadline, |session| async move { session.sync().await })
            .await?;
        self.catalog.catch_up(deadline).await
    }

    /// Revokes every user's permissions. Returns `false` if a write was refused.
    async fn revoke_all(
        &self,
        host: &VirtualHost,
        marked: &[Write],
        deadline: Instant,
    ) -> Result<bool, ErrorBody> {
        let users: Vec<UserName> =
            self.catalog.tree().users.with_permissions(host).cloned().collect();
        let all: &[Path] = &users.iter().map(paths::user).collect::<Vec<_>>();
        let read = |session: Arc<dyn Coordinator>| async move { session.read_many(all).await };
        let documents = self.catalog.read_with_retry(deadline, read).await?;
        let revoke = UserChange::ForgetHost(host.clone());
        let mut writes = Vec::new();
        for (user, document) in users.iter().zip(&documents).filter(|(_, found)| found.is_some()) {
            writes.extend(revoke.step(user, document.as_ref()).map_err(super::users::refused)?);
        }
        self.write_batches(marked, writes, deadline).await
    }

    /// Deletes the exchanges, which hold the bindings that remain once the queues are gone.
    async fn delete_exchanges(
        &self,
        host: &VirtualHost,
        marked: &[Write],
        deadline: Instant,
    ) -> Result<bool, ErrorBody> {
        let read = |session: Arc<dyn Coordinator>| async move {
            let buckets = children(&*session, &paths::exchanges_in(host)).await?;
            try_join_all(buckets.iter().map(|bucket| children(&*session, bucket))).await
        };
        let exchanges = self.catalog.read_with_retry(deadline, read).await?;
        let exchanges = exchanges.concat();
        for batch in exchanges.chunks(EXCHANGE_BATCH) {
            if !self.delete_exchanges_at(batch, marked).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes each exchange in one write with its pages. Returns `false` if a write was refused.
    async fn delete_exchanges_at(
        &self,
        exchanges: &[Path],
        marked: &[Write],
    ) -> Result<bool, ErrorBody> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let read =
            |session: Arc<dyn Coordinator>| async move { session.read_many(exchanges).await };
        let documents = self.catalog.read_with_retry(deadline, read).await?;
        let mut writes = marked.to_vec();
        for (path, document) in exchanges.iter().zip(documents) {
            let Some(document) = document else { continue };
            if writes.len() > EXCHANGE_BATCH {
                let full = std::mem::replace(&mut writes, marked.to_vec());
                if !self.write_once(full, deadline).await? {
                    return Ok(false);
                }
            }
            writes.push(Write::Delete { path: path.clone(), version: Some(document.version) });
            // An unreadable exchange is deleted too. Any pages remain, without effect.
            if let Ok(record) = ExchangeRecord::parse(&document.bytes) {
                writes.extend(self.page_deletes(&record, deadline).await?);
            }
        }
        self.write_once(writes, deadline).await
    }

    async fn write_batches(
        &self,
        marked: &[Write],
        writes: Vec<Write>,
        deadline: Instant,
    ) -> Result<bool, ErrorBody> {
        for batch in Write::batches(marked, writes) {
            if !self.write_once(batch, deadline).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The last write. It has at most 519 steps of 900 bytes, which is within the size limit.
    pub(crate) async fn remove_directories(
        &self,
        host: &VirtualHost,
        deadline: Instant,
    ) -> Result<bool, ErrorBody> {
        let read = |session: Arc<dyn Coordinator>| async move {
            let mut writes = vec![delete(paths::virtual_host_deletion(host))];
            let places = [
                paths::names_in(host),
                paths::exchanges_in(host),
                paths::policies(host),
                paths::parameters(host),
                paths::virtual_host(host),
            ];
            for path in places {
                if session.read(&path).await?.is_some() {
                    writes.extend(children(&*session, &path).await?.into_iter().map(delete));
                    writes.push(delete(path));
                } else {
                    writes.extend(Write::absent(path));
                }
            }
            Ok(writes)
        };
        self.write_once(self.catalog.read_with_retry(deadline, read).await?, deadline).await
    }

    /// Whether the write is known to be applied. If it is not, the next step reads what is left.
    async fn write_once(&self, writes: Vec<Write>, deadline: Instant) -> Result<bool, ErrorBody> {
        let decision = self.writer.decide_once(writes, deadline, |_| async { Ok(false) }).await?;
        Ok(decision == Some(Decision::Done))
    }
}

async fn children(session: &dyn Coordinator, dir: &Path) -> Result<Vec<Path>, ReadError> {
    Ok(session.children(dir).await?.iter().map(|child| dir.child(child)).collect())
}

fn delete(path: Path) -> Write {
    Write::Delete { path, version: None }
}
