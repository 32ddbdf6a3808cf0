//! Finds the first message that was stored at or after a time. Record times never decrease, so a
//! search over the log serves, and a stream needs no index of times.

use bellwether_journal::ReadResult;
use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::{Offset, OffsetRange};

use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::log::{Fault, ReplicatedLog};

/// A search that may have to wait for disk reads.
pub(super) struct Seek {
    time_ms: u64,
    /// Messages below this log offset are earlier than `time_ms`.
    low: Offset,
    /// Messages from this log offset on are not.
    high: Offset,
    /// The next probe is at most this far from `low`. It doubles.
    stride: u64,
    /// The time of the latest probed message that is too early.
    early_ms: Option<u64>,
    /// Whether the last probe has halved the range. Only then does the next one interpolate, so
    /// that uneven times take at most twice the reads of a binary search.
    has_halved: bool,
    /// The time of the earliest probed message that is not too early.
    found_ms: Option<u64>,
    /// The ticket of the pending disk read.
    reading: Option<u64>,
}

impl Seek {
    pub fn new(log: &ReplicatedLog, time_ms: u64) -> Seek {
        let high = log.machine().applied();
        let low = log.machine().oldest().unwrap_or(high);
        Seek {
            time_ms,
            low,
            high,
            stride: u64::MAX,
            early_ms: None,
            has_halved: false,
            found_ms: None,
            reading: None,
        }
    }

    /// A search that takes fewer reads if the message is among the oldest.
    pub fn near_start(log: &ReplicatedLog, time_ms: u64) -> Seek {
        Seek { stride: 0, ..Seek::new(log, time_ms) }
    }

    /// Searches on. Returns a log offset below which exactly the earlier messages lie, or `None`
    /// while a read with this `purpose` is pending.
    pub fn advance(
        &mut self,
        log: &ReplicatedLog,
        ctx: &mut ShardContext,
        purpose: impl Fn(u64) -> ReadPurpose,
    ) -> Result<Option<Offset>, Fault> {
        while self.reading.is_none() && self.low < self.high {
            let middle =
                self.low.plus(self.stride.min(self.next_distance(log.machine().time_ms())));
            let probe = log.machine().retained_in(OffsetRange::new(middle, self.high), 1);
            if probe.is_empty() {
                (self.high, self.has_halved) = (middle, false);
                continue;
            }
            match ctx.logs.read_live(log.id(), &probe, 1) {
                ReadResult::Ready(batches) => self.on_read(&batches)?,
                ReadResult::OnDisk(request) => {
                    let ticket = *self.reading.insert(ctx.next_ticket());
                    ctx.read_on_disk(log.id(), purpose(ticket), request);
                }
                ReadResult::Gone => {
                    return Err(Fault(format!(
                        "retained messages {probe:?} are missing from the log"
                    )));
                }
            }
        }
        Ok(self.reading.is_none().then_some(self.low))
    }

    /// How far from `low` to probe. `end_ms` is the time of the log's last record.
    fn next_distance(&self, end_ms: u64) -> u64 {
        let length = self.high.0 - self.low.0;
        let Some(early_ms) = self.early_ms.filter(|_| self.has_halved) else { return length / 2 };
        let span_ms = self.found_ms.unwrap_or(end_ms).max(self.time_ms) - early_ms;
        let share = u128::from(length) * u128::from(self.time_ms - early_ms) / u128::from(span_ms);
        (share as u64).min(length - 1)
    }

    /// After the search, when the message that it found was stored.
    pub fn found_ms(&self) -> Option<u64> {
        self.found_ms
    }

    /// Ends the disk read with this ticket. Returns whether the search was waiting for it.
    pub fn redeem_ticket(&mut self, ticket: u64) -> bool {
        self.reading.take_if(|awaited| *awaited == ticket).is_some()
    }

    /// Narrows the search by the batch that was probed.
    pub fn on_read(&mut self, batches: &[Batch]) -> Result<(), Fault> {
        let record = batches.first().map(|batch| (batch, batch.record()));
        let Some((batch, Ok(Record::Enqueue(enqueue)))) = record else {
            return Err(Fault(format!("a retained message after {} cannot be read", self.low)));
        };
        let length = self.high.0 - self.low.0;
        if enqueue.time_ms < self.time_ms {
            (self.low, self.early_ms) = (batch.end(), Some(enqueue.time_ms));
            self.stride = self.stride.saturating_add(batch.count().into()).saturating_mul(2);
        } else {
            (self.high, self.found_ms) = (batch.base(), Some(enqueue.time_ms));
        }
        self.has_halved = self.high.0.saturating_sub(self.low.0) <= length / 2;
        Ok(())
    }
}
