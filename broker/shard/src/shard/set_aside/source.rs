//! Where the messages of a set-aside file are read. A truncation needs only the log's tail. Otherwise
//! the segments are searched as for a salvage, which also works on a corrupt log.

use std::io;
use std::sync::Arc;

use bellwether_journal::disk::Disk;
use bellwether_journal::{ReadRequest, Remnant};
use bellwether_log::Batch;
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_queue::Queue;
use bytes::Bytes;

/// A checkpoint of the applied state, and a read of the records after it.
pub struct Tail {
    pub state: Bytes,
    pub read: ReadRequest,
}

pub(super) enum Source {
    Tail { state: Bytes, batches: Vec<Batch> },
    Segments(Box<Remnant>),
}

impl Source {
    pub fn open(disk: &Arc<dyn Disk>, queue: QueueId, tail: Option<Tail>) -> io::Result<Source> {
        if let Some(Tail { state, read }) = tail {
            match read.run() {
                Ok(batches) => return Ok(Source::Tail { state, batches }),
                Err(error) => {
                    tracing::warn!(queue.id = %queue, %error, "searching for an unreadable tail");
                }
            }
        }
        Ok(Source::Segments(Box::new(Remnant::scan(Arc::clone(disk), queue)?)))
    }

    /// The state from which to replay. Without a checkpoint, a message whose settle is gone counts as
    /// unsettled.
    pub fn first_state(&self) -> Queue {
        let state = match self {
            Source::Tail { state, .. } => Some(state),
            Source::Segments(remnant) => own_checkpoint(remnant),
        };
        let Some(state) = state else { return Queue::new() };
        Queue::restore(state).unwrap_or_else(|error| {
            tracing::warn!(%error, "setting messages aside without their log's checkpoint");
            Queue::new()
        })
    }

    /// Visits the readable batches from `from` on, cut so that they do not overlap.
    pub fn for_each_batch(
        &mut self,
        mut from: Offset,
        mut visit: impl FnMut(&Batch) -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            let batches: Vec<Batch> = match self {
                Source::Tail { batches, .. } => {
                    batches.iter().filter(|batch| batch.end() > from).cloned().collect()
                }
                Source::Segments(remnant) => remnant.read(from)?.batches,
            };
            if batches.is_empty() {
                return Ok(());
            }
            for mut batch in batches {
                if batch.base() < from {
                    let rest = OffsetRange::new(from, batch.end());
                    batch = batch.slice(rest).map_err(io::Error::other)?;
                }
                from = batch.end();
                visit(&batch)?;
            }
        }
    }
}

/// An earlier replica of the queue may have left the newest checkpoint, in another history.
fn own_checkpoint(remnant: &Remnant) -> Option<&Bytes> {
    let checkpoint = remnant.checkpoint()?;
    let span = remnant.epochs().iter().find(|span| span.epoch == checkpoint.last_epoch)?;
    (checkpoint.at <= span.offsets.end).then_some(&checkpoint.state)
}
