//! Rewriting: the route and the properties with which a delivery is published at the target.
//!
//! A *hop* is a table that describes one link. A message lists the hops that it has crossed in a
//! header, the latest first.

use std::time::UNIX_EPOCH;

use bellwether_amqp::{BasicProperties, Exception, Field, Table};
use bellwether_protocol::amqp_properties::{Property, PropertyList, SECTIONS};
use bellwether_protocol::federation::{Downstream, RECEIVED_FROM};
use bellwether_protocol::hidden_headers::REMOVED_BY_LINKS;
use bytes::{Bytes, BytesMut};

use crate::client::Delivery;
use crate::dial::Context;
use crate::{AckMode, Kind, Link, Shovel, ShovelSource, ShovelTarget, Uri};

/// The headers that a quorum queue adds to a redelivery. They describe deliveries at the source,
/// often those of an interrupted link.
const REDELIVERY_HEADERS: [&str; 2] = ["x-delivery-count", "x-acquired-count"];

/// The header in which shovels list their hops.
const SHOVELLED: &str = "x-shovelled";

/// The start of an encoded `CC` header: the name's length, the name, and the type tag of an array.
const ENCODED_CC: &[u8] = b"\x02CCA";

/// The `delivery-mode` of a message that survives a restart.
const PERSISTENT: u8 = 2;

pub(crate) struct Rewrite {
    /// This link's entry in `x-shovelled` or `x-received-from`.
    hop: Table,
    /// Set for a federated exchange.
    downstream: Option<Downstream>,
    /// Whether the target is a Bellwether cluster.
    targets_bellwether: bool,
}

/// Removes the headers that a source adds to a redelivery.
///
/// # Errors
/// If the properties are malformed.
pub fn without_redelivery_headers(encoded: Bytes) -> Result<Bytes, Exception> {
    without_headers(encoded, &REDELIVERY_HEADERS)
}

/// Removes a hidden header. Searching the bytes first saves decoding most messages' properties.
#[inline]
fn remove_hidden(message: &mut Delivery, name: &str) -> Result<(), Exception> {
    if message.properties.windows(name.len()).any(|window| window == name.as_bytes()) {
        message.properties = without_headers(message.properties.clone(), &[name])?;
    }
    Ok(())
}

/// Bellwether stores a message without a `delivery-mode` durably. RabbitMQ would confirm it as
/// transient, and discard it at its next restart (G19).
fn make_persistent_by_default(message: &mut Delivery) {
    if let Some(mut properties) = PropertyList::parse(&message.properties)
        && properties.get(Property::DeliveryMode).is_none()
    {
        properties.set(Property::DeliveryMode, Some(&[PERSISTENT]));
        message.properties = properties.encode().into();
    }
}

impl Rewrite {
    /// `upstream` is the name of the source's cluster.
    pub fn new(
        cx: &Context<'_>,
        source: &Uri,
        target: &Uri,
        upstream: &str,
        targets_bellwether: bool,
    ) -> Rewrite {
        match &cx.link.kind {
            Kind::Shovel(shovel) => Rewrite {
                hop: shovel_hop(cx, shovel, source, target),
                downstream: None,
                targets_bellwether,
            },
            Kind::Queue(queue) => {
                let mut hop = federation_hop(cx.link, source, upstream);
                hop.set("queue", Field::text(&queue.upstream_queue));
                Rewrite { hop, downstream: None, targets_bellwether }
            }
            Kind::Exchange(exchange) => {
                let mut hop = federation_hop(cx.link, source, upstream);
                hop.set("exchange", Field::text(&exchange.upstream_exchange));
                let downstream = Downstream {
                    max_hops: exchange.max_hops.into(),
                    cluster: cx.cluster.clone(),
                    virtual_host: Some(cx.link.virtual_host.clone()),
                };
                Rewrite { hop, downstream: Some(downstream), targets_bellwether }
            }
        }
    }

    /// Turns a delivery into its publish. Returns `false` if it must not cross this link.
    pub fn apply(&self, link: &Link, message: &mut Delivery) -> Result<bool, Exception> {
        if !self.targets_bellwether {
            // Only Bellwether can use the original of an AMQP 1.0 message.
            remove_hidden(message, SECTIONS)?;
            if link.ack_mode == AckMode::OnConfirm {
                make_persistent_by_default(message);
            }
        }
        if message.redelivered {
            message.properties = without_redelivery_headers(message.properties.clone())?;
        }
        match &link.kind {
            Kind::Shovel(shovel) => {
                self.set_shovel_properties(shovel, message)?;
                route_to_shovel_target(message, &shovel.to)?;
                Ok(true)
            }
            Kind::Exchange(exchange) => {
                remove_hidden(message, REMOVED_BY_LINKS)?;
                exchange.exchange.as_bytes().clone_into(&mut message.exchange);
                self.federate(message, exchange.trust_user_id)
            }
            Kind::Queue(queue) => {
                self.federate(message, queue.trust_user_id)?;
                route_to_queue(message, &queue.queue)?;
                Ok(true)
            }
        }
    }

