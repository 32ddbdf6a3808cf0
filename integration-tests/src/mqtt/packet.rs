//! MQTT packets as a client writes and reads them. MQTT 5 properties stay encoded.

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::amqp::Endpoint;

const SESSION_EXPIRY_INTERVAL: u8 = 0x11;
const RECEIVE_MAXIMUM: u8 = 0x21;

/// The contents of a CONNECT, apart from the login.
#[derive(Clone, Debug, Default)]
pub struct Connect {
    pub client_id: String,
    /// MQTT 5 instead of 3.1.1.
    pub v5: bool,
    pub clean_start: bool,
    pub keep_alive_seconds: u16,
    pub will: Option<Publish>,
    /// Encoded MQTT 5 properties, without their length.
    pub properties: Vec<u8>,
}

impl Connect {
    /// An MQTT 3.1.1 session that ends with the connection.
    #[must_use]
    pub fn clean(client_id: &str) -> Connect {
        Connect { clean_start: true, ..Connect::persistent(client_id) }
    }

    /// An MQTT 3.1.1 session that is resumed if it exists, and outlasts the connection.
    #[must_use]
    pub fn persistent(client_id: &str) -> Connect {
        Connect { client_id: client_id.to_owned(), ..Connect::default() }
    }

    /// Uses MQTT 5, with a session that outlasts the connection by `session_expiry_seconds`.
    #[must_use]
    pub fn v5(mut self, session_expiry_seconds: u32) -> Connect {
        self.v5 = true;
        self.properties.put_u8(SESSION_EXPIRY_INTERVAL);
        self.properties.put_u32(session_expiry_seconds);
        self
    }

    /// Limits the unacknowledged deliveries of an MQTT 5 client.
    #[must_use]
    pub fn with_window(mut self, deliveries: u16) -> Connect {
        self.properties.put_u8(RECEIVE_MAXIMUM);
        self.properties.put_u16(deliveries);
        self
    }

    /// Appends the packet. An endpoint with an empty user name connects anonymously.
    pub fn encode(&self, endpoint: &Endpoint, out: &mut BytesMut) {
        let has_login = !endpoint.user.is_empty();
        let will_flags = |will: &Publish| 0x04 | (will.qos << 3) | (u8::from(will.retain) << 5);
        let mut body = Vec::new();
        put_text(&mut body, b"MQTT");
        body.put_u8(if self.v5 { 5 } else { 4 });
        body.put_u8(
            (u8::from(self.clean_start) << 1)
                | self.will.as_ref().map_or(0, will_flags)
                | if has_login { 0xC0 } else { 0 },
        );
        body.put_u16(self.keep_alive_seconds);
        put_properties(&mut body, self.v5, &self.properties);
        put_text(&mut body, self.client_id.as_bytes());
        if let Some(will) = &self.will {
            put_properties(&mut body, self.v5, &will.properties);
            put_text(&mut body, will.topic.as_bytes());
            put_text(&mut body, &will.payload);
        }
        if has_login {
            put_text(&mut body, endpoint.user.as_bytes());
            put_text(&mut body, endpoint.password.as_bytes());
        }
        put_packet(out, 0x10, &body);
    }
}

/// A PUBLISH in either direction, or a will.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publish {
    pub topic: String,
    pub payload: Bytes,
    pub qos: u8,
    pub retain: bool,
    pub dup: bool,
    /// The packet id, which is zero at QoS 0.
    pub id: u16,
    /// Encoded MQTT 5 properties, without their length.
    pub properties: Bytes,
}

impl Publish {
    #[must_use]
    pub fn new(topic: &str, payload: impl Into<Bytes>, qos: u8) -> Publish {
        Publish { topic: topic.to_owned(), payload: payload.into(), qos, ..Publish::default() }
    }

    #[must_use]
    pub fn retained(self) -> Publish {
        Publish { retain: true, ..self }
    }

    /// Appends the packet.
    pub fn encode(&self, v5: bool, out: &mut BytesMut) {
        let mut body = Vec::with_capacity(self.topic.len() + self.payload.len() + 8);
        put_text(&mut body, self.topic.as_bytes());
        if self.qos > 0 {
            body.put_u16(self.id);
        }
        put_properties(&mut body, v5, &self.properties);
        body.put_slice(&self.payload);
        let flags = (u8::from(self.dup) << 3) | (self.qos << 1) | u8::from(self.retain);
        put_packet(out, 0x30 | flags, &body);
    }

    fn decode(flags: u8, mut body: Bytes, v5: bool) -> Result<Publish> {
        let (dup, qos, retain) = (flags & 0x08 != 0, (flags >> 1) & 3, flags & 1 != 0);
        let length = usize::from(body.try_get_u16()?);
        let topic = std::str::from_utf8(body.get(..length).context("a truncated topic")?)?.into();
        body.advance(length);
        let id = if qos > 0 { body.try_get_u16()? } else { 0 };
        let properties = take_properties(&mut body, v5)?;
        Ok(Publish { topic, payload: body, qos, retain, dup, id, properties })
    }
}

