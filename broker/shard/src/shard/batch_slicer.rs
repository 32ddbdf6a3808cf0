//! Slices delivery runs out of log batches.

use bellwether_log::{Batch, Enqueue, Record};
use bellwether_protocol::client::DeliveredRun;
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_queue::ClockOffsets;

/// A slice smaller than `1 / COPY_OUT_DIVISOR` of its batch is copied instead of shared.
const COPY_OUT_DIVISOR: usize = 8;

/// Slices runs out of one batch from front to back, decoding it only once. In a batch of mixed
/// priorities, every message may be its own run.
pub(crate) struct BatchSlicer<'a> {
    batch: &'a Batch,
    clock: &'a ClockOffsets,
    /// The messages from `at` on, decoded on first use.
    rest: Option<Enqueue>,
    at: Offset,
}

impl<'a> BatchSlicer<'a> {
    pub fn new(batch: &'a Batch, clock: &'a ClockOffsets) -> BatchSlicer<'a> {
        BatchSlicer { batch, clock, rest: None, at: batch.base() }
    }

    /// Returns the batch's messages in `range` with the given redelivery marks. Messages before the
    /// end of the previous slice are skipped. Pass the result through [`split_by_key`].
    pub fn slice(
        &mut self,
        range: OffsetRange,
        redelivered: bool,
        returns: u32,
    ) -> Result<Option<DeliveredRun>, String> {
        let first = self.at.max(range.first);
        let end = self.batch.end().min(range.end);
        if first >= end {
            return Ok(None);
        }
        let mut rest = match self.rest.take() {
            Some(rest) => rest,
            None => self.read(first)?,
        };
        if first > self.at {
            let _passed = rest.messages.split_to(self.count(self.at, first)?);
        }
        self.at = end;
        let part = if end == self.batch.end() {
            rest
        } else {
            let messages = rest.messages.split_to(self.count(first, end)?);
            let (exchange, routing_key) = (rest.exchange.clone(), rest.routing_key.clone());
            let part = Enqueue {
                messages,
                exchange,
                routing_key,
                producer: None,
                attributes: Vec::new(),
                time_ms: rest.time_ms,
                screening: None,
                steps: None,
            };
            self.rest = Some(rest);
            part
        };
        let Enqueue { time_ms, exchange, routing_key, messages, .. } = part;
        // A slow client would otherwise pin the whole batch in memory while being charged for only
        // a part.
        let is_small = messages.len() < self.batch.bytes().len() / COPY_OUT_DIVISOR;
        let messages = if is_small { messages.detached() } else { messages };
        Ok(Some(DeliveredRun {
            first,
            redelivered,
            returns,
            time_ms,
            exchange,
            routing_key,
            messages,
        }))
    }

    fn read(&self, first: Offset) -> Result<Enqueue, String> {
        match self.batch.record().map_err(|error| error.to_string())? {
            Record::Enqueue(enqueue) => {
                Ok(Enqueue { time_ms: unix_ms(self.clock, &enqueue), ..enqueue })
            }
            _ => Err(format!("the record at {first} was dispatched but is not a message")),
        }
    }

    fn count(&self, first: Offset, end: Offset) -> Result<u32, String> {
        let too_long = |_| format!("a batch at {} is too long", self.batch.base());
        u32::try_from(end.0 - first.0).map_err(too_long)
    }
}

/// The average size of the first batch's messages. A delivery can be cut down to about that.
pub fn message_bytes(batches: &[Batch]) -> u64 {
    batches.first().map_or(0, |it| it.bytes().len() as u64 / (it.end().0 - it.base().0).max(1))
}

/// The timestamp of an enqueue. Clients and backups add a scheduled message's delay to it to get
/// the due time, so that one moves with every correction of the clock.
pub fn unix_ms(clock: &ClockOffsets, enqueue: &Enqueue) -> u64 {
    let current = clock.current();
    match enqueue.time_ms >= current.from_ms || enqueue.has_due_times() {
        true => enqueue.time_ms.saturating_add_signed(current.offset_ms),
        false => clock.timestamp_ms(enqueue.time_ms),
    }
}

/// Splits a slice of a keyed record into one run per routing key, as consumers expect.
pub fn split_by_key(mut whole: DeliveredRun) -> impl Iterator<Item = DeliveredRun> {
    std::iter::from_fn(move || {
        let (routing_key, messages) = whole.messages.split_by_key(&whole.routing_key)?;
        let run = DeliveredRun { exchange: whole.exchange.clone(), routing_key, messages, ..whole };
        whole.first = run.first.plus(u64::from(run.messages.count()));
        Some(run)
    })
}

/// Returns the messages of `batch` in `range` with the given redelivery marks.
pub fn slice_batch(
    batch: &Batch,
    clock: &ClockOffsets,
    range: OffsetRange,
    redelivered: bool,
    returns: u32,
) -> Result<Vec<DeliveredRun>, String> {
    let slice = BatchSlicer::new(batch, clock).slice(range, redelivered, returns)?;
    Ok(slice.into_iter().flat_map(split_by_key).collect())
}
