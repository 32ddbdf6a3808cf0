//! Ack timeouts: requeues messages that a consumer did not settle in time, and extends the timeout
//! on request. The queue state machine keeps the deadlines.

use std::time::{Duration, Instant};

use bellwether_protocol::client::{Extend, Settlement};
use bellwether_protocol::ids::OffsetRange;
use bellwether_queue::merged;

use super::Consumers;
use crate::shard::context::ShardContext;
use crate::shard::input::{ConsumerExtend, ConsumerKey};
use crate::shard::log::ReplicatedLog;
use crate::shard::request::send_reply;
use crate::shard::work_queue::requeue::{append_outcomes, requeue_time_ms};

impl Consumers {
    pub fn extend(&self, log: &mut ReplicatedLog, ctx: &mut ShardContext, request: ConsumerExtend) {
        let ConsumerExtend { consumer: key, extend, reply, .. } = request;
        let Extend { epoch, for_ms, ranges, .. } = extend;
        if log.replica().leader_epoch().is_none() {
            return send_reply(reply, Err(log.not_leader(ctx)));
        }
        let now_ms = log.led_for_ms(ctx.now);
        let delivered = self.check_delivered(ctx, key, &ranges);
        let extend =
            |()| log.machine_mut().extend_ack_timeout(key.0, epoch, &ranges, now_ms, for_ms);
        send_reply(reply, delivered.and_then(extend));
    }

    /// Requeues messages whose ack timeout has expired. This counts toward the delivery limit, or a
    /// message that is never settled would be redelivered forever.
    pub fn requeue_overdue(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        let now_ms = log.led_for_ms(ctx.now);
        // Nothing may be appended while the leadership is undecided. The requeue happens shortly
        // afterwards.
        if log.machine().next_ack_deadline().is_none_or(|at| at > now_ms) || !log.may_append() {
            return;
        }
        let mut revoked = Vec::new();
        for (key, ranges) in log.machine_mut().revoke_timed_out(now_ms) {
            let key = ConsumerKey(key);
            let messages = log.count_settled(ctx, Settlement::Return, &ranges);
            if let Some(consumer) = self.attached.get_mut(&key) {
                consumer.revocations.add(&ranges);
                consumer.sink.revoked(ranges.clone());
                // Unsent messages have no timer, so its successor would wait for them forever.
                if log.machine().is_standby(key.0) {
                    log.machine_mut().recall(key.0, &consumer.take_unsent());
                }
            }
            self.release(log, key, messages);
            revoked.extend(ranges);
        }
        let requeued_at = requeue_time_ms(log, ctx);
        let records = log.machine_mut().requeue(merged(revoked), requeued_at);
        append_outcomes(log, ctx, records);
    }

    /// When the next ack timeout expires.
    pub fn overdue_at(log: &ReplicatedLog) -> Option<Instant> {
        let ms = log.machine().next_ack_deadline().filter(|_| log.is_open())?;
        log.term().since().checked_add(Duration::from_millis(ms))
    }
}

/// Starts the ack timeout of messages that the consumer now holds, if it has one.
pub(super) fn start_timers(
    log: &mut ReplicatedLog,
    now: Instant,
    key: ConsumerKey,
    ranges: impl Iterator<Item = OffsetRange>,
) {
    let now_ms = log.led_for_ms(now);
    ranges.for_each(|range| log.machine_mut().start_ack_timer(key.0, range, now_ms));
}
