//! Reads the end of a log at once, so that its messages can be set aside before a truncation.

use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};

use super::Logs;
use crate::read::{ReadRequest, prefix};

impl Logs {
    /// One read of all durable batches from `from` on, which must not precede the last checkpoint.
    /// `None` if they exceed `bytes_max`.
    #[must_use]
    pub fn read_tail(&self, queue: QueueId, from: Offset, bytes_max: usize) -> Option<ReadRequest> {
        let log = self.log(queue);
        let tail = OffsetRange::new(from, log.durable.max(from));
        let batches = prefix(&[tail], bytes_max, |next| log.find_batch(next));
        if batches.last().map_or(from, |last| last.end()) < tail.end {
            return None;
        }
        let wanted = batches.into_iter().map(|one| (log.segment(one.location.segment), one));
        Some(ReadRequest::of_batches(queue, wanted.collect()))
    }
}
