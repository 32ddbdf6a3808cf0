//! The codec of RabbitMQ's stream protocol, in both directions. This crate does no I/O.
//!
//! ```text
//! | size: u32 | key: u16 | version: u16 | fields |
//! ```
//!
//! The size does not count itself, and a response sets the key's highest bit. Decoders treat their
//! input as untrusted: their memory follows the bytes received, not the sizes announced.

mod batch;
mod chunk;
mod client;
mod code;
pub mod key;
mod lz4;
mod publish;
mod request;
mod server;
#[cfg(test)]
mod tests;
mod wire;

pub use batch::{Batch, Compression, UNPACKED_BYTES_MAX};
pub use chunk::{Chunk, ChunkHeader, ChunkWriter};
pub use client::ClientFrame;
pub use code::{Code, Error};
pub use publish::{Entry, Publish, Published};
pub use request::{CommandVersions, Properties, Request};
pub use server::{Answer, Broker, ServerFrame, StreamMetadata};
