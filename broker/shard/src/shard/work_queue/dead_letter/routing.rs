//! Routes waiting dead letters into the next transfer, and sets aside those that have no target.

use std::time::{Duration, Instant};

use bellwether_log::{Batch, RemovalReason, TransferRun};
use bellwether_protocol::ids::{OffsetRange, QueueId};
use bellwether_queue::KeptCause;

use super::fallback::Fallback;
use super::release::Release;
use crate::shard::context::ShardContext;
use crate::shard::dead_letter_port::{
    DeadLetterRoute, DeadMessages, SourceQueue, extract_messages,
};
use crate::shard::log::{Fault, ReplicatedLog};
use crate::shard::removal_log::Removal;
use crate::shard::work_queue::length_limit::message_size;

/// Maximum targets across all routes of one transfer, which take 1 MiB in the log. A single dead
/// letter may have more.
const TRANSFER_QUEUES_MAX: usize = 65_536;
/// Maximum targets of one dead letter, which take 16 MiB in the log. A dead letter with more is
/// kept as unroutable.
const ROUTE_QUEUES_MAX: usize = 1_000_000;
/// The base delay before unroutable dead letters are routed again. It grows per message, because
/// each attempt reads them all.
const REROUTE_DELAY: Duration = Duration::from_secs(1);
const REROUTE_DELAY_PER_MESSAGE: Duration = Duration::from_micros(100);
/// The bytes of kept messages that add as much delay as one message does.
const REROUTE_BYTES_PER_MESSAGE: u64 = 4 * 1024;
/// How soon a route that is not known yet is looked up again.
const UNKNOWN_ROUTE_DELAY: Duration = Duration::from_millis(20);
/// Up to this many unroutable dead letters are routed again as soon as the routes change, so that
/// no later one overtakes them. More wait for the delay, because each attempt reads them all.
const PROMPT_REROUTE_MAX: u64 = 1_000;
/// How often kept messages that wait for room in a target look for it, once the delay is over.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Routing {
    /// Until when nothing is routed, because the first route is not known yet.
    waits_until: Option<Instant>,
    /// Whether a prompt attempt has been made since the last transfer. A second one could starve
    /// the routable dead letters while the routes keep changing.
    has_rerouted: bool,
    /// The routing version at which dead letters were set aside as unroutable.
    unroutable_version: u64,
    /// When to check whether the unroutable dead letters can be routed.
    reroute_at: Option<Instant>,
    release: Release,
}

impl Routing {
    pub fn next_at(&self) -> Option<Instant> {
        self.waits_until.or(self.reroute_at)
    }

    /// Whether dead letters wait because their route is not known yet.
    pub fn is_waiting(&self) -> bool {
        self.waits_until.is_some()
    }

    /// Ends a wait that is over, and retries unroutable dead letters if exchanges, queues or
    /// bindings have changed, or if a target has room for kept ones.
    pub fn retry(&mut self, log: &mut ReplicatedLog, ctx: &ShardContext) {
        self.waits_until.take_if(|until| *until <= ctx.now);
        let Some(reroute_at) = self.reroute_at else { return };
        let aside = reroute_cost(log);
        let has_changed = ctx.environment.dead_letters.routing_version() != self.unroutable_version;
        let is_prompt = has_changed && !self.has_rerouted && aside <= PROMPT_REROUTE_MAX;
        if ctx.now < reroute_at && !is_prompt {
            return;
        }
        self.reroute_at = None;
        self.has_rerouted = ctx.now < reroute_at;
        if has_changed || self.release.has_room(log, ctx) {
            self.release.restart();
            log.machine_mut().retry_unroutable();
        } else if aside > 0 && self.release.is_waiting() {
            self.reroute_at = Some(ctx.now + ROOM_CHECK_INTERVAL);
        } else if aside > 0 {
            self.reroute_at = Some(ctx.now + reroute_delay(aside));
        }
    }

