//! An AMQP connection's entry in the connection registry.

use std::sync::Arc;

use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::stats::{
    Command, Inspection, ListedConnection, Registration, Registry, ShedOffer,
};
use bellwether_protocol::client::stats::{ClientProtocol, ConnectionStats};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::UserName;

use super::Connection;
use super::context::{Context, Inbox};
use crate::listener::Opened;
use bellwether_frontends_common::client_properties::describe_client;
use bellwether_frontends_common::topology::Client;

struct Listed {
    inbox: Arc<Inbox>,
    client: Client,
}

impl ListedConnection for Listed {
    fn wake(&self) {
        self.inbox.arrived.notify_one();
    }

    fn ephemeral_queues(&self) -> Vec<QueueId> {
        self.client.exclusive_queues()
    }
}

/// Describes a connection that has just been opened.
pub(super) fn describe(registry: &Registry, opened: &Opened) -> Option<ConnectionStats> {
    let mut stats = registry.describe(&opened.origin)?;
    stats.protocol = ClientProtocol::Amqp;
    stats.virtual_host = opened.host.clone();
    let principal = opened.user.as_ref().map(|user| user.principal().clone());
    stats.user = principal.or_else(|| UserName::new(&opened.login).ok());
    stats.auth_mechanism = Some(opened.mechanism.clone());
    describe_client(&opened.client_properties, &mut stats);
    stats.heartbeat_ms = u32::try_from(opened.heartbeat.as_millis()).unwrap_or(u32::MAX);
    stats.frame_max = u32::try_from(opened.frame_max).unwrap_or(u32::MAX);
    stats.channel_max = opened.channel_max;
    Some(stats)
}

pub(super) fn register(stats: ConnectionStats, cx: &Context) -> Registration {
    let listed = Listed { inbox: Arc::clone(&cx.inbox), client: cx.client.clone() };
    cx.client.service.registry.register(stats, Arc::new(listed))
}

impl Connection {
    /// Answers the registry. Fails if an operator has closed the connection.
    pub(super) fn handle_commands(&self) -> Result<(), Exception> {
        let Some(registration) = &self.registration else { return Ok(()) };
        for command in registration.take_commands() {
            match command {
                Command::Inspect(kind, reply) => {
                    let mut inspection = Inspection {
                        blocked: self.is_blocked,
                        meters: Some(self.cx.meters),
                        bytes: Some(self.socket.meters),
                        ..Inspection::default()
                    };
                    for channel in self.channels.values() {
                        channel.inspect(registration, kind, &mut inspection);
                    }
                    let _caller_gone = reply.send(inspection);
                }
                Command::Shed(offer) => {
                    if offer.answer(self.is_spared()) {
                        return Err(Exception::new(ReplyCode::ConnectionForced, ShedOffer::REASON));
                    }
                }
                Command::Close(reason) => {
                    return Err(Exception::new(ReplyCode::ConnectionForced, reason));
                }
            }
        }
        Ok(())
    }

    /// Whether closing could delete a queue. A busy channel may be declaring one.
    fn is_spared(&self) -> bool {
        let is_busy = self.channels.values().any(|channel| !channel.is_idle());
        let consumed = self.channels.values().flat_map(|channel| channel.consumed_queues());
        is_busy || self.cx.client.keeps_a_queue_alive(consumed)
    }
}
