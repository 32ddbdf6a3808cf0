//! Applies committed records to the queue state machine on every replica. On the leader it also
//! confirms the requests that wait for them.

use std::time::Instant;

use bellwether_journal::ReadResult;
use bellwether_log::Batch;
use bellwether_protocol::ids::Epoch;
use bellwether_queue::Effect;
use bellwether_replication::Event;

use super::background_io::ReadPurpose;
use super::context::ShardContext;
use super::guard::Guard;
use super::leader::Waiter;
use super::queue::{LocalQueue, send_reply};
use super::removal_log::Removal;

/// Maximum bytes of records read and applied at once.
const APPLY_BYTES_MAX: usize = 4 * 1024 * 1024;

impl LocalQueue {
    /// Applies every record below the high watermark that can be read without blocking.
    pub(super) fn apply_committed(&mut self, ctx: &mut ShardContext) {
        while self.applying_from_disk.is_none()
            && self.replica.stop_reason().is_none()
            && self.machine.applied() < self.replica.log().high_watermark
        {
            let from = self.machine.applied();
            match ctx.logs.read(self.id, from, self.read_bytes_max(APPLY_BYTES_MAX)) {
                ReadResult::Ready(batches) if batches.is_empty() => return,
                ReadResult::Ready(batches) => self.apply(ctx, &batches),
                ReadResult::OnDisk(request) => {
                    let ticket = *self.applying_from_disk.insert(ctx.next_ticket());
                    ctx.read_on_disk(self.id, ReadPurpose::Apply { ticket }, request);
                }
                ReadResult::Gone => {
                    let why = format!("committed records from {from} on are missing from the log");
                    self.step(ctx, Event::InvariantViolated { why });
                }
            }
        }
        self.confirm_committed(ctx);
    }

    pub(super) fn apply_read(&mut self, ctx: &mut ShardContext, batches: &[Batch]) {
        self.apply(ctx, batches);
        self.serve_after_replay(ctx);
    }

    fn apply(&mut self, ctx: &mut ShardContext, batches: &[Batch]) {
        let high_watermark = self.replica.log().high_watermark;
        let before = self.machine.applied();
        for batch in batches {
            if batch.end() > high_watermark {
                break;
            }
            if batch.base() < self.machine.applied() {
                continue;
            }
            if let Err(why) = self.apply_one(ctx, batch) {
                return self.step(ctx, Event::InvariantViolated { why });
            }
        }
        self.clock.advance_to(ctx.now, self.machine.time_ms());
        // No progress was made, and retrying would loop forever.
        if self.machine.applied() == before && before < high_watermark {
            ctx.guards.held(Guard::PartCommittedStops);
            let why = format!(
                "the leader reported a high watermark of {high_watermark}, which is inside the batch \
                 that holds offset {before}: a correct leader never does that"
            );
            self.step(ctx, Event::InvariantViolated { why });
        }
    }

    fn apply_one(&mut self, ctx: &mut ShardContext, batch: &Batch) -> Result<(), String> {
        let record = batch.record().map_err(|error| error.to_string())?;
        let transferred = self.machine.dead_lettered();
        let mut effects = Vec::new();
        self.machine
            .apply(batch.base(), &record, &mut effects)
            .map_err(|error| error.to_string())?;
        self.machine.apply_header(&record, batch.window());
        if let Some(why) = Removal::of(&record) {
            self.note_removed(ctx, why, effects.iter().map(removed_messages).sum());
        }
        let transferred = self.machine.dead_lettered() - transferred;
        // Records replayed before serving were counted when they first committed.
        if transferred > 0 && self.leader.as_ref().is_some_and(|leader| leader.serving) {
            ctx.environment.metrics.dead_lettered_messages.add(transferred);
        }
        for effect in effects {
            match effect {
                Effect::Removed { run } => ctx.logs.mark_settled(self.id, run),
                Effect::Purged { messages } => {
                    if let Some(leader) = &mut self.leader {
                        leader.purged.push_back(messages);
                    }
                }
                Effect::DeadLettered { .. } | Effect::Deliver { .. } => {}
            }
        }
        Ok(())
    }

    /// Confirms the requests whose records are committed and applied.
    fn confirm_committed(&mut self, ctx: &mut ShardContext) {
        let committed = self.replica.log().high_watermark.min(self.machine.applied());
        self.trace_committed(ctx, committed);
        let Some(leader) = &mut self.leader else { return };
        if leader.deleting {
            return;
        }
        while leader.waiting.front().is_some_and(|waiting| waiting.end <= committed) {
            let Some(waiting) = leader.waiting.pop_front() else { return };
            match waiting.waiter {
                Waiter::Publish { origin, token } => ctx.outcome(&origin, token, Ok(())),
                Waiter::Settle { consumer: key, number } => {
                    if let Some(consumer) = leader.consumers.get_mut(&key) {
                        consumer.settled = consumer.settled.max(number);
                        if !std::mem::replace(&mut consumer.confirm_pending, true) {
                            leader.settles_to_confirm.push(key);
                        }
                    }
                }
                Waiter::Purge { reply } => {
                    send_reply(reply, Ok(leader.purged.pop_front().unwrap_or_default()));
                }
            }
        }
        for key in leader.settles_to_confirm.drain(..) {
            if let Some(consumer) = leader.consumers.get_mut(&key) {
                consumer.confirm_pending = false;
                consumer.sink.settled(consumer.settled);
            }
        }
    }

    /// Starts serving once the whole committed log is applied. A long log may have to be read from
    /// disk first.
    pub(super) fn serve_when_applied(
        &mut self,
        ctx: &mut ShardContext,
        epoch: Epoch,
        deliver_from: Instant,
    ) {
        if let Some(leader) = &mut self.leader {
            leader.serve_at = Some((epoch, deliver_from, self.replica.log().high_watermark));
        }
        self.serve_after_replay(ctx);
    }

    pub(super) fn serve_after_replay(&mut self, ctx: &mut ShardContext) {
        self.apply_committed(ctx);
        let applied = self.machine.applied();
        let Some(leader) = &mut self.leader else { return };
        if let Some((epoch, deliver_from, _)) =
            leader.serve_at.take_if(|(_, _, end)| applied >= *end)
        {
            self.begin_serving(ctx, epoch, deliver_from);
        } else if leader.serve_at.is_some() {
            ctx.guards.held(Guard::ServesAfterReplay);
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
