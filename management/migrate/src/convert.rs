//! Conversion of the source's messages into those that Bellwether's own ports would have stored.

use bellwether_amqp::message::{import, import_decoded};
use bellwether_amqp::{BasicProperties, Exception, Field};
use bellwether_amqp10::Value;
use bellwether_amqp10::message::copy::{Origin, X_EXCHANGE, X_ROUTING_KEY};
use bellwether_amqp10::message::{self as amqp10, verbatim};
use bellwether_client::{HeaderValue, InvalidMessage, Message};
use bellwether_protocol::client::{GAP_ROUTING_KEY, PLACEHOLDER_EXCHANGE};
use bellwether_protocol::headers::find_header;
use bellwether_protocol::message::{Properties, size_limit_needed};
use bellwether_protocol::names::NAME_BYTES_MAX;
use bellwether_protocol::stream::{FILTER_VALUE_HEADER, SOURCE_OFFSET_HEADER};
use bellwether_shovel::without_redelivery_headers;
use bytes::Bytes;

use crate::plan::QueuePlan;
use crate::source::Delivery;
use crate::stream::{Copied, STREAM_OFFSET};

/// A message in native form.
#[derive(Debug)]
pub(crate) struct Converted {
    pub exchange: String,
    pub routing_key: String,
    pub headers: Option<Bytes>,
    pub properties: Properties,
    pub body: Bytes,
}

impl Converted {
    /// The offset at the source, if this is the copy of a stream's message.
    pub fn source_offset(&self) -> Option<u64> {
        match find_header(self.headers.as_ref()?, SOURCE_OFFSET_HEADER)? {
            HeaderValue::UInt(offset) => Some(offset),
            _ => None,
        }
    }
}

/// What a stream's delivery needs to become a copy.
#[derive(Clone, Copy)]
pub(crate) struct Copying<'a> {
    pub copied: Copied,
    /// The copies that were made since `copied`.
    pub count: u64,
    pub filter_property: Option<&'a str>,
}

/// Converts a delivery, or says why a cluster with this `message-bytes-max` cannot store it.
pub(crate) fn convert(
    delivery: Delivery,
    copying: Option<Copying<'_>>,
    bytes_max: usize,
) -> Result<Converted, String> {
    let Delivery { redelivered, exchange, routing_key, properties, body_size, body, .. } = delivery;
    let refused = |refusal: Exception| refusal.text;
    let imported = match copying {
        Some(copying) => import_decoded(copying.marked(&properties)?),
        None if redelivered => {
            without_redelivery_headers(properties).and_then(|it| import(&it, None))
        }
        None => import(&properties, None),
    };
    let imported = imported.map_err(refused)?;
    check_size(imported.headers.as_ref(), body_size.try_into().unwrap_or(usize::MAX), bytes_max)?;
    let exchange = String::from_utf8(exchange).map_err(|_| "its exchange's name is not UTF-8")?;
    let routing_key = String::from_utf8(routing_key).map_err(|_| "its routing key is not UTF-8")?;
    let (headers, properties) = (imported.headers, imported.properties);
    Ok(Converted { exchange, routing_key, headers, properties, body })
}

/// Like [`convert`], for the bytes that a stream of the source has stored.
pub(crate) fn convert_stored(
    payload: Bytes,
    queue: &QueuePlan,
    origin: &Origin,
    bytes_max: usize,
) -> Result<Converted, String> {
    // A stream's messages need not be AMQP 1.0.
    let metadata = amqp10::Message::decode(&payload).map(|it| it.metadata).unwrap_or_default();
    let annotation = |name| metadata.annotations.get(name).and_then(Value::as_str);
    let filter_value = (queue.filter_property())
        .and_then(|name| metadata.application_properties.get(name).and_then(Value::as_str))
        .filter(|value| is_filter_value(value) && annotation(FILTER_VALUE_HEADER).is_none());
    let amqp10::Imported { headers, properties, body, .. } =
        verbatim::import_copy(payload, filter_value.unwrap_or_default(), origin);
    check_size(headers.as_ref(), body.len(), bytes_max)?;
    let exchange = annotation(X_EXCHANGE).unwrap_or_default().to_owned();
    let routing_key = annotation(X_ROUTING_KEY).unwrap_or(queue.target.as_str()).to_owned();
    Ok(Converted { exchange, routing_key, headers, properties, body })
}

