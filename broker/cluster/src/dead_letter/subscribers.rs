//! Transfers to topic subscribers. A topic log matches a message's `CC` and `BCC` keys only if
//! they come in an [`Address`].

use bellwether_protocol::headers::Headers;
use bellwether_protocol::ids::Seq;
use bellwether_protocol::message::{Message, MessageBlock};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_topics::Address;

use super::batches::OutgoingBatch;
use super::departure::extra_keys;

/// If the batch has such keys for a topic log, gives that log its own copy of each message.
pub(super) fn with_addresses(mut batch: OutgoingBatch) -> Vec<OutgoingBatch> {
    let log_at = batch.queues.iter().position(|queue| is_topic_log_id(*queue));
    let has_keys = |_: &usize| batch.messages.iter().any(|message| address(&message).is_some());
    let Some(log_at) = log_at.filter(has_keys) else { return vec![batch] };
    let log = batch.queues.remove(log_at);
    let mut batches = Vec::new();
    let messages = batch.messages.iter().zip(batch.messages.properties());
    for (number, (message, properties)) in (batch.first.0..).zip(messages) {
        let (exchange, body) = match address(&message) {
            Some(address) => address.wrap(&batch.exchange, &message.body),
            None => (batch.exchange.clone(), message.body),
        };
        let mut block = MessageBlock::builder();
        block.push_with_properties(message.headers.as_deref(), &body, properties);
        batches.push(OutgoingBatch {
            first: Seq(number),
            exchange,
            routing_key: batch.routing_key.clone(),
            messages: block.finish(),
            queues: vec![log],
            sender: batch.sender.clone(),
        });
    }
    batches.push(batch);
    batches
}

pub(super) fn address(message: &Message) -> Option<Address> {
    let keys = extra_keys(&Headers::decode(message.headers.as_ref()?).ok()?);
    if keys.is_empty() {
        return None;
    }
    Some(Address { topic: None, extra_keys: keys.iter().map(ToString::to_string).collect() })
}
