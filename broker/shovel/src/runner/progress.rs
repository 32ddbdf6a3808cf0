//! Progress: stores how many messages a shovel has left to move, and its position in a stream, so
//! that the next runner continues from there.
//!
//! *Invariants:* a counted message is acked only after the lower count is stored, so all runners
//! together take no more than `src-delete-after`. A stored position passes no unconfirmed message.

use super::{Failure, Runner, keep_alive};
use crate::source::Source;
use crate::{DeleteAfter, Kind, Progress, StoreError};

impl Runner<'_> {
    /// Loads a shovel's progress and moves a new source to it, before the source takes any message.
    pub(super) async fn resume(&mut self, source: &mut Source) -> Result<(), Failure> {
        let known = self.ledger.progress.bookmark.or_else(|| self.cx.host.bookmark());
        keep_alive(&mut self.target, source.identify(self.cx, known))
            .await?
            .map_err(Failure::Source)?;
        let Kind::Shovel(shovel) = &self.cx.link.kind else { return Ok(()) };
        if shovel.delete_after != DeleteAfter::Never || source.needs_stream_offset {
            self.ledger.claim(self.cx.host).await.map_err(Failure::Store)?;
        }
        let Progress { remaining, bookmark } = self.ledger.progress;
        if shovel.delete_after == DeleteAfter::QueueLength && remaining.is_none() {
            keep_alive(&mut self.target, source.check_backlog()).await?.map_err(Failure::Source)?;
        }
        let initial_count = match shovel.delete_after {
            DeleteAfter::Never => None,
            DeleteAfter::QueueLength => Some(source.backlog),
            DeleteAfter::Messages(count) => Some(count),
        };
        let sought = keep_alive(&mut self.target, source.seek(self.cx, bookmark)).await?;
        let bookmark = sought.map_err(Failure::Source)?;
        let progress = Progress { remaining: remaining.or(initial_count), bookmark };
        if progress != self.ledger.progress {
            self.ledger.store(self.cx.host, progress).await.map_err(Failure::Store)?;
            self.ledger.progress = progress;
        }
        Ok(())
    }

    /// Stores the progress that includes the finished messages, and then acks them.
    pub(super) async fn checkpoint(&mut self) -> Result<(), Failure> {
        let progress = self.progress_when_settled();
        match self.ledger.store(self.cx.host, progress).await {
            Ok(()) => self.settle(),
            Err(error @ StoreError::Superseded) => return Err(Failure::Store(error)),
            Err(error @ StoreError::Unavailable(_)) => {
                // A shovel with a count cannot ack until the count is stored, so it stalls. An
                // outdated position only makes the next runner repeat messages.
                if progress.remaining.is_some() {
                    self.stall.reason = Some(error.to_string());
                } else {
                    tracing::warn!(%error, "a shovel's stored position is out of date");
                }
            }
        }
        Ok(())
    }

    /// A shovel with a count settles only in [`Runner::checkpoint`].
    pub(super) fn settle_unless_counted(&mut self) {
        if self.ledger.progress.remaining.is_none() {
            self.settle();
        }
    }

    /// The progress once the finished messages at the front of the window are settled.
    pub(super) fn progress_when_settled(&self) -> Progress {
        let mut finished: u64 = 0;
        let mut last_bookmark = None;
        for entry in self.window.entries() {
            if !entry.is_finished() {
                break;
            }
            finished += 1;
            last_bookmark = entry.bookmark;
        }
        let mut progress = self.ledger.progress;
        if self.counts_finished()
            && let Some(remaining) = progress.remaining
        {
            progress.remaining = Some(remaining.saturating_sub(finished));
        }
        if self.source.is_some() && last_bookmark.is_some() {
            progress.bookmark = last_bookmark;
        }
        progress
    }

    /// Whether the finished messages count as moved. A link that acks on confirm cannot ack them
    /// once it has lost its source. The source redelivers them, and they count at that delivery.
    pub(super) fn counts_finished(&self) -> bool {
        self.source.is_some() || !self.cx.waits_for_confirms()
    }
}
