//! Retention by age and by bytes. The leader decides, and a `Trim` record makes every replica
//! remove the same messages. It removes whole batches, and none that is within both limits
//! (guarantee G16). A topic log has no limits, and loses only what a snapshot has replaced.

use std::time::{Duration, Instant};

use bellwether_journal::Excess;
use bellwether_log::{Batch, Record};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::topic_log::{SNAPSHOT_CURSOR, is_topic_log_id};

use super::seek::Seek;
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::log::{Fault, ReplicatedLog};

/// The most bytes that one record removes, so that a lowered limit does not stall other queues.
const TRIM_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The least time between two measurements of the stream's size.
const SIZE_INTERVAL: Duration = Duration::from_millis(100);

/// Messages outlive their age by a thousandth of it, within these bounds, so that several are
/// removed at once.
const AGE_SLACK_MS_MIN: u64 = 250;
const AGE_SLACK_MS_MAX: u64 = 60_000;

/// The longest time between two checks of the oldest message's age.
const AGE_INTERVAL_MS_MAX: u64 = 3_600_000;

/// The retention of one leader term. The default checks both limits at once.
#[derive(Default)]
pub(super) struct Retention {
    /// The end of the last `Trim` record. The next waits until that is applied.
    trim_end: Offset,
    /// Messages below this log offset are too old.
    expired_below: Offset,
    seek: Option<Seek>,
    age_check_at: Option<Instant>,
    /// The same in log time, which comes sooner if the log clock adds downtime meanwhile.
    age_check_ms: u64,
    size_check_at: Option<Instant>,
    /// The stream was within its size limit when it ended at this stream offset.
    size_checked_to: Offset,
    /// Replaces the other deadlines while the limits may be outdated.
    paused_until: Option<Instant>,
}

impl Retention {
    /// Forgets what the previous limits called for.
    pub fn on_limits_changed(&mut self) {
        *self = Retention { trim_end: self.trim_end, ..Retention::default() };
    }

    /// Appends a `Trim` record if one is due.
    pub fn trim(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault> {
        self.paused_until = ctx.removals_wait_until().filter(|_| !is_topic_log_id(log.id()));
        // Low disk space must fail a backup, and no publisher.
        let is_held = log.is_paused() && (log.is_restoring() || !ctx.logs.is_space_scarce());
        if self.paused_until.is_some() || is_held || !self.is_ready(log) {
            return Ok(());
        }
        self.check_age(log, ctx)?;
        if is_topic_log_id(log.id()) {
            self.expired_below = snapshot_offset(log);
        }
        let has_expired = log.machine().oldest().is_some_and(|first| first < self.expired_below);
        let below = match has_expired {
            true => end_within(log, ctx, TRIM_BYTES_MAX).map(|end| end.min(self.expired_below)),
            false => self.check_size(log, ctx),
        };
        if let Some(below) = below {
            log.end_backup_pauses(ctx);
            self.trim_end = log.append(ctx, &Record::Trim { below });
        }
        Ok(())
    }

    pub fn next_at(&self, log: &ReplicatedLog) -> Option<Instant> {
        let has_grown = self.size_checked_to != log.machine().stream_offsets().end;
        let size_at = self.size_check_at.filter(|_| has_grown);
        let age_at = self.age_check_at.filter(|_| self.seek.is_none());
        let earliest = size_at.into_iter().chain(age_at).min();
        self.paused_until.or(earliest).filter(|_| self.is_ready(log) && !log.is_paused())
    }

    pub fn redeem_ticket(&mut self, ticket: u64) -> bool {
        self.seek.as_mut().is_some_and(|seek| seek.redeem_ticket(ticket))
    }

    pub fn on_read(&mut self, batches: &[Batch]) -> Result<(), Fault> {
        self.seek.as_mut().map_or(Ok(()), |seek| seek.on_read(batches))
    }

    fn is_ready(&self, log: &ReplicatedLog) -> bool {
        log.is_serving()
            && log.may_append()
            && log.machine().has_messages()
            && log.machine().applied() >= self.trim_end
    }

    fn check_age(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) -> Result<(), Fault> {
        let Some(age_ms) = log.definition().behavior.max_age_ms else { return Ok(()) };
        let now_ms = log.next_time(ctx);
        if self.age_check_at.is_some_and(|at| ctx.now < at) && now_ms < self.age_check_ms {
            return Ok(());
        }
        let limit_ms = now_ms.saturating_sub(age_ms);
        let seek = self.seek.get_or_insert_with(|| Seek::near_start(log, limit_ms));
        let purpose = |ticket| ReadPurpose::Transfer { ticket };
        let Some(below) = seek.advance(log, ctx, purpose)? else { return Ok(()) };
        let left_ms = seek.found_ms().map_or(age_ms, |found_ms| found_ms.saturating_sub(limit_ms));
        let slack_ms = (age_ms / 1_000).clamp(AGE_SLACK_MS_MIN, AGE_SLACK_MS_MAX);
        let wait_ms = left_ms.min(AGE_INTERVAL_MS_MAX) + slack_ms;
        let wait = Duration::from_millis(wait_ms);
        self.age_check_ms = now_ms.saturating_add(wait_ms);
        (self.expired_below, self.seek, self.age_check_at) = (below, None, Some(ctx.now + wait));
        Ok(())
    }

    /// The log offset below which messages must go for the stream to approach its size limit.
    fn check_size(&mut self, log: &ReplicatedLog, ctx: &mut ShardContext) -> Option<Offset> {
        let max = log.definition().limits.max_bytes?;
        let end = log.machine().stream_offsets().end;
        if self.size_checked_to == end || self.size_check_at.is_some_and(|at| ctx.now < at) {
            return None;
        }
        // Uncommitted messages may be lost, so they must not displace any.
        let first = log.machine().oldest()?;
        let counted_to = log.machine().applied().min(ctx.logs.durable(log.id())).max(first);
        match ctx.logs.excess(log.id(), OffsetRange::new(first, counted_to), max, TRIM_BYTES_MAX) {
            Excess::Below(below) => return Some(below.min(end_within(log, ctx, TRIM_BYTES_MAX)?)),
            Excess::Unknown(Some(request)) => {
                ctx.read_on_disk(log.id(), ReadPurpose::Verify, request)
            }
            Excess::None if counted_to == log.machine().applied() => self.size_checked_to = end,
            Excess::None | Excess::Unknown(None) => {}
        }
        self.size_check_at = Some(ctx.now + SIZE_INTERVAL);
        None
    }
}

/// The log offset of a topic log's first message that no snapshot has replaced.
fn snapshot_offset(log: &ReplicatedLog) -> Offset {
    let found = log.machine().cursors().iter().find(|(name, _)| name.as_str() == SNAPSHOT_CURSOR);
    found.map_or(Offset(0), |(_, cursor)| log.machine().to_log_offset(cursor.offset))
}

/// The end of the oldest batches that fit into `bytes`. The first one always fits.
fn end_within(log: &ReplicatedLog, ctx: &ShardContext, bytes: u64) -> Option<Offset> {
    // Every message takes more than a byte.
    let all = OffsetRange::new(Offset(0), log.machine().applied());
    let oldest = log.machine().retained_in(all, bytes);
    let end = ctx.logs.end_within_budget(log.id(), &oldest, bytes as usize);
    Some(end.min(oldest.last()?.end))
}
