//! Decoding of the packets that carry no message.

use mqtt_proto::v5::{SubscriptionOptions, VarByteInt};
use mqtt_proto::{Pid, TopicFilter, v3, v5};

use super::{check_text, parse, unexpected};
use crate::error::{invalid_filter, require};
use crate::{Ack, Error, Packet, Reason, Subscribe};

/// The reason code of an acknowledgement in MQTT 3, which cannot fail.
const SUCCESS: u8 = 0;

/// The reason codes from this one on report a failure.
const FIRST_FAILURE_CODE: u8 = 0x80;

pub(super) fn decode_v3(first: u8, body: &[u8]) -> Result<Packet, Error> {
    match parse::<v3::Header>(first, body)? {
        v3::Packet::Puback(id) => Ok(ack(Ack::Puback, id, SUCCESS)),
        v3::Packet::Pubrec(id) => Ok(ack(Ack::Pubrec, id, SUCCESS)),
        v3::Packet::Pubrel(id) => Ok(ack(Ack::Pubrel, id, SUCCESS)),
        v3::Packet::Pubcomp(id) => Ok(ack(Ack::Pubcomp, id, SUCCESS)),
        v3::Packet::Subscribe(v3::Subscribe { pid, topics }) => {
            let options = |qos| SubscriptionOptions {
                retain_as_published: false,
                ..SubscriptionOptions::new(qos)
            };
            subscribe(pid, None, topics.into_iter().map(|(filter, qos)| (filter, options(qos))))
        }
        v3::Packet::Unsubscribe(v3::Unsubscribe { pid, topics }) => unsubscribe(pid, &topics),
        v3::Packet::Pingreq => Ok(Packet::Ping),
        v3::Packet::Disconnect => {
            Ok(Packet::Disconnect { with_will: false, session_expiry_s: None })
        }
        _ => Err(unexpected(first)),
    }
}

pub(super) fn decode_v5(first: u8, body: &[u8]) -> Result<Packet, Error> {
    let (packet, text, user_properties) = match parse::<v5::Header>(first, body)? {
        v5::Packet::Puback(v5::Puback { pid, reason_code, properties: p }) => {
            (ack(Ack::Puback, pid, reason_code as u8), p.reason_string, p.user_properties)
        }
        v5::Packet::Pubrec(v5::Pubrec { pid, reason_code, properties: p }) => {
            (ack(Ack::Pubrec, pid, reason_code as u8), p.reason_string, p.user_properties)
        }
        v5::Packet::Pubrel(v5::Pubrel { pid, reason_code, properties: p }) => {
            (ack(Ack::Pubrel, pid, reason_code as u8), p.reason_string, p.user_properties)
        }
        v5::Packet::Pubcomp(v5::Pubcomp { pid, reason_code, properties: p }) => {
            (ack(Ack::Pubcomp, pid, reason_code as u8), p.reason_string, p.user_properties)
        }
        v5::Packet::Subscribe(v5::Subscribe { pid, topics, properties: p }) => {
            let subscription_id = p.subscription_id.map(VarByteInt::value);
            (subscribe(pid, subscription_id, topics)?, None, p.user_properties)
        }
        v5::Packet::Unsubscribe(v5::Unsubscribe { pid, topics, properties: p }) => {
            (unsubscribe(pid, &topics)?, None, p.user_properties)
        }
        v5::Packet::Disconnect(v5::Disconnect { reason_code, properties: p }) => {
            check_text(p.server_reference.as_ref(), &[])?;
            // Only a normal disconnection discards the will (MQTT-3.14.4-3).
            let with_will = reason_code != v5::DisconnectReasonCode::NormalDisconnect;
            let session_expiry_s = p.session_expiry_interval;
            (Packet::Disconnect { with_will, session_expiry_s }, p.reason_string, p.user_properties)
        }
        v5::Packet::Pingreq => return Ok(Packet::Ping),
        _ => return Err(unexpected(first)),
    };
    check_text(text.as_ref(), &user_properties)?;
    Ok(packet)
}

fn ack(step: Ack, id: Pid, reason_code: u8) -> Packet {
    Packet::Ack { step, id: id.value(), is_failure: reason_code >= FIRST_FAILURE_CODE }
}

fn subscribe(
    id: Pid,
    subscription_id: Option<u32>,
    requested: impl IntoIterator<Item = (TopicFilter, SubscriptionOptions)>,
) -> Result<Packet, Error> {
    let is_valid = subscription_id != Some(0);
    require(is_valid, Reason::ProtocolError, "a Subscription Identifier may not be 0")?;
    let mut filters = Vec::new();
    for (filter, options) in requested {
        let is_valid = !(filter.is_shared() && options.no_local);
        require(is_valid, Reason::ProtocolError, "a shared subscription may not set No Local")?;
        filters.push((checked(&filter)?, options));
    }
    Ok(Packet::Subscribe(Subscribe { id: id.value(), subscription_id, filters }))
}

fn unsubscribe(id: Pid, filters: &[TopicFilter]) -> Result<Packet, Error> {
    let filters = filters.iter().map(checked).collect::<Result<_, _>>()?;
    Ok(Packet::Unsubscribe { id: id.value(), filters })
}

/// The library accepts text after a `+` in the last level, against MQTT-4.7.1-2.
fn checked(filter: &TopicFilter) -> Result<String, Error> {
    let is_valid = filter.split('/').all(|level| level == "+" || !level.contains('+'));
    if is_valid { Ok(filter.to_string()) } else { Err(invalid_filter()) }
}
