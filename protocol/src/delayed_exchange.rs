//! The `x-delayed-message` exchange, which routes a message once its `x-delay` has passed.
//!
//! Like a [hash exchange](crate::hash_exchange), it is declared and listed with the kind that it
//! routes by, and its AMQP arguments hold its type under
//! [`TYPE_ARGUMENT`](crate::hash_exchange::TYPE_ARGUMENT). Its messages wait as scheduled messages in
//! its *delay queue*, which the broker creates and deletes.

use crate::headers::HeaderValue;
use crate::message::DELAY_MS_MAX;
use crate::names::{ExchangeName, QueueName};

/// The type's name in AMQP.
pub const DELAYED_TYPE: &str = "x-delayed-message";

/// The exchange argument that names the type to route by.
pub const DELAYED_TYPE_ARGUMENT: &str = "x-delayed-type";

/// The header that holds a message's delay in milliseconds. It is negated when the delay ends.
pub const DELAY_HEADER: &str = "x-delay";

/// A delay queue's name is this prefix followed by the name of its exchange.
pub const DELAY_QUEUE_PREFIX: &str = "amq.bellwether.delayed.";

/// The name of an exchange's delay queue. `None` if it would be too long.
#[must_use]
pub fn delay_queue_of(exchange: &ExchangeName) -> Option<QueueName> {
    QueueName::new(format!("{DELAY_QUEUE_PREFIX}{exchange}")).ok()
}

/// The exchange whose delay queue has this name.
#[must_use]
pub fn exchange_of_delay_queue(queue: &str) -> Option<ExchangeName> {
    ExchangeName::new(queue.strip_prefix(DELAY_QUEUE_PREFIX)?).ok()
}

/// Whether these encoded headers may have [`DELAY_HEADER`]. It is much quicker than reading them.
#[must_use]
pub fn may_have_delay(headers: &[u8]) -> bool {
    memchr::memmem::find(headers, DELAY_HEADER.as_bytes()).is_some()
}

/// The delay that a value of [`DELAY_HEADER`] asks for, at most [`DELAY_MS_MAX`]. `None` unless it
/// is a positive number, or a positive integer as text.
#[must_use]
pub fn delay_ms(value: &HeaderValue) -> Option<u64> {
    let delay_ms = match value {
        HeaderValue::UInt(ms) => *ms,
        HeaderValue::Int(ms) => u64::try_from(*ms).ok()?,
        // The cast saturates.
        HeaderValue::Float(ms) => *ms as u64,
        HeaderValue::Text(text) => text.parse().ok()?,
        HeaderValue::Binary(bytes) => std::str::from_utf8(bytes).ok()?.parse().ok()?,
        HeaderValue::Nil | HeaderValue::Bool(_) | HeaderValue::List(_) | HeaderValue::Map(_) => 0,
    };
    (delay_ms > 0).then_some(delay_ms.min(DELAY_MS_MAX))
}