/// The message that holds an offset without a message at the source. Readers skip it.
pub(crate) fn placeholder(origin: &Origin) -> Converted {
    let amqp10::Imported { headers, properties, body, .. } =
        verbatim::import_copy(Bytes::new(), "", origin);
    let exchange = PLACEHOLDER_EXCHANGE.to_owned();
    Converted { exchange, routing_key: GAP_ROUTING_KEY.to_owned(), headers, properties, body }
}

fn is_filter_value(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
}

fn check_size(headers: Option<&Bytes>, body_size: usize, bytes_max: usize) -> Result<(), String> {
    let size = body_size.saturating_add(headers.map_or(0, Bytes::len));
    let needed = size_limit_needed(size, body_size);
    if needed <= bytes_max {
        return Ok(());
    }
    Err(format!("it needs a message-bytes-max of {needed}, and Bellwether's is {bytes_max}"))
}

impl Converted {
    /// The bytes of the headers and the body.
    pub fn size(&self) -> usize {
        self.headers.as_ref().map_or(0, Bytes::len) + self.body.len()
    }

    pub fn into_message(self) -> Result<Message, InvalidMessage> {
        let mut message = Message::new(self.body)
            .to_exchange(self.exchange)?
            .with_key(self.routing_key)?
            .with_amqp_priority(self.properties.priority);
        if let Some(headers) = self.headers {
            message = message.with_encoded_headers(headers)?;
        }
        match self.properties.ttl_ms {
            Some(ms) => message.with_ttl(std::time::Duration::from_millis(ms)),
            None => Ok(message),
        }
    }
}

impl Copying<'_> {
    /// Replaces the header that a stream adds, because Bellwether sets it to an offset of its own.
    fn marked(self, encoded: &Bytes) -> Result<BasicProperties, String> {
        let mut properties = BasicProperties::decode(encoded).map_err(|refusal| refusal.text)?;
        let headers = properties.headers.get_or_insert_default();
        let offset = headers.remove(STREAM_OFFSET).as_ref().and_then(Field::as_integer);
        let offset = offset.and_then(|offset| offset.try_into().ok());
        let offset = offset.ok_or("the source does not tell its offset")?;
        let value = self.filter_property.and_then(|name| headers.get(name)?.as_str());
        if let Some(value) = value.filter(|value| is_filter_value(value)).map(Field::text)
            && headers.get(FILTER_VALUE_HEADER).is_none()
        {
            headers.set(FILTER_VALUE_HEADER, value);
        }
        self.copied.origin(self.count, offset).set_in(&mut properties);
        Ok(properties)
    }
}

#[cfg(test)]
mod tests {
    use bellwether_amqp::message::export;
    use bytes::BytesMut;

    use super::*;

    fn encoded(properties: &BasicProperties) -> Bytes {
        let mut out = BytesMut::new();
        properties.encode(&mut out);
        out.freeze()
    }

    /// The properties that an AMQP consumer of the moved message receives.
    fn moved(properties: &BasicProperties, redelivered: bool) -> Result<Bytes, String> {
        let delivery =
            Delivery { properties: encoded(properties), redelivered, ..Delivery::default() };
        let Converted { headers, properties, .. } = convert(delivery, None, 1024)?;
        let mut out = BytesMut::new();
        export(headers.as_ref(), properties, 0, &mut out);
        Ok(out.freeze())
    }

    fn with_headers(headers: &[(&str, Field)]) -> BasicProperties {
        BasicProperties { headers: Some(headers.iter().cloned().collect()), ..Default::default() }
    }

    #[test]
    fn only_a_redelivery_loses_its_delivery_count() {
        let (count, own) = (("x-delivery-count", Field::I64(2)), ("own", Field::U8(1)));
        let both = with_headers(&[count.clone(), own.clone()]);
        assert_eq!(moved(&both, false), Ok(encoded(&both)));
        assert_eq!(moved(&both, true), Ok(encoded(&with_headers(&[own]))));
        assert_eq!(moved(&with_headers(&[count]), true), Ok(encoded(&BasicProperties::default())));
        assert_eq!(moved(&with_headers(&[]), true), Ok(encoded(&with_headers(&[]))));
    }

    #[test]
    fn oversized_headers_are_refused_with_the_limit() {
        let large = with_headers(&[("trace", Field::text(&"x".repeat(70_000)))]);
        assert!(moved(&large, false).unwrap_err().contains("limit of 65536 bytes"));
    }
}
