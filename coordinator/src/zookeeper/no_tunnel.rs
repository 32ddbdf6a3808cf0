//! Replaces the TLS tunnel in a build without the `zookeeper-tls` feature, and refuses to connect.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bellwether_tls::rustls::ClientConfig;
use zookeeper_client as zk;

use crate::session::DialError;

pub(super) async fn connect(
    _connector: zk::Connector,
    _config: Arc<ClientConfig>,
    _host: &str,
    _address: SocketAddr,
) -> io::Result<Result<zk::Client, zk::Error>> {
    Err(io::Error::other("this build has no TLS to ZooKeeper; use `cargo build --release`"))
}

pub(super) fn dial_error(server: &str, error: &io::Error, _has_identity: bool) -> DialError {
    DialError::Invalid(format!("cannot connect to {server}: {error}"))
}