    /// Logs a transfer for the routable dead letters, and drops the others or sets them aside.
    pub fn route(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        letters: &[TransferRun],
        batches: &[Batch],
    ) -> Result<(), Fault> {
        let exchange = log.definition().dead_letters.exchange.clone();
        let has_exchange = exchange.is_some();
        // The bindings or the dead-letter policy may be outdated (G29).
        if ctx.limits_may_be_outdated() {
            self.waits_until = Some(ctx.now + UNKNOWN_ROUTE_DELAY);
            return Ok(());
        }
        let source = &SourceQueue::of(log.definition(), exchange.unwrap_or_default());
        let keeping_source = &SourceQueue { drops_unroutable: false, ..source.clone() };
        let version = ctx.environment.dead_letters.routing_version();
        // A headers exchange may route by an annotation.
        let mut batches = batches.to_vec();
        let annotations = log.machine().annotations_in(letters.iter().map(|letter| letter.run));
        annotations.apply_to_batches(&mut batches);
        let dead = extract_messages(letters, &batches).map_err(Fault)?;
        let split = |dead| Fallback::split(log.definition(), dead);
        let dead: Vec<_> = dead.into_iter().flat_map(split).collect();
        let (mut routes, mut runs): (Vec<Vec<QueueId>>, Vec<TransferRun>) =
            (Vec::new(), Vec::new());
        let (mut queues, mut aside, mut has_skipped) = (0, 0, false);
        'dead: for (fallback, dead) in &dead {
            let mut first = dead.first;
            let is_retry = matches!(fallback, Fallback::Keep(KeptCause::Retry { .. }));
            if is_retry || !has_exchange && dead.step.is_none() {
                let run = OffsetRange::new(first, first.plus(dead.messages.count().into()));
                match is_retry {
                    true => skip(log, ctx, (*fallback, dead), run, &batches),
                    false => postpone(log, ctx, dead, run, &batches),
                }
                has_skipped = true;
                continue;
            }
            let may_drop = *fallback == Fallback::Drop;
            let sender = if may_drop { source } else { keeping_source };
            let mut found = ctx.environment.dead_letters.routes(sender, dead);
            if matches!(fallback, Fallback::Keep(_)) {
                found = self.release.within_room(log, ctx, dead, found);
            }
            for (count, route) in found {
                let run = OffsetRange::new(first, first.plus(u64::from(count)));
                first = run.end;
                let (route, dropped) = match route {
                    DeadLetterRoute::To(queues) if queues.len() <= ROUTE_QUEUES_MAX => {
                        (queues, None)
                    }
                    DeadLetterRoute::NotKnownYet => {
                        self.waits_until = Some(ctx.now + UNKNOWN_ROUTE_DELAY);
                        break 'dead;
                    }
                    DeadLetterRoute::Cycle => (Vec::new(), Some(Removal::DeadLetterCycle)),
                    DeadLetterRoute::Dropped if may_drop => {
                        (Vec::new(), Some(Removal::UnroutableDeadLetter))
                    }
                    DeadLetterRoute::To(_)
                    | DeadLetterRoute::Dropped
                    | DeadLetterRoute::Unroutable => {
                        aside += run.count();
                        skip(log, ctx, (*fallback, dead), run, &batches);
                        continue;
                    }
                };
                let at = match routes.iter().rposition(|known| *known == route) {
                    Some(at) => at,
                    None if queues + route.len() > TRANSFER_QUEUES_MAX && !runs.is_empty() => {
                        break 'dead;
                    }
                    None => {
                        queues += route.len();
                        routes.push(route);
                        routes.len() - 1
                    }
                };
                if let Some(why) = dropped {
                    log.note_removed(ctx, why, run.count());
                }
                runs.push(TransferRun {
                    run,
                    why: letters[dead.letter_index].why,
                    route: at as u32,
                });
            }
        }
        if aside > 0 {
            let are_steps = dead.iter().any(|(_, dead)| dead.step.is_some());
            self.note_unroutable(log, ctx, (source, are_steps), version);
        }
        if let Some(record) = log.machine().keep_record(letters) {
            log.append(ctx, &record);
        }
        if !runs.is_empty() {
            let record = log.transfer_record(ctx, routes, runs);
            log.append(ctx, &record);
            self.has_rerouted = false;
        } else if aside > 0 || has_skipped {
            // Routable dead letters may follow these.
            ctx.touch(log.id());
            ctx.has_more_work = true;
        }
        Ok(())
    }

    fn note_unroutable(
        &mut self,
        log: &ReplicatedLog,
        ctx: &mut ShardContext,
        (source, are_steps): (&SourceQueue, bool),
        version: u64,
    ) {
        let aside = log.machine().unroutable_count();
        // Keep the oldest version: dead letters set aside earlier may be routable by now.
        if self.reroute_at.is_none() {
            self.unroutable_version = version;
            self.reroute_at = Some(ctx.now + reroute_delay(reroute_cost(log)));
        }
        // Kept messages that wait for room have a route.
        let is_only_kept = aside <= log.machine().kept_count();
        if is_only_kept && self.release.is_waiting() {
            return;
        }
        if ctx.dead_letter_warning.record(ctx.now).is_none() {
            return;
        }
        if are_steps {
            tracing::warn!(
                queue = %source.name, messages = aside,
                "the targets of a step's messages were deleted; they are kept as dead letters until \
                 their address routes to a queue again"
            );
        } else {
            tracing::warn!(
                queue = %source.name, exchange = %source.exchange, messages = aside,
                "dead letters are unroutable; they are kept until the dead-letter exchange exists \
                 and routes them to a queue"
            );
        }
    }
}

