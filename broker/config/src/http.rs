//! The configuration of the management HTTP ports.

use tokio::net::TcpListener;

/// A bound management port.
#[derive(Debug)]
pub struct HttpListener {
    pub socket: TcpListener,
    /// Whether the port has the TLS configuration of the client port. Otherwise it is plaintext.
    pub tls: bool,
    /// Whether clients on other machines may send their password without TLS.
    pub plaintext_login: bool,
}
