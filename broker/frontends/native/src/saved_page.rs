//! Builds a page of a backup from the messages that a shard listed and the batches that it read.
//!
//! A batch stays in one run where it can. A restored stream then takes no more space than the
//! original, so its size limit removes nothing more.

use bellwether_log::{
    Batch, Enqueue, MessageAttributes, MessageState, Record, RemovalReason, StepAddress,
};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::message::MESSAGE_BYTES_MAX;
use bellwether_protocol::names::QueueName;
use bellwether_protocol::saved::{
    Departure, DepartureReason, PAGE_BYTES, PAGE_RUNS_MAX, SavedPage, SavedRun, SavedState,
};
use bellwether_queue::{ClockOffsets, ExportedRun};
use bellwether_shard::shard::batch_slicer::unix_ms;
use bellwether_shard::shard::browse::BrowseResult;

/// The page is empty only if nothing was listed.
pub(super) fn build_page(
    read: &BrowseResult,
    name_of: impl Fn(QueueId) -> Option<QueueName>,
) -> Result<SavedPage, String> {
    let (mut runs, mut bytes, clock) = (Vec::new(), 0, &read.clock_offsets);
    let mut listed = read.exported.iter().cloned().peekable();
    'page: for batch in &read.batches {
        if listed.peek().is_none_or(|next| batch.end() <= next.run.first) {
            continue;
        }
        let mut source = Source::of(batch, clock)?;
        while let Some(next) = listed.peek_mut().filter(|next| next.run.first < batch.end()) {
            if next.run.first < batch.base() {
                break 'page;
            }
            let mut run = source.take(next);
            if read.stream_offsets.is_none() {
                run.state = source.state_of(next, clock, &name_of);
            }
            bytes += run.size();
            if runs.len() == PAGE_RUNS_MAX || bytes > PAGE_BYTES && !runs.is_empty() {
                break 'page;
            }
            (next.position, next.run.first) = (next.position.plus(run.count()), source.at);
            listed.next_if(|next| next.run.count() == 0);
            runs.push(run);
        }
    }
    if runs.is_empty() && !read.exported.is_empty() {
        return Err("messages are missing from their expected position in the log".to_owned());
    }
    Ok(SavedPage(runs).front(MESSAGE_BYTES_MAX))
}

/// A batch that is being cut into runs from front to back.
struct Source {
    /// Its messages are those from `at` on.
    enqueue: Enqueue,
    at: Offset,
    time_ms: u64,
    is_refused: bool,
    /// The longest ranges with the same expiry and due time. They cover the batch.
    times: Vec<(OffsetRange, MessageAttributes)>,
    /// In a step record, the address of each range of `times`.
    addresses: Vec<StepAddress>,
}

impl Source {
    fn of(batch: &Batch, clock: &ClockOffsets) -> Result<Source, String> {
        let Record::Enqueue(enqueue) = batch.record().map_err(|error| error.to_string())? else {
            return Err(format!("the record at {} is not a message", batch.base()));
        };
        let mut times: Vec<(OffsetRange, MessageAttributes)> = Vec::new();
        for (range, mark) in enqueue.attribute_runs(batch.base()) {
            match times.last_mut() {
                Some((last, same))
                    if (same.expires_ms, same.due_ms) == (mark.expires_ms, mark.due_ms) =>
                {
                    last.end = range.end
                }
                _ => times.push((range, *mark)),
            }
        }
        let mut addresses = Vec::new();
        for run in enqueue.steps.iter().flat_map(|steps| &steps.runs) {
            let first = times.last().map_or(batch.base(), |(last, _)| last.end);
            let range = OffsetRange::new(first, first.plus(run.count.into()));
            times.push((range, MessageAttributes::default()));
            addresses.push(run.address.clone());
        }
        if times.is_empty() {
            times.push((OffsetRange::new(batch.base(), batch.end()), MessageAttributes::default()));
        }
        let (time_ms, is_refused) = (unix_ms(clock, &enqueue), enqueue.is_refused());
        Ok(Source { enqueue, at: batch.base(), time_ms, is_refused, times, addresses })
    }

