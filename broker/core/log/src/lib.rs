//! The log format: batches, the records in them, and the leader epoch history.
//!
//! The leader encodes a batch once; the same bytes cross the peer connections and are stored in
//! every journal. This crate uses no clock, file or socket.

mod backup;
mod batch;
mod cursor;
mod delivery_window;
mod epochs;
mod guards;
mod keys;
mod payload;
mod record;
mod steps;
mod validation;

pub use backup::{BackupRecord, Import, MessageState};
pub use batch::{BATCH_BYTES_MAX, Batch, BatchError, HEADER_BYTES};
pub use cursor::{CURSOR_GAPS_MAX, Cursor};
pub use delivery_window::DeliveryWindow;
pub use epochs::{EpochHistory, EpochOrderError, LogRank};
pub use keys::{KeyRecord, KeyWindow, MessageKey, Screening};
pub use record::{
    Attached, ClockOffset, Consumers, DelayedRun, Enqueue, ForgetProducers, GroupId,
    MessageAttributes, ProducerSequence, Record, RecordError, RecordKind, RemovalReason,
    SettleKind, TargetProgress, Transfer, TransferRun,
};
pub use steps::{StepAddress, StepRun, Steps};
pub use validation::InvalidBatch;
