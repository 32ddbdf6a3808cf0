//! Validation of batches received from another broker, before they are appended to a log.
//!
//! A valid checksum proves only that the batch arrived as written, not that the sender is correct.
//! A follower that appended an invalid batch would fail later, when it applies or delivers the
//! batch or becomes leader.

use bellwether_protocol::ids::{Epoch, Offset, POSITION_MAX, QueueId};
use bellwether_protocol::message::MessageBlock;

use crate::batch::Batch;
use crate::epochs::EpochHistory;
use crate::record::{Record, RecordError, RecordKind};

/// A batch that a correct leader never sends.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBatch {
    #[error("it belongs to queue {0}")]
    WrongQueue(QueueId),
    #[error("it covers offsets {base} to {end}, but the log ends at {log_end}")]
    NotContiguous { base: Offset, end: Offset, log_end: Offset },
    #[error("its end offset {0} is above the maximum")]
    OffsetTooLarge(Offset),
    #[error("its epoch {epoch} is newer than the leader's epoch {leader}")]
    AheadOfLeader { epoch: Epoch, leader: Epoch },
    #[error("its epoch {epoch} cannot follow the log's epoch {last}")]
    EpochRegression { epoch: Epoch, last: Epoch },
    #[error("it is the first batch of epoch {0} but is not an epoch start record")]
    MissingEpochStart(Epoch),
    #[error("{0}")]
    Record(#[from] RecordError),
}

impl Batch {
    /// Checks that this batch, sent by the leader of epoch `leader`, may be appended to the log of
    /// `queue`, which ends at `log_end` and holds `epochs`.
    ///
    /// # Errors
    /// [`InvalidBatch`] names the rule that the batch breaks.
    pub fn validate_append(
        &self,
        queue: QueueId,
        leader: Epoch,
        log_end: Offset,
        epochs: &EpochHistory,
    ) -> Result<(), InvalidBatch> {
        let (epoch, base, end) = (self.epoch(), self.base(), self.end());
        if base != log_end {
            return Err(InvalidBatch::NotContiguous { base, end, log_end });
        }
        self.validate_received(queue, leader)?;
        let last = epochs.last();
        if !epochs.accepts(epoch, base) {
            return Err(InvalidBatch::EpochRegression { epoch, last: last.unwrap_or_default() });
        }
        // Reconciliation compares logs by where their epochs start.
        if last != Some(epoch) && self.kind() != RecordKind::EpochStart {
            return Err(InvalidBatch::MissingEpochStart(epoch));
        }
        Ok(())
    }

    /// Checks that the leader of `queue` in epoch `leader` could have sent this batch, at any
    /// position in the log.
    ///
    /// # Errors
    /// [`InvalidBatch`] names the rule that the batch breaks.
    pub fn validate_received(&self, queue: QueueId, leader: Epoch) -> Result<(), InvalidBatch> {
        if self.queue() != queue {
            return Err(InvalidBatch::WrongQueue(self.queue()));
        }
        if self.end().0 > POSITION_MAX {
            return Err(InvalidBatch::OffsetTooLarge(self.end()));
        }
        if self.epoch() > leader {
            return Err(InvalidBatch::AheadOfLeader { epoch: self.epoch(), leader });
        }
        // This is the only check of replicated messages: later readers rely on their format.
        if let Record::Enqueue(enqueue) = self.record()? {
            MessageBlock::validate(enqueue.messages.bytes().clone(), self.count())
                .map_err(|_| self.error("messages are malformed or do not match the count"))?;
        }
        Ok(())
    }
}