    fn times_at(&self, offset: Offset) -> (OffsetRange, MessageAttributes) {
        self.times[self.times.partition_point(|(range, _)| range.end <= offset)]
    }

    fn step_address_at(&self, offset: Offset) -> Option<&StepAddress> {
        self.addresses.get(self.times.partition_point(|(range, _)| range.end <= offset))
    }

    /// The first messages of `listed` that share their times and their address, without their state.
    fn take(&mut self, listed: &ExportedRun) -> SavedRun {
        let first = listed.run.first;
        let end = listed.run.end.min(self.times_at(first).0.end);
        // The casts cannot overflow: both ranges lie within the batch.
        drop(self.enqueue.messages.split_to((first.0 - self.at.0) as u32));
        self.at = end;
        let (exchange, routing_key) = match self.step_address_at(first) {
            Some(address) => (address.exchange.clone(), address.routing_key.clone()),
            None => (self.enqueue.exchange.clone(), self.enqueue.routing_key.clone()),
        };
        SavedRun {
            first: listed.position,
            time_ms: self.time_ms,
            exchange,
            routing_key,
            // A slice would keep the whole read buffer alive while the response waits.
            messages: self.enqueue.messages.split_to((end.0 - first.0) as u32).detached(),
            state: SavedState::default(),
        }
    }

    fn state_of(
        &self,
        listed: &ExportedRun,
        clock: &ClockOffsets,
        name_of: impl Fn(QueueId) -> Option<QueueName>,
    ) -> SavedState {
        let (mark, producer) = (self.times_at(listed.run.first).1, self.enqueue.producer.as_ref());
        let deadline = |log_ms: u64| log_ms.saturating_add_signed(clock.current().offset_ms);
        let mut saved = SavedState {
            is_sized: mark.bytes > 0,
            was_dead_lettered: producer.is_some_and(|it| it.name.is_of_dead_letters()),
            ..SavedState::default()
        };
        match &listed.state {
            // A full queue has stored these only to dead-letter them.
            MessageState::Unsettled { .. } | MessageState::Redelivered if self.is_refused => {
                let reason = DepartureReason::Dropped;
                saved.departure =
                    Some(Departure { reason, targets: Vec::new(), time_ms: 0, is_stored: false });
            }
            MessageState::Unsettled { returns, retry_ms } => {
                (saved.returns, saved.retry_ms) = (*returns, retry_ms.map(deadline));
            }
            MessageState::Redelivered => saved.mark_redelivered(),
            MessageState::Leaving { why, targets, time_ms, is_stored } => {
                // A step's message has its targets before its transfer begins.
                let logged = self.step_address_at(listed.run.first).filter(|_| targets.is_empty());
                let targets = logged.map_or(targets, |address| &address.targets);
                let mut targets: Vec<_> = targets.iter().copied().filter_map(name_of).collect();
                targets.sort_unstable();
                saved.departure = Some(Departure {
                    reason: if self.is_refused { DepartureReason::Dropped } else { reason(*why) },
                    targets,
                    time_ms: clock.timestamp_ms(*time_ms),
                    is_stored: *is_stored,
                });
            }
        }
        if saved.departure.is_none() {
            saved.expires_ms = mark.expires_ms.map(deadline);
            saved.due_ms = mark.due_ms.filter(|_| listed.is_scheduled).map(deadline);
        }
        saved
    }
}

fn reason(why: RemovalReason) -> DepartureReason {
    match why {
        RemovalReason::Expired => DepartureReason::Expired,
        RemovalReason::Undeliverable => DepartureReason::Undeliverable,
        RemovalReason::Dropped => DepartureReason::Dropped,
        RemovalReason::Rejected => DepartureReason::Rejected,
        RemovalReason::Moved => DepartureReason::Moved,
        RemovalReason::Step => DepartureReason::Step,
    }
}
