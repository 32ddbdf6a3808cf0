//! The checker's rule for scheduled messages: none is released or delivered early (guarantee G15).
//!
//! Delays come from the message ids, and times from the simulator. The only error allowed is the
//! drift that the simulator gave the brokers' clocks. The leader that accepted a message must wait
//! for the whole delay on its own clock. After a failover, the queue's clock may be as far ahead as
//! the fastest clock of any broker that has led. Histories with wrong wall clocks have no drift, and
//! allow the manual's tolerance after a failover.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{Batch, Record, RemovalReason};
use bellwether_protocol::ids::{BrokerId, Epoch, Offset, OffsetRange};

use crate::client_protocol::{MessageId, messages_of};
use crate::counts::Feature;
use crate::schedule::drifted_us;

/// What the checker knows about scheduled messages.
#[derive(Default)]
pub struct ScheduleRule {
    /// Each broker's clock drift, in parts per million.
    drifts: BTreeMap<BrokerId, i64>,
    /// Set in histories with wrong wall clocks.
    pub failover_tolerance_us: Option<u64>,
    leaders: BTreeMap<Epoch, BrokerId>,
    now_us: u64,
    /// When each scheduled message was first sent to each broker.
    sent_us: BTreeMap<(MessageId, BrokerId), u64>,
    /// The scheduled messages that were the last of some publish.
    last_of_publish: BTreeSet<MessageId>,
    /// The offsets that an operator has asked to release or to cancel.
    release_requests: BTreeSet<Offset>,
    cancel_requests: BTreeSet<Offset>,
    /// The messages whose cancellation is committed.
    cancelled: BTreeSet<Offset>,
    /// Committed messages that are neither released nor removed.
    waiting: BTreeMap<Offset, Waiting>,
    /// The messages that were requeued with a retry delay, which an operator's release also ends.
    retried: BTreeSet<Offset>,
    /// The offset of each released message's `Release` record.
    released: BTreeMap<Offset, Offset>,
    /// The epoch of the last enqueue, if it held only the front of a publish.
    split_in: Option<Epoch>,
    /// The features that committed records show.
    pub used: BTreeSet<Feature>,
}

struct Waiting {
    /// The epoch in which the message was accepted.
    epoch: Epoch,
    /// The earliest release on the clock of that epoch's leader, in microseconds.
    due_us: u64,
    /// The same on the queue's clock, which may have been ahead of the leader's.
    queue_due_us: u64,
}

impl ScheduleRule {
    pub fn set_drift(&mut self, broker: BrokerId, ppm: i64) {
        self.drifts.insert(broker, ppm);
    }

    pub fn set_time(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    pub fn leads(&mut self, broker: BrokerId, epoch: Epoch) {
        self.leaders.insert(epoch, broker);
    }

    /// Records that a producer sends a publish to `broker` at `now_us`.
    pub fn sent(&mut self, broker: BrokerId, ids: &[MessageId], now_us: u64) {
        for id in ids.iter().filter(|id| id.delay_ms().is_some()) {
            self.sent_us.entry((*id, broker)).or_insert(now_us);
        }
        self.last_of_publish.extend(ids.last().filter(|id| id.delay_ms().is_some()));
    }

    /// Records that an operator asks to release or cancel the scheduled messages in `range`.
    pub fn requested(&mut self, range: OffsetRange, cancel: bool) {
        let requests = if cancel { &mut self.cancel_requests } else { &mut self.release_requests };
        requests.extend((range.first.0..range.end.0).map(Offset));
    }

    /// The messages that are still scheduled, in offset order.
    pub fn waiting(&self) -> impl Iterator<Item = Offset> + '_ {
        self.waiting.keys().copied()
    }

    /// The offset of the record that made a message deliverable.
    #[must_use]
    pub fn ready_at(&self, offset: Offset) -> Offset {
        self.released.get(&offset).copied().unwrap_or(offset)
    }

    #[must_use]
    pub fn was_cancelled(&self, offset: Offset) -> bool {
        self.cancelled.contains(&offset)
    }

    /// Forgets the committed log, which an unclean election is about to replace.
    pub fn forget_log(&mut self) {
        self.waiting.clear();
        self.retried.clear();
        self.released.clear();
        self.cancelled.clear();
        self.split_in = None;
    }

