//! Connections, channels and consumers in RabbitMQ's form.

use std::net::SocketAddr;

use bellwether_client::admin::UserName;
use bellwether_client::stats::{
    ChannelStats, ClientProtocol, ConnectionStats, ConsumerStats, Meter, SessionLinkStats,
};
use serde_json::{Value, json};

use crate::api::figures::meters;
use crate::api::nodes::node_name;
use crate::api::writer::Object;

pub(super) fn connection(one: &ConnectionStats, out: &mut Object<'_>) {
    let ((peer_host, peer_port), (host, port)) = (split(&one.peer), split(&one.local));
    let properties: Value =
        serde_json::from_str(&one.client_properties).unwrap_or_else(|_| json!({}));
    out.field("name", &one.name);
    out.field("node", node_name(one.broker));
    out.field("type", "network");
    out.field("protocol", protocol(one));
    out.field("state", if one.blocked { "blocked" } else { "running" });
    out.field("user", user(one.user.as_ref()));
    out.field("vhost", one.virtual_host.as_str());
    out.field("peer_host", peer_host);
    out.field("peer_port", peer_port);
    out.field("host", host);
    out.field("port", port);
    out.field("ssl", one.tls);
    out.field("auth_mechanism", &one.auth_mechanism);
    out.field("user_provided_name", &one.client_name);
    if one.is_amqp10() {
        out.field("container_id", &properties["container_id"]);
    }
    out.field("client_properties", properties);
    out.field("connected_at", one.connected_at_ms);
    out.field("timeout", one.heartbeat_ms.div_ceil(1000));
    out.field("frame_max", one.frame_max);
    out.field("channel_max", one.channel_max);
    out.field("channels", one.channels);
    out.field("consumers", one.consumers);
    // Strict clients accept a missing figure, but not null.
    if let Some((received, sent)) = one.byte_rates {
        out.field("recv_oct", one.received_bytes);
        out.field("send_oct", one.sent_bytes);
        out.object("recv_oct_details", |out| out.field("rate", received.per_second()));
        out.object("send_oct_details", |out| out.field("rate", sent.per_second()));
    }
    out.field("message_stats", message_stats(one.published, one.delivered));
}

pub(super) fn channel(one: &ChannelStats, out: &mut Object<'_>) {
    let (peer_host, peer_port) = split(&one.peer);
    out.field("name", one.name());
    out.field("number", one.number);
    out.field("node", node_name(one.broker));
    out.field("state", "running");
    out.field("user", user(one.user.as_ref()));
    out.field("vhost", one.virtual_host.as_str());
    out.object("connection_details", |out| {
        out.field("name", &one.connection);
        out.field("peer_host", peer_host);
        out.field("peer_port", peer_port);
    });
    out.field("confirm", one.confirm);
    out.field("transactional", one.transactional);
    out.field("prefetch_count", one.prefetch);
    out.field("consumer_count", one.consumers);
    out.field("messages_unacknowledged", one.unacked);
    out.field("messages_unconfirmed", one.unconfirmed);
    out.field("messages_uncommitted", one.uncommitted);
    if let Some(links) = &one.links {
        out.field("links", links.iter().map(link).collect::<Value>());
    }
    out.field("message_stats", message_stats(one.published, one.delivered));
}

/// An AMQP 1.0 session, with its links.
pub(super) fn session(one: &ChannelStats) -> Value {
    let links = |incoming| -> Value {
        let all = one.links.iter().flatten();
        all.filter(|link| link.incoming == incoming).map(session_link).collect()
    };
    json!({
        "channel_number": one.number,
        "outgoing_unsettled_deliveries": one.unacked,
        "incoming_links": links(true),
        "outgoing_links": links(false),
    })
}

/// A native consumer has no channel, and is shown on channel 0.
pub(in crate::api) fn consumer(one: &ConsumerStats, out: &mut Object<'_>) {
    let ((peer_host, peer_port), number) = (split(&one.peer), one.channel.unwrap_or(0));
    let arguments = match one.priority {
        0 => json!({}),
        priority => json!({ "x-priority": priority }),
    };
    out.field("consumer_tag", &one.tag);
    out.object("queue", |out| {
        out.field("name", one.queue.as_str());
        out.field("vhost", one.virtual_host.as_str());
    });
    out.object("channel_details", |out| {
        out.field("name", format!("{} ({number})", one.connection));
        out.field("number", number);
        out.field("connection_name", &one.connection);
        out.field("user_provided_name", &one.client_name);
        out.field("node", node_name(one.broker));
        out.field("peer_host", peer_host);
        out.field("peer_port", peer_port);
        out.field("user", user(one.user.as_ref()));
    });
    out.field("protocol", one.protocol_name());
    out.field("ack_required", one.ack_required);
    out.field("exclusive", one.exclusive);
    out.field("prefetch_count", one.prefetch);
    out.field("active", one.active);
    out.field("activity_status", activity_status(one));
    out.field("arguments", arguments);
    // Strict clients require this field. Ack timeouts are not reported.
    out.field("consumer_timeout", 0);
    out.field("messages_unacknowledged", one.unacked);
}

pub(super) fn activity_status(one: &ConsumerStats) -> &'static str {
    match (one.active, one.is_single_active) {
        (true, true) => "single_active",
        (true, false) => "up",
        (false, _) => "waiting",
    }
}

fn link(one: &SessionLinkStats) -> Value {
    json!({
        "name": one.name,
        "handle": one.handle,
        "direction": if one.incoming { "incoming" } else { "outgoing" },
        "address": one.address,
        "credit": one.credit,
        "delivery_count": one.delivery_count,
        "unsettled": one.unsettled,
    })
}

fn session_link(one: &SessionLinkStats) -> Value {
    let mut link = json!({
        "handle": one.handle,
        "link_name": one.name,
        "credit": one.credit,
        "delivery_count": one.delivery_count,
    });
    if one.incoming {
        link["target_address"] = json!((!one.address.is_empty()).then_some(&one.address));
        link["unconfirmed_messages"] = json!(one.unsettled);
    } else {
        link["source_address"] = json!(one.address);
    }
    link
}

fn message_stats(published: Option<Meter>, delivered: Option<Meter>) -> Value {
    meters(&[("publish", published), ("deliver", delivered), ("deliver_get", delivered)])
}

/// Strict clients require a string, so a connection without a login has the empty name.
pub(super) fn user(name: Option<&UserName>) -> &str {
    name.map_or("", UserName::as_str)
}

pub(super) fn split(address: &str) -> (String, u16) {
    match address.parse::<SocketAddr>() {
        Ok(address) => (address.ip().to_string(), address.port()),
        Err(_) => (address.to_owned(), 0),
    }
}

/// The protocol as RabbitMQ names it, such as `Web MQTT 3-1-1` or `STOMP 1.2`.
fn protocol(one: &ConnectionStats) -> String {
    if one.is_amqp10() || one.protocol() == ClientProtocol::Stream {
        return one.protocol_name().to_owned();
    }
    let dot = if one.protocol() == ClientProtocol::Stomp { "." } else { "-" };
    let version = one.protocol_version.as_ref().map(|it| format!(" {}", it.replace('.', dot)));
    let web = if one.websocket { "Web " } else { "" };
    format!("{web}{}{}", one.protocol().name(), version.unwrap_or_default())
}
