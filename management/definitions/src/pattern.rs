//! Patterns in RabbitMQ's syntax. Brokers share the conversion, for operator policies.

use bellwether_coordinator::users::rabbitmq_pattern;
pub use rabbitmq_pattern::from_native;

use crate::json::Invalid;

/// The native pattern that matches the names in which RabbitMQ finds `pattern`.
///
/// # Errors
/// [`Invalid`] if the pattern is malformed, or uses PCRE syntax that has no exact equivalent.
pub fn to_native(pattern: &str) -> Result<String, Invalid> {
    rabbitmq_pattern::to_native(pattern).map_err(Invalid)
}