    /// Follows a newly committed batch.
    ///
    /// # Errors
    /// How the batch violates the rule.
    pub fn committed(&mut self, batch: &Batch, record: &Record) -> Result<(), String> {
        if let Record::Enqueue(enqueue) = record {
            return self.enqueued(batch, enqueue.time_ms);
        }
        if let Record::DelayedRequeue { runs } = record {
            let offsets = runs.iter().flat_map(|it| it.run.first.0..it.run.end.0);
            self.retried.extend(offsets.map(Offset));
        }
        let Record::Release { ranges } = record else { return Ok(()) };
        let mut offsets = ranges.iter().flat_map(|run| (run.first.0..run.end.0).map(Offset));
        offsets.try_for_each(|offset| self.release(offset, batch))
    }

    /// Follows the removal of a message by a committed record.
    ///
    /// # Errors
    /// The message was scheduled, and only a purge or a cancellation may remove such a message.
    pub fn removed(&mut self, offset: Offset, record: &Record) -> Result<(), String> {
        if self.waiting.remove(&offset).is_none() {
            return Ok(());
        }
        let how = match record {
            Record::Purge { .. } => return Ok(()),
            Record::Settle { .. } if self.cancel_requests.contains(&offset) => {
                self.used.insert(Feature::Cancelled);
                self.cancelled.insert(offset);
                return Ok(());
            }
            Record::Remove { why: RemovalReason::Expired, .. } => "expired",
            Record::Remove { why: RemovalReason::Dropped, .. } => "dropped",
            _ => "removed",
        };
        Err(format!("{offset} was {how} while it was scheduled"))
    }

    /// Checks that a consumer may have the message.
    ///
    /// # Errors
    /// No release of the message is committed.
    pub fn check_delivery(&self, offset: Offset, id: MessageId) -> Result<(), String> {
        match id.delay_ms().filter(|_| !self.released.contains_key(&offset)) {
            Some(ms) => Err(format!("{offset} has a delay of {ms} ms and is not released")),
            None => Ok(()),
        }
    }

    fn enqueued(&mut self, batch: &Batch, time_ms: u64) -> Result<(), String> {
        if self.sent_us.is_empty() {
            return Ok(());
        }
        let (epoch, messages) = (batch.epoch(), messages_of(batch));
        for (offset, id) in &messages {
            let Some(delay_us) = id.delay_ms().map(|ms| ms * 1_000) else { continue };
            let leader = self.leaders.get(&epoch).copied();
            let sent = leader.and_then(|leader| Some((leader, *self.sent_us.get(&(*id, leader))?)));
            let (leader, sent_us) =
                sent.ok_or_else(|| format!("nobody sent {offset} to the leader of epoch {epoch}"))?;
            let due_us = drifted_us(sent_us, self.drifts[&leader]) + delay_us;
            let queue_due_us = match self.failover_tolerance_us {
                Some(tolerance_us) => due_us.saturating_sub(tolerance_us),
                None => due_us.max(time_ms * 1_000 + delay_us),
            };
            self.waiting.insert(*offset, Waiting { epoch, due_us, queue_due_us });
            self.used.insert(Feature::Scheduled);
        }
        if self.split_in.take().is_some_and(|before| before != epoch) {
            self.used.insert(Feature::SplitInterrupted);
        }
        let is_front = |id: &MessageId| {
            id.is_large() && id.delay_ms().is_some() && !self.last_of_publish.contains(id)
        };
        if messages.last().is_some_and(|(_, id)| is_front(id)) {
            self.split_in = Some(epoch);
            self.used.insert(Feature::Split);
        }
        Ok(())
    }

    fn release(&mut self, offset: Offset, batch: &Batch) -> Result<(), String> {
        let Some(Waiting { epoch, due_us, queue_due_us }) = self.waiting.remove(&offset) else {
            if self.release_requests.contains(&offset) && self.retried.remove(&offset) {
                return Ok(());
            }
            return Err(format!("{offset} was released although it was not scheduled"));
        };
        self.released.insert(offset, batch.base());
        let clock_us = |broker: &BrokerId| drifted_us(self.now_us, self.drifts[broker]);
        let fastest_us = self.leaders.values().map(clock_us).max().unwrap_or_default();
        let mut early_us = queue_due_us.saturating_sub(fastest_us);
        if epoch == batch.epoch() {
            early_us = early_us.max(due_us.saturating_sub(clock_us(&self.leaders[&epoch])));
        }
        if early_us == 0 {
            return Ok(());
        }
        if !self.release_requests.contains(&offset) {
            return Err(format!(
                "{offset}, of epoch {epoch}, was released {early_us} µs early in epoch {}: it is \
                 due at {due_us} µs by its leader's clock and at {queue_due_us} µs by the queue's; \
                 the fastest leader's clock shows {fastest_us} µs; drifts in ppm: {:?}",
                batch.epoch(),
                self.drifts
            ));
        }
        self.used.insert(Feature::ReleasedEarly);
        Ok(())
    }
}
