//! STOMP 1.0 to 1.2: the codec, RabbitMQ's destinations and headers, and the state of a
//! subscription. This crate does no I/O and reads no clock.
//!
//! RabbitMQ defines its STOMP in terms of AMQP. Headers therefore become AMQP properties and
//! arguments, and an error is the [`Exception`] that an `ERROR` frame reports.

mod buffer;
mod decode;
mod destination;
mod encode;
mod frame;
mod handshake;
mod message;
mod options;
#[cfg(test)]
mod tests;
mod unacked;

use bellwether_amqp::{Exception, ReplyCode};

pub use buffer::Buffer;
pub use decode::{Decoder, HEAD_BYTES_MAX, HEADERS_MAX};
pub use destination::{Destination, TEMP_QUEUE_PREFIX, TOPIC_EXCHANGE, destination_of};
pub use encode::{FrameWriter, encode_error, encode_receipt, first_frame_len};
pub use frame::{Command, Frame};
pub use handshake::{HeartBeats, Version};
pub use message::{MessageId, Outgoing, properties_of};
pub use options::{AckMode, ConsumerOptions, QueueOptions};
pub use unacked::Unacked;

/// Bytes that are not a frame.
fn malformed(text: impl Into<String>) -> Exception {
    Exception::new(ReplyCode::FrameError, text)
}

/// A header with a value that is not allowed.
fn invalid(header: &str, value: &str, expected: &str) -> Exception {
    let text = format!("header '{header:.100}' is '{value:.100}'; use {expected}");
    Exception::new(ReplyCode::SyntaxError, text)
}
