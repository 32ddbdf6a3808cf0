//! Pipeline steps on the leader (guarantee G31). An accepted step joins the turn's settles, whose
//! steps become one record (`batch.rs`). The transfers then send its messages.
//!
//! A step that meets an obstacle waits like any settle (`../waiting/`). At its deadline it fails, and
//! its messages are released without counting as a failed delivery.

mod batch;

use bellwether_protocol::client::RequeueCause;
use bellwether_protocol::error::{ErrorBody, ErrorCode};

pub(super) use self::batch::StepBatch;
use super::consumers::Consumers;
use crate::shard::context::ShardContext;
use crate::shard::input::ConsumerSettle;
use crate::shard::log::ReplicatedLog;

/// Fails a step as not done, and makes its messages ready again. The worker is not at fault, so
/// neither the delivery limit nor a retry delay applies.
pub(super) fn release(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    consumers: &mut Consumers,
    settle: &ConsumerSettle,
    why: &str,
) {
    let ConsumerSettle { consumer: key, number, epoch, .. } = *settle;
    let released = consumers.check_delivered(ctx, key, &settle.ranges).and_then(|()| {
        log.machine_mut().release(key.0, epoch, RequeueCause::Failed, &settle.ranges)
    });
    let ranges = match released {
        Ok(ranges) => ranges,
        Err(error) => return consumers.fail_settle((key, number), error),
    };
    let text = format!("the step was not done, and its message will be delivered again: {why}");
    consumers.fail_settle((key, number), ErrorBody::not_done(ErrorCode::QueueFull, text));
    consumers.release(log, key, ranges.iter().map(|range| range.count()).sum());
    ctx.touch(log.id());
}
