//! The AMQP 0-9-1 codec, and the mapping of its arguments and messages to Bellwether's. This crate
//! does no I/O.
//!
//! Decoders treat their input as untrusted. They do not recurse, never allocate for a length that
//! is only announced, and report an error as the [`Exception`] to send to the peer. Where the
//! specification and RabbitMQ differ, the codec follows RabbitMQ.

mod arguments;
mod exception;
mod frame;
pub mod message;
mod method;
mod properties;
mod table;
mod wire;

pub use arguments::{
    ARGUMENTS_JSON_BYTES_MAX, EVENT_EXCHANGE, STANDARD_EXCHANGES, arguments_json,
    binding_arguments, binding_hops, built_in_exchange, check_not_reading, consumer_priority,
    consumer_timeout_ms, downstream_of, exchange_arguments, exchange_cache, exchange_options,
    field_json, hash_exchange, is_deduplicating, is_delayed, queue_options, read_terms,
    routing_arguments, table_of,
};
pub use exception::{Exception, ReplyCode};
pub use frame::{
    ContentHeader, FRAME_OVERHEAD, Frame, PROTOCOL_HEADER, body_channel, decode_frame,
    encode_content, encode_heartbeat,
};
pub use method::{
    LINK_2_CAPABILITY, LINK_3_CAPABILITY, LINK_CAPABILITY, LINK_WITHOUT_CURSOR, Method,
    encode_deliver,
};
pub use properties::BasicProperties;
pub use table::{Field, TABLE_DEPTH_MAX, Table};
