//! Message headers: a small map that routing and tracing can read without touching the body.
//! Brokers validate and forward the encoded form; clients build and decode it.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use crate::arguments::Arguments;
use crate::frame::{FrameError, Problem};
use crate::message::HEADERS_BYTES_MAX;
use crate::wire::{Head, Reader, Rules, Wire, put_array, put_map, put_nil, put_str, walk};

/// Headers by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Headers(pub BTreeMap<String, HeaderValue>);

/// The value of a header.
#[derive(Clone, Debug, PartialEq)]
pub enum HeaderValue {
    /// No value.
    Nil,
    /// A boolean.
    Bool(bool),
    /// A non-negative integer.
    UInt(u64),
    /// A negative integer.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// Text.
    Text(String),
    /// Bytes.
    Binary(Bytes),
    /// A list.
    List(Vec<HeaderValue>),
    /// Values by name.
    Map(BTreeMap<String, HeaderValue>),
}

impl HeaderValue {
    /// The value as the key of a group or of a message. A number or a boolean equals its text. An
    /// empty value, a list and a map are no keys.
    pub(crate) fn into_key(self) -> Option<Bytes> {
        let key: Bytes = match self {
            HeaderValue::Text(text) => text.into(),
            HeaderValue::Binary(bytes) => bytes,
            HeaderValue::UInt(number) => number.to_string().into(),
            HeaderValue::Int(number) => number.to_string().into(),
            HeaderValue::Float(number) => number.to_string().into(),
            HeaderValue::Bool(flag) => flag.to_string().into(),
            HeaderValue::Nil | HeaderValue::List(_) | HeaderValue::Map(_) => return None,
        };
        (!key.is_empty()).then_some(key)
    }
}

/// Headers that a broker would reject.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid headers: {0}")]
pub struct InvalidHeaders(#[from] FrameError);

impl Headers {
    /// The encoded map, as a message carries it.
    ///
    /// # Errors
    /// When they are too large, too deep, or a name is too long.
    pub fn encode(&self) -> Result<Bytes, InvalidHeaders> {
        let mut out = BytesMut::new();
        put_values(&mut out, &self.0);
        let encoded = out.freeze();
        // Use the broker's own check, so that headers accepted here are never rejected there.
        check(&encoded)?;
        Ok(encoded)
    }

    /// Reads the headers of a message.
    ///
    /// # Errors
    /// When the bytes are not an encoded map within the limits.
    pub fn decode(encoded: &Bytes) -> Result<Headers, InvalidHeaders> {
        check(encoded)?;
        let mut reader = Reader::new(encoded.clone());
        match take_value(&mut reader)? {
            HeaderValue::Map(values) => Ok(Headers(values)),
            _ => Err(FrameError::from(Problem::Expected {
                expected: "a map",
                found: "another value",
            })
            .into()),
        }
    }
}

/// The value of one header among the validated headers of a message. Decodes no other value.
#[must_use]
pub fn find_header(encoded: &Bytes, name: &str) -> Option<HeaderValue> {
    let mut reader = Reader::new(encoded.clone());
    let Head::Map(count) = reader.head().ok()? else { return None };
    let mut found = None;
    for _ in 0..count {
        let (is_wanted, start) = (reader.str().ok()? == name, reader.at());
        walk(&mut reader, Rules::UNKNOWN_FIELD).ok()?;
        // As in `Headers::decode`, the last of several equal names counts.
        if is_wanted {
            found = Some(reader.since(start));
        }
    }
    take_value(&mut Reader::new(found?)).ok()
}

/// Validated headers with a text as their last entry, in place of any other of its name. The rest
/// keep their bytes and their order. The caller checks the size.
pub(crate) fn with_text_header(encoded: &Bytes, name: &str, text: &str) -> Option<Bytes> {
    const LENGTHS_BYTES: usize = 16;
    let kept = entries_except(encoded, name)?;
    let mut out = BytesMut::with_capacity(encoded.len() + name.len() + text.len() + LENGTHS_BYTES);
    put_map(&mut out, kept.len() as u32 + 1);
    for entry in kept {
        out.put_slice(entry);
    }
    put_str(&mut out, name);
    put_str(&mut out, text);
    Some(out.freeze())
}

/// Validated headers without those of this name. The rest keep their bytes and their order.
pub(crate) fn without_header(encoded: &Bytes, name: &str) -> Option<Bytes> {
    let kept = entries_except(encoded, name)?;
    let mut out = BytesMut::with_capacity(encoded.len());
    put_map(&mut out, kept.len() as u32);
    for entry in kept {
        out.put_slice(entry);
    }
    Some(out.freeze())
}

/// The encoded entries that have another name.
fn entries_except<'a>(encoded: &'a Bytes, name: &str) -> Option<Vec<&'a [u8]>> {
    let mut reader = Reader::new(encoded.clone());
    let Head::Map(count) = reader.head().ok()? else { return None };
    let mut kept = Vec::new();
    for _ in 0..count {
        let start = reader.at();
        let has_name = reader.str().ok()? == name;
        walk(&mut reader, Rules::UNKNOWN_FIELD).ok()?;
        if !has_name {
            kept.push(&encoded[start..reader.at()]);
        }
    }
    Some(kept)
}

