//! Scheduled messages on the leader: computes due times, appends a release when they pass, and
//! serves operators' requests. No message is delivered before its release (guarantee G15).

use std::time::{Duration, Instant};

use bellwether_protocol::client::{
    BACKLOG_ENTRIES_MAX, BacklogResponse, CHANGED_MESSAGES_MAX, ScheduledMessage, ScheduledPage,
};
use bellwether_protocol::delayed_exchange::{DELAY_HEADER, delay_ms};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::headers::find_header;
use bellwether_protocol::ids::{OffsetRange, QueueId};
use bellwether_protocol::message::{ASKING_MESSAGES_MAX, DELAY_MS_MAX, MessageBlock, Schedule};
use bellwether_queue::SCHEDULED_MAX;
use bytes::Bytes;

use crate::shard::context::ShardContext;
use crate::shard::log::{Arrival, ReplicatedLog, Waiter};
use crate::shard::request::{Reply, send_reply};

/// How far a client's clock may be ahead when it asks for the latest possible due time.
const CLOCK_TOLERANCE_MS: u64 = 24 * 60 * 60 * 1000;

/// The leader's timer for the next release.
#[derive(Debug, Default)]
pub(super) struct Releases {
    next_at: Option<Instant>,
}

impl Releases {
    /// Appends the release of the messages that are due.
    pub fn release_due(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        self.next_at = None;
        // A delay queue that is being restored may still lack messages that are due earlier.
        if log.machine().next_release().is_none()
            || log.definition().behavior.is_delay_queue && log.is_routing_paused()
        {
            return;
        }
        let now_ms = log.next_time(ctx);
        if log.may_append()
            && let Some(record) = log.machine_mut().release_due(now_ms)
        {
            log.append(ctx, &record);
        }
        // A message that is due and still waits is held up by a commit or a handover, whose end
        // calls this again. A timer for it would spin.
        let due_ms = log.machine().next_release().filter(|due_ms| *due_ms > now_ms);
        self.next_at =
            due_ms.and_then(|due| ctx.now.checked_add(Duration::from_millis(due - now_ms)));
    }

    pub fn next_at(&self) -> Option<Instant> {
        self.next_at
    }
}

/// A message's due time on the log clock, if it must wait. In a delay queue every message has one.
pub(super) fn due_time(
    is_delay_queue: bool,
    schedule: Option<Schedule>,
    headers: Option<&Bytes>,
    Arrival { time_ms, wall_ms, .. }: Arrival<'_>,
) -> Option<u64> {
    let delay_ms = match schedule.map(|schedule| schedule.delay_ms(wall_ms)) {
        Some(0) | None if !is_delay_queue => return None,
        Some(delay_ms) => delay_ms,
        None => headers.and_then(|all| delay_ms(&find_header(all, DELAY_HEADER)?)).unwrap_or(0),
    };
    // Add 1 ms, because both clocks are truncated.
    Some(time_ms.saturating_add(delay_ms).saturating_add(1))
}

/// Refuses messages whose due times or groups are invalid, or cannot be stored.
pub(super) fn check_messages(
    log: &ReplicatedLog,
    ctx: &ShardContext,
    messages: &MessageBlock,
) -> Result<(), ErrorBody> {
    let (name, behavior) = (log.name(), &log.definition().behavior);
    let schedules = (!messages.is_plain()).then(|| messages.schedules().flatten());
    let longest = schedules.and_then(|all| all.map(|one| one.delay_ms(ctx.time_ms)).max());
    if longest.is_none() && behavior.group_by.is_none() && !behavior.is_delay_queue {
        return Ok(());
    }
    let text = match longest {
        Some(delay_ms) if delay_ms > DELAY_MS_MAX + CLOCK_TOLERANCE_MS => {
            format!(
                "a message is due in {delay_ms} ms; at most {DELAY_MS_MAX} are allowed (ten years)"
            )
        }
        // The record may need an entry for each message.
        _ if messages.count() > ASKING_MESSAGES_MAX => format!(
            "queue {name} accepts at most {ASKING_MESSAGES_MAX} messages per frame, not {}; split \
             them over several frames",
            messages.count()
        ),
        _ => return Ok(()),
    };
    Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
}

/// Why the queue cannot schedule these messages, if it cannot.
pub(super) fn overflow(log: &ReplicatedLog, messages: &MessageBlock) -> Option<String> {
    let is_full = log.machine().scheduled() >= SCHEDULED_MAX
        && (log.definition().behavior.is_delay_queue || messages.has_schedules());
    is_full.then(|| format!("it has {SCHEDULED_MAX} scheduled messages, the limit"))
}

pub(super) fn list(
    log: &ReplicatedLog,
    after: Option<ScheduledMessage>,
    limit: u32,
) -> BacklogResponse {
    let machine = log.machine();
    let offset_ms = log.clock_offsets().current().offset_ms;
    let shifted = |message: ScheduledMessage, ms| ScheduledMessage {
        due_ms: message.due_ms.saturating_add_signed(ms),
        ..message
    };
    let after = after.map(|after| shifted(after, offset_ms.saturating_neg()));
    let messages = machine.list_scheduled(after, limit.min(BACKLOG_ENTRIES_MAX) as usize);
    BacklogResponse::Scheduled(ScheduledPage {
        queue: log.id(),
        end: machine.applied(),
        total: machine.scheduled(),
        messages: messages.into_iter().map(|message| shifted(message, offset_ms)).collect(),
    })
}

/// Releases or cancels scheduled messages of the queue `id`, and replies once that is committed.
pub(super) fn change(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    (id, cancel, ranges): (QueueId, bool, &[OffsetRange]),
    reply: Reply<BacklogResponse>,
) {
    let changed = if id != log.id() {
        let text = format!("queue {} was deleted and declared again meanwhile", log.name());
        Err(ErrorBody::not_done(ErrorCode::NoSuchQueue, text))
    } else if ranges.len() > CHANGED_MESSAGES_MAX as usize {
        let text = format!("a request names at most {CHANGED_MESSAGES_MAX} ranges; split it");
        Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
    } else {
        log.machine_mut().change_scheduled(ranges, cancel)
    };
    // Even "none changed" waits for the commit, because it may rest on an uncommitted change.
    let (end, messages) = match changed {
        Err(error) => return send_reply(reply, Err(error)),
        Ok(None) => (ctx.logs.end(log.id()), 0),
        Ok(Some((record, messages))) if cancel => (log.append_removal(ctx, &record), messages),
        Ok(Some((record, messages))) => (log.append(ctx, &record), messages),
    };
    log.wait_for_commit(ctx, end, Waiter::Change { messages, reply });
}
