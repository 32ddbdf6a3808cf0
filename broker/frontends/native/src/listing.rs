//! A native connection's entry in the connection registry.

use std::sync::Arc;

use bellwether_cluster::stats::{
    ByteMeters, ClientMeters, Command, Inspection, ListedConnection, Registration,
};
use bellwether_protocol::client::stats::{ClientKind, ClientProtocol};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::QueueId;
use bellwether_shard::names::QueueKind;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Service;
use super::ephemeral::EphemeralQueues;
use super::handshake::Handshake;
use super::inbox::Inbox;
use super::session::Session;

/// The characters of a client's name that are kept.
const CLIENT_NAME_CHARS_MAX: usize = 255;

struct Listed {
    inbox: Arc<Inbox>,
    queues: Arc<EphemeralQueues>,
}

impl ListedConnection for Listed {
    fn wake(&self) {
        self.inbox.wake();
    }

    fn ephemeral_queues(&self) -> Vec<QueueId> {
        self.queues.ids()
    }
}

/// Lists a connection, unless it is an internal one.
pub(super) fn register(
    service: &Service,
    greeted: &Handshake,
    inbox: &Arc<Inbox>,
    queues: &Arc<EphemeralQueues>,
) -> Option<Registration> {
    let registry = service.statistics.as_ref()?.registry();
    let (hello, mut stats) = (&greeted.hello, registry.describe(greeted.origin.as_ref()?)?);
    let name: String = hello.client_name.chars().take(CLIENT_NAME_CHARS_MAX).collect();
    (stats.protocol, stats.virtual_host) = (ClientProtocol::Native, hello.virtual_host.clone());
    stats.user = greeted.user.as_ref().map(|user| user.principal().clone());
    stats.auth_mechanism =
        stats.user.as_ref().and(hello.login.as_ref()).map(|login| login.mechanism.clone());
    stats.client_name = (!name.is_empty()).then_some(name);
    "{}".clone_into(&mut stats.client_properties);
    stats.heartbeat_ms = u32::try_from(service.heartbeat.as_millis()).unwrap_or(u32::MAX);
    stats.frame_max = u32::try_from(service.limits.frame_bytes_max).unwrap_or(u32::MAX);
    let listed = Listed { inbox: Arc::clone(inbox), queues: Arc::clone(queues) };
    Some(registry.register(stats, Arc::new(listed)))
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// Answers the registry.
    ///
    /// # Errors
    /// An operator has closed the connection.
    pub(super) fn handle_commands(&self) -> Result<(), ErrorBody> {
        let Some(registration) = &self.registration else { return Ok(()) };
        for command in registration.take_commands() {
            match command {
                Command::Inspect(kind, reply) => {
                    let _caller_gone = reply.send(self.inspect(registration, kind));
                }
                // Native clients follow the leaders, so they get no offers.
                Command::Shed(_) => {}
                Command::Close(reason) => {
                    let text = format!("an operator closed this connection: {reason}");
                    return Err(ErrorBody::not_done(ErrorCode::ShuttingDown, text));
                }
            }
        }
        Ok(())
    }

    fn inspect(&self, registration: &Registration, kind: ClientKind) -> Inspection {
        let blocked = self.publisher.withheld() > 0;
        let (published, delivered) = (self.publish_meter(), *self.outbox.delivery_meter());
        let meters = Some(ClientMeters { published, delivered });
        let sent = *self.outbox.sent_bytes_meter();
        let bytes = Some(ByteMeters { received: self.received_bytes, sent });
        let mut inspection = Inspection { blocked, meters, bytes, ..Inspection::default() };
        // In-memory reply queues are not listed, and neither are their consumers.
        let is_listed = |queue| !QueueKind::of(queue).is_reply();
        let open = self.consumers.values().filter(|one| !one.is_closed());
        for consumer in open.filter(|one| one.queue().is_some_and(is_listed)) {
            inspection.consumer_count += 1;
            if kind == ClientKind::Consumers {
                let tag = format!("consumer-{}", consumer.handle.0);
                let mut row = registration.consumer(consumer.queue_name.clone(), tag);
                row.handle = Some(consumer.handle);
                row.key = Some(consumer.key.0);
                inspection.consumers.push((row, Some(consumer.key)));
            }
        }
        inspection
    }
}
