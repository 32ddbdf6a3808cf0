//! Import: turns the properties of a published AMQP message into a native message's headers,
//! priority and TTL.

use bellwether_protocol::amqp_properties::{
    BLIND_KEYS, ENVELOPE_OVERHEAD_MAX, Envelope, SECTIONS, split_map,
};
use bellwether_protocol::headers::{HeaderValue, Headers, find_header};
use bellwether_protocol::message::{HEADERS_BYTES_MAX, Properties, TTL_MS_MAX};
use bellwether_protocol::names::RoutingKey;
use bytes::{Bytes, BytesMut};

use super::copies::copies;
use super::sections::take_sections;
use super::{DIRECT_REPLY_TO, NO_PROPERTIES, checksum, ttl_of};
use crate::{BasicProperties, Exception, Field, ReplyCode, Table};

/// The values of [`Envelope::copy_bytes_max`] to try, until the copies fit beside the envelope.
const COPY_BYTES_STEPS: [u16; 4] = [u16::MAX, 4096, 256, 0];

/// Header bytes that copies leave free, so that dead-lettering can add `x-death`.
const X_DEATH_RESERVE_BYTES: usize = 4096;

/// Larger properties may leave no room for their `BCC` keys beside the envelope and the copies.
const BLIND_KEYS_PROPERTIES_BYTES_MAX: usize = 24 * 1024;

/// A published message's properties in native form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    /// The encoded native headers.
    pub headers: Option<Bytes>,
    pub properties: Properties,
    /// The `user-id` property, which the caller compares with the login.
    pub user_id: Option<Bytes>,
    /// The routing keys in the `CC` and `BCC` headers, as they were sent. They may repeat.
    pub extra_keys: Vec<RoutingKey>,
    /// The `reply-to` property was [`DIRECT_REPLY_TO`].
    pub direct_reply: bool,
}

impl Imported {
    /// Whether the headers are so large that routing sees none of them, or not `CC`.
    #[must_use]
    pub fn hides_routing_headers(&self) -> bool {
        let Some(headers) = &self.headers else { return false };
        match Envelope::split(headers).map(|(envelope, _)| envelope.copy_bytes_max) {
            None | Some(u16::MAX) => false,
            Some(0) => true,
            Some(_) => !self.extra_keys.is_empty() && find_header(headers, "CC").is_none(),
        }
    }
}

/// Converts property flags and values, and removes the `BCC` header.
///
/// `direct_reply_address` replaces a `reply-to` of [`DIRECT_REPLY_TO`]. Without an address the
/// property is kept, and the caller refuses the publish.
///
/// # Errors
/// If the properties are malformed or too large, or if `expiration`, `CC` or `BCC` is invalid.
pub fn import(
    properties: &Bytes,
    direct_reply_address: Option<&str>,
) -> Result<Imported, Exception> {
    if properties[..] == NO_PROPERTIES {
        return Ok(Imported::default());
    }
    convert(BasicProperties::decode(properties)?, Some(properties), direct_reply_address)
}

/// Like [`import`], for the properties of a message from another protocol.
pub fn import_decoded(properties: BasicProperties) -> Result<Imported, Exception> {
    convert(properties, None, None)
}

