//! An AMQP connection's entry in the connection registry.

use std::sync::Arc;

use bellwether_amqp::{Exception, Field, ReplyCode, Table, arguments_json};
use bellwether_cluster::stats::{
    Command, Inspection, ListedConnection, Registration, Registry, ShedOffer,
};
use bellwether_protocol::client::stats::{ClientProtocol, ConnectionStats};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::UserName;
use serde_json::Value;

use super::Connection;
use super::context::{Context, Inbox};
use crate::amqp::listener::Opened;
use crate::common::topology::Client;

/// The client properties that are kept, as JSON. Client libraries send 300 to 600 bytes.
const PROPERTIES_BYTES_MAX: usize = 2_048;

/// The characters of a connection's name that are kept.
const CLIENT_NAME_CHARS_MAX: usize = 255;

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
    let name = opened.client_properties.get("connection_name").and_then(Field::as_str);
    stats.protocol = ClientProtocol::Amqp;
    stats.virtual_host = opened.host.clone();
    let principal = opened.user.as_ref().map(|user| user.principal().clone());
    stats.user = principal.or_else(|| UserName::new(&opened.login).ok());
    stats.auth_mechanism = Some(opened.mechanism.clone());
    stats.client_name = name.map(|name| name.chars().take(CLIENT_NAME_CHARS_MAX).collect());
    stats.client_properties = properties_json(&opened.client_properties);
    stats.heartbeat_ms = u32::try_from(opened.heartbeat.as_millis()).unwrap_or(u32::MAX);
    stats.frame_max = u32::try_from(opened.frame_max).unwrap_or(u32::MAX);
    stats.channel_max = opened.channel_max;
    Some(stats)
}

pub(super) fn register(stats: ConnectionStats, cx: &Context) -> Registration {
    let listed = Listed { inbox: Arc::clone(&cx.inbox), client: cx.client.clone() };
    cx.client.service.registry.register(stats, Arc::new(listed))
}

/// The properties as a JSON object, without those that do not fit.
fn properties_json(properties: &Table) -> String {
    let mut kept = serde_json::Map::new();
    let mut left = PROPERTIES_BYTES_MAX;
    for property in &properties.0 {
        let Ok(one) = arguments_json(&Table(vec![property.clone()])) else { continue };
        if let Some(rest) = left.checked_sub(Value::Object(one.clone()).to_string().len()) {
            left = rest;
            kept.extend(one);
        }
    }
    let mut json = Value::Object(kept).to_string();
    json.shrink_to_fit();
    json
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_property_is_omitted_and_the_others_are_kept() {
        let text = |name: &str, text: String| (name.to_owned(), Field::LongString(text.into()));
        let properties = Table(vec![text("big", "x".repeat(3_000)), text("product", "p".into())]);
        assert_eq!(properties_json(&properties), r#"{"product":"p"}"#);
    }
}
