//! Dead-lettering on the source queue: the leader transfers dead letters in small batches and
//! removes them once their target queues have them.
//!
//! Each step is a log record, so a new leader resumes a transfer with the same sequence numbers and
//! targets.

use std::time::{Duration, Instant};

use bellwether_coordinator::records::{FEATURE_LEVEL_DEAD_LETTERS, QueueDefinition};
use bellwether_journal::ReadResult;
use bellwether_log::{Batch, Record, RemovalReason, Transfer, TransferRun};
use bellwether_protocol::ids::{OffsetRange, QueueId, Seq};
use bellwether_protocol::names::ExchangeName;
use bellwether_queue::merged;

use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::dead_letter_port::{
    DeadLetterRoute, SourceQueue, TransferOutcome, TransferRequest, TransferResult,
    extract_messages,
};
use crate::shard::feature_level::broker_below_feature_level;
use crate::shard::log::{Fault, ReplicatedLog};
use crate::shard::removal_log::Removal;
use crate::telemetry::memory::{MemoryCharge, Pool};

/// Maximum bytes of dead letters per transfer. At least one batch is transferred.
const TRANSFER_BYTES_MAX: usize = 256 * 1024;
/// The same for a delay queue, where each batch may hold only one message that is due.
const DELAYED_TRANSFER_BYTES_MAX: usize = 4 * 1024 * 1024;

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
/// The initial and maximum backoff after a transfer was rejected or could not be submitted.
const TRANSFER_BACKOFF_MIN: Duration = Duration::from_millis(50);
const TRANSFER_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Warn after this many consecutive retries, which take a few seconds. Fewer are normal during a
/// failover.
const WARN_AFTER_RETRIES: u32 = 7;

/// A leader's in-memory state for dead-letter transfers.
#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    /// The ticket of the pending disk read.
    reading: Option<u64>,
    /// The batches read so far for the current transfer. Some may come from memory and the rest
    /// from disk.
    read: Vec<Batch>,
    /// The first sequence number of the submitted transfer.
    sent: Option<Seq>,
    /// The routing version at which dead letters were set aside as unroutable.
    unroutable_version: u64,
    /// When to check whether the unroutable dead letters can be routed.
    reroute_at: Option<Instant>,
    /// When to retry the transfer.
    retry_at: Option<Instant>,
    /// The number of retries since the last successful transfer.
    backoff: u32,
}

impl DeadLetters {
    /// Clears the ticket of the pending disk read, and returns whether it was this one.
    pub fn redeem_ticket(&mut self, ticket: u64) -> bool {
        self.reading.take_if(|awaited| *awaited == ticket).is_some()
    }

    /// Whether dead letters are being read from disk.
    pub fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    fn backoff(&mut self, now: Instant) {
        let pause = TRANSFER_BACKOFF_MIN * 2_u32.pow(self.backoff.min(10));
        self.retry_at = Some(now + pause.min(TRANSFER_BACKOFF_MAX));
        self.backoff += 1;
    }

    /// Starts or continues a dead-letter transfer, if possible.
    pub fn transfer(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
    ) -> Result<(), Fault> {
        if !log.machine().has_dead_letters() || !may_transfer(log, ctx) {
            return Ok(());
        }
        self.retry_unroutable(log, ctx);
        if self.is_reading() || self.retry_at.is_some_and(|at| ctx.now < at) {
            return Ok(());
        }
        self.retry_at = None;
        if ctx.environment.metrics.memory.is_full(Pool::DeadLetters) {
            self.backoff(ctx.now);
            return Ok(());
        }
        let (letters, read, bytes_max) = match log.machine().current_transfer() {
            Some(transfer) if self.sent == Some(transfer.first) => return Ok(()),
            // No limit: this transfer was read in one piece before.
            Some(transfer) => (transfer.runs.clone(), self.read.as_slice(), usize::MAX),
            None if log.definition().behavior.is_delay_queue => {
                (log.machine().next_dead_letters(), [].as_slice(), DELAYED_TRANSFER_BYTES_MAX)
            }
            None => (log.machine().next_dead_letters(), [].as_slice(), TRANSFER_BYTES_MAX),
        };
        if letters.is_empty() {
            return Ok(());
        }
        let ranges = missing_ranges(&letters, read);
        match ctx.logs.read_live(log.id(), &ranges, bytes_max) {
            ReadResult::Ready(batches) => self.transfer_from_batches(log, ctx, &batches),
            ReadResult::OnDisk(request) => {
                let ticket = *self.reading.insert(ctx.next_ticket());
                ctx.read_on_disk(log.id(), ReadPurpose::Transfer { ticket }, request);
                Ok(())
            }
            ReadResult::Gone => {
                let why =
                    format!("dead letters from {} on are missing from the log", ranges[0].first);
                Err(Fault(why))
            }
        }
    }

