//! STOMP frames from a client. The first byte selects the version, and the second the size of reads.

use bellwether_amqp::{BasicProperties, Exception};
use bellwether_stomp::{
    ConsumerOptions, Decoder, Destination, Frame, HEAD_BYTES_MAX, HeartBeats, MessageId, Outgoing,
    QueueOptions, Version, properties_of,
};
use bytes::BytesMut;

const BODY_BYTES_MAX: usize = 1_024;

/// Checks that decoding is bounded and independent of the reads, and that no header of a `SEND` can
/// break the `MESSAGE` that subscribers receive.
pub fn stomp(data: &[u8]) {
    let [version, step, stream @ ..] = data else { return };
    let versions = [Version::V1_0, Version::V1_1, Version::V1_2];
    let version = versions[usize::from(*version) % versions.len()];
    let frames = decode(version, stream, usize::MAX);
    assert_eq!(frames, decode(version, stream, usize::from(*step) + 1));
    for frame in frames.iter().flatten() {
        // Any result but a panic is allowed.
        drop((Version::negotiate(frame), HeartBeats::negotiate(frame), MessageId::of(frame)));
        drop((ConsumerOptions::of(frame), QueueOptions::of(frame)));
        drop(frame.header("destination").map(Destination::parse));
        let Ok(properties) = properties_of(frame) else { continue };
        let mut stored = BytesMut::new();
        properties.encode(&mut stored);
        assert_eq!(BasicProperties::decode(&stored.freeze()).as_ref(), Ok(&properties));
        for version in versions {
            check_delivery(frame, &properties, version);
        }
    }
}

/// The frames up to and including the first error.
fn decode(version: Version, stream: &[u8], step: usize) -> Vec<Result<Frame, Exception>> {
    let (mut decoder, mut input) = (Decoder::new(version, BODY_BYTES_MAX), BytesMut::new());
    let mut frames = Vec::new();
    for read in stream.chunks(step) {
        input.extend_from_slice(read);
        while let Some(frame) = decoder.decode(&mut input).transpose() {
            frames.push(frame);
            if frames.last().is_some_and(Result::is_err) {
                return frames;
            }
        }
        assert!(input.len() <= HEAD_BYTES_MAX + BODY_BYTES_MAX);
    }
    frames
}

fn check_delivery(send: &Frame, properties: &BasicProperties, version: Version) {
    let message = Outgoing {
        id: MessageId { session: 1, subscription: 2, delivery: 3 },
        subscription: Some("s"),
        destination: send.header("destination").unwrap_or_default(),
        needs_ack: true,
        redelivered: false,
        properties,
        body: &send.body,
    };
    let mut out = BytesMut::new();
    message.encode(version, &mut out);
    let head = out.strip_suffix(&[b"\n\n", &send.body[..], b"\0"].concat()[..]).expect("the body");
    let head = std::str::from_utf8(head).expect("headers are text");
    assert!(!head.contains('\0') && head.split('\n').skip(1).all(|line| line.contains(':')));
    for name in ["subscription", "destination", "message-id", "content-length"] {
        assert_eq!(head.matches(&format!("\n{name}:")).count(), 1, "{name}");
    }
}
