//! Rewriting: the route and the properties with which a delivery is published at the target.

use std::time::UNIX_EPOCH;

use bellwether_amqp::{BasicProperties, Exception, Field, Table};
use bellwether_protocol::federation::{Downstream, RECEIVED_FROM};
use bytes::{Bytes, BytesMut};

use crate::client::Delivery;
use crate::dial::Context;
use crate::{Kind, Link, Shovel, ShovelSource, ShovelTarget, Uri};

/// The headers that a quorum queue adds to a redelivery. They describe deliveries at the source,
/// often those of an interrupted link.
const REDELIVERY_HEADERS: [&str; 2] = ["x-delivery-count", "x-acquired-count"];

/// How the header `CC` begins when it is encoded. It would route a message to further queues.
const ENCODED_CC: &[u8] = b"\x02CCA";

pub(crate) struct Rewrite {
    /// This link's entry in `x-shovelled` or `x-received-from`.
    hop: Table,
    /// Set for a federated exchange.
    downstream: Option<Downstream>,
}

/// Removes what a source has added to the properties of a redelivery.
///
/// # Errors
/// If the properties are malformed.
pub fn without_redelivery_headers(encoded: Bytes) -> Result<Bytes, Exception> {
    without_headers(encoded, &REDELIVERY_HEADERS)
}

impl Rewrite {
    pub fn new(cx: &Context<'_>, (source, target): (&Uri, &Uri), upstream: &str) -> Rewrite {
        let (link, from, to) = (cx.link, source.to_string(), target.to_string());
        let host = source.virtual_host().unwrap_or(&link.virtual_host);
        let mut hop = vec![("uri", from.as_str()), ("cluster-name", upstream), ("vhost", host)];
        let mut downstream = None;
        match &link.kind {
            Kind::Shovel(shovel) => hop = shovel_hop(cx, shovel, (&from, &to)),
            Kind::Queue(queue) => hop.push(("queue", &queue.upstream_queue)),
            Kind::Exchange(exchange) => {
                hop.push(("exchange", &exchange.upstream_exchange));
                downstream = Some(Downstream {
                    max_hops: exchange.max_hops.into(),
                    cluster: cx.cluster.clone(),
                    virtual_host: Some(link.virtual_host.clone()),
                });
            }
        }
        let hop = hop.into_iter().map(|(name, text)| (name, Field::text(text))).collect();
        Rewrite { hop, downstream }
    }

    /// Turns a delivery into its publish. Returns `false` if it must not cross this link.
    pub fn apply(&self, link: &Link, message: &mut Delivery) -> Result<bool, Exception> {
        if message.redelivered {
            message.properties = without_redelivery_headers(message.properties.clone())?;
        }
        match &link.kind {
            Kind::Shovel(shovel) => self.shovel(shovel, message).map(|()| true),
            Kind::Exchange(exchange) => {
                message.exchange.clone_from(&exchange.exchange);
                self.federate(message, exchange.trust_user_id)
            }
            Kind::Queue(queue) => {
                self.federate(message, queue.trust_user_id)?;
                route_to_queue(message, &queue.queue).map(|()| true)
            }
        }
    }

    fn shovel(&self, shovel: &Shovel, message: &mut Delivery) -> Result<(), Exception> {
        let adds_headers = shovel.add_forward_headers || shovel.add_timestamp_header;
        if adds_headers || shovel.properties != BasicProperties::default() {
            let own = BasicProperties::decode(&message.properties)?;
            let mut properties = overridden(own, shovel.properties.clone());
            if shovel.add_forward_headers {
                let headers = properties.headers.get_or_insert_default();
                let mut hops = take_array(headers, "x-shovelled");
                hops.insert(0, Field::Table(self.hop.clone()));
                headers.set("x-shovelled", Field::Array(hops));
            }
            if shovel.add_timestamp_header {
                let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
                let headers = properties.headers.get_or_insert_default();
                headers.set("x-shovelled-timestamp", Field::I64(now));
            }
            message.properties = encode(&properties);
        }
        match &shovel.to {
            ShovelTarget::Queue(queue) => route_to_queue(message, &queue.name)?,
            ShovelTarget::Exchange { name, key } => {
                name.iter().for_each(|name| message.exchange.clone_from(name));
                key.iter().for_each(|key| message.routing_key.clone_from(key));
            }
        }
        Ok(())
    }

