//! Releases: a native consumer gives back the messages that its application has not seen. That is
//! no failed attempt, so it appends nothing, and neither the delivery limit nor a retry delay
//! applies.

use bellwether_protocol::client::SETTLE_RANGES_MAX;
use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::Consumers;
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerRelease;
use crate::shard::log::ReplicatedLog;
use crate::shard::request::send_reply;

impl Consumers {
    pub fn release_unseen(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        release: ConsumerRelease,
    ) {
        let ConsumerRelease { consumer: key, prefetch, keep, reply, .. } = release;
        let Some(consumer) = self.attached.get_mut(&key) else {
            let text = "the consumer is not attached; the messages that it held were requeued";
            return send_reply(reply, Err(ErrorBody::not_done(ErrorCode::NoSuchConsumer, text)));
        };
        if let Some(keep) = keep {
            log.machine_mut().recall_in_order(key.0, &consumer.take_unsent());
            let released = log.machine_mut().recall_unseen(key.0, &keep);
            consumer.release(released.iter().map(|range| range.count()).sum());
            for ranges in released.chunks(SETTLE_RANGES_MAX) {
                // No settle can name these messages, so the frame is only counted.
                consumer.revocations.add(&[]);
                consumer.sink.revoked(ranges.to_vec());
            }
        }
        log.machine_mut().set_prefetch(key.0, prefetch);
        self.update_flow_control(log, key);
        ctx.touch(log.id());
        send_reply(reply, Ok(()));
    }
}
