//! The coordinator session of the broker's current incarnation, as its users see it.

use std::sync::Arc;

use bellwether_coordinator::coordinator::Coordinator;
use bellwether_protocol::ids::BrokerIncarnation;

/// One incarnation of this broker with its coordinator session.
#[derive(Clone, Debug)]
pub struct IncarnationSession {
    /// The broker id and incarnation number.
    pub id: BrokerIncarnation,
    /// The session, which ends with the incarnation.
    pub coordinator: Arc<dyn Coordinator>,
    /// Whether the session is currently connected.
    pub connected: bool,
    /// Whether the session is connected or was disconnected only briefly, so that the cached
    /// leaders can be trusted.
    pub recently_connected: bool,
}
