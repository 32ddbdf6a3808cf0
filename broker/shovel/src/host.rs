//! The host: what a link needs from the broker that runs it.

use bellwether_amqp::Table;
use futures::future::BoxFuture;

use crate::{Bookmark, QueueEnd, Socket, Uri};

/// The broker that runs one link. Names are those of the link's virtual host.
pub trait Host: Send + Sync {
    /// Opens an in-process AMQP connection for a URI without a host. The host chooses the user,
    /// whatever credentials the handshake carries.
    fn connect<'a>(&'a self, uri: &'a Uri) -> BoxFuture<'a, Result<Box<dyn Socket>, String>>;

    /// Checks that links may dial this address. Called before every attempt.
    fn may_dial(&self, host: &str, port: u16) -> Result<(), String>;

    /// The name that this cluster gives in `connection.start`.
    fn cluster_name(&self) -> String;

    /// The memory for messages that the link can always reserve.
    fn share_bytes(&self) -> usize;

    /// Replaces the link's reservation, unless that needs memory which other links have taken.
    fn reserve(&self, bytes: usize) -> bool;

    /// Reports the memory that the link uses.
    fn set_used_bytes(&self, bytes: usize);

    /// The local exchange, if it exists and its bindings are current. Polled every 200 ms.
    fn exchange(&self, name: &str) -> Option<LocalExchange>;

    /// The local queue as it was declared, if it exists.
    fn queue(&self, name: &str) -> Option<QueueEnd>;

    /// Returns the shovel's stored progress, and keeps earlier runners from changing it.
    fn claim_progress(&self) -> BoxFuture<'_, Result<Progress, StoreError>>;

    /// The shovel's stored position, which may be out of date. It needs no claim.
    fn bookmark(&self) -> Option<Bookmark>;

    /// Replaces the claimed progress. Does nothing if the shovel was deleted or redefined.
    fn store_progress(&self, progress: Progress) -> BoxFuture<'_, Result<(), StoreError>>;
}

/// What a shovel's next runner must know, and neither end keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The messages left to move, if the shovel ends by itself.
    pub remaining: Option<u64>,
    /// Where to continue in a stream that has no cursor for the shovel.
    pub bookmark: Option<Bookmark>,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    #[error("another broker has taken over the shovel")]
    Superseded,
    #[error("the shovel cannot store its progress: {0}")]
    Unavailable(String),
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
