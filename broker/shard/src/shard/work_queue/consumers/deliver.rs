//! Delivery to consumers: the queue state machine assigns committed messages, and this module reads
//! them from memory or disk and sends them under the lease.

use bellwether_journal::ReadResult;
use bellwether_log::Batch;
use bellwether_protocol::client::DeliveredRun;
use bellwether_protocol::ids::OffsetRange;
use bellwether_queue::Effect;

use super::consumer::{DELIVER_BYTES_LOW_MEMORY, Delivery};
use super::{Consumers, ack_timeout};
use crate::shard::background_io::ReadPurpose;
use crate::shard::batch_slicer::message_bytes;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::ConsumerKey;
use crate::shard::log::{Fault, ReplicatedLog};
use bellwether_telemetry::memory::Pool;

/// Maximum bytes read at once for one consumer.
const DELIVER_BYTES_MAX: usize = 1024 * 1024;

impl Consumers {
    /// Delivers as much as possible under the current lease.
    pub fn deliver(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
    ) -> Result<(), Fault> {
        self.follow_pause(log);
        if !log.is_open() || !log.machine().wants_dispatch() {
            return Ok(());
        }
        let waits = !log.may_dispatch(ctx.now);
        if waits || !log.term().lease().is_valid(ctx.now) {
            ctx.guards.held(match waits {
                true => Guard::DeliveryWaitsForClaims,
                false => Guard::DeliveryRequiresLease,
            });
            return Ok(());
        }
        let mut effects = Vec::new();
        let now_ms = log.led_for_ms(ctx.now);
        while log.machine().wants_dispatch() {
            log.machine_mut().dispatch(&mut effects);
            if effects.is_empty() {
                break;
            }
            // Queue all runs before sending any, so that each batch is read once.
            for effect in &effects {
                let Effect::Deliver { consumer, run, redelivered, returns } = *effect else {
                    continue;
                };
                let key = ConsumerKey(consumer);
                let Some(consumer) = self.attached.get_mut(&key) else { continue };
                consumer.pending.push_back(Delivery { range: run, redelivered, returns });
                consumer.hold_times.note(log.machine(), run, now_ms);
                if consumer.pulls.is_some() {
                    self.pulling.insert(key);
                }
            }
            for effect in effects.drain(..) {
                if let Effect::Deliver { consumer, .. } = effect {
                    self.send_pending(log, ctx, ConsumerKey(consumer))?;
                }
            }
        }
        Ok(())
    }

    /// Delivers ahead of a removal that must spare what the consumers have capacity for. Returns
    /// `false` if the removal must wait, because such a delivery is not possible yet. During a
    /// takeover, the messages of the previous leader's consumers look ready and are the oldest.
    pub fn deliver_before_removal(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
    ) -> Result<bool, Fault> {
        self.deliver(log, ctx)?;
        let is_done = !log.machine().wants_dispatch() && !log.machine().is_dispatch_deferred();
        Ok(log.may_dispatch(ctx.now) && is_done)
    }

    pub fn on_outbox_drained(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
    ) -> Result<(), Fault> {
        if let Some(consumer) = self.attached.get_mut(&key) {
            consumer.outbox_full = false;
        }
        self.send_pending(log, ctx, key)
    }

    /// Reads the consumer's pending runs and passes them to its connection.
    pub fn send_pending(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
    ) -> Result<(), Fault> {
        while let Some(batches) = self.read_pending(log, ctx, key)? {
            self.send_from_batches(log, ctx, key, &batches)?;
        }
        self.update_flow_control(log, key);
        Ok(())
    }

    /// Ends a consumer's disk read. Returns whether the consumer was waiting for this ticket.
    pub fn redeem_ticket(&mut self, key: ConsumerKey, ticket: u64) -> bool {
        self.attached.get_mut(&key).is_some_and(|consumer| consumer.finish_read(ticket))
    }

    pub fn suspend_read(&mut self, key: ConsumerKey, ticket: u64) {
        if let Some(consumer) = self.attached.get_mut(&key) {
            consumer.suspend_read(ticket);
        }
    }