/// Leaves `run` in a queue that has lost its dead-letter exchange. What an earlier leader has kept
/// stays kept, because it would otherwise wait without bounds and block publishers.
fn postpone(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    dead: &DeadMessages,
    run: OffsetRange,
    batches: &[Batch],
) {
    log.machine_mut().postpone_routing(run);
    let cause = match dead.reason == RemovalReason::Undeliverable {
        true => KeptCause::DeliveryLimit,
        false => KeptCause::Rejected,
    };
    for kept in log.machine().logged_as_kept(run) {
        skip(log, ctx, (Fallback::Keep(cause), dead), kept, batches);
    }
}

/// Leaves `run`, which is a part of `dead`, in the queue.
fn skip(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    (fallback, dead): (Fallback, &DeadMessages),
    run: OffsetRange,
    batches: &[Batch],
) {
    let Fallback::Keep(cause) = fallback else { return log.machine_mut().mark_unroutable(run) };
    // A new leader's clock may still add the downtime, which must age only inherited messages.
    let is_inherited = log.machine().logged_as_kept(run) == [run];
    let now_ms = if is_inherited { log.next_time(ctx) } else { log.enqueue_time(ctx) };
    // The journal takes the messages of a batch as equal in size, and a tenant's bytes must be able
    // to leave all of that out.
    let batch = &batches[batches.partition_point(|batch| batch.end() <= run.first)];
    let share = batch.bytes().len().div_ceil(batch.count() as usize);
    let messages = dead.messages.slice((run.first.0 - dead.first.0) as u32, run.count() as u32);
    for (index, message) in (0..).zip(messages.iter()) {
        let bytes = message.size().max(share) as u64;
        log.machine_mut().keep(run.first.plus(index), cause, bytes, now_ms);
        let limit_bytes = message_size(log.definition())(&message).max(1) as u64;
        log.machine_mut().set_kept_limit_bytes(run.first.plus(index), limit_bytes);
    }
}

/// The work of routing the unroutable dead letters again, as a number of small messages.
fn reroute_cost(log: &ReplicatedLog) -> u64 {
    let machine = log.machine();
    machine.unroutable_count().max(machine.kept_stats().bytes / REROUTE_BYTES_PER_MESSAGE)
}

fn reroute_delay(aside: u64) -> Duration {
    let messages = u32::try_from(aside).unwrap_or(u32::MAX);
    REROUTE_DELAY + REROUTE_DELAY_PER_MESSAGE.saturating_mul(messages)
}