    /// Sets the properties and headers that the shovel's definition asks for.
    fn set_shovel_properties(
        &self,
        shovel: &Shovel,
        message: &mut Delivery,
    ) -> Result<(), Exception> {
        let adds_headers = shovel.add_forward_headers || shovel.add_timestamp_header;
        if !adds_headers && shovel.properties == BasicProperties::default() {
            return Ok(());
        }
        let own = BasicProperties::decode(&message.properties)?;
        let mut properties = overridden(own, shovel.properties.clone());
        if shovel.add_forward_headers {
            let headers = properties.headers.get_or_insert_default();
            let mut hops = take_array(headers, SHOVELLED);
            hops.insert(0, Field::Table(self.hop.clone()));
            headers.set(SHOVELLED, Field::Array(hops));
        }
        if shovel.add_timestamp_header {
            let since_epoch = UNIX_EPOCH.elapsed().unwrap_or_default();
            let headers = properties.headers.get_or_insert_default();
            headers.set("x-shovelled-timestamp", Field::I64(since_epoch.as_secs().cast_signed()));
        }
        message.properties = encode(&properties);
        Ok(())
    }

    /// Adds this link's hop to a federated message. Returns `false`, and changes nothing, if the
    /// earlier hops show that the downstream exchange does not want the message.
    fn federate(&self, message: &mut Delivery, trusts_user_id: bool) -> Result<bool, Exception> {
        let mut properties = BasicProperties::decode(&message.properties)?;
        if !trusts_user_id {
            properties.user_id = None;
        }
        let headers = properties.headers.get_or_insert_default();
        let mut hops = take_array(headers, RECEIVED_FROM);
        let mut hop = self.hop.clone();
        hop.set("redelivered", Field::Bool(message.redelivered));
        if let Some(downstream) = &self.downstream {
            let visited = hops
                .iter()
                .map(|earlier| (hop_text(earlier, "cluster-name"), hop_text(earlier, "vhost")));
            if !downstream.wants_after(visited) {
                return Ok(false);
            }
        } else {
            count_visit(&mut hops, &mut hop);
            if headers.get("x-original-exchange").is_none() {
                headers
                    .set("x-original-exchange", Field::LongString(message.exchange.clone().into()));
                headers.set(
                    "x-original-routing-key",
                    Field::LongString(message.routing_key.clone().into()),
                );
            }
        }
        hops.insert(0, Field::Table(hop));
        headers.set(RECEIVED_FROM, Field::Array(hops));
        message.properties = encode(&properties);
        Ok(true)
    }
}

fn shovel_hop(cx: &Context<'_>, shovel: &Shovel, source: &Uri, target: &Uri) -> Table {
    let mut hop = Table::default();
    hop.set("shovelled-by", Field::text(&cx.cluster));
    hop.set("shovel-type", Field::text("dynamic"));
    hop.set("shovel-name", Field::text(cx.link.name.as_str()));
    hop.set("shovel-vhost", Field::text(&cx.link.virtual_host));
    hop.set("src-uri", Field::text(&source.to_string()));
    hop.set("dest-uri", Field::text(&target.to_string()));
    match &shovel.from {
        ShovelSource::Queue(queue) => hop.set("src-queue", Field::text(&queue.name)),
        ShovelSource::Exchange { name, key } => {
            hop.set("src-exchange", Field::text(name));
            hop.set("src-exchange-key", Field::text(key));
        }
    }
    match &shovel.to {
        ShovelTarget::Queue(queue) => hop.set("dest-queue", Field::text(&queue.name)),
        ShovelTarget::Exchange { name, key } => {
            if let Some(name) = name {
                hop.set("dest-exchange", Field::text(name));
            }
            if let Some(key) = key {
                hop.set("dest-exchange-key", Field::text(key));
            }
        }
    }
    hop
}

