//! The leader's end of a relay connection, on which another broker (or this one, over a pipe)
//! consumes for its AMQP clients. It is an ordinary session with a different handshake, different
//! limits and its own requests.
//!
//! *Invariant:* requests that go to a shard are sent from the session loop, so they keep their
//! order with the connection's settles, pulls and detaches. Only their replies are awaited in
//! tasks.

pub(super) mod delegated;
mod delete;
mod requests;
mod selector;

use std::sync::Arc;

use bellwether_cluster::config::Limits;
use bellwether_cluster::listener::Duplex;
use bellwether_cluster::relay::dialing_broker;
use bellwether_cluster::relay::local::DeliverySender;
use bellwether_protocol::client::BrokerFrame;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
pub(super) use delete::delete;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::Service;
use super::handshake::{HandshakeError, perform_relay_handshake, send};
use super::session::Session;

/// Open requests allowed beyond two per consumer, for counts, purges, deletes and catch-ups.
const SPARE_REQUESTS: usize = 65_536;

/// Serves a relay connection until it closes. The caller has established that the other end is a
/// broker of this cluster, so there is no admission control. With a delegated login, the
/// connection is an ordinary session of that user instead. `local_deliveries` is set if the other
/// end is this broker's relay.
#[inline(never)]
pub fn serve_relay(
    stream: Box<dyn Duplex>,
    local_deliveries: Option<DeliverySender>,
    service: Arc<Service>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(run_relay(stream, local_deliveries, service, shutdown))
}

async fn run_relay(
    mut stream: Box<dyn Duplex>,
    local_deliveries: Option<DeliverySender>,
    service: Arc<Service>,
    shutdown: CancellationToken,
) {
    let current = Arc::new(service.with_current_limits());
    let greeting = perform_relay_handshake(&mut stream, &current);
    let greeting = tokio::time::timeout(service.handshake_timeout, greeting);
    match shutdown.run_until_cancelled(greeting).await {
        Some(Ok(Ok(greeted))) => {
            let service = match greeted.hello.login {
                Some(_) => current,
                None => {
                    let relay_origin = dialing_broker(&greeted.hello.client_name);
                    Arc::new(Service { relay_origin, local_deliveries, ..service.for_relay() })
                }
            };
            Session::serve(stream, greeted, service, shutdown).await;
        }
        Some(Ok(Err(HandshakeError::Rejected(error)))) => {
            debug!(reason = %error.message, "rejected a relay connection");
            if let Err(error) = send(&mut stream, &BrokerFrame::Goodbye(error)).await {
                debug!(%error, "could not send the handshake error on a relay connection");
            }
        }
        Some(Ok(Err(HandshakeError::Disconnected)) | Err(_)) | None => {
            debug!("a relay connection ended before its handshake completed");
        }
    }
}

impl Service {
    /// A copy with the limits that a new client would get, for an HTTP caller. The frame limit
    /// stays, because the handshake announces it to relay connections too.
    fn with_current_limits(&self) -> Service {
        let frame_bytes_max = self.limits.frame_bytes_max;
        let limits = Limits { frame_bytes_max, ..self.catalog.broker_config().limits.clone() };
        Service { limits, ..self.clone() }
    }

    /// A copy for a relay connection. It carries the consumers of all AMQP clients of one broker,
    /// so only the broker-wide limits apply.
    fn for_relay(&self) -> Service {
        let consumers_max = self.limits.bounds.consumers_max;
        let limits = Limits {
            consumers_per_connection_max: usize::MAX,
            requests_in_flight_max: consumers_max.saturating_mul(2).saturating_add(SPARE_REQUESTS),
            ..self.limits.clone()
        };
        Service { limits, serves_relay: true, ..self.clone() }
    }
}

/// The error for a relay request on a client connection.
pub(super) fn not_a_relay() -> ErrorBody {
    let text = "relay requests are accepted only from other brokers, on the peer port";
    ErrorBody::not_done(ErrorCode::NotAllowed, text)
}

/// The error for any other request on a relay connection, which has no user to check it against.
pub(super) fn not_for_relays() -> ErrorBody {
    let text = "a relay connection accepts only relay requests, reports, Pull and DetachConsumer; \
                send this request to the client port";
    ErrorBody::not_done(ErrorCode::NotAllowed, text)
}
