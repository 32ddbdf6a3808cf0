//! Pull consumers, and taking messages by offset.

use std::time::Instant;

use bellwether_protocol::client::ConsumerTerms;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{Epoch, OffsetRange, QueueId};
use tokio::sync::oneshot;

use crate::shard::context::ShardContext;
use crate::shard::features::message_move::MOVE_BYTES_MAX;
use crate::shard::input::ConsumerKey;
use crate::shard::queue::{LocalQueue, send_reply};

/// The state of a pull consumer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pulls {
    /// Messages sent to it since it attached.
    pub total: u64,
    open: Option<Pull>,
}

/// An open pull request.
#[derive(Clone, Copy, Debug)]
struct Pull {
    /// The consumer's total when the pull started.
    from: u64,
    waits: bool,
}

pub(crate) fn ms_since(since: Instant, now: Instant) -> u64 {
    u64::try_from(now.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX)
}

/// A request to take specific messages by offset.
pub struct ConsumerTake {
    pub queue: QueueId,
    pub consumer: ConsumerKey,
    pub ranges: Vec<OffsetRange>,
    pub reply: oneshot::Sender<Result<(Epoch, Vec<OffsetRange>), ErrorBody>>,
}

impl LocalQueue {
    /// Applies a new consumer's ack timeout and pull mode. The timeout restarts for `held`, the
    /// messages claimed from an earlier leader.
    pub(crate) fn apply_consumer_terms(
        &mut self,
        now: Instant,
        key: ConsumerKey,
        terms: ConsumerTerms,
        held: &[OffsetRange],
    ) -> Option<Pulls> {
        if terms.ack_timeout_ms > 0 {
            self.machine.set_ack_timeout(key.0, terms.ack_timeout_ms.into());
            let now_ms = self.led_for_ms(now);
            for range in held {
                self.machine.start_ack_timer(key.0, *range, now_ms);
            }
        }
        if terms.pulls {
            self.machine.grant(key.0, 0);
        }
        terms.pulls.then(Pulls::default)
    }

    /// Milliseconds since this leader term began: the monotonic clock for ack timeouts.
    pub(crate) fn led_for_ms(&self, now: Instant) -> u64 {
        self.leader.as_ref().map_or(0, |leader| ms_since(leader.since, now))
    }

    /// Handles a pull, which completes the consumer's previous one. A relayed pull that does not
    /// wait for new messages first passes a commit barrier.
    pub(crate) fn pull(
        &mut self,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        messages: u32,
        waits: bool,
    ) {
        let Some(leader) = self.leader.as_deref_mut() else { return };
        let Some(consumer) = leader.consumers.get(&key) else { return };
        let Some(pulls) = consumer.pulls else { return };
        if consumer.relayed.is_some() {
            leader.usage.restart(ctx.now);
            if leader.barriers.remove_pull(key) {
                consumer.sink.pulled(pulls.total);
            }
            if !waits {
                return leader.barriers.push_pull(ctx.now, key, messages);
            }
        }
        self.start_pull(ctx, key, messages, waits);
    }

    pub(super) fn start_pull(
        &mut self,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        messages: u32,
        waits: bool,
    ) {
        let Some(leader) = &mut self.leader else { return };
        let Some(consumer) = leader.consumers.get_mut(&key) else { return };
        let Some(pulls) = &mut consumer.pulls else { return };
        let before = pulls.open.replace(Pull { from: pulls.total, waits });
        if before.is_some() {
            consumer.sink.pulled(pulls.total);
        }
        // The byte prefetch applies per pull, regardless of messages held from earlier pulls.
        consumer.reset_held_bytes();
        leader.pulling.insert(key);
        self.machine.grant(key.0, u64::from(messages));
        self.update_flow_control(key);
        ctx.touch(self.id);
    }

    /// Completes the pulls that have received all they requested or all that is available.
    pub(crate) fn answer_pulls(&mut self) {
        let Some(leader) = self.leader.as_deref_mut() else { return };
        if leader.pulling.is_empty() {
            return;
        }
        // Without a lease, during a takeover or behind an uncommitted requeue, messages may
        // be available but not yet dispatched.
        let may_come = self.machine.wants_dispatch()
            || self.machine.has_expiry_backlog()
            || self.machine.is_dispatch_deferred();
        let waits_for_window = self.machine.waits_for_window();
        let mut over = Vec::new();
        leader.pulling.retain(|key| {
            let Some(consumer) = leader.consumers.get_mut(key) else { return false };
            let Some(Pulls { total, open }) = consumer.pulls else { return false };
            let Some(Pull { from, waits }) = open else { return false };
            let (left, got) = (self.machine.granted(key.0), total - from);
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
            consumer.pulls = Some(Pulls { total, open: None });
            consumer.sink.pulled(total);
            over.push(*key);
            false
        });
        for key in over {
            self.machine.grant(key.0, 0);
        }
    }

    pub(crate) fn take_by_offset(&mut self, ctx: &mut ShardContext, request: ConsumerTake) {
        let ConsumerTake { consumer: key, ranges, reply, .. } = request;
        // Wait for the takeover, so that messages held by the previous leader's consumers are
        // not taken from them.
        let leader = self.leader.as_ref().filter(|one| one.serving && !one.deleting);
        let leader = leader.filter(|one| one.may_dispatch(ctx.now));
        let epoch = leader.filter(|one| one.consumers.contains_key(&key)).map(|one| one.epoch);
        let Some(epoch) = epoch.filter(|_| self.replica.leader_epoch().is_some()) else {
            return send_reply(reply, Err(self.not_leader(ctx)));
        };
        let taken =
            self.ready_prefix_within_limit(ctx, &ranges).and_then(|ready| match ready.is_empty() {
                true => Ok(ready),
                false => self.machine.acquire(key.0, &ready),
            });
        let now_ms = self.led_for_ms(ctx.now);
        for range in taken.iter().flatten() {
            self.machine.start_ack_timer(key.0, *range, now_ms);
        }
        send_reply(reply, taken.map(|held| (epoch, held)));
    }

    /// The first ready messages in `ranges` that fit into one move. The caller repeats the request
    /// until it gets nothing. Only ready messages count toward the limit; otherwise held or moving
    /// ones could fill it and hide those behind them.
    fn ready_prefix_within_limit(
        &mut self,
        ctx: &ShardContext,
        ranges: &[OffsetRange],
    ) -> Result<Vec<OffsetRange>, ErrorBody> {
        let ready = self.machine.ready_in(ranges)?;
        let end = ctx.logs.end_within_budget(self.id, &ready, MOVE_BYTES_MAX);
        let cut = ready.into_iter().map(|run| OffsetRange::new(run.first, run.end.min(end)));
        Ok(cut.take_while(|run| run.first < run.end).collect())
    }
}