    /// Retries unroutable dead letters if exchanges, queues or bindings have changed.
    fn retry_unroutable(&mut self, log: &mut ReplicatedLog, ctx: &ShardContext) {
        let aside = log.machine().unroutable_count();
        if self.reroute_at.is_none_or(|at| ctx.now < at) {
            return;
        }
        self.reroute_at = None;
        if ctx.environment.dead_letters.routing_version() != self.unroutable_version {
            log.machine_mut().retry_unroutable();
        } else if aside > 0 {
            self.reroute_at = Some(ctx.now + reroute_delay(aside));
        }
    }

    /// Continues a transfer after a disk read.
    pub fn on_read(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        batches: &[Batch],
    ) -> Result<(), Fault> {
        match may_transfer(log, ctx) {
            true => self.transfer_from_batches(log, ctx, batches),
            false => Ok(()),
        }
    }

    /// Submits the logged transfer once all its batches are read. If none is logged, starts one
    /// from the dead letters in `batches`.
    fn transfer_from_batches(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        batches: &[Batch],
    ) -> Result<(), Fault> {
        let Some(source) = source_queue(log) else { return Ok(()) };
        let Some(transfer) = log.machine().current_transfer() else {
            let letters = log.machine().next_dead_letters();
            return self.route(log, ctx, &source, &letters, batches);
        };
        if self.sent == Some(transfer.first) {
            return Ok(());
        }
        self.read.extend_from_slice(batches);
        self.read.sort_unstable_by_key(Batch::base);
        self.read.dedup_by_key(|batch| batch.base());
        // Submit only the whole transfer. Completing it removes all its messages, including any
        // that were not sent.
        if !missing_ranges(&transfer.runs, &self.read).is_empty() {
            ctx.has_more_work = true;
            ctx.touch(log.id());
            return Ok(());
        }
        let (first, batches) = (transfer.first, std::mem::take(&mut self.read));
        let bytes = batches.iter().map(|batch| batch.bytes().len() as u64).sum();
        let memory = MemoryCharge::new(&ctx.environment.metrics, Pool::DeadLetters, bytes);
        let time_ms = log.clock_offsets().timestamp_ms(transfer.time_ms);
        let letters = TransferRequest {
            source,
            epoch: log.term().epoch(),
            transfer: Transfer { time_ms, ..transfer.clone() },
            batches,
            memory,
        };
        match ctx.environment.dead_letters.submit(letters) {
            true => self.sent = Some(first),
            false => self.backoff(ctx.now),
        }
        Ok(())
    }

