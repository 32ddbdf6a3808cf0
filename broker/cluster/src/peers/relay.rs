//! Relay connections. After the peer handshake, which checks TLS and identity as for any other peer
//! connection, the stream carries the client protocol and leaves this module.

use std::io::{self, Cursor, ErrorKind};

use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_protocol::peer::Purpose;
use tokio::io::AsyncReadExt;

use super::dial::{DialError, dial};
use super::handshake::Framed;
use super::transport::Stream;
use super::{Peers, Shared};
use crate::listener::Duplex;

/// A connection between two brokers that carries the client protocol.
pub type RelayStream = Box<dyn Duplex>;

/// The cause of a refused dial that another registered incarnation has answered.
#[derive(Debug, thiserror::Error)]
#[error("broker {new} answered instead of {old}")]
pub(crate) struct Replaced {
    pub old: BrokerIncarnation,
    pub new: BrokerIncarnation,
}

pub(super) type RelayHandler = Box<dyn Fn(RelayStream) + Send + Sync>;

impl Peers {
    /// Opens a relay connection to another broker.
    ///
    /// # Errors
    /// [`ErrorKind::ConnectionRefused`] if that incarnation is not serving: nothing listens at its
    /// address, another incarnation answers, or it is still starting. Any other kind says nothing
    /// about the broker, which may be frozen or partitioned.
    pub async fn dial_relay(&self, to: BrokerIncarnation) -> io::Result<RelayStream> {
        let me = *self.shared.me.borrow();
        let me = me.filter(|me| me.ready).ok_or_else(|| {
            io::Error::new(ErrorKind::NotConnected, "this broker has not joined the cluster yet")
        })?;
        let target = self.shared.target_of(to.broker).ok_or_else(|| {
            io::Error::new(ErrorKind::NotFound, format!("broker {} is not live", to.broker))
        })?;
        let (framed, theirs) = dial(&self.shared, &me, &target, Purpose::Relay).await?;
        let text = match (theirs.life == to, theirs.ready) {
            (true, true) => return Ok(into_stream(framed)),
            (true, false) => format!("broker {to} is still starting"),
            (false, false) => format!("broker {} is starting instead of {to}", theirs.life),
            (false, true) => {
                let replaced = Replaced { old: to, new: theirs.life };
                return Err(io::Error::new(ErrorKind::ConnectionRefused, replaced));
            }
        };
        Err(io::Error::new(ErrorKind::ConnectionRefused, text))
    }

    /// Sets the function that serves accepted relay connections. It must not block. Until it is
    /// set, they are closed.
    ///
    /// # Panics
    /// If called twice.
    pub fn on_relay(&self, serve: impl Fn(RelayStream) + Send + Sync + 'static) {
        let first = self.shared.relay_handler.set(Box::new(serve)).is_ok();
        assert!(first, "the relay handler is set once, at startup");
    }
}

/// Passes an accepted relay connection to the handler.
pub(super) fn serve(shared: &Shared, framed: Framed<Stream>, from: BrokerIncarnation) {
    match shared.relay_handler.get() {
        Some(handler) => handler(into_stream(framed)),
        None => tracing::debug!(peer = %from, "closed a relay connection during startup"),
    }
}

/// Unwraps the socket, keeping any bytes that were read beyond the hello.
fn into_stream(framed: Framed<Stream>) -> RelayStream {
    let Framed { stream, read_buffer, .. } = framed;
    match stream {
        Stream::Plain(socket) if read_buffer.is_empty() => Box::new(socket),
        Stream::Tls(socket) if read_buffer.is_empty() => socket,
        stream => {
            let (read, write) = stream.into_split();
            Box::new(tokio::io::join(Cursor::new(read_buffer).chain(read), write))
        }
    }
}

impl From<DialError> for io::Error {
    fn from(error: DialError) -> io::Error {
        match error {
            DialError::Io(error) => error,
            DialError::Refused => io::Error::new(ErrorKind::ConnectionRefused, error.to_string()),
            DialError::Tls(_) | DialError::Hello(_) => io::Error::other(error.to_string()),
        }
    }
}