/// Whether `is_wanted` accepts the name of any of these encoded headers.
pub(crate) fn has_header(encoded: &Bytes, is_wanted: impl Fn(&str) -> bool) -> bool {
    let mut reader = Reader::new(encoded.clone());
    let Ok(Head::Map(count)) = reader.head() else { return false };
    for _ in 0..count {
        if reader.str().is_ok_and(&is_wanted) {
            return true;
        }
        if walk(&mut reader, Rules::UNKNOWN_FIELD).is_err() {
            return false;
        }
    }
    false
}

/// Checks size and depth, so that decoding can safely recurse.
fn check(encoded: &Bytes) -> Result<(), FrameError> {
    if encoded.len() > HEADERS_BYTES_MAX {
        let (value, max) = (encoded.len() as u64, HEADERS_BYTES_MAX as u64);
        return Err(Problem::Limit { what: "bytes of headers", value, max }.into());
    }
    let mut reader = Reader::new(encoded.clone());
    walk(&mut reader, Rules::HEADERS)?;
    match reader.remaining() {
        0 => Ok(()),
        bytes => Err(FrameError::TrailingBytes { bytes }),
    }
}

/// Binding arguments are encoded and validated like headers.
impl Wire for Arguments {
    fn put(&self, out: &mut BytesMut) {
        put_values(out, &self.to_headers().0);
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let start = reader.at();
        walk(reader, Rules::HEADERS)?;
        let headers = Headers::decode(&reader.since(start)).map_err(|invalid| invalid.0)?;
        Arguments::try_from(headers).map_err(|invalid| Problem::Arguments(invalid).into())
    }
}

fn put_values(out: &mut BytesMut, values: &BTreeMap<String, HeaderValue>) {
    put_map(out, values.len() as u32);
    for (name, value) in values {
        put_str(out, name);
        put_value(out, value);
    }
}

fn put_value(out: &mut BytesMut, value: &HeaderValue) {
    match value {
        HeaderValue::Nil => put_nil(out),
        HeaderValue::Bool(value) => value.put(out),
        HeaderValue::UInt(value) => value.put(out),
        HeaderValue::Int(value) => match u64::try_from(*value) {
            Ok(value) => value.put(out),
            Err(_) => {
                out.put_u8(rmp::Marker::I64.to_u8());
                out.put_i64(*value);
            }
        },
        HeaderValue::Float(value) => {
            out.put_u8(rmp::Marker::F64.to_u8());
            out.put_f64(*value);
        }
        HeaderValue::Text(text) => put_str(out, text),
        HeaderValue::Binary(bytes) => bytes.put(out),
        HeaderValue::List(values) => {
            put_array(out, values.len() as u32);
            for value in values {
                put_value(out, value);
            }
        }
        HeaderValue::Map(values) => put_values(out, values),
    }
}

/// Recurses at most [`crate::message::HEADERS_DEPTH_MAX`] levels, because deeper values were
/// already rejected.
fn take_value(reader: &mut Reader) -> Result<HeaderValue, FrameError> {
    Ok(match reader.head()? {
        Head::Nil => HeaderValue::Nil,
        Head::Bool(value) => HeaderValue::Bool(value),
        Head::UInt(value) => HeaderValue::UInt(value),
        Head::Int(value) => HeaderValue::Int(value),
        Head::Float(value) => HeaderValue::Float(value),
        Head::Str(bytes) => HeaderValue::Text(take_text(reader, bytes)?),
        Head::Bin(bytes) => HeaderValue::Binary(reader.share(bytes as usize)?),
        Head::Array(count) => {
            let values = (0..count).map(|_| take_value(reader)).collect::<Result<_, _>>()?;
            HeaderValue::List(values)
        }
        Head::Map(count) => {
            let mut values = BTreeMap::new();
            for _ in 0..count {
                let name = reader.str()?.to_owned();
                values.insert(name, take_value(reader)?);
            }
            HeaderValue::Map(values)
        }
        head @ Head::Ext(_) => {
            return Err(Problem::Expected { expected: "a header value", found: head.name() }.into());
        }
    })
}

fn take_text(reader: &mut Reader, bytes: u32) -> Result<String, FrameError> {
    let text = reader.take(bytes as usize)?;
    std::str::from_utf8(text).map(str::to_owned).map_err(|_| Problem::NotUtf8.into())
}