    /// Logs a transfer for the routable dead letters, and drops the others or sets them aside.
    fn route(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        source: &SourceQueue,
        letters: &[TransferRun],
        batches: &[Batch],
    ) -> Result<(), Fault> {
        let version = ctx.environment.dead_letters.routing_version();
        let dead = extract_messages(letters, batches).map_err(Fault)?;
        let (mut routes, mut runs): (Vec<Vec<QueueId>>, Vec<TransferRun>) =
            (Vec::new(), Vec::new());
        let (mut queues, mut aside) = (0, 0);
        'dead: for dead in &dead {
            let mut first = dead.first;
            for (count, route) in ctx.environment.dead_letters.routes(source, dead) {
                let run = OffsetRange::new(first, first.plus(u64::from(count)));
                first = run.end;
                let (route, dropped) = match route {
                    DeadLetterRoute::To(queues) if queues.len() <= ROUTE_QUEUES_MAX => {
                        (queues, None)
                    }
                    DeadLetterRoute::Cycle => (Vec::new(), Some(Removal::DeadLetterCycle)),
                    DeadLetterRoute::Dropped if was_asked_for(log.definition(), dead.reason) => {
                        (Vec::new(), Some(Removal::UnroutableDeadLetter))
                    }
                    DeadLetterRoute::To(_)
                    | DeadLetterRoute::Dropped
                    | DeadLetterRoute::Unroutable => {
                        aside += run.count();
                        log.machine_mut().mark_unroutable(run);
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
                runs.push(TransferRun { run, why: dead.reason, route: at as u32 });
            }
        }
        if aside > 0 {
            self.note_unroutable(log, ctx, source, version);
        }
        if !runs.is_empty() {
            let time_ms = log.next_time(ctx);
            let record = log.machine().transfer_record(time_ms, routes, runs);
            log.append(ctx, &record);
        } else if aside > 0 {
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
        source: &SourceQueue,
        version: u64,
    ) {
        let aside = log.machine().unroutable_count();
        // Keep the oldest version: dead letters set aside earlier may be routable by now.
        if self.reroute_at.is_none() {
            self.unroutable_version = version;
            self.reroute_at = Some(ctx.now + reroute_delay(aside));
        }
        if ctx.dead_letter_warning.record(ctx.now).is_some() {
            tracing::warn!(queue = %source.name, exchange = %source.exchange, messages = aside, "dead letters are unroutable; they are kept until the dead-letter exchange exists and routes them to a queue");
        }
    }

    /// Handles the result of a transfer.
    pub fn on_transfer_finished(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        result: TransferResult,
    ) {
        let TransferResult { epoch, first, outcome } = result;
        if log.term().epoch() != epoch {
            return;
        }
        if log.machine().current_transfer().is_none_or(|transfer| transfer.first != first) {
            return;
        }
        let back = match outcome {
            TransferOutcome::Delivered { back } if log.may_append() => back,
            // If this leader resumes, it resends the transfer and the targets deduplicate it.
            TransferOutcome::Delivered { .. } => return self.sent = None,
            TransferOutcome::Rejected(error) => {
                self.sent = None;
                self.backoff(ctx.now);
                if self.backoff >= WARN_AFTER_RETRIES
                    && ctx.dead_letter_warning.record(ctx.now).is_some()
                {
                    tracing::warn!(queue = %log.name(), error = %error.message, "a target queue rejects dead letters or moved messages; retrying while later ones wait");
                }
                return ctx.touch(log.id());
            }
        };
        self.backoff = 0;
        // Merge the ranges: one dead-letter range may span several batches and must be rerouted as
        // a whole.
        log.append(ctx, &Record::CompleteTransfer { reroute: merged(back) });
        ctx.touch(log.id());
    }

    /// When a transfer retry or a reroute is next due.
    pub fn next_at(&self, log: &ReplicatedLog) -> Option<Instant> {
        self.retry_at.into_iter().chain(self.reroute_at).min().filter(|_| log.is_open())
    }
}

fn may_transfer(log: &ReplicatedLog, ctx: &ShardContext) -> bool {
    log.is_serving() && log.may_append()
            // A logged transfer continues even if the queue has lost its dead-letter exchange,
            // because its targets are in the log.
            && (log.definition().dead_letters.exchange.is_some() || log.machine().current_transfer().is_some())
            && !log.is_isolated(ctx)
            && broker_below_feature_level(ctx, FEATURE_LEVEL_DEAD_LETTERS).is_none()
}

fn source_queue(log: &ReplicatedLog) -> Option<SourceQueue> {
    // A logged transfer needs no dead-letter exchange: it is a move, or its targets are already
    // fixed.
    let none = log.machine().current_transfer().map(|_| ExchangeName::default());
    let exchange = log.definition().dead_letters.exchange.clone().or(none)?;
    Some(SourceQueue::of(log.definition(), exchange))
}

/// Whether the declaration or the policy chose this reason for dead-lettering. The default
/// delivery limit is nobody's choice, so it must not destroy a message.
fn was_asked_for(definition: &QueueDefinition, why: RemovalReason) -> bool {
    let QueueDefinition { limits, default_delivery_limit, .. } = definition;
    let has_own_limit = limits.delivery_limit.is_some_and(|n| n > 0) && !default_delivery_limit;
    why != RemovalReason::Undeliverable || has_own_limit
}

fn reroute_delay(aside: u64) -> Duration {
    let messages = u32::try_from(aside).unwrap_or(u32::MAX);
    REROUTE_DELAY + REROUTE_DELAY_PER_MESSAGE.saturating_mul(messages)
}

/// The ranges of `letters` that `batches` do not cover. Both must be in offset order.
fn missing_ranges(letters: &[TransferRun], batches: &[Batch]) -> Vec<OffsetRange> {
    let (mut missing, mut batches) = (Vec::new(), batches.iter().peekable());
    for letter in letters {
        let mut next = letter.run.first;
        while next < letter.run.end {
            match batches.peek() {
                Some(batch) if batch.end() <= next => drop(batches.next()),
                Some(batch) if batch.base() <= next => next = batch.end(),
                later => {
                    let end =
                        later.map_or(letter.run.end, |batch| batch.base().min(letter.run.end));
                    missing.push(OffsetRange::new(next, end));
                    next = end;
                }
            }
        }
    }
    missing
}
