//! Export: writes the sections of a stored message, whichever protocol published it.

use bellwether_amqp::BasicProperties;
use bellwether_amqp::message::export_decoded;
use bellwether_protocol::headers::Headers;
use bellwether_protocol::message::Properties;
use bytes::{BufMut, Bytes, BytesMut};

use super::annotations::{failures_in_history, restore_types};
use super::sections::{Kind, Sections, is_body, put_data_section};
use super::to_basic::to_basic;
use super::{ENCODED_TYPE, Header, Metadata, framing, from_basic, original};
use crate::composite::Wire;
use crate::value::code;
use crate::value::encode::{put_compound, put_descriptor, put_entries, put_variable};
use crate::{Map, Value};

const X_DELIVERY_COUNT: &str = "x-delivery-count";
const X_EXCHANGE: &str = "x-exchange";
const X_ROUTING_KEY: &str = "x-routing-key";
const X_STREAM_OFFSET: &str = "x-stream-offset";

/// A native message.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a> {
    pub headers: Option<&'a Bytes>,
    pub properties: Properties,
    pub body: &'a [u8],
}

/// What the broker adds to a message that it delivers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delivery<'a> {
    pub exchange: &'a str,
    pub routing_key: &'a str,
    pub redelivered: bool,
    /// The earlier deliveries from this queue that failed.
    pub delivery_count: u32,
    pub stream_offset: Option<u64>,
}

/// Appends the payload of a delivery. Its sections are well formed whatever the headers hold.
pub fn export(stored: &Stored<'_>, delivery: &Delivery<'_>, out: &mut BytesMut) {
    let original = stored.headers.and_then(original::find);
    let mut message = Converted::new(stored, original.as_deref());
    let earlier_failures = message.metadata.header.delivery_count;
    let header = Header {
        first_acquirer: !delivery.redelivered && earlier_failures == 0,
        delivery_count: delivery.delivery_count.saturating_add(earlier_failures),
        ..message.metadata.header
    };
    header.write(out);
    put_annotations(out, &mut message.metadata.annotations, delivery);
    match &message.original {
        Some(original) if !message.is_edited => {
            out.put_slice(original.properties);
            out.put_slice(original.application_properties);
        }
        Some(_) | None => message.metadata.put_properties(out),
    }
    message.put_body(out, stored.body);
    if let Some(original) = &message.original {
        out.put_slice(original.footer);
    }
}

/// The sections that [`export`] would write before the body, without what a [`Delivery`] adds.
pub fn metadata(stored: &Stored<'_>) -> Metadata {
    let original = stored.headers.and_then(original::find);
    Converted::new(stored, original.as_deref()).metadata
}

struct Converted<'a> {
    metadata: Metadata,
    original: Option<Sections<'a>>,
    /// The properties of either kind differ from the original's.
    is_edited: bool,
    /// The native body claims to be encoded sections.
    is_encoded: bool,
}

impl<'a> Converted<'a> {
    fn new(stored: &Stored<'_>, original: Option<&'a [u8]>) -> Converted<'a> {
        let current = export_decoded(stored.headers, stored.properties);
        let (original, metadata) = original.and_then(decode_original).unzip();
        let mut metadata: Metadata = metadata.unwrap_or_default();
        let is_encoded = match &original {
            Some(original) => original.data.is_none(),
            None => {
                !stored.body.is_empty() && current.kind.as_deref() == Some(ENCODED_TYPE.as_bytes())
            }
        };
        let published = match original {
            Some(_) => to_basic(&metadata, is_encoded && !stored.body.is_empty()),
            None => BasicProperties::default(),
        };
        let is_edited = from_basic::update(&mut metadata, &published, &current);
        if !metadata.annotations.is_empty()
            && published.headers != current.headers
            && let Some(Ok(headers)) = stored.headers.map(Headers::decode)
        {
            restore_types(&mut metadata.annotations, &headers);
            metadata.header.delivery_count = failures_in_history(&headers);
        }
        Converted { metadata, original, is_edited, is_encoded }
    }

    fn put_body(&self, out: &mut BytesMut, body: &[u8]) {
        if let Some(original) = self.original.filter(|it| !it.framing.is_empty())
            && let Some(slices) = framing::split(original.framing, body)
        {
            for slice in slices {
                out.put_slice(slice);
            }
            return;
        }
        match &self.original {
            _ if self.is_encoded && is_body(body) => out.put_slice(body),
            Some(original) if !self.is_encoded => original::put_data_like(out, original.body, body),
            Some(_) | None => put_data_section(out, body),
        }
    }
}

/// Any publisher can write the header, so an invalid original is ignored.
fn decode_original(encoded: &[u8]) -> Option<(Sections<'_>, Metadata)> {
    let mut sections = Sections::split(encoded).ok()?;
    sections.framing = original::framing(encoded).unwrap_or_default();
    let metadata = sections.metadata().ok()?;
    Some((sections, metadata))
}

fn put_annotations(out: &mut BytesMut, annotations: &mut Map, delivery: &Delivery<'_>) {
    // A message that a consumer has published again still has those of its earlier delivery.
    from_basic::remove(annotations, |name| {
        [X_EXCHANGE, X_ROUTING_KEY, X_DELIVERY_COUNT].contains(&name)
            || (name == X_STREAM_OFFSET && delivery.stream_offset.is_some())
    });
    put_descriptor(out, Kind::Annotations as u8);
    put_compound(out, code::MAP_8, |out| {
        let mut count = put_entries(out, annotations);
        for (name, text) in [(X_EXCHANGE, delivery.exchange), (X_ROUTING_KEY, delivery.routing_key)]
        {
            put_variable(out, code::SYMBOL_8, name.as_bytes());
            put_variable(out, code::STRING_8, text.as_bytes());
            count += 2;
        }
        if delivery.redelivered {
            put_variable(out, code::SYMBOL_8, X_DELIVERY_COUNT.as_bytes());
            // Releases are not counted, but RabbitMQ's clients expect 1 after the first.
            Value::Long(delivery.delivery_count.max(1).into()).encode(out);
            count += 2;
        }
        if let Some(offset) = delivery.stream_offset {
            put_variable(out, code::SYMBOL_8, X_STREAM_OFFSET.as_bytes());
            Value::Long(offset.cast_signed()).encode(out);
            count += 2;
        }
        count
    });
}