    fn federate(&self, message: &mut Delivery, trusts_user_id: bool) -> Result<bool, Exception> {
        let mut properties = BasicProperties::decode(&message.properties)?;
        properties.user_id.take_if(|_| !trusts_user_id);
        let headers = properties.headers.get_or_insert_default();
        let (mut hops, mut hop) = (take_array(headers, RECEIVED_FROM), self.hop.clone());
        hop.set("redelivered", Field::Bool(message.redelivered));
        if let Some(downstream) = &self.downstream {
            let places = hops.iter().map(|one| (text(one, "cluster-name"), text(one, "vhost")));
            if !downstream.wants_after(places) {
                return Ok(false);
            }
        } else {
            count_visit(&mut hops, &mut hop);
            if headers.get("x-original-exchange").is_none() {
                headers.set("x-original-exchange", Field::text(&message.exchange));
                headers.set("x-original-routing-key", Field::text(&message.routing_key));
            }
        }
        hops.insert(0, Field::Table(hop));
        headers.set(RECEIVED_FROM, Field::Array(hops));
        message.properties = encode(&properties);
        Ok(true)
    }
}

fn shovel_hop<'a>(
    cx: &'a Context<'_>,
    shovel: &'a Shovel,
    (from, to): (&'a str, &'a str),
) -> Vec<(&'static str, &'a str)> {
    let mut hop = vec![
        ("shovelled-by", cx.cluster.as_str()),
        ("shovel-type", "dynamic"),
        ("shovel-name", cx.link.name.as_str()),
        ("shovel-vhost", cx.link.virtual_host.as_str()),
        ("src-uri", from),
        ("dest-uri", to),
    ];
    match &shovel.from {
        ShovelSource::Queue(queue) => hop.push(("src-queue", &queue.name)),
        ShovelSource::Exchange { name, key } => {
            hop.extend([("src-exchange", name.as_str()), ("src-exchange-key", key.as_str())]);
        }
    }
    match &shovel.to {
        ShovelTarget::Queue(queue) => hop.push(("dest-queue", &queue.name)),
        ShovelTarget::Exchange { name, key } => {
            hop.extend(name.as_deref().map(|name| ("dest-exchange", name)));
            hop.extend(key.as_deref().map(|key| ("dest-exchange-key", key)));
        }
    }
    hop
}

/// A message can move between federated queues without end, so each queue has only one entry.
fn count_visit(hops: &mut Vec<Field>, hop: &mut Table) {
    let is_same =
        |one: &Field| ["uri", "queue"].iter().all(|name| entry(one, name) == hop.get(name));
    let earlier = hops.iter().position(is_same).map(|at| hops.remove(at));
    let visits = earlier.and_then(|one| entry(&one, "visit-count")?.as_integer());
    hop.set("visit-count", Field::I64(visits.unwrap_or(0).saturating_add(1)));
}

fn route_to_queue(message: &mut Delivery, queue: &str) -> Result<(), Exception> {
    message.exchange.clear();
    queue.clone_into(&mut message.routing_key);
    if message.properties.windows(ENCODED_CC.len()).any(|bytes| bytes == ENCODED_CC) {
        message.properties = without_headers(message.properties.clone(), &["CC"])?;
    }
    Ok(())
}

fn without_headers(encoded: Bytes, names: &[&str]) -> Result<Bytes, Exception> {
    let mut properties = BasicProperties::decode(&encoded)?;
    let Some(headers) = &mut properties.headers else { return Ok(encoded) };
    if names.iter().filter_map(|name| headers.remove(name)).count() == 0 {
        return Ok(encoded);
    }
    properties.headers.take_if(|headers| headers.is_empty());
    Ok(encode(&properties))
}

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

fn take_array(headers: &mut Table, name: &str) -> Vec<Field> {
    if let Some(Field::Array(fields)) = headers.remove(name) { fields } else { Vec::new() }
}

fn entry<'a>(hop: &'a Field, name: &str) -> Option<&'a Field> {
    if let Field::Table(hop) = hop { hop.get(name) } else { None }
}

fn text<'a>(hop: &'a Field, name: &str) -> Option<&'a str> {
    entry(hop, name)?.as_str()
}

fn encode(properties: &BasicProperties) -> Bytes {
    let mut encoded = BytesMut::new();
    properties.encode(&mut encoded);
    encoded.freeze()
}
