//! AMQP properties in a native message. One reserved binary header, the *envelope*, holds a
//! message's AMQP 0-9-1 basic properties in their wire encoding, so that AMQP consumers receive
//! every property and field type as it was sent.
//!
//! The AMQP headers, `reply-to` and `correlation-id` are also stored as ordinary native headers,
//! the *copies*. Routing, tracing and native consumers read those. Where a copy and the envelope
//! disagree, the copy is right.

use bytes::{BufMut, Bytes, BytesMut};

use crate::headers::{HeaderValue, Headers, find_header};
use crate::wire::{put_bin_header, put_map, put_str};

/// The name of the reserved header.
pub const ENVELOPE: &str = "x-amqp-properties";

/// The reserved header with the original sections of an AMQP 1.0 message. Consumers see no header
/// whose name starts with this.
pub const SECTIONS: &str = "x-amqp-sections";

/// The reserved header that lists a message's `BCC` keys, which route its dead letter.
pub const BLIND_KEYS: &str = "x-amqp-sections-bcc";

/// The header that names the reply queue.
pub const REPLY_TO: &str = "reply-to";

/// The header that matches a reply to its request. A reply carries the request's value.
pub const CORRELATION_ID: &str = "correlation-id";

/// Maximum bytes of an AMQP short string, which is the type of every text property.
pub const SHORT_STRING_BYTES_MAX: usize = 255;

/// Maximum bytes that an envelope adds to encoded headers, apart from its properties.
pub const ENVELOPE_OVERHEAD_MAX: usize = 2 + 1 + ENVELOPE.len() + 3 + PREFIX_BYTES;

const VERSION: u8 = 1;
const PREFIX_BYTES: usize = 7;

/// The value of the reserved header. This is a stored format.
///
/// ```text
/// | version: u8 = 1 | copy_bytes_max: u16 | checksum: u32 | property flags: u16 | values |
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    /// AMQP headers whose name and encoded value are larger than this have no copy.
    pub copy_bytes_max: u16,
    /// Shows whether the copies, the TTL and the priority are still as they were published. Zero
    /// if the writer did not compute it.
    pub checksum: u32,
    /// The property flags and values. They are not validated.
    pub properties: &'a [u8],
}

/// Whether the header `name`, which these encoded headers lack, may be in their envelope. Headers
/// that are too large to store twice lose some or all of their copies.
pub(crate) fn may_hide(headers: &Bytes, name: &str) -> bool {
    /// Smaller headers keep all their copies.
    const HIDING_BYTES_MIN: usize = 4 * 1024;
    if headers.len() < HIDING_BYTES_MIN || find_header(headers, name).is_some() {
        return false;
    }
    let Some(HeaderValue::Binary(value)) = find_header(headers, ENVELOPE) else { return false };
    Envelope::parse(&value).is_some_and(|envelope| {
        let has_name = memchr::memmem::find(envelope.properties, name.as_bytes()).is_some();
        envelope.copy_bytes_max < u16::MAX && has_name
    })
}

