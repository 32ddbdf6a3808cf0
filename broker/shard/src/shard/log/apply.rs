//! Applies committed records to the queue state machine, on every replica.

use bellwether_journal::ReadResult;
use bellwether_log::Batch;
use bellwether_queue::Effect;

use super::{Fault, ReplicatedLog};
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::removal_log::Removal;

/// Maximum bytes of records read and applied at once.
const APPLY_BYTES_MAX: usize = 4 * 1024 * 1024;

impl ReplicatedLog {
    /// Applies every record below the high watermark that can be read without blocking.
    pub fn apply_committed(&mut self, ctx: &mut ShardContext) -> Result<(), Fault> {
        while self.applying_from_disk.is_none()
            && self.replica.stop_reason().is_none()
            && self.machine.applied() < self.replica.log().high_watermark
        {
            let from = self.machine.applied();
            match ctx.logs.read(self.id, from, self.read_bytes_max(APPLY_BYTES_MAX)) {
                ReadResult::Ready(batches) if batches.is_empty() => break,
                ReadResult::Ready(batches) => self.apply(ctx, &batches)?,
                ReadResult::OnDisk(request) => {
                    let ticket = *self.applying_from_disk.insert(ctx.next_ticket());
                    ctx.read_on_disk(self.id, ReadPurpose::Apply { ticket }, request);
                }
                ReadResult::Gone => {
                    let why = format!("committed records from {from} on are missing from the log");
                    return Err(Fault(why));
                }
            }
        }
        Ok(())
    }

    /// Applies those of `batches` that are committed.
    pub fn apply(&mut self, ctx: &mut ShardContext, batches: &[Batch]) -> Result<(), Fault> {
        let high_watermark = self.replica.log().high_watermark;
        let before = self.machine.applied();
        for batch in batches {
            if batch.end() > high_watermark {
                break;
            }
            if batch.base() < self.machine.applied() {
                continue;
            }
            self.apply_one(ctx, batch).map_err(Fault)?;
        }
        self.charge_indexes(ctx);
        self.observe_time(ctx);
        // No progress was made, and retrying would loop forever.
        if self.machine.applied() == before && before < high_watermark {
            ctx.guards.held(Guard::MidBatchCommitStopsReplica);
            let why = format!(
                "the leader reported a high watermark of {high_watermark}, which is inside the batch \
                 that holds offset {before}: a correct leader never does that"
            );
            return Err(Fault(why));
        }
        Ok(())
    }

    fn apply_one(&mut self, ctx: &mut ShardContext, batch: &Batch) -> Result<(), String> {
        let record = batch.record().map_err(|error| error.to_string())?;
        let transferred = self.machine.dead_lettered();
        let may_refuse = self.definition.behavior.dead_letters_refused;
        // A deduplicating queue also stores its kept retries as refused.
        let stores_refused = may_refuse || self.definition.behavior.deduplication.is_some();
        let refused = if stores_refused { self.machine.refused_in(&record) } else { 0 };
        let mut effects = Vec::new();
        self.machine
            .apply(batch.base(), &record, &mut effects)
            .map_err(|error| error.to_string())?;
        self.machine.apply_header(&record, batch.window());
        if let Some(why) = Removal::of(&record) {
            let removed: u64 = effects.iter().map(removed_messages).sum();
            self.note_removed(ctx, why, removed - refused);
            if may_refuse {
                self.note_removed(ctx, Removal::LengthLimit, refused);
            }
        }
        let transferred = self.machine.dead_lettered() - transferred;
        // Records replayed before serving were counted when they first committed.
        if transferred > 0 && self.is_serving() && !self.definition.behavior.is_delay_queue {
            ctx.environment.metrics.dead_lettered_messages.add(transferred);
        }
        for effect in effects {
            match effect {
                Effect::Removed { run } => ctx.logs.mark_settled(self.id, run),
                Effect::Purged { messages } => {
                    if let Some(term) = &mut self.term {
                        term.waits.purged(messages);
                    }
                }
                Effect::DeadLettered { .. } | Effect::Deliver { .. } => {}
            }
        }
        Ok(())
    }

    /// Counts and logs removed messages. Only a serving leader does: the records that it replays
    /// before serving were counted when they first committed.
    pub fn note_removed(&self, ctx: &mut ShardContext, why: Removal, messages: u64) {
        // The messages of a delayed exchange leave as expired ones when they are due.
        let is_due = why == Removal::Expired && self.definition.behavior.is_delay_queue;
        if messages > 0 && self.is_serving() && !is_due {
            why.count(&ctx.environment.metrics, messages);
            ctx.removals.record(&self.definition, why, messages);
            if why.drops_dead_letters() {
                self.term().note_dropped_dead_letters(messages);
            }
        }
    }
}

/// The number of messages that an effect removes or dead-letters.
fn removed_messages(effect: &Effect) -> u64 {
    match effect {
        Effect::Removed { run } => run.count(),
        Effect::DeadLettered { messages } => *messages,
        Effect::Purged { .. } | Effect::Deliver { .. } => 0,
    }
}
