//! Import: gives a published MQTT message its routing key, native headers and TTL.

use std::sync::Arc;

use bellwether_amqp::message::Imported as Native;
use bellwether_amqp::{BasicProperties, Field};
use bellwether_protocol::amqp_properties::{Envelope, split_map};
use bellwether_protocol::message::{Properties, TTL_MS_MAX};
use bellwether_protocol::names::{NAME_BYTES_MAX, RoutingKey};
use bellwether_protocol::sparkplug;
use bellwether_topics::headers::{CLIENT_ID, MQTT_COPY_BYTES_MAX, OWNER, QOS, RETAIN, TOPIC};
use bellwether_topics::{Address, NameHash};
use bytes::{Bytes, BytesMut};
use mqtt_proto::TopicName;
use mqtt_proto::v5::PublishProperties;

use super::visible::{from_amqp, visible};
use super::{EXACT_PROPERTIES, encode};
use crate::{Connect, Error, Message, Reason, Version, topic};

/// The AMQP delivery modes.
const TRANSIENT: u8 = 1;
const PERSISTENT: u8 = 2;

/// The address of an escaped topic holds it twice, and must not outgrow that of any other topic.
const SPARKPLUG_TOPIC_BYTES_MAX: usize = 32_000;

/// A message without its payload, in native form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    pub routing_key: RoutingKey,
    pub headers: Option<Bytes>,
    pub properties: Properties,
    /// Holds a topic that the routing key cannot.
    pub address: Option<Arc<Address>>,
}

/// Converts the messages of one client.
#[derive(Debug)]
pub struct Importer {
    client_id: Option<Arc<str>>,
    /// The user whose share its retained messages count toward.
    owner: Option<NameHash>,
    /// The headers of the last plain message. Most clients send only such messages.
    plain: Option<PlainHeaders>,
}

/// The headers of a *plain* message, which depend only on its QoS and retain flag.
#[derive(Debug)]
struct PlainHeaders {
    qos: u8,
    retain: bool,
    headers: Option<Bytes>,
}

impl Importer {
    /// Messages name `client_id` as their publisher, which the No Local option needs.
    pub fn new(client_id: Option<Arc<str>>) -> Importer {
        Importer { client_id, owner: None, plain: None }
    }

    /// In MQTT 3 only a bridge has that option, so other messages save the header.
    pub fn for_client(connect: &Connect, user: &str) -> Importer {
        let has_no_local = connect.version == Version::V5 || connect.is_bridge;
        let client_id = has_no_local.then(|| Arc::clone(&connect.client_id));
        Importer { owner: Some(NameHash::of(user)), ..Importer::new(client_id) }
    }

    /// # Errors
    /// If the topic has control characters.
    pub fn import(&mut self, message: &Message) -> Result<Imported, Error> {
        let routing_key = topic::routing_key(&message.topic)?;
        if message.topic.len() > NAME_BYTES_MAX {
            return self.import_long(message, &routing_key);
        }
        let is_plain = message.properties.is_none()
            && message.expiry_s.is_none()
            && !message.topic.contains('.');
        if is_plain
            && let Some(cached) = &self.plain
            && cached.qos == message.qos
            && cached.retain == message.retain
        {
            let headers = cached.headers.clone();
            let properties = Properties::default();
            return Ok(Imported { routing_key, headers, properties, address: None });
        }
        let native =
            self.native(message, message.topic.contains('.').then_some(&*message.topic))?;
        if is_plain {
            let headers = native.headers.clone();
            self.plain = Some(PlainHeaders { qos: message.qos, retain: message.retain, headers });
        }
        Ok(Imported {
            routing_key,
            headers: native.headers,
            properties: native.properties,
            address: None,
        })
    }

