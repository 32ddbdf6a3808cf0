//! Setting messages aside: saves the end of a superseded log to a file of its own, which the journal
//! never reads, before a snapshot replaces that log. The file holds the batches back to back.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};

use super::Logs;
use crate::disk::{Disk, DiskFile};
use crate::read::{ReadRequest, Selection};

/// The batches to save. It holds their segments, so the log may be replaced meanwhile.
#[derive(Debug)]
pub struct SetAside {
    disk: Arc<dyn Disk>,
    name: String,
    reads: Vec<ReadRequest>,
}

impl Logs {
    /// The batches of messages that the log holds from offset `from` on. `None` if there are none.
    #[must_use]
    pub fn set_aside(&self, queue: QueueId, from: Offset) -> Option<SetAside> {
        let log = self.log(queue);
        let mut reads = Vec::new();
        let mut disk = None;
        let mut next = from;
        while let Some(located) = log.find_from(next) {
            next = located.end();
            let segment = log.segment(located.location.segment);
            disk.get_or_insert_with(|| segment.disk());
            if let Some(span) = log.span(located.base) {
                let wanted = Selection::Messages(vec![OffsetRange::new(from, next)]);
                reads.push(ReadRequest::in_span(queue, segment, *span, wanted));
            } else if located.location.has_messages {
                reads.push(ReadRequest::of_batches(queue, vec![(segment, located)]));
            }
        }
        if reads.is_empty() {
            return None;
        }
        let name = format!("set-aside-{queue}-{}.batches", self.store(queue));
        Some(SetAside { disk: disk?, name, reads })
    }
}

impl SetAside {
    /// The file's name in the data directory.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Writes and syncs the file. Blocks.
    ///
    /// # Errors
    /// A read or write failed, or the file would take more than half of the free space. No file is
    /// left then.
    pub fn write(self) -> io::Result<()> {
        let bytes: u64 = self.reads.iter().map(ReadRequest::bytes).sum();
        if bytes > self.disk.free_bytes()? / 2 {
            let text = format!("its {bytes} bytes would take more than half of the free space");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        let file = self.disk.create(&self.name)?;
        if let Err(error) = copy(self.reads, &*file) {
            self.disk.remove(&self.name)?;
            return Err(error);
        }
        self.disk.sync_dir()
    }
}

fn copy(reads: Vec<ReadRequest>, file: &dyn DiskFile) -> io::Result<()> {
    let mut position = 0;
    for read in reads {
        for batch in read.run().map_err(io::Error::other)? {
            file.write_at(&[IoSlice::new(batch.bytes())], position)?;
            position += batch.bytes().len() as u64;
        }
    }
    file.sync()
}
