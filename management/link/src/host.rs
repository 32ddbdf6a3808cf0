//! The host: what a link needs from the broker that runs it.

use async_trait::async_trait;
use bellwether_amqp::Table;

use crate::Socket;

/// The broker that runs one link. Names are those of the link's virtual host.
#[async_trait]
pub trait Host: Send + Sync {
    /// Opens an in-process AMQP connection that is logged in as the link's creator, whatever
    /// credentials the handshake carries.
    async fn connect(&self) -> Result<Box<dyn Socket>, String>;

    /// Checks that links may dial this address. Called before every attempt.
    fn may_dial(&self, host: &str, port: u16) -> Result<(), String>;

    /// The name that this cluster gives in `connection.start`.
    fn cluster_name(&self) -> String;

    /// The bytes of messages that the link may hold now. Called for every read.
    fn window_bytes(&self) -> usize;

    /// The local exchange, if it exists. Polled several times a second.
    fn exchange(&self, name: &str) -> Option<LocalExchange>;

    /// The arguments that the local queue was declared with, if it exists.
    fn queue_arguments(&self, name: &str) -> Option<Table>;
}

/// An exchange as AMQP declares it, and the bindings whose source it is.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LocalExchange {
    pub kind: String,
    pub durable: bool,
    pub auto_delete: bool,
    pub internal: bool,
    pub arguments: Table,
    /// Routing keys and arguments.
    pub bindings: Vec<(String, Table)>,
}