    /// Like [`Importer::import`], with escaped [Sparkplug](sparkplug) namespaces in the routing key
    /// and the Response Topic. `escapes` is asked only if the message has such a namespace.
    pub fn import_sparkplug(
        &mut self,
        message: &Message,
        escapes: impl FnOnce() -> bool,
    ) -> Result<Imported, Error> {
        let response = message.properties.as_ref().and_then(|it| it.response_topic.as_ref());
        let response = response.and_then(|topic| sparkplug::escaped(topic, '/'));
        let escaped = sparkplug::escaped(&message.topic, '/');
        if (escaped.is_none() && response.is_none()) || !escapes() {
            return self.import(message);
        }
        let mut message = message.clone();
        if let Some((properties, response)) = message.properties.as_mut().zip(response) {
            let invalid =
                |error| Reason::TopicNameInvalid.because(format!("invalid topic: {error}"));
            properties.response_topic =
                Some(TopicName::try_from(response.as_str()).map_err(invalid)?);
        }
        let imported = self.import(&message)?;
        let Some(escaped) = escaped else { return Ok(imported) };
        if message.topic.len() > SPARKPLUG_TOPIC_BYTES_MAX {
            let text = format!("a Sparkplug topic may have {SPARKPLUG_TOPIC_BYTES_MAX} bytes");
            return Err(Reason::TopicNameInvalid.because(text));
        }
        let key = topic::routing_key(&escaped)?;
        let topic = Some(message.topic.to_string());
        let address = Address { topic, extra_keys: vec![key.as_str().to_owned()] };
        Ok(Imported { routing_key: key.shortened(), address: Some(Arc::new(address)), ..imported })
    }

    /// A topic near 64 KiB gets no header, if that would displace those that subscribers need.
    fn import_long(&self, message: &Message, whole_key: &RoutingKey) -> Result<Imported, Error> {
        let has_copies = |native: &Native| {
            let envelope = native.headers.as_deref().and_then(Envelope::split);
            envelope.is_some_and(|(envelope, _)| envelope.copy_bytes_max > 0)
        };
        let Native { headers, properties, .. } = match self.native(message, Some(&*message.topic)) {
            Ok(native) if has_copies(&native) => native,
            Ok(_) | Err(_) => self.native(message, None)?,
        };
        let address = Address { topic: Some(message.topic.to_string()), extra_keys: Vec::new() };
        let address = Some(Arc::new(address));
        Ok(Imported { routing_key: whole_key.shortened(), headers, properties, address })
    }

    fn native(&self, message: &Message, topic_header: Option<&str>) -> Result<Native, Error> {
        let mut encoded = BytesMut::new();
        self.amqp_properties(message, topic_header).encode(&mut encoded);
        let mut native = bellwether_amqp::message::import(&encoded.freeze(), None)
            .map_err(|refusal| Reason::ImplementationSpecific.because(refusal.text))?;
        if let Some(marked) = native.headers.as_deref().and_then(marked_as_mqtt) {
            native.headers = Some(marked);
        }
        Ok(native)
    }

    fn amqp_properties(&self, message: &Message, topic_header: Option<&str>) -> BasicProperties {
        let mut amqp = message.properties.as_deref().map(to_amqp).unwrap_or_default();
        amqp.delivery_mode = Some(if message.qos == 0 { TRANSIENT } else { PERSISTENT });
        let ttl_ms = message.expiry_s.map(|seconds| (u64::from(seconds) * 1000).min(TTL_MS_MAX));
        amqp.expiration = ttl_ms.map(|ms| ms.to_string().into());
        // Each header is written only if the routing key and the delivery mode do not imply it.
        for (name, value) in [
            (TOPIC, topic_header.map(Field::text)),
            (QOS, (message.qos == 2).then_some(Field::I32(2))),
            (RETAIN, message.retain.then_some(Field::Bool(true))),
            (OWNER, self.owner.filter(|_| message.retain).map(|it| Field::I64(it.0.cast_signed()))),
            (CLIENT_ID, self.client_id.as_deref().map(Field::text)),
        ] {
            if let Some(value) = value {
                amqp.headers.get_or_insert_default().set(name, value);
            }
        }
        amqp
    }
}

/// The headers with [`MQTT_COPY_BYTES_MAX`] in their envelope, unless that needs a lower limit.
fn marked_as_mqtt(headers: &[u8]) -> Option<Bytes> {
    let (count, _) = split_map(headers)?;
    let (mut envelope, copies) = Envelope::split(headers)?;
    envelope.copy_bytes_max = envelope.copy_bytes_max.min(MQTT_COPY_BYTES_MAX);
    Some(envelope.prepend(count - 1, copies))
}

fn to_amqp(properties: &PublishProperties) -> BasicProperties {
    let mut amqp = visible(properties);
    if from_amqp(&amqp) != *properties {
        let exact = Field::Bytes(encode(properties).into());
        amqp.headers.get_or_insert_default().set(EXACT_PROPERTIES, exact);
    }
    amqp
}
