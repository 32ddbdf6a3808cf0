//! Addresses of moved messages. A moved message is sent unchanged, except that one returning to a
//! queue it was dead-lettered from gets its original exchange and routing key back. Consumers then
//! see what they saw the first time. A wait queue needs the original TTL too. The returning message
//! also loses its failure reason, which would otherwise seem to explain its next failure.

use bellwether_protocol::client::FAILURE_HEADER;
use bellwether_protocol::message::{MessageBlock, TTL_MS_MAX};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bellwether_shard::shard::dead_letter_port::DeadMessages;

use super::x_death::{headers, last_died_in, original_address, waiting_time_ms};

/// The queue to which messages are moved.
pub struct MoveTarget {
    pub name: QueueName,
    /// Whether a message that expires there is passed on.
    pub has_dead_letter_exchange: bool,
}

/// Messages that share an exchange and routing key.
pub(super) type AddressedMessages = (ExchangeName, RoutingKey, MessageBlock);

/// Splits the messages, in order, by the address that they will have in `queue`.
pub(super) fn restore_addresses(
    source: &QueueName,
    dead: &DeadMessages,
    queue: Option<&MoveTarget>,
) -> Vec<AddressedMessages> {
    let own = (dead.exchange.clone(), dead.routing_key.clone());
    let Some(queue) = queue else {
        return vec![(own.0, own.1, without_schedules(&dead.messages))];
    };
    let name = queue.name.as_str();
    let mut block = MessageBlock::builder();
    let mut counts = Vec::new();
    for (message, mut properties) in dead.messages.iter().zip(dead.messages.properties()) {
        let mut decoded = headers(&message);
        if queue.has_dead_letter_exchange && properties.ttl_ms.is_none() {
            properties.ttl_ms = waiting_time_ms(&decoded, dead.from_dead_lettering, name)
                .map(|ms| ms.clamp(1, TTL_MS_MAX));
        }
        // A dead letter that was saved and published again comes from a client.
        let is_returning = dead.from_dead_lettering || last_died_in(&decoded, name);
        let original = original_address(&decoded, name).filter(|_| is_returning);
        // A kept message returns from its own queue, and has no history.
        let is_redriven = original.is_some() || *source == queue.name;
        let loses_reason = is_redriven && decoded.0.remove(FAILURE_HEADER).is_some();
        let encoded = match loses_reason.then(|| decoded.encode()) {
            Some(Ok(rest)) => (!decoded.0.is_empty()).then_some(rest),
            Some(Err(_)) | None => message.headers.clone(),
        };
        block.push_with_properties(encoded.as_deref(), &message.body, properties);
        let address = original.unwrap_or_else(|| own.clone());
        match counts.last_mut() {
            Some((count, same)) if *same == address => *count += 1,
            _ => counts.push((1, address)),
        }
    }
    let mut rest = block.finish();
    let cut = |(count, (exchange, key))| (exchange, key, rest.split_to(count));
    counts.into_iter().map(cut).collect()
}

/// Only due messages can be moved, and their delay must not start again in the target queue.
fn without_schedules(messages: &MessageBlock) -> MessageBlock {
    if !messages.has_schedules() {
        return messages.clone();
    }
    let mut block = MessageBlock::builder();
    for (message, properties) in messages.iter().zip(messages.properties()) {
        block.push_with_properties(message.headers.as_deref(), &message.body, properties);
    }
    block.finish()
}
