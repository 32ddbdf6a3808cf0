//! Queue length limits: on overflow the leader either rejects publishes before appending them or
//! drops the oldest messages.

use bellwether_coordinator::records::QueueDefinition;
use bellwether_protocol::client::{Overflow, QueueLimits};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::message::Message;
use bellwether_protocol::names::ProducerName;
use bellwether_queue::LengthLimit;

use crate::names::amqp_producer::is_amqp_producer;
use crate::shard::context::ShardContext;
use crate::shard::log::{ReplicatedLog, retryable_for_amqp};

/// Converts a queue's limits to the state machine's length limit.
pub(super) fn length_limit(limits: QueueLimits) -> LengthLimit {
    LengthLimit {
        messages: limits.max_length,
        bytes: limits.max_bytes,
        reject_publish: limits.overflow == Overflow::RejectPublish,
    }
}

/// Whether the queue has a message or byte limit.
pub(super) fn has_length_limit(definition: &QueueDefinition) -> bool {
    definition.limits.max_length.is_some() || definition.limits.max_bytes.is_some()
}

/// Whether the queue drops its oldest messages on overflow.
pub(super) fn drops_head(definition: &QueueDefinition) -> bool {
    has_length_limit(definition) && definition.limits.overflow != Overflow::RejectPublish
}

/// Whether a short wait of a consumer would cost messages: they are dropped at the limit, or
/// refused to AMQP publishers, which do not resend.
pub(super) fn loses_overflow(definition: &QueueDefinition) -> bool {
    drops_head(definition) || has_length_limit(definition) && definition.amqp.is_some()
}

/// Measures a message for the byte limit. Queues declared over AMQP count only the body, as
/// RabbitMQ does.
pub(super) fn message_size(definition: &QueueDefinition) -> fn(&Message) -> usize {
    match definition.amqp {
        Some(_) => |message| message.body.len(),
        None => Message::size,
    }
}

/// Rejects new messages if the queue is full, or has reached another limit that `full` describes.
pub(super) fn check_capacity(
    log: &mut ReplicatedLog,
    producer: Option<&ProducerName>,
    full: Option<String>,
) -> Result<(), ErrorBody> {
    let for_letters = producer.is_some_and(ProducerName::is_of_transfers);
    let error = |log: &ReplicatedLog, full: String| {
        let text = format!("queue {} is full: {full}; consume some, then send again", log.name());
        ErrorBody::not_done(ErrorCode::QueueFull, text)
    };
    if let Some(backlog) = full.or_else(|| log.machine_mut().dead_letter_backlog(for_letters)) {
        return Err(retryable_for_amqp(error(log, backlog), producer));
    }
    // Only its steps may be able to drain the queue.
    if producer.is_some_and(|name| name.is_of_steps_in(log.id())) {
        return Ok(());
    }
    // RabbitMQ delivers before it counts, so a burst that the consumers can take is not refused.
    let after_dispatch = producer.is_some_and(is_amqp_producer)
        || for_letters && log.definition().behavior.dead_letters_refused;
    let overflow = log.machine_mut().overflow(for_letters, after_dispatch);
    overflow.map_or(Ok(()), |full| Err(error(log, full)))
}

/// Drops the oldest messages while the queue exceeds its limit.
pub(super) fn drop_oldest(log: &mut ReplicatedLog, ctx: &mut ShardContext) {
    if !log.may_append() {
        return;
    }
    if let Some(record) = log.machine_mut().drop_oldest() {
        log.append(ctx, &record);
    }
}