/// A step in acknowledging a PUBLISH. The value is the packet's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    Puback = 0x40,
    Pubrec = 0x50,
    Pubrel = 0x62,
    Pubcomp = 0x70,
}

/// A packet from the server. Reasons from 0x80 are failures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    Connack { session_present: bool, reason: u8, properties: Bytes },
    Publish(Publish),
    Ack { step: Ack, id: u16, reason: u8 },
    Suback { id: u16, reasons: Bytes },
    Unsuback { id: u16 },
    Pingresp,
    Disconnect { reason: u8 },
}

impl Packet {
    /// Removes the first packet from `input`, if it is complete.
    pub fn decode(input: &mut BytesMut, v5: bool) -> Result<Option<Packet>> {
        let Some((&first, rest)) = input.split_first() else { return Ok(None) };
        let Some((length, width)) = read_length(rest)? else { return Ok(None) };
        if rest.len() < width + length {
            return Ok(None);
        }
        input.advance(1 + width);
        let mut body = input.split_to(length).freeze();
        Ok(Some(match first {
            0x20 => Packet::Connack {
                session_present: body.try_get_u8()? == 1,
                reason: body.try_get_u8()?,
                properties: take_properties(&mut body, v5)?,
            },
            0x30..=0x3F => Packet::Publish(Publish::decode(first, body, v5)?),
            0x40 => decode_ack(Ack::Puback, body)?,
            0x50 => decode_ack(Ack::Pubrec, body)?,
            0x62 => decode_ack(Ack::Pubrel, body)?,
            0x70 => decode_ack(Ack::Pubcomp, body)?,
            0x90 => {
                let id = body.try_get_u16()?;
                take_properties(&mut body, v5)?;
                Packet::Suback { id, reasons: body }
            }
            0xB0 => Packet::Unsuback { id: body.try_get_u16()? },
            0xD0 => Packet::Pingresp,
            0xE0 => Packet::Disconnect { reason: body.first().copied().unwrap_or(0) },
            _ => bail!("unexpected first byte {first:#04x}"),
        }))
    }
}

/// Appends a SUBSCRIBE with `options`, or without them an UNSUBSCRIBE.
pub(super) fn put_subscription(
    out: &mut BytesMut,
    v5: bool,
    id: u16,
    filter: &str,
    options: Option<u8>,
) {
    let mut body = id.to_be_bytes().to_vec();
    put_properties(&mut body, v5, &[]);
    put_text(&mut body, filter.as_bytes());
    body.extend(options);
    put_packet(out, if options.is_some() { 0x82 } else { 0xA2 }, &body);
}

pub(super) fn put_packet(out: &mut BytesMut, first: u8, body: &[u8]) {
    out.put_u8(first);
    put_length(out, body.len());
    out.put_slice(body);
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    out.put_u16(u16::try_from(text.len()).expect("MQTT strings are shorter than 64 KiB"));
    out.put_slice(text);
}

fn put_properties(out: &mut Vec<u8>, v5: bool, properties: &[u8]) {
    if v5 {
        put_length(out, properties.len());
        out.put_slice(properties);
    }
}

/// Seven bits per byte, lowest first. The high bit says that another byte follows.
fn put_length(out: &mut impl BufMut, mut length: usize) {
    while length >= 0x80 {
        out.put_u8(length as u8 | 0x80);
        length >>= 7;
    }
    out.put_u8(length as u8);
}

/// The length at the start of `bytes` and the number of bytes that encode it.
fn read_length(bytes: &[u8]) -> Result<Option<(usize, usize)>> {
    let mut length = 0;
    for (index, byte) in bytes.iter().enumerate() {
        ensure!(index < 4, "a length of more than four bytes");
        length |= usize::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(Some((length, index + 1)));
        }
    }
    Ok(None)
}

fn take_properties(body: &mut Bytes, v5: bool) -> Result<Bytes> {
    if !v5 {
        return Ok(Bytes::new());
    }
    let (length, width) = read_length(body)?.context("no property length")?;
    ensure!(body.len() >= width + length, "truncated properties");
    body.advance(width);
    Ok(body.split_to(length))
}

fn decode_ack(step: Ack, mut body: Bytes) -> Result<Packet> {
    Ok(Packet::Ack { step, id: body.try_get_u16()?, reason: body.first().copied().unwrap_or(0) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publish_is_decoded_once_its_last_byte_has_arrived() {
        for v5 in [false, true] {
            let sent = Publish { id: 7, ..Publish::new("a/b", vec![1; 200], 2).retained() };
            let mut bytes = BytesMut::new();
            sent.encode(v5, &mut bytes);
            assert_eq!(bytes[..5], [0x35, 207 + u8::from(v5), 1, 0, 3]);
            for length in 0..bytes.len() {
                let mut part = BytesMut::from(&bytes[..length]);
                assert_eq!(Packet::decode(&mut part, v5).unwrap(), None);
            }
            assert_eq!(Packet::decode(&mut bytes, v5).unwrap(), Some(Packet::Publish(sent)));
            assert!(bytes.is_empty());
        }
    }
}