    /// The batches of the consumer's next pending runs, if it can take them and they are in memory.
    /// Otherwise starts a disk read if that would help.
    fn read_pending(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
    ) -> Result<Option<Vec<Batch>>, Fault> {
        let Some(consumer) = self.attached.get_mut(&key) else { return Ok(None) };
        // A run may exceed the outbox's capacity. The rest waits here as offsets, which take no
        // memory.
        if consumer.pending.is_empty() || consumer.reading.is_some() || consumer.is_blocked() {
            return Ok(None);
        }
        // Pending messages may have expired while they waited.
        if log.machine().has_expired_in_flight() {
            consumer.drop_expired(|run| log.machine_mut().revoke_expired(key.0, run));
        }
        let Some(Delivery { range, .. }) = consumer.pending.front() else { return Ok(None) };
        let (first, many) = ([*range], consumer.ranges_to_read());
        let ranges = if many.is_empty() { &first[..] } else { &many };
        let limit = match is_outbox_memory_full(ctx) || consumer.sink.is_short_of_memory() {
            true => DELIVER_BYTES_LOW_MEMORY,
            false => DELIVER_BYTES_MAX,
        };
        let limit = log.read_bytes_max(limit).min(consumer.window_bytes());
        if !consumer.sink.has_capacity() {
            consumer.outbox_full = true;
            return Ok(None);
        }
        match ctx.logs.read_live(log.id(), ranges, limit) {
            ReadResult::Ready(batches) => {
                consumer.outbox_full = !consumer.sink.permit_cached(message_bytes(&batches));
                Ok((!consumer.outbox_full).then_some(batches))
            }
            ReadResult::OnDisk(request) => {
                let Some(permit) = consumer.sink.reserve_read(request.bytes()) else {
                    consumer.outbox_full = true;
                    return Ok(None);
                };
                let ticket = ctx.next_ticket();
                consumer.reading = Some((ticket, Some(permit)));
                ctx.read_on_disk(log.id(), ReadPurpose::Deliver { consumer: key, ticket }, request);
                Ok(None)
            }
            ReadResult::Gone => {
                Err(Fault(format!("unsettled messages {first:?} are missing from the log")))
            }
        }
    }

    /// Sends the pending runs that `batches` contain. Sends less while the outbox pool is full,
    /// because batches can be large and every consumer may get one at once.
    pub fn send_from_batches(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &ShardContext,
        key: ConsumerKey,
        batches: &[Batch],
    ) -> Result<(), Fault> {
        let Some(consumer) = self.attached.get_mut(&key) else { return Ok(()) };
        let Some(&Delivery { range: next, .. }) = consumer.pending.front() else { return Ok(()) };
        let mut runs = consumer
            .slice_pending(batches, log.clock_offsets(), is_outbox_memory_full(ctx))
            .map_err(Fault)?;
        if runs.is_empty() {
            let why =
                format!("unsettled messages {next:?} are not at their indexed position in the log");
            return Err(Fault(why));
        }
        if log.machine().has_annotations() {
            annotate(log, &mut runs);
        }
        if let Some(marker) = log.marker(ctx) {
            for run in &mut runs {
                marker.mark(run.first, &mut run.messages);
            }
        }
        let messages = runs.iter().map(|run| u64::from(run.messages.count())).sum::<u64>();
        let bytes = runs.iter().map(|run| run.messages.len() as u64).sum::<u64>();
        consumer.add_held(messages, bytes);
        if let Some(pulls) = &mut consumer.pulls {
            pulls.total += messages;
        }
        if let Some(relayed) = &mut consumer.relayed {
            relayed.add_sent(messages, bytes);
        }
        let sent = runs.iter().map(|run| {
            OffsetRange::new(run.first, run.first.plus(u64::from(run.messages.count())))
        });
        ack_timeout::start_timers(log, ctx.now, key, sent);
        log.count_delivered(ctx, &runs);
        if !consumer.sink.deliver(log.term().epoch(), log.term().lease().clone(), runs) {
            consumer.outbox_full = true;
        }
        Ok(())
    }
}

fn annotate(log: &ReplicatedLog, runs: &mut [DeliveredRun]) {
    for DeliveredRun { first, messages, .. } in runs {
        let offsets = OffsetRange::new(*first, first.plus(messages.count().into()));
        log.machine().annotations_in([offsets]).apply_to_messages(*first, messages);
    }
}

/// Whether the memory pool for all client outboxes is full.
fn is_outbox_memory_full(ctx: &ShardContext) -> bool {
    ctx.environment.metrics.memory.is_full(Pool::Outboxes)
}