fn convert(
    mut decoded: BasicProperties,
    encoded: Option<&Bytes>,
    direct_reply_address: Option<&str>,
) -> Result<Imported, Exception> {
    let native = native_properties(&decoded)?;
    let mut hidden = Headers::default();
    if let Some(sections) = take_sections(&mut decoded) {
        hidden.0.insert(SECTIONS.to_owned(), HeaderValue::Binary(sections));
    }
    let mut edited = !hidden.0.is_empty();
    let mut extra_keys = Vec::new();
    let mut visible_keys = 0;
    if let Some(table) = &mut decoded.headers {
        collect_keys(table, "CC", &mut extra_keys)?;
        visible_keys = extra_keys.len();
        collect_keys(table, "BCC", &mut extra_keys)?;
        edited |= table.remove("BCC").is_some();
        // No permission was checked for keys under this name.
        edited |= table.remove(BLIND_KEYS).is_some();
    }
    let blind_keys = &extra_keys[visible_keys..];
    if !blind_keys.is_empty()
        && encoded.is_some_and(|it| it.len() <= BLIND_KEYS_PROPERTIES_BYTES_MAX)
    {
        let keys = blind_keys.iter().map(|key| HeaderValue::Text(key.to_string()));
        hidden.0.insert(BLIND_KEYS.to_owned(), HeaderValue::List(keys.collect()));
    }
    let direct_reply = decoded.reply_to.as_deref() == Some(DIRECT_REPLY_TO.as_bytes());
    if let Some(address) = direct_reply_address.filter(|_| direct_reply) {
        decoded.reply_to = Some(Bytes::copy_from_slice(address.as_bytes()));
        edited = true;
    }
    let headers = if let Some(encoded) = encoded.filter(|_| !edited) {
        native_headers(encoded, &decoded, native, &hidden)?
    } else {
        let mut encoded = BytesMut::with_capacity(encoded.map_or(256, Bytes::len));
        decoded.encode(&mut encoded);
        native_headers(&encoded, &decoded, native, &hidden)?
    };
    Ok(Imported {
        headers: Some(headers),
        properties: native,
        user_id: decoded.user_id,
        extra_keys,
        direct_reply,
    })
}

fn native_properties(decoded: &BasicProperties) -> Result<Properties, Exception> {
    let ttl = |expiration: &Bytes| {
        ttl_of(expiration).ok_or_else(|| {
            let found = expiration.escape_ascii();
            refusal(format!("invalid expiration '{found}': use 0 to {TTL_MS_MAX} milliseconds"))
        })
    };
    let ttl_ms = decoded.expiration.as_ref().map(ttl).transpose()?;
    Ok(Properties { ttl_ms, priority: decoded.priority.unwrap_or(0) })
}

/// Appends the routing keys in the header `name`. Elements that are not routing keys are ignored.
fn collect_keys(table: &Table, name: &str, keys: &mut Vec<RoutingKey>) -> Result<(), Exception> {
    match table.get(name) {
        None => {}
        Some(Field::Array(fields)) => {
            keys.extend(
                fields.iter().filter_map(|field| RoutingKey::as_sent(field.as_str()?).ok()),
            );
        }
        Some(other) => {
            let kind = other.type_name();
            return Err(refusal(format!(
                "invalid message: header '{name}' has type {kind}; use an array of routing keys"
            )));
        }
    }
    Ok(())
}

/// Encodes the envelope, the hidden headers and as many copies as fit.
fn native_headers(
    encoded: &[u8],
    decoded: &BasicProperties,
    native: Properties,
    hidden: &Headers,
) -> Result<Bytes, Exception> {
    let seal = |copy_bytes_max, count, entries: &[u8]| {
        let checksum = checksum(entries, native);
        Envelope { copy_bytes_max, checksum, properties: encoded }.prepend(count, entries)
    };
    let used = ENVELOPE_OVERHEAD_MAX + encoded.len();
    for copy_bytes_max in COPY_BYTES_STEPS.into_iter().filter(|_| used < HEADERS_BYTES_MAX) {
        let mut copies = copies(decoded, copy_bytes_max);
        for (name, value) in &hidden.0 {
            copies.0.insert(name.clone(), value.clone());
        }
        if copies.0.is_empty() {
            return Ok(seal(copy_bytes_max, 0, &[]));
        }
        // Names and depth are within the limits, so encoding fails only if the copies are too
        // large.
        let Ok(copies) = copies.encode() else { continue };
        let reserve = if copy_bytes_max > 256 { X_DEATH_RESERVE_BYTES } else { 0 };
        if used + copies.len() + reserve <= HEADERS_BYTES_MAX
            && let Some((count, entries)) = split_map(&copies)
        {
            return Ok(seal(copy_bytes_max, count, entries));
        }
    }
    Err(refusal(format!(
        "message properties and headers of {} bytes do not fit in the limit of \
         {HEADERS_BYTES_MAX} bytes; move large values to the body",
        encoded.len()
    )))
}

fn refusal(text: String) -> Exception {
    Exception::new(ReplyCode::PreconditionFailed, text)
}
