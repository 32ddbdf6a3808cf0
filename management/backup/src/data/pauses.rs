//! The pauses that keep messages from moving between queues during a backup or a restore.

use std::sync::Arc;
use std::time::Duration;

use bellwether_client::backup::QueueBackup;
use bellwether_client::{ErrorCode, QueryError, QueueName};
use bellwether_protocol::client::{BACKUP_LEASE, CUT_HOLDERS, RESTORE_HOLDER, ROUTING_HOLDERS};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::unreadable::is_silence;
use crate::Failure;

/// Queues that are asked at once, so that their records share a sync.
pub const CONCURRENCY: usize = 32;
const RENEW_INTERVAL: Duration = Duration::from_secs(BACKUP_LEASE.as_secs() / 6);

/// Paused queues, whose leases are renewed until this is dropped.
pub struct Pauses {
    holder: u64,
    queues: Arc<Mutex<Vec<QueueBackup>>>,
    renewer: JoinHandle<()>,
}

impl Pauses {
    pub fn for_backup() -> Pauses {
        Pauses::new(rand::random_range(ROUTING_HOLDERS))
    }

    /// Also stops the routing of a deduplicating exchange, whose publishers then wait.
    pub fn for_export() -> Pauses {
        Pauses::new(rand::random_range(ROUTING_HOLDERS.end..u64::MAX))
    }

    /// The queues keep the messages that leave them. [`Cut`](super::cut::Cut) begins these pauses.
    pub fn for_cut() -> Pauses {
        Pauses::new(rand::random_range(CUT_HOLDERS))
    }

    pub fn for_restore() -> Pauses {
        Pauses::new(RESTORE_HOLDER)
    }

    fn new(holder: u64) -> Pauses {
        let queues = Arc::default();
        let renewer = tokio::spawn(keep_renewing(holder, Arc::clone(&queues)));
        Pauses { holder, queues, renewer }
    }

    pub fn holder(&self) -> u64 {
        self.holder
    }

    /// Renews and ends the pauses of these queues too.
    pub async fn track(&self, queues: impl Iterator<Item = QueueBackup>) {
        self.queues.lock().await.extend(queues);
    }

    /// For a backup, this and the other steps return the queues that have not answered.
    pub async fn add(&self, queues: Vec<QueueBackup>) -> Result<Vec<QueueName>, Failure> {
        self.track(queues.iter().cloned()).await;
        self.each(queues, async |queue| queue.pause(self.holder).await).await
    }

    /// Stops asking these queues. Their pauses end with their leases.
    pub async fn forget(&self, is_lost: impl Fn(&QueueName) -> bool) {
        self.queues.lock().await.retain(|queue| !is_lost(queue.name()));
    }

    /// Fails unless every pause has lasted until now.
    pub async fn check(&self) -> Result<Vec<QueueName>, Failure> {
        let queues = self.queues.lock().await.clone();
        self.each(queues, async |queue| queue.renew(self.holder).await).await
    }

    pub async fn end(&self) -> Result<Vec<QueueName>, Failure> {
        let queues = self.queues.lock().await.clone();
        self.each(queues, async |queue| match queue.resume(self.holder).await {
            // The pause was refused for the same reason.
            Err(QueryError::Refused { code: ErrorCode::AccessRefused, .. })
                if self.holder != RESTORE_HOLDER =>
            {
                Ok(())
            }
            result => result,
        })
        .await
    }

    /// Takes a step on every queue that still exists. A backup also skips the stopped ones, which
    /// transfer nothing.
    async fn each(
        &self,
        queues: Vec<QueueBackup>,
        step: impl AsyncFn(&mut QueueBackup) -> Result<(), QueryError>,
    ) -> Result<Vec<QueueName>, Failure> {
        let step = &step;
        let is_backup = self.holder != RESTORE_HOLDER;
        let steps = stream::iter(queues).map(|mut queue| async move {
            match step(&mut queue).await {
                Ok(()) | Err(QueryError::NoSuchQueue { .. }) => Ok(None),
                Err(QueryError::QueueStopped { .. }) if is_backup => Ok(None),
                Err(error) if is_backup && is_silence(&error) => Ok(Some(queue.name().clone())),
                Err(error) => Err(Failure::NotDone(format!("queue {}: {error}", queue.name()))),
            }
        });
        let answers: Vec<_> = steps.buffer_unordered(CONCURRENCY).try_collect().await?;
        let silent = Vec::from_iter(answers.into_iter().flatten());
        self.forget(|name| silent.contains(name)).await;
        Ok(silent)
    }
}

impl Drop for Pauses {
    fn drop(&mut self) {
        self.renewer.abort();
    }
}

async fn keep_renewing(holder: u64, queues: Arc<Mutex<Vec<QueueBackup>>>) {
    loop {
        tokio::time::sleep(RENEW_INTERVAL).await;
        let queues = queues.lock().await.clone();
        let renew = |mut queue: QueueBackup| async move {
            // The next renewal may still be in time. `Pauses::check` reports a pause that lapsed.
            if let Err(error) = queue.renew(holder).await {
                tracing::debug!(queue = %queue.name(), %error, "could not renew a pause");
            }
        };
        stream::iter(queues).for_each_concurrent(CONCURRENCY, renew).await;
    }
}