impl<'a> Envelope<'a> {
    /// The envelope among decoded headers, if there is one of a known version.
    #[must_use]
    pub fn of(headers: &'a Headers) -> Option<Envelope<'a>> {
        let HeaderValue::Binary(value) = headers.0.get(ENVELOPE)? else { return None };
        Envelope::parse(value)
    }

    /// The envelope of encoded headers, and the encoded entries that follow it. Finds it only if it
    /// is the first entry, where [`Envelope::prepend`] puts it. Does not allocate.
    #[must_use]
    pub fn split(headers: &'a [u8]) -> Option<(Envelope<'a>, &'a [u8])> {
        let (_, entries) = split_map(headers)?;
        let (marker, rest) = entries.split_first()?;
        if usize::from(*marker) != 0xa0 | ENVELOPE.len() {
            return None;
        }
        let (length, rest) = match rest.strip_prefix(ENVELOPE.as_bytes())? {
            [0xc4, length, rest @ ..] => (u16::from(*length), rest),
            [0xc5, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };
        let (value, copies) = rest.split_at_checked(length.into())?;
        Some((Envelope::parse(value)?, copies))
    }

    /// Encodes headers that consist of this envelope and `count` encoded entries. The caller checks
    /// the size.
    #[must_use]
    pub fn prepend(&self, count: u32, entries: &[u8]) -> Bytes {
        let capacity = 1 + ENVELOPE_OVERHEAD_MAX + self.properties.len() + entries.len();
        let mut out = BytesMut::with_capacity(capacity);
        put_map(&mut out, count + 1);
        put_str(&mut out, ENVELOPE);
        put_bin_header(&mut out, PREFIX_BYTES + self.properties.len());
        self.put(&mut out);
        out.put_slice(entries);
        out.freeze()
    }

    /// The value to store under [`ENVELOPE`].
    #[must_use]
    pub fn to_value(&self) -> HeaderValue {
        let mut out = BytesMut::with_capacity(PREFIX_BYTES + self.properties.len());
        self.put(&mut out);
        HeaderValue::Binary(out.freeze())
    }

    pub(crate) fn parse(value: &'a [u8]) -> Option<Envelope<'a>> {
        let (copy_bytes_max, rest) = value.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let (checksum, properties) = rest.split_first_chunk()?;
        Some(Envelope {
            copy_bytes_max: u16::from_be_bytes(*copy_bytes_max),
            checksum: u32::from_be_bytes(*checksum),
            properties,
        })
    }

    fn put(&self, out: &mut BytesMut) {
        out.put_u8(VERSION);
        out.put_u16(self.copy_bytes_max);
        out.put_u32(self.checksum);
        out.put_slice(self.properties);
    }
}

/// Splits encoded headers into their number and their encoded entries.
#[must_use]
pub fn split_map(headers: &[u8]) -> Option<(u32, &[u8])> {
    match headers {
        [marker @ 0x80..=0x8f, entries @ ..] => Some(((marker & 0x0f).into(), entries)),
        [0xde, high, low, entries @ ..] => {
            Some((u16::from_be_bytes([*high, *low]).into(), entries))
        }
        _ => None,
    }
}

/// A basic property. The variants are in wire order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of the AMQP specification")]
pub enum Property {
    ContentType,
    ContentEncoding,
    Headers,
    DeliveryMode,
    Priority,
    CorrelationId,
    ReplyTo,
    Expiration,
    MessageId,
    Timestamp,
    Type,
    UserId,
    AppId,
    ClusterId,
}

/// How a property's value is delimited.
#[derive(Clone, Copy)]
enum Layout {
    /// After a length of one byte.
    Short,
    /// After a length of four bytes.
    Long,
    Fixed(usize),
}

const LAYOUTS: [Layout; 14] = {
    let mut layouts = [Layout::Short; 14];
    layouts[Property::Headers as usize] = Layout::Long;
    layouts[Property::DeliveryMode as usize] = Layout::Fixed(1);
    layouts[Property::Priority as usize] = Layout::Fixed(1);
    layouts[Property::Timestamp as usize] = Layout::Fixed(8);
    layouts
};

/// Encoded properties, split into the bytes of each value without its length prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PropertyList<'a>([Option<&'a [u8]>; LAYOUTS.len()]);

impl<'a> PropertyList<'a> {
    /// Splits flags and values. `None` if they are malformed. The header table is not examined.
    #[must_use]
    pub fn parse(encoded: &'a [u8]) -> Option<PropertyList<'a>> {
        let (flags, mut rest) = encoded.split_first_chunk()?;
        let mut flags = u16::from_be_bytes(*flags);
        let mut list = PropertyList::default();
        while flags != 0 {
            let at = flags.leading_zeros() as usize;
            flags ^= 0x8000 >> at;
            let (length, after) = match LAYOUTS.get(at)? {
                Layout::Short => rest.split_first().map(|(n, after)| (usize::from(*n), after))?,
                Layout::Long => {
                    let (length, after) = rest.split_first_chunk()?;
                    (u32::from_be_bytes(*length) as usize, after)
                }
                Layout::Fixed(length) => (*length, rest),
            };
            let (value, after) = after.split_at_checked(length)?;
            (list.0[at], rest) = (Some(value), after);
        }
        rest.is_empty().then_some(list)
    }

    /// The bytes of the property, if it is set.
    #[must_use]
    pub fn get(&self, property: Property) -> Option<&'a [u8]> {
        self.0[property as usize]
    }

    /// Sets or clears the property.
    ///
    /// # Panics
    /// If the property's type cannot hold a value of this length.
    pub fn set(&mut self, property: Property, value: Option<&'a [u8]>) {
        let fits = |value: &[u8]| match LAYOUTS[property as usize] {
            Layout::Short => value.len() <= SHORT_STRING_BYTES_MAX,
            Layout::Long => u32::try_from(value.len()).is_ok(),
            Layout::Fixed(length) => value.len() == length,
        };
        assert!(value.is_none_or(fits), "the value of {property:?} has an invalid length");
        self.0[property as usize] = value;
    }

    /// Encodes the flags and values.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (mut flags, mut out) = (0_u16, vec![0, 0]);
        for (at, value) in self.0.iter().enumerate() {
            let Some(value) = value else { continue };
            flags |= 0x8000 >> at;
            match LAYOUTS[at] {
                Layout::Short => out.put_u8(value.len() as u8),
                Layout::Long => out.put_u32(value.len() as u32),
                Layout::Fixed(_) => {}
            }
            out.put_slice(value);
        }
        out[..2].copy_from_slice(&flags.to_be_bytes());
        out
    }
}
