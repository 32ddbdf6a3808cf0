//! Bellwether's client and peer wire protocols: names, identifiers, frames and error codes.
#![warn(missing_docs)]

pub mod amqp_properties;
pub mod annotations;
pub mod arguments;
pub mod client;
pub mod codec;
pub mod deduplication;
pub mod delayed_exchange;
pub mod error;
pub mod federation;
pub mod frame;
pub mod groups;
pub mod hash_exchange;
pub mod headers;
pub mod hidden_headers;
pub mod ids;
pub mod kept;
pub mod message;
pub mod names;
mod owned_producer;
#[doc(hidden)]
pub mod pace;
pub mod partitions;
pub mod peer;
pub mod publishing_ids;
pub mod reported_log;
pub mod saved;
pub mod scram;
pub mod secret;
#[doc(hidden)]
pub mod sent_key;
pub mod sparkplug;
pub mod stream;
pub mod topic_log;
pub mod unroutable;
mod wire;

pub use codec::{CodecError, FrameCodec};
pub use frame::{Frame, FrameError, Limits, negotiate};
