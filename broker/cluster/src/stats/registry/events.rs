//! The events of logins, connections, channels and consumers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bellwether_metadata::events::{ACTOR_HEADER, Event, erlang_table, node_name};
use bellwether_protocol::client::stats::{ClientProtocol, ConnectionStats};
use bellwether_protocol::names::QueueName;
use serde_json::{Value, json};

use super::reports::Risk;
use super::{Entry, Registry};
use crate::auth::{Origin, loggable_name};
use crate::stats::consumer_index::IndexEntry;

/// Where a connection adds its consumers.
#[derive(Clone)]
pub struct ConnectionConsumers {
    pub(super) registry: Arc<Registry>,
    pub(super) entry: Arc<Entry>,
}

/// What `consumer.created` says about a consumer.
#[derive(Default)]
pub struct ConsumerOutline {
    pub tag: String,
    pub channel: u16,
    pub prefetch: u32,
    pub no_ack: bool,
    pub exclusive: bool,
}

/// Keeps a consumer listed until it is dropped.
pub struct IndexedConsumer {
    indexed: IndexEntry,
    of: ConnectionConsumers,
    outline: Box<ConsumerOutline>,
}

impl ConnectionConsumers {
    #[must_use]
    pub fn add(&self, queue: &QueueName, outline: ConsumerOutline) -> IndexedConsumer {
        let indexed = self.registry.consumers.add(queue, self.entry.id);
        // A stream keeps what it has delivered.
        if outline.no_ack && self.entry.stats.protocol() != ClientProtocol::Stream {
            self.registry.report(&self.entry, Some(Risk::AutomaticAcks), Some(queue.as_str()));
        }
        let consumer = IndexedConsumer { indexed, of: self.clone(), outline: Box::new(outline) };
        self.registry.events.report(|| consumer.event("consumer.created"));
        consumer
    }
}

impl IndexedConsumer {
    fn event(&self, routing_key: &'static str) -> Event {
        let entry = &self.of.entry;
        let headers = json!({
            "consumer_tag": self.outline.tag,
            "channel": entry.pid(self.outline.channel),
            "queue": self.indexed.queue().as_str(),
            "ack_required": !self.outline.no_ack,
            "exclusive": self.outline.exclusive,
            "prefetch_count": self.outline.prefetch,
        });
        entry.event(routing_key, headers)
    }
}

impl Drop for IndexedConsumer {
    fn drop(&mut self) {
        self.of.registry.events.report(|| self.event("consumer.deleted"));
    }
}

impl Entry {
    pub(super) fn login_event(&self) -> Event {
        let mut event = self.connection_event("user.authentication.success");
        event.headers["connection_name"] = self.stats.name.as_str().into();
        event.headers["connection_type"] = "network".into();
        event.headers["name"] = self.user().into();
        event
    }

    pub(super) fn connection_event(&self, routing_key: &'static str) -> Event {
        let stats = &self.stats;
        let mut headers = json!({
            "pid": self.pid(0),
            "name": stats.name,
            "node": node_name(stats.broker),
            "type": "network",
            "protocol": protocol(stats),
            "ssl": stats.tls,
            "auth_mechanism": stats.auth_mechanism,
            "connected_at": stats.connected_at_ms,
            "timeout": stats.heartbeat_ms / 1000,
            "frame_max": stats.frame_max,
            "channel_max": stats.channel_max,
            "client_properties": client_properties(stats),
        });
        add_sockets(&mut headers, stats.peer.parse().ok().zip(stats.local.parse().ok()));
        if let Some(name) = &stats.client_name {
            headers["user_provided_name"] = name.as_str().into();
        }
        self.event(routing_key, headers)
    }

    pub(super) fn channel_event(&self, routing_key: &'static str, number: u16) -> Event {
        let headers = json!({
            "pid": self.pid(number),
            "connection": self.pid(0),
            "name": format!("{} ({number})", self.stats.name),
            "number": number,
        });
        self.event(routing_key, headers)
    }

    fn event(&self, routing_key: &'static str, mut headers: Value) -> Event {
        headers["vhost"] = self.stats.virtual_host.as_str().into();
        headers["user"] = self.user().into();
        headers[ACTOR_HEADER] = self.user().into();
        Event::new(routing_key, headers)
    }

    /// A login service's users have the names that the service knows.
    fn user(&self) -> &str {
        let principal = self.stats.user.as_ref().map_or("", |user| user.as_str());
        principal.strip_prefix("login-service:").unwrap_or(principal)
    }

    /// Identifies a channel, or with 0 the connection, in the form of an Erlang process id.
    fn pid(&self, channel: u16) -> String {
        let node = node_name(self.stats.broker);
        format!("<{node}.{}.{}.{channel}>", self.stats.connected_at_ms / 1000, self.id)
    }
}

#[must_use]
pub fn login_failure(user: &str, origin: &Origin, error: &str) -> Event {
    let mut headers = json!({
        "name": loggable_name(user),
        "error": error,
        "ssl": origin.tls,
        "connection_type": "network",
        "connection_name": origin.sockets.map(|(peer, local)| format!("{peer} -> {local}")),
    });
    add_sockets(&mut headers, origin.sockets);
    Event::new("user.authentication.failure", headers)
}

fn add_sockets(headers: &mut Value, sockets: Option<(SocketAddr, SocketAddr)>) {
    let Some((peer, local)) = sockets else { return };
    for (host, port, address) in [("peer_host", "peer_port", peer), ("host", "port", local)] {
        let parts = match address.ip().to_canonical() {
            IpAddr::V4(ip) => ip.octets().map(|part| part.to_string()).join(","),
            IpAddr::V6(ip) => ip.segments().map(|part| part.to_string()).join(","),
        };
        headers[host] = format!("{{{parts}}}").into();
        headers[port] = address.port().into();
    }
}

fn protocol(stats: &ConnectionStats) -> String {
    let version = stats.protocol_version.as_deref().unwrap_or_default();
    let web = if stats.websocket { "Web " } else { "" };
    match stats.protocol() {
        ClientProtocol::Amqp if stats.is_amqp10() => "{1,0}".to_owned(),
        ClientProtocol::Amqp => "{0,9,1}".to_owned(),
        ClientProtocol::Mqtt => format!("{{'{web}MQTT',{{{}}}}}", version.replace('.', ",")),
        ClientProtocol::Stomp => format!("{{'{web}STOMP',{version:?}}}"),
        _ => stats.protocol_name().to_lowercase(),
    }
}

fn client_properties(stats: &ConnectionStats) -> Vec<String> {
    match &stats.client_name {
        Some(id) if stats.protocol() == ClientProtocol::Mqtt => {
            vec![format!("{{client_id,longstr,<<{id:?}>>}}")]
        }
        _ => erlang_table(&serde_json::from_str(&stats.client_properties).unwrap_or_default()),
    }
}
