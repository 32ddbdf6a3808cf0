//! Shared by all client protocols: the accept loop, TLS, the PROXY protocol, connection admission,
//! file descriptor limits, the memory budget for large frames and slow-client detection. Nothing
//! here parses or encodes a protocol frame.

pub(crate) mod accept;
pub(crate) mod admission;
pub(crate) mod client_address;
pub(crate) mod connection_slots;
pub(crate) mod drain;
pub(crate) mod fd_limit;
pub(crate) mod frame_budget;
pub mod proxy;
pub(crate) mod slow_client;
pub(crate) mod transport;

use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream in both directions: a socket, with or without TLS, or an in-memory pipe.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Duplex for S {}
