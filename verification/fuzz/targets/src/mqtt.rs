//! MQTT packets: a CONNECT and what follows it on the connection.
//!
//! Invariants:
//! - The packets do not depend on how the stream is split into reads.
//! - A message with a valid topic can be stored, and reaches a subscriber unaltered.
//! - Whatever native headers a message has, a subscriber gets a valid PUBLISH.

use bellwether_mqtt::message::{Importer, export};
use bellwether_mqtt::topic::{Aliases, routing_key};
use bellwether_mqtt::{
    Encoder, Error, Message, OutgoingPublish, Packet, Publish, Reason, Version, decode,
    decode_connect,
};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::message::Properties;
use bytes::{Bytes, BytesMut};

/// Runs the target on the bytes of one connection.
pub fn mqtt(data: &[u8]) {
    let (mut at_once, mut bytewise) = (Vec::new(), Vec::new());
    let is_valid = read(data, usize::MAX, &mut at_once).is_ok();
    assert_eq!(is_valid, read(data, 1, &mut bytewise).is_ok());
    assert_eq!(at_once, bytewise);
    let (mut aliases, mut importer) = (Aliases::default(), Importer::new(Some("client".into())));
    for packet in at_once {
        let Packet::Publish(mut publish) = packet else { continue };
        if aliases.resolve(&mut publish).is_err() || routing_key(&publish.message.topic).is_err() {
            continue;
        }
        let message = publish.message;
        let stored = importer.import(&message).unwrap();
        let properties = export(stored.headers.as_ref(), stored.properties, &message.payload);
        assert_delivered(&message, &properties, |received| *received == message);
        for headers in forged_headers(&message.payload) {
            let properties = export(Some(&headers), Properties::default(), &message.payload);
            assert_delivered(&message, &properties, |received| received.payload == message.payload);
        }
    }
}

/// Decodes `data` in reads of `step` bytes. A will counts as a PUBLISH.
fn read(data: &[u8], step: usize, packets: &mut Vec<Packet>) -> Result<(), Error> {
    let (mut input, mut version) = (BytesMut::new(), None);
    for chunk in data.chunks(step) {
        input.extend_from_slice(chunk);
        if version.is_none()
            && let Some(connect) = decode_connect(&mut input)?
        {
            version = Some(connect.version);
            let will = connect.will.map(|will| Publish {
                id: 0,
                is_dup: false,
                alias: None,
                message: will.message,
            });
            packets.extend(will.map(Packet::Publish));
        }
        while let Some(version) = version
            && let Some(packet) = decode(&mut input, version, 1 << 20)?
        {
            packets.push(packet);
        }
    }
    Ok(())
}

/// `bytes` as native headers, and as the value of the header that holds MQTT properties.
fn forged_headers(bytes: &Bytes) -> impl Iterator<Item = Bytes> {
    let exact = Headers([("x-mqtt-properties".into(), HeaderValue::Binary(bytes.clone()))].into());
    Headers::decode(bytes).into_iter().chain([exact]).filter_map(|headers| headers.encode().ok())
}

fn assert_delivered(message: &Message, properties: &[u8], is_right: impl Fn(&Message) -> bool) {
    let Message { ref topic, qos, retain, expiry_s, ref payload, .. } = *message;
    let publish = OutgoingPublish {
        topic,
        qos,
        retain,
        id: 1,
        expiry_s,
        properties,
        payload,
        ..OutgoingPublish::default()
    };
    let mut out = BytesMut::new();
    assert!(Encoder::new(Version::V5).publish(&mut out, &publish));
    match decode(&mut out, Version::V5, usize::MAX) {
        Ok(Some(Packet::Publish(received))) => assert!(is_right(&received.message)),
        // The limit on properties applies only to publishers.
        Err(Error { reason: Reason::QuotaExceeded, .. }) => {}
        other => panic!("a subscriber would get {other:?}"),
    }
}
