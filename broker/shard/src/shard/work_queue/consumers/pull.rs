//! Pull consumers, and taking messages by offset.

use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::OffsetRange;

use super::{Consumers, ack_timeout};
use crate::shard::context::ShardContext;
use crate::shard::input::{ConsumerKey, ConsumerTake};
use crate::shard::log::ReplicatedLog;
use crate::shard::request::send_reply;
use crate::shard::work_queue::chosen::check_basis;
use crate::shard::work_queue::message_move::MOVE_BYTES_MAX;

/// The gets in a row that show that a client does not wait for the commit of its acks. One that
/// uses transactions never gets there.
const GETS_AHEAD_MIN: u32 = 8;

/// The state of a pull consumer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pulls {
    /// Messages sent to it since it attached.
    pub total: u64,
    open: Option<Pull>,
    /// The number of its latest settle.
    last_settle: u64,
    /// Its gets in a row that have arrived before its latest settle was committed.
    gets_ahead: u32,
}

/// An open pull request.
#[derive(Clone, Copy, Debug)]
struct Pull {
    /// The consumer's total when the pull started.
    from: u64,
    waits: bool,
}

impl Consumers {
    /// Whether the consumer is a relayed one that pulls.
    pub fn is_relayed_pull(&self, key: ConsumerKey) -> bool {
        self.attached.get(&key).is_some_and(|one| one.pulls.is_some() && one.relayed.is_some())
    }

    /// Records a relayed pull that does not wait for new messages.
    pub fn note_get(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.attached.get_mut(&key)
            && let Some(pulls) = &mut consumer.pulls
        {
            let is_ahead = pulls.last_settle > consumer.settled;
            pulls.gets_ahead = if is_ahead { pulls.gets_ahead.saturating_add(1) } else { 0 };
        }
    }

    /// Records a settle. Returns whether its consumer polls on without waiting for the commit.
    pub fn note_settle(&mut self, key: ConsumerKey, number: u64) -> bool {
        let Some(consumer) = self.attached.get_mut(&key) else { return false };
        let Some(pulls) = &mut consumer.pulls else { return false };
        pulls.last_settle = number;
        let is_closing = consumer.relayed.is_some_and(|relayed| relayed.prefetch() == 0);
        pulls.gets_ahead >= GETS_AHEAD_MIN && !is_closing
    }

    /// Completes a pull that was never started.
    pub fn skip_pull(&self, key: ConsumerKey) {
        if let Some(consumer) = self.attached.get(&key)
            && let Some(pulls) = consumer.pulls
        {
            consumer.sink.pulled(pulls.total, None);
        }
    }

    /// Starts a pull, which completes the consumer's previous one.
    pub fn start_pull(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        messages: u32,
        waits: bool,
    ) {
        let Some(consumer) = self.attached.get_mut(&key) else { return };
        let Some(pulls) = &mut consumer.pulls else { return };
        let before = pulls.open.replace(Pull { from: pulls.total, waits });
        if before.is_some() {
            consumer.sink.pulled(pulls.total, None);
        }
        // The byte prefetch applies per pull, regardless of messages held from earlier pulls.
        consumer.reset_held_bytes();
        self.pulling.insert(key);
        log.machine_mut().grant(key.0, u64::from(messages));
        self.update_flow_control(log, key);
        ctx.touch(log.id());
    }

    /// Completes the pulls that have received all they requested or all that is available.
    pub fn answer_pulls(&mut self, log: &mut ReplicatedLog) {
        if self.pulling.is_empty() {
            return;
        }
        // Without a lease, during a takeover or behind an uncommitted requeue, messages may
        // be available but not yet dispatched.
        let may_come = log.machine().wants_dispatch()
            || log.machine().has_expiry_backlog()
            || log.machine().is_dispatch_deferred();
        let waits_for_window = log.machine().waits_for_window();
        let mut over = Vec::new();
        self.pulling.retain(|key| {
            let Some(consumer) = self.attached.get_mut(key) else { return false };
            let Some(pulls @ Pulls { total, open, .. }) = consumer.pulls else { return false };
            let Some(Pull { from, waits }) = open else { return false };
            let (left, got) = (log.machine().granted(key.0), total - from);
            if consumer.has_pending_deliveries() {
                return true;
            }
            if left > 0 && got == 0 && waits {
                // A long poll leaves the set until it is assigned a message, so that thousands of
                // them cost nothing.
                return false;
            }
            // More follows once a full outbox drains or a wider delivery window is committed.
            if left > 0 && (consumer.is_blocked() || waits_for_window || got == 0 && may_come) {
                return true;
            }
            consumer.pulls = Some(Pulls { open: None, ..pulls });
            consumer.sink.pulled(total, Some(log.machine().waiting()));
            over.push(*key);
            false
        });
        for key in over {
            log.machine_mut().grant(key.0, 0);
        }
    }

    pub fn take_by_offset(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &ShardContext,
        request: ConsumerTake,
    ) {
        let ConsumerTake { consumer: key, ranges, basis, reply, .. } = request;
        // Wait for the takeover, so that messages held by the previous leader's consumers are
        // not taken from them.
        if !log.may_append() || !log.may_dispatch(ctx.now) || !self.contains(key) {
            return send_reply(reply, Err(log.not_leader(ctx)));
        }
        if let Some(basis) = basis
            && let Err(error) = check_basis(log, ctx, basis, &ranges)
        {
            return send_reply(reply, Err(error));
        }
        let taken =
            ready_prefix_within_limit(log, ctx, &ranges).and_then(|ready| match ready.is_empty() {
                true => Ok(ready),
                false => log.machine_mut().acquire(key.0, &ready),
            });
        if let (Some(consumer), Ok(runs)) = (self.attached.get_mut(&key), &taken) {
            for run in runs {
                consumer.hold_times.note(log.machine(), *run, log.led_for_ms(ctx.now));
            }
        }
        ack_timeout::start_timers(log, ctx.now, key, taken.iter().flatten().copied());
        send_reply(reply, taken.map(|held| (log.term().epoch(), held)));
    }
}

/// The first ready messages in `ranges` that fit into one move. The caller repeats the request
/// until it gets nothing. Only ready messages count toward the limit; otherwise held or moving
/// ones could fill it and hide those behind them.
fn ready_prefix_within_limit(
    log: &mut ReplicatedLog,
    ctx: &ShardContext,
    ranges: &[OffsetRange],
) -> Result<Vec<OffsetRange>, ErrorBody> {
    let ready = log.machine_mut().ready_in(ranges)?;
    let end = ctx.logs.end_within_budget(log.id(), &ready, MOVE_BYTES_MAX);
    let cut = ready.into_iter().map(|run| OffsetRange::new(run.first, run.end.min(end)));
    Ok(cut.take_while(|run| run.first < run.end).collect())
}
