//! Custom dialers, for a client that runs inside a broker and reaches the cluster without the
//! client ports. This is not part of the supported API.

use std::{fmt, io};

use bellwether_protocol::client::LoginStart;
use bellwether_protocol::error::BrokerAddress;
use bellwether_protocol::ids::BrokerId;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

const ADDRESS_PREFIX: &str = "broker ";

/// Opens connections in place of TCP, TLS and the configured login.
pub trait Dialer: fmt::Debug + Send + Sync {
    /// The broker that gets every request that any broker could serve.
    fn home(&self) -> BrokerId;

    /// Connects to a broker.
    fn dial(&self, broker: BrokerId) -> BoxFuture<'_, io::Result<Dialed>>;
}

/// A connection that is ready for the handshake.
pub struct Dialed {
    /// Carries the client protocol.
    pub stream: Box<dyn Stream>,
    /// The login to send in the hello.
    pub login: LoginStart,
}

/// A byte stream in both directions.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// The address under which a client with a dialer knows a broker. Advertised addresses will not
/// do: brokers that serve native clients only on loopback all advertise the same one.
pub(crate) fn address_of(broker: BrokerId) -> BrokerAddress {
    BrokerAddress { broker, address: format!("{ADDRESS_PREFIX}{}", broker.0) }
}

/// The inverse of [`address_of`].
pub(crate) fn broker_at(address: &str) -> io::Result<BrokerId> {
    let id = address.strip_prefix(ADDRESS_PREFIX).and_then(|id| id.parse().ok());
    id.map(BrokerId).ok_or_else(|| io::Error::other("the address names no broker"))
}
