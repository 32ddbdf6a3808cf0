//! Frames of the stream protocol from a client, with their batches and messages.

use bellwether_amqp10::message::{Delivery, Message, Stored, export, verbatim};
use bellwether_stream::{ClientFrame, Entry, UNPACKED_BYTES_MAX};
use bytes::{Bytes, BytesMut};

const FRAME_BYTES_MAX: usize = 64 * 1024;

/// Checks that a frame survives being encoded again, that batches are bounded, and that every
/// message reaches readers of this protocol and of AMQP 1.0 intact.
pub fn stream(data: &[u8]) {
    let mut input = BytesMut::from(data);
    while let Ok(Some(frame)) = ClientFrame::decode(&mut input, FRAME_BYTES_MAX) {
        let mut encoded = BytesMut::new();
        frame.encode(&mut encoded);
        assert_eq!(ClientFrame::decode(&mut encoded, usize::MAX), Ok(Some(frame.clone())));
        let ClientFrame::Publish(publish) = frame else { continue };
        for published in publish {
            let messages = match published.entry {
                Entry::Message(message) => vec![message],
                Entry::Batch(batch) => batch.unpack().unwrap_or_default(),
            };
            assert!(messages.iter().map(Bytes::len).sum::<usize>() <= UNPACKED_BYTES_MAX as usize);
            for message in &messages {
                check_delivery(message, &published.filter_value);
            }
        }
    }
}

fn check_delivery(sent: &Bytes, filter_value: &str) {
    let imported = verbatim::import(sent.clone(), filter_value);
    let headers = imported.headers.as_ref();
    let stored = Stored { headers, properties: imported.properties, body: &imported.body };
    let mut read = BytesMut::new();
    verbatim::export(&stored, &Delivery::default(), &mut read);
    let mut converted = BytesMut::new();
    export(&stored, &Delivery::default(), &mut converted);
    // Only an AMQP 1.0 message may arrive in another encoding.
    assert!(read == *sent || (read == converted && sent.starts_with(&[0])));
    if Message::decode(sent).is_ok() {
        Message::decode(&converted.freeze()).expect("a valid message stays valid");
    }
}
