//! Connections, channels and consumers in RabbitMQ's form.

use std::net::SocketAddr;

use bellwether_client::UserName;
use bellwether_client::stats::{
    ChannelStats, ClientProtocol, ConnectionStats, ConsumerStats, Meter,
};
use serde_json::{Value, json};

use crate::api::figures::meters;
use crate::api::nodes::node_name;

pub(super) fn connection(one: ConnectionStats) -> Value {
    let ((peer_host, peer_port), (host, port)) = (split(&one.peer), split(&one.local));
    let properties = serde_json::from_str(&one.client_properties).unwrap_or_else(|_| json!({}));
    json!({
        "name": one.name,
        "node": node_name(one.broker),
        "type": "network",
        "protocol": protocol(&one),
        "state": if one.blocked { "blocked" } else { "running" },
        "user": user(one.user.as_ref()),
        "vhost": one.virtual_host.as_str(),
        "peer_host": peer_host,
        "peer_port": peer_port,
        "host": host,
        "port": port,
        "ssl": one.tls,
        "auth_mechanism": one.auth_mechanism,
        "user_provided_name": one.client_name,
        "client_properties": properties,
        "connected_at": one.connected_at_ms,
        "timeout": one.heartbeat_ms.div_ceil(1000),
        "frame_max": one.frame_max,
        "channel_max": one.channel_max,
        "channels": one.channels,
        "consumers": one.consumers,
        "recv_oct": one.received_bytes,
        "send_oct": one.sent_bytes,
        "message_stats": message_stats(one.published, one.delivered),
    })
}

pub(super) fn channel(one: ChannelStats) -> Value {
    let (peer_host, peer_port) = split(&one.peer);
    json!({
        "name": one.name(),
        "number": one.number,
        "node": node_name(one.broker),
        "state": "running",
        "user": user(one.user.as_ref()),
        "vhost": one.virtual_host.as_str(),
        "connection_details":
            { "name": one.connection, "peer_host": peer_host, "peer_port": peer_port },
        "confirm": one.confirm,
        "transactional": one.transactional,
        "prefetch_count": one.prefetch,
        "consumer_count": one.consumers,
        "messages_unacknowledged": one.unacked,
        "messages_unconfirmed": one.unconfirmed,
        "messages_uncommitted": one.uncommitted,
        "message_stats": message_stats(one.published, one.delivered),
    })
}

/// A native consumer has no channel, and is shown on channel 0.
pub(super) fn consumer(one: ConsumerStats) -> Value {
    let ((peer_host, peer_port), number) = (split(&one.peer), one.channel.unwrap_or(0));
    let arguments = match one.priority {
        0 => json!({}),
        priority => json!({ "x-priority": priority }),
    };
    json!({
        "consumer_tag": one.tag,
        "queue": { "name": one.queue.as_str(), "vhost": one.virtual_host.as_str() },
        "channel_details": {
            "name": format!("{} ({number})", one.connection),
            "number": number,
            "connection_name": one.connection,
            "user_provided_name": one.client_name,
            "node": node_name(one.broker),
            "peer_host": peer_host,
            "peer_port": peer_port,
            "user": user(one.user.as_ref()),
        },
        "protocol": one.protocol().name(),
        "ack_required": one.ack_required,
        "exclusive": one.exclusive,
        "prefetch_count": one.prefetch,
        "active": one.active,
        "activity_status": if one.active { "up" } else { "waiting" },
        "arguments": arguments,
        // Strict clients require this field. Ack timeouts are not reported.
        "consumer_timeout": 0,
        "messages_unacknowledged": one.unacked,
    })
}

fn message_stats(published: Option<Meter>, delivered: Option<Meter>) -> Value {
    meters(&[("publish", published), ("deliver", delivered), ("deliver_get", delivered)])
}

/// Strict clients require a string, so a connection without a login has the empty name.
fn user(name: Option<&UserName>) -> &str {
    name.map_or("", UserName::as_str)
}

fn split(address: &str) -> (String, u16) {
    match address.parse::<SocketAddr>() {
        Ok(address) => (address.ip().to_string(), address.port()),
        Err(_) => (address.to_owned(), 0),
    }
}

/// The protocol as RabbitMQ names it, such as `Web MQTT 3-1-1` or `STOMP 1.2`.
fn protocol(one: &ConnectionStats) -> String {
    let dot = if one.protocol() == ClientProtocol::Stomp { "." } else { "-" };
    let version = one.protocol_version.as_ref().map(|it| format!(" {}", it.replace('.', dot)));
    let web = if one.websocket { "Web " } else { "" };
    format!("{web}{}{}", one.protocol().name(), version.unwrap_or_default())
}
