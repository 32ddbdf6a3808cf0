//! The ledger: a shovel's [`Progress`], and what of it the host has stored for the next runner.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::{Bookmark, Host, Progress, StoreError};

/// How often a stream's position is stored. The next runner repeats what was copied since.
const POSITION_INTERVAL: Duration = Duration::from_secs(5);
/// The link sends no heartbeats while it waits for the host.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Ledger {
    pub progress: Progress,
    /// `None` before the claim. A link that has no progress to keep makes none.
    stored: Option<Progress>,
    tried_at: Option<Instant>,
}

impl Ledger {
    /// Takes over from the previous runner, unless that is done.
    pub async fn claim(&mut self, host: &dyn Host) -> Result<(), StoreError> {
        if self.stored.is_none() {
            self.progress = in_time(host.claim_progress()).await?;
            self.stored = Some(self.progress);
        }
        Ok(())
    }

    /// A deleted stream's successor may have an equal message at the position, so it is read from
    /// its start (G19). A shovel with a count would spend that count on any repeats.
    pub fn forget_stream(&mut self) {
        if let Progress { remaining: None, bookmark: Some(bookmark) } = &mut self.progress {
            *bookmark = Bookmark::default();
            self.tried_at = None;
        }
    }

    pub fn is_due(&self) -> bool {
        self.progress.remaining.is_some()
            || self.tried_at.is_none_or(|at| at.elapsed() >= POSITION_INTERVAL)
    }

    /// Cancel-safe: a later call replaces whatever this one has stored.
    pub async fn store(&mut self, host: &dyn Host, progress: Progress) -> Result<(), StoreError> {
        if self.stored.unwrap_or_default() == progress {
            return Ok(());
        }
        let outcome = in_time(async {
            // A shovel with a cursor starts without a claim, so that it needs no coordinator.
            if self.stored.is_none() {
                self.stored = Some(host.claim_progress().await?);
            }
            host.store_progress(progress).await
        })
        .await;
        self.tried_at = Some(Instant::now());
        outcome?;
        self.stored = Some(progress);
        Ok(())
    }
}

async fn in_time<T>(work: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
    let late = |_| StoreError::Unavailable(format!("no answer within {STORE_TIMEOUT:?}"));
    timeout(STORE_TIMEOUT, work).await.map_err(late)?
}
