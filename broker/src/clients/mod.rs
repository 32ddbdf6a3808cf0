//! The layer below AMQP, MQTT and STOMP.

pub(crate) mod errors;
pub(crate) mod outbound;
mod service;
pub(crate) mod socket;
pub(crate) mod topology;

pub(crate) use service::{Parts, Service};

/// A name that no other client will generate or guess.
pub(crate) fn generated_name(prefix: &str) -> String {
    format!("{prefix}{:032x}", rand::random::<u128>())
}
