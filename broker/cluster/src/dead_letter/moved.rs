//! Addresses of moved messages. A moved message is sent unchanged, except that one returning to a
//! queue it was dead-lettered from gets its original exchange and routing key back. Consumers then
//! see what they saw the first time.

use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};
use bellwether_shard::shard::dead_letter_port::DeadMessages;

use super::x_death::{headers, original_address};

/// Messages that share an exchange and routing key.
pub(super) type AddressedMessages = (ExchangeName, RoutingKey, MessageBlock);

/// Splits the messages, in order, by the address that they will have in `queue`.
pub(super) fn restore_addresses(
    dead: &DeadMessages,
    queue: Option<&QueueName>,
) -> Vec<AddressedMessages> {
    let own = (dead.exchange.clone(), dead.routing_key.clone());
    let Some(queue) = queue.filter(|_| dead.from_dead_lettering) else {
        return vec![(own.0, own.1, without_schedules(&dead.messages))];
    };
    let (mut rest, mut counts) = (without_schedules(&dead.messages), Vec::new());
    for message in dead.messages.iter() {
        let address =
            original_address(&headers(&message), queue.as_str()).unwrap_or_else(|| own.clone());
        match counts.last_mut() {
            Some((count, same)) if *same == address => *count += 1,
            _ => counts.push((1, address)),
        }
    }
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