/// The fields that the hops of federated queues and federated exchanges share.
fn federation_hop(link: &Link, source: &Uri, upstream: &str) -> Table {
    let virtual_host = source.virtual_host().unwrap_or(&link.virtual_host);
    let mut hop = Table::default();
    hop.set("uri", Field::text(&source.to_string()));
    hop.set("cluster-name", Field::text(upstream));
    hop.set("vhost", Field::text(virtual_host));
    hop
}

/// Removes the earlier hop from the same queue, and continues its `visit-count` in `hop`. A message
/// can move between federated queues without end, so the list must not grow with each move.
fn count_visit(hops: &mut Vec<Field>, hop: &mut Table) {
    let is_same_queue = |earlier: &Field| {
        hop_field(earlier, "uri") == hop.get("uri")
            && hop_field(earlier, "queue") == hop.get("queue")
    };
    let mut visits: i64 = 0;
    if let Some(index) = hops.iter().position(is_same_queue) {
        let earlier = hops.remove(index);
        visits = hop_field(&earlier, "visit-count").and_then(Field::as_integer).unwrap_or(0);
    }
    hop.set("visit-count", Field::I64(visits.saturating_add(1)));
}

/// The message keeps its exchange or routing key if the target does not name one.
fn route_to_shovel_target(message: &mut Delivery, target: &ShovelTarget) -> Result<(), Exception> {
    match target {
        ShovelTarget::Queue(queue) => route_to_queue(message, &queue.name)?,
        ShovelTarget::Exchange { name, key } => {
            remove_hidden(message, REMOVED_BY_LINKS)?;
            if let Some(name) = name {
                name.as_bytes().clone_into(&mut message.exchange);
            }
            if let Some(key) = key {
                key.as_bytes().clone_into(&mut message.routing_key);
            }
        }
    }
    Ok(())
}

/// Routes a message through the default exchange to `queue`, and to no other queue.
fn route_to_queue(message: &mut Delivery, queue: &str) -> Result<(), Exception> {
    message.exchange.clear();
    queue.as_bytes().clone_into(&mut message.routing_key);
    // A `CC` header would route the message to further queues. Searching the bytes first saves
    // decoding the properties of the messages that have none.
    let may_have_cc = message.properties.windows(ENCODED_CC.len()).any(|bytes| bytes == ENCODED_CC);
    if may_have_cc {
        message.properties = without_headers(message.properties.clone(), &["CC"])?;
    }
    Ok(())
}

fn without_headers(encoded: Bytes, names: &[&str]) -> Result<Bytes, Exception> {
    let mut properties = BasicProperties::decode(&encoded)?;
    let Some(headers) = &mut properties.headers else { return Ok(encoded) };
    let mut has_changed = false;
    for name in names {
        if headers.remove(name).is_some() {
            has_changed = true;
        }
    }
    if !has_changed {
        return Ok(encoded);
    }
    if headers.is_empty() {
        properties.headers = None;
    }
    Ok(encode(&properties))
}

/// The message's `own` properties, with those that the shovel has `set` in their place.
fn overridden(own: BasicProperties, set: BasicProperties) -> BasicProperties {
    BasicProperties {
        content_type: set.content_type.or(own.content_type),
        content_encoding: set.content_encoding.or(own.content_encoding),
        headers: set.headers.or(own.headers),
        delivery_mode: set.delivery_mode.or(own.delivery_mode),
        priority: set.priority.or(own.priority),
        correlation_id: set.correlation_id.or(own.correlation_id),
        reply_to: set.reply_to.or(own.reply_to),
        expiration: set.expiration.or(own.expiration),
        message_id: set.message_id.or(own.message_id),
        timestamp: set.timestamp.or(own.timestamp),
        kind: set.kind.or(own.kind),
        user_id: set.user_id.or(own.user_id),
        app_id: set.app_id.or(own.app_id),
        cluster_id: set.cluster_id.or(own.cluster_id),
    }
}

/// Removes a header and returns its items. A header that is missing or not an array has none.
fn take_array(headers: &mut Table, name: &str) -> Vec<Field> {
    if let Some(Field::Array(fields)) = headers.remove(name) { fields } else { Vec::new() }
}

fn hop_field<'a>(hop: &'a Field, name: &str) -> Option<&'a Field> {
    if let Field::Table(hop) = hop { hop.get(name) } else { None }
}

fn hop_text<'a>(hop: &'a Field, name: &str) -> Option<&'a str> {
    hop_field(hop, name)?.as_str()
}

fn encode(properties: &BasicProperties) -> Bytes {
    let mut encoded = BytesMut::new();
    properties.encode(&mut encoded);
    encoded.freeze()
}
