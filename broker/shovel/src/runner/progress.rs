//! Progress: how a shovel's count and its position in a stream outlive the runner.
//!
//! *Invariants:* a counted message is acked only after the lower count is stored, so all runners
//! together take no more than `src-delete-after`. A stored position passes no unconfirmed message.

use super::{Failure, Runner, keep_alive};
use crate::source::Source;
use crate::{DeleteAfter, Kind, Progress, StoreError};

impl Runner<'_> {
    /// Makes a new source continue where the link has left off, before it takes any message.
    pub(super) async fn resume(&mut self, source: &mut Source) -> Result<(), Failure> {
        let Kind::Shovel(shovel) = &self.cx.link.kind else { return Ok(()) };
        let count = match shovel.delete_after {
            DeleteAfter::Never => None,
            DeleteAfter::QueueLength => Some(source.backlog),
            DeleteAfter::Messages(count) => Some(count),
        };
        if count.is_some() || source.needs_stream_offset {
            self.ledger.claim(self.cx.host).await.map_err(Failure::Store)?;
        }
        let Progress { remaining, bookmark } = self.ledger.progress;
        let sought = keep_alive(&mut None, &mut self.target, source.seek(bookmark)).await;
        let bookmark = sought?.map_err(Failure::Source)?;
        let progress = Progress { remaining: remaining.or(count), bookmark };
        if progress != self.ledger.progress {
            self.ledger.store(self.cx.host, progress).await.map_err(Failure::Store)?;
            self.ledger.progress = progress;
        }
        Ok(())
    }

    /// Stores the progress that the finished messages make, and settles them.
    pub(super) async fn checkpoint(&mut self) -> Result<(), Failure> {
        let progress = self.progress_when_settled();
        match self.ledger.store(self.cx.host, progress).await {
            Ok(()) => self.settle(),
            Err(error @ StoreError::Superseded) => return Err(Failure::Store(error)),
            Err(error @ StoreError::Unavailable(_)) => match progress.remaining {
                Some(_) => self.stall.reason = Some(error.to_string()),
                None => tracing::warn!(%error, "a shovel's stored position is out of date"),
            },
        }
        Ok(())
    }

    /// A shovel with a count settles only in [`Runner::checkpoint`].
    pub(super) fn settle_unless_counted(&mut self) {
        if self.ledger.progress.remaining.is_none() {
            self.settle();
        }
    }

    pub(super) fn progress_when_settled(&self) -> Progress {
        let Progress { remaining, bookmark } = self.ledger.progress;
        let finished = || self.window.entries().iter().take_while(|entry| entry.is_finished());
        let counted = || if self.counts_finished() { finished().count() as u64 } else { 0 };
        let last = self.source.as_ref().and_then(|_| finished().last()?.bookmark);
        Progress {
            remaining: remaining.map(|left| left.saturating_sub(counted())),
            bookmark: last.or(bookmark),
        }
    }

    /// What cannot be acked comes again, and counts then.
    pub(super) fn counts_finished(&self) -> bool {
        self.source.is_some() || !self.cx.waits_for_confirms()
    }
}
