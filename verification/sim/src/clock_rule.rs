//! The checker's rule for histories with wrong wall clocks (guarantees G15 and G18): no message
//! expires or leaves a stream early, no producer is evicted, and timestamps are true.
//!
//! The rule measures simulated time. Under one leader it allows no error, and across a leader change
//! the tolerance that the manual states. [`crate::schedule_rule`] does the same for delays.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{Batch, ClockOffset, Record, RemovalReason};
use bellwether_protocol::ids::{Epoch, Offset};
use bellwether_queue::Queue;

use crate::client_protocol::{MessageId, messages_of};
use crate::counts::Feature;
use crate::wall_clocks::BEGAN_MS;

/// The default checks nothing.
#[derive(Default)]
pub struct ClockRule {
    pub used: BTreeSet<Feature>,
    tolerance_us: Option<u64>,
    now_us: u64,
    /// When each message was first sent.
    sent_us: BTreeMap<MessageId, u64>,
    stored: BTreeMap<Offset, (MessageId, Epoch)>,
    offset: ClockOffset,
}

impl ClockRule {
    #[must_use]
    pub fn new(tolerance_us: u64) -> ClockRule {
        ClockRule { tolerance_us: Some(tolerance_us), ..ClockRule::default() }
    }

    pub fn set_time(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    pub fn sent(&mut self, ids: &[MessageId], now_us: u64) {
        for id in ids.iter().filter(|_| self.tolerance_us.is_some()) {
            self.sent_us.entry(*id).or_insert(now_us);
        }
    }

    /// Forgets the committed log, which an unclean election is about to replace.
    pub fn forget_log(&mut self) {
        self.stored.clear();
        self.offset = ClockOffset::default();
    }

    /// Follows a newly committed batch, which `queue` has applied.
    ///
    /// # Errors
    /// How the batch violates the rule.
    pub fn committed(
        &mut self,
        batch: &Batch,
        record: &Record,
        queue: &Queue,
    ) -> Result<(), String> {
        let Some(tolerance_us) = self.tolerance_us else { return Ok(()) };
        if queue.may_have_forgotten(None) {
            return Err(format!("{batch:?} evicted a producer that is only seconds old"));
        }
        match record {
            Record::Enqueue(enqueue) => self.enqueued(batch, enqueue.time_ms, tolerance_us),
            Record::Remove { why: RemovalReason::Expired, ranges } => {
                let mut expired =
                    ranges.iter().flat_map(|run| self.stored.range(run.first..run.end));
                expired.try_for_each(|(offset, (id, _))| {
                    self.check_age(*offset, id.ttl_ms().unwrap_or(0), batch.epoch())
                })
            }
            Record::Clock(offset) => {
                self.used.insert(match offset.is_provisional {
                    true => Feature::StoredWithoutClusterTime,
                    false => Feature::ClockCorrected,
                });
                self.offset = *offset;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Checks a message that the leader of `epoch` has removed for being `age_ms` old.
    ///
    /// # Errors
    /// The message is younger.
    pub fn check_age(&self, offset: Offset, age_ms: u64, epoch: Epoch) -> Result<(), String> {
        let Some(tolerance_us) = self.tolerance_us else { return Ok(()) };
        let (id, stored_in) = self.stored[&offset];
        let age_us = self.now_us - self.sent_us[&id];
        if age_us + if epoch == stored_in { 0 } else { tolerance_us } >= age_ms * 1_000 {
            return Ok(());
        }
        Err(format!(
            "{offset}, of epoch {stored_in}, was removed in epoch {epoch} after {age_us} µs of its {age_ms} ms"
        ))
    }

    fn enqueued(&mut self, batch: &Batch, log_ms: u64, tolerance_us: u64) -> Result<(), String> {
        let shown_us = log_ms.saturating_add_signed(self.offset.offset_ms) * 1_000;
        for (offset, id) in messages_of(batch) {
            self.stored.insert(offset, (id, batch.epoch()));
            let [sent_us, now_us] =
                [self.sent_us[&id], self.now_us].map(|us| BEGAN_MS * 1_000 + us);
            let is_true = (sent_us - tolerance_us..=now_us + tolerance_us).contains(&shown_us);
            if !is_true && !self.offset.is_provisional {
                return Err(format!(
                    "{offset} was stored between {sent_us} and {now_us} µs, but shows {shown_us} µs"
                ));
            }
        }
        Ok(())
    }
}
