//! The stream: the kind whose messages stay until their retention ends. Each reader has a position
//! of its own, and a settle only frees its prefetch and moves its cursor.
//!
//! Readers see stream offsets (see `bellwether_queue`'s `stream` module), which this directory
//! converts to and from log offsets. `service.rs` owns the features and runs them in order.
//! `follower/` serves readers on a follower, and `remote_readers.rs` is the leader's side of that.

mod attach;
mod cursors;
mod divergence;
mod fence;
mod follower;
mod gaps;
mod group;
mod reader;
mod remote_readers;
mod restore;
mod retention;
mod seek;
mod selection;
mod service;
mod topic_log;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
pub(super) use follower::FollowerReads;
pub(super) use remote_readers::answer_report;

use super::context::ShardContext;
use super::input::QueuePublish;
use super::log::{NATIVE_WAIT_MAX, PublishRules, ReplicatedLog, retryable_for_amqp};
use super::service::KindBehavior;

pub(super) static STREAM: KindBehavior = KindBehavior {
    publish_rules: &StreamRules,
    unlogged_wait: NATIVE_WAIT_MAX,
    new_service: |_| Box::new(service::Stream::default()),
};

pub(super) static TOPIC_LOG: KindBehavior =
    KindBehavior { publish_rules: &topic_log::TopicLogRules, ..STREAM };

/// A stream is never full, and ignores the TTL and the priority of a message.
struct StreamRules;

impl PublishRules for StreamRules {
    fn check_messages(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        fence::check(log, ctx, publish)?;
        let QueuePublish { messages, exchange, .. } = publish;
        // An exchange may also route to queues, which keep the schedule. A refusal would make the
        // whole publish unknown (G11), so the stream stores such a message at once.
        if messages.is_plain()
            || !exchange.is_default()
            || messages.schedules().flatten().all(|schedule| schedule.delay_ms(ctx.time_ms) == 0)
        {
            return Ok(());
        }
        let text = format!(
            "stream {} cannot hold scheduled messages; publish them through a delayed exchange",
            log.name()
        );
        Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
    }

    /// During a restore, a publish would take the offset of a saved message.
    fn check_capacity(
        &self,
        log: &mut ReplicatedLog,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        if !log.is_restoring() {
            return Ok(());
        }
        let text = format!("stream {} is being restored; send again afterwards", log.name());
        Err(retryable_for_amqp(
            ErrorBody::not_done(ErrorCode::QueueFull, text),
            publish.producer.as_ref(),
        ))
    }
}
