//! Reads the messages that a queue had before its byte limit, so that the limit counts them. Each
//! turn reads one part of the log, so other queues keep running.

use bellwether_journal::ReadResult;
use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::Offset;
use bellwether_queue::Measuring;

use super::length_limit::message_size;
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::log::{Fault, ReplicatedLog};

/// Maximum bytes of records read in one turn.
const READ_BYTES_MAX: usize = 1024 * 1024;

#[derive(Default)]
pub(super) struct BacklogReader {
    /// The disk read in progress.
    ticket: Option<u64>,
    /// Where that read began. Its result fits only a measurement that still stands there.
    reading_from: Option<Offset>,
}

impl BacklogReader {
    /// Measures the next messages, or starts reading them.
    pub fn advance(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
    ) -> Result<(), Fault> {
        if !needs_sizes(log) {
            log.machine_mut().stop_measuring_backlog();
            return Ok(());
        }
        if self.ticket.is_some() {
            return Ok(());
        }
        match log.machine_mut().measure_backlog() {
            Measuring::Idle => return Ok(()),
            Measuring::Continue => {}
            Measuring::Read(runs) => {
                match ctx.logs.read_live(log.id(), &runs, log.read_bytes_max(READ_BYTES_MAX)) {
                    ReadResult::Ready(batches) => measure(log, &batches)?,
                    ReadResult::OnDisk(request) => {
                        let ticket = *self.ticket.insert(ctx.next_ticket());
                        self.reading_from = Some(runs[0].first);
                        ctx.read_on_disk(log.id(), ReadPurpose::Measure { ticket }, request);
                        return Ok(());
                    }
                    ReadResult::Gone => {
                        let first = runs[0];
                        return Err(Fault(format!(
                            "unsettled messages {first:?} are missing from the log"
                        )));
                    }
                }
            }
        }
        ctx.touch(log.id());
        ctx.has_more_work = true;
        Ok(())
    }

    pub fn redeem_ticket(&mut self, ticket: u64) -> bool {
        self.ticket.take_if(|awaited| *awaited == ticket).is_some()
    }

    pub fn on_read(&mut self, log: &mut ReplicatedLog, batches: &[Batch]) -> Result<(), Fault> {
        if !needs_sizes(log) {
            return Ok(());
        }
        // A limit that was removed and set again meanwhile starts with the oldest message.
        match log.machine_mut().measure_backlog() {
            Measuring::Read(runs) if Some(runs[0].first) >= self.reading_from => {
                measure(log, batches)
            }
            Measuring::Read(_) | Measuring::Continue | Measuring::Idle => Ok(()),
        }
    }
}

/// A byte limit of an earlier release must not begin to count its backlog, which it would drop.
fn needs_sizes(log: &ReplicatedLog) -> bool {
    let definition = log.definition();
    definition.behavior.byte_limit_counts_backlog
        || definition.behavior.has_limited_host && definition.limits.max_bytes.is_none()
}

fn measure(log: &mut ReplicatedLog, batches: &[Batch]) -> Result<(), Fault> {
    let size_of = message_size(log.definition());
    for batch in batches {
        let record = batch.record().map_err(|error| Fault(error.to_string()))?;
        let Record::Enqueue(enqueue) = record else {
            return Err(Fault(format!("the record at {} holds no messages", batch.base())));
        };
        // As in a record, an empty message counts as one byte.
        let sizes = enqueue.messages.iter().map(|message| size_of(&message).max(1) as u32);
        log.machine_mut().measure(batch.base(), sizes);
    }
    Ok(())
}
