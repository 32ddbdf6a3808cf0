//! Ack timeouts: requeues messages that a consumer did not settle in time, and extends the timeout
//! on request. The queue state machine keeps the deadlines.

use std::time::{Duration, Instant};

use bellwether_protocol::client::{Extend, Settlement};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_queue::merged;
use tokio::sync::oneshot;

use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerKey;
use crate::shard::queue::{LocalQueue, send_reply};

/// A request to extend the ack timeout of messages.
pub struct ConsumerExtend {
    pub queue: QueueId,
    pub consumer: ConsumerKey,
    pub extend: Extend,
    pub reply: oneshot::Sender<Result<(), ErrorBody>>,
}

impl LocalQueue {
    pub(crate) fn extend(&mut self, ctx: &mut ShardContext, request: ConsumerExtend) {
        let ConsumerExtend { consumer: key, extend, reply, .. } = request;
        let Extend { epoch, for_ms, ranges, .. } = extend;
        if self.replica.leader_epoch().is_none() {
            return send_reply(reply, Err(self.not_leader(ctx)));
        }
        let now_ms = self.led_for_ms(ctx.now);
        let consumer = self.leader.as_ref().and_then(|leader| leader.consumers.get(&key));
        let got = consumer.map_or(Ok(()), |consumer| consumer.check_delivered(ctx, &ranges));
        let extend = |()| self.machine.extend_ack_timeout(key.0, epoch, &ranges, now_ms, for_ms);
        send_reply(reply, got.and_then(extend));
    }

    /// Requeues messages whose ack timeout has expired. This counts toward the delivery limit, or a
    /// message that is never settled would be redelivered forever.
    pub(crate) fn requeue_overdue(&mut self, ctx: &mut ShardContext) {
        let now_ms = self.led_for_ms(ctx.now);
        if self.machine.next_ack_deadline().is_none_or(|at| at > now_ms) {
            return;
        }
        // Nothing may be appended while the leadership is undecided. The requeue happens shortly
        // afterwards.
        if self.replica.leader_epoch().is_none()
            || self.leader.as_ref().is_none_or(|one| one.deleting)
        {
            return;
        }
        let mut returned = Vec::new();
        for (key, ranges) in self.machine.revoke_timed_out(now_ms) {
            let key = ConsumerKey(key);
            let messages = ranges.iter().map(|range| range.count()).sum();
            ctx.environment.metrics.returned_messages.add(messages);
            self.counters.settled(Settlement::Return, messages);
            let Some(leader) = &mut self.leader else { return };
            leader.traced.settle(&ranges, ctx.now);
            if let Some(consumer) = leader.consumers.get_mut(&key) {
                consumer.release(messages);
                consumer.revocations.add(&ranges);
                consumer.sink.revoked(ranges.clone());
                // Unsent messages have no timer, so its successor would wait for them forever.
                if self.machine.is_standby(key.0) {
                    self.machine.recall(key.0, &consumer.take_unsent());
                }
            }
            self.update_flow_control(key);
            returned.extend(ranges);
        }
        let returned_at = self.requeue_time_ms(ctx);
        for record in self.machine.requeue(merged(returned), returned_at) {
            let record = self.finalize_requeue(ctx, record);
            self.append_machine_record(ctx, &record);
        }
    }

    /// When the next ack timeout expires.
    pub(crate) fn overdue_at(&self) -> Option<Instant> {
        let leader = self.leader.as_ref().filter(|leader| leader.serving && !leader.deleting)?;
        leader.since.checked_add(Duration::from_millis(self.machine.next_ack_deadline()?))
    }
}
