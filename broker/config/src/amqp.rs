//! The configuration of the AMQP ports.

use tokio::net::TcpListener;

/// Settings that apply to every AMQP port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AmqpConfig {
    /// Whether every connection starts with a PROXY protocol header. Default: no.
    pub proxy_protocol: bool,
    /// Whether clients on other machines may send their password without TLS. Default: no.
    pub plaintext_login: bool,
    /// Whether AMQP 1.0 announces Bellwether as the product, instead of RabbitMQ. Default: no.
    pub announces_own_name: bool,
    /// Whether guest/guest has full access from loopback, here and on the management ports, unless
    /// a user of that name exists. Only `bellwether dev` sets this. Default: no.
    pub guest: bool,
}

/// A bound AMQP port.
#[derive(Debug)]
pub struct AmqpListener {
    pub socket: TcpListener,
    /// Whether the port has the TLS configuration of the client port. Otherwise it is plaintext.
    pub tls: bool,
}
