//! Messages that leave the queue of a delayed exchange. They keep their address and properties, and
//! their `x-delay` is negated, so that no further exchange delays them.

use bellwether_protocol::delayed_exchange::{DELAY_HEADER, delay_ms};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::hidden_headers::mark_as_copy;
use bellwether_protocol::message::MessageBlock;
use bellwether_shard::shard::dead_letter_port::{DeadMessages, SourceQueue};
use bytes::Bytes;

use super::x_death::mark_from_client;

pub(super) fn end_delay(headers: &mut Headers) {
    if let Some(value) = headers.0.get_mut(DELAY_HEADER)
        && let Some(delay_ms) = delay_ms(value)
    {
        *value = HeaderValue::Int(-delay_ms.cast_signed());
    }
}

/// The messages as they are sent on.
pub(super) fn with_ended_delays(source: &SourceQueue, dead: &DeadMessages) -> MessageBlock {
    let messages = &dead.messages;
    let ended = |encoded: &Bytes| {
        let mut headers = Headers::decode(encoded).ok()?;
        if !source.is_exchange_cache {
            end_delay(&mut headers);
        }
        mark_as_copy(&mut headers);
        if !dead.from_dead_lettering {
            mark_from_client(&mut headers);
        }
        headers.encode().ok()
    };
    let mut block = MessageBlock::builder();
    for (message, properties) in messages.iter().zip(messages.properties()) {
        // Headers at their size limit have no room for the change, and stay as they are.
        let headers = message.headers.as_ref().and_then(ended).or(message.headers);
        block.push_with_properties(headers.as_deref(), &message.body, properties);
    }
    block.finish()
}
