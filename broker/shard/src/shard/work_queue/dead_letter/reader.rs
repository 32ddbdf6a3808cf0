//! Reads the batches that hold a transfer's messages, from memory or from disk, and submits them.

use std::collections::BTreeSet;
use std::time::Duration;

use bellwether_journal::ReadResult;
use bellwether_log::{Batch, Transfer};
use bellwether_protocol::ids::OffsetRange;
use bellwether_queue::merged;

use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::dead_letter_port::{SourceQueue, TransferRequest};
use crate::shard::log::{Fault, ReplicatedLog};
use bellwether_telemetry::memory::{MemoryCharge, Pool};

/// Maximum bytes of dead letters per transfer. At least one batch is transferred.
const TRANSFER_BYTES_MAX: usize = 256 * 1024;
/// Maximum bytes per transfer from a delay queue, where each batch may hold only one message that
/// is due.
const DELAYED_TRANSFER_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum bytes per transfer while there are messages of steps, which are a pipeline's whole traffic.
const STEP_TRANSFER_BYTES_MAX: usize = 2 * 1024 * 1024;
/// How long a silent target is waited for before its messages are sent again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Collects batches, with one disk read at a time.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// The ticket of the pending disk read.
    ticket: Option<u64>,
    /// The batches read so far, in offset order.
    batches: Vec<Batch>,
}

impl Reader {
    /// Clears the ticket of the pending disk read, and returns whether it was this one.
    pub fn redeem_ticket(&mut self, ticket: u64) -> bool {
        self.ticket.take_if(|awaited| *awaited == ticket).is_some()
    }

    pub fn is_reading(&self) -> bool {
        self.ticket.is_some()
    }

    /// Reads about `bytes_max` from the front of `ranges`. `None` if that has started a disk read.
    pub fn read(
        &mut self,
        log: &ReplicatedLog,
        ctx: &mut ShardContext,
        ranges: &[OffsetRange],
        bytes_max: usize,
    ) -> Result<Option<Vec<Batch>>, Fault> {
        match ctx.logs.read_live(log.id(), ranges, bytes_max) {
            ReadResult::Ready(batches) => Ok(Some(batches)),
            ReadResult::OnDisk(request) => {
                let ticket = *self.ticket.insert(ctx.next_ticket());
                ctx.read_on_disk(log.id(), ReadPurpose::Transfer { ticket }, request);
                Ok(None)
            }
            ReadResult::Gone => Err(Fault(format!(
                "dead letters from {} on are missing from the log",
                ranges[0].first
            ))),
        }
    }

    /// Keeps the result of a disk read for [`Reader::request`].
    pub fn add(&mut self, batches: &[Batch]) {
        self.batches.extend_from_slice(batches);
        self.batches.sort_unstable_by_key(Batch::base);
        self.batches.dedup_by_key(|batch| batch.base());
    }

    /// The request that sends `parts`, once all their batches are read. Its success removes all
    /// their messages, including any that were not sent.
    pub fn request(
        &mut self,
        log: &ReplicatedLog,
        ctx: &mut ShardContext,
        parts: &[Transfer],
    ) -> Result<Option<TransferRequest>, Fault> {
        let ranges = ranges_of(parts);
        let missing = missing_ranges(&ranges, &self.batches);
        if !missing.is_empty() {
            // No limit: the parts were chosen to fit into one.
            let Some(batches) = self.read(log, ctx, &missing, usize::MAX)? else { return Ok(None) };
            self.add(&batches);
        }
        if !missing_ranges(&ranges, &self.batches).is_empty() {
            ctx.has_more_work = true;
            ctx.touch(log.id());
            return Ok(None);
        }
        let mut batches = std::mem::take(&mut self.batches);
        log.machine().annotations_in(ranges).apply_to_batches(&mut batches);
        let bytes = batches.iter().map(|batch| batch.bytes().len() as u64).sum();
        let in_unix_time = |part: &Transfer| Transfer {
            time_ms: log.clock_offsets().timestamp_ms(part.time_ms),
            ..part.clone()
        };
        // The targets are in the log, so the queue need not have a dead-letter exchange any more.
        let exchange = log.definition().dead_letters.exchange.clone().unwrap_or_default();
        Ok(Some(TransferRequest {
            source: SourceQueue::of(log.definition(), exchange),
            epoch: log.term().epoch(),
            backlog: None,
            parts: parts.iter().map(in_unix_time).collect(),
            behind: BTreeSet::new(),
            timeout: ANSWER_TIMEOUT,
            batches,
            marker: log.marker(ctx),
            memory: MemoryCharge::new(&ctx.environment.metrics, Pool::DeadLetters, bytes),
        }))
    }
}

/// The bytes of batches that one request should hold at most.
pub(super) fn bytes_max(log: &ReplicatedLog) -> usize {
    match log.definition().behavior.is_delay_queue {
        true => DELAYED_TRANSFER_BYTES_MAX,
        false if log.machine().step_messages() > 0 => STEP_TRANSFER_BYTES_MAX,
        false => TRANSFER_BYTES_MAX,
    }
}

/// The offsets of the parts' messages, in order.
pub(super) fn ranges_of(parts: &[Transfer]) -> Vec<OffsetRange> {
    merged(parts.iter().flat_map(|part| &part.runs).map(|letter| letter.run).collect())
}

/// The parts of `ranges` that `batches` do not cover. Both must be in offset order.
fn missing_ranges(ranges: &[OffsetRange], batches: &[Batch]) -> Vec<OffsetRange> {
    let (mut missing, mut batches) = (Vec::new(), batches.iter().peekable());
    for range in ranges {
        let mut next = range.first;
        while next < range.end {
            match batches.peek() {
                Some(batch) if batch.end() <= next => drop(batches.next()),
                Some(batch) if batch.base() <= next => next = batch.end(),
                later => {
                    let end = later.map_or(range.end, |batch| batch.base().min(range.end));
                    missing.push(OffsetRange::new(next, end));
                    next = end;
                }
            }
        }
    }
    missing
}
