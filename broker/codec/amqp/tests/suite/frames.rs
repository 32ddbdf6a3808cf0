//! Frame boundaries, frame errors and content framing.

use bellwether_amqp::{
    ContentHeader, Exception, FRAME_OVERHEAD, Frame, Method, ReplyCode, decode_frame,
    encode_content, encode_heartbeat,
};
use bytes::{BufMut, Bytes, BytesMut};

use crate::{code, written};

const FRAME_MAX: usize = 4096;

fn prefix(kind: u8, channel: u16, size: usize) -> Vec<u8> {
    [&[kind][..], &channel.to_be_bytes(), &(size as u32).to_be_bytes()].concat()
}

fn decode(bytes: &[u8]) -> Result<Option<Frame>, Exception> {
    decode_frame(&mut BytesMut::from(bytes), FRAME_MAX)
}

/// The frames of a stream that arrives in reads of `read_size` bytes.
fn frames(stream: &[u8], read_size: usize, frame_max: usize) -> Vec<Frame> {
    let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
    for read in stream.chunks(read_size) {
        buffer.extend_from_slice(read);
        frames.extend(std::iter::from_fn(|| decode_frame(&mut buffer, frame_max).unwrap()));
    }
    assert!(buffer.is_empty());
    frames
}

#[test]
fn frames_do_not_depend_on_how_the_stream_is_split() {
    let stream = written(|out| {
        Method::TxSelect.encode(258, out);
        encode_heartbeat(out);
        encode_content(out, 258, FRAME_MAX, b"hello", |out| out.put_u16(0));
    });
    let payload = Bytes::from_static;
    let expected = [
        Frame::Method { channel: 258, payload: payload(b"\0\x5a\0\x0a") },
        Frame::Heartbeat,
        Frame::Header { channel: 258, payload: payload(b"\0\x3c\0\0\0\0\0\0\0\0\0\x05\0\0") },
        Frame::Body { channel: 258, payload: payload(b"hello") },
    ];
    for read_size in 1..=stream.len() {
        assert_eq!(frames(&stream, read_size, FRAME_MAX), expected);
    }
}

#[test]
fn oversized_frame_is_refused_before_its_payload_arrives() {
    for size in [FRAME_MAX + 1, u32::MAX as usize] {
        assert_eq!(code(decode(&prefix(3, 1, size))), ReplyCode::FrameError);
    }
}

#[test]
fn client_that_does_not_count_the_frame_overhead_is_tolerated() {
    let frame = [prefix(3, 1, FRAME_MAX), vec![0; FRAME_MAX], vec![0xCE]].concat();
    assert!(matches!(decode(&frame), Ok(Some(Frame::Body { .. }))));
}

#[test]
fn announced_size_reserves_no_memory() {
    let mut buffer = BytesMut::from(&prefix(3, 1, u32::MAX as usize)[..]);
    let capacity = buffer.capacity();
    assert_eq!(decode_frame(&mut buffer, 0), Ok(None));
    assert_eq!((buffer.len(), buffer.capacity()), (7, capacity));
}

#[test]
fn malformed_frames_get_rabbitmqs_reply_codes() {
    for (case, bytes, expected) in [
        ("unknown type", prefix(0, 1, 21), ReplyCode::FrameError),
        ("wrong end marker", [prefix(3, 1, 1), vec![0xCE, 0]].concat(), ReplyCode::FrameError),
        ("heartbeat with a payload", prefix(8, 0, 1), ReplyCode::FrameError),
        ("heartbeat on a channel", prefix(8, 1, 0), ReplyCode::UnexpectedFrame),
        ("header on channel 0", prefix(2, 0, 14), ReplyCode::UnexpectedFrame),
        ("body on channel 0", prefix(3, 0, 1), ReplyCode::UnexpectedFrame),
    ] {
        assert_eq!(code(decode(&bytes)), expected, "{case}");
    }
}

#[test]
fn body_is_split_into_frames_of_at_most_frame_max() {
    let capacity = FRAME_MAX - FRAME_OVERHEAD;
    for (size, frame_max, expected) in [
        (0, FRAME_MAX, vec![]),
        (capacity, FRAME_MAX, vec![capacity]),
        (2 * capacity + 1, FRAME_MAX, vec![capacity, capacity, 1]),
        (3 * capacity, 0, vec![3 * capacity]),
    ] {
        let body: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
        let stream = written(|out| encode_content(out, 1, frame_max, &body, |out| out.put_u16(0)));
        let mut frames = frames(&stream, stream.len(), frame_max).into_iter();
        let Some(Frame::Header { payload, .. }) = frames.next() else { panic!("no header") };
        let header = ContentHeader::decode(payload).unwrap();
        assert_eq!((header.body_size, &header.properties[..]), (size as u64, &[0, 0][..]));
        let parts = frames.map(|frame| match frame {
            Frame::Body { payload, .. } => payload,
            other => panic!("{other:?} is not a body"),
        });
        let parts: Vec<Bytes> = parts.collect();
        assert_eq!(parts.iter().map(Bytes::len).collect::<Vec<_>>(), expected);
        assert_eq!(parts.concat(), body);
    }
}

#[test]
fn content_header_must_be_complete_and_of_class_basic() {
    let mut header = *b"\0\x3c\0\0\0\0\0\0\0\0\0\x05\0\0";
    let decode = |bytes: &[u8]| ContentHeader::decode(Bytes::copy_from_slice(bytes));
    assert_eq!(code(decode(&header[..11])), ReplyCode::FrameError);
    header[1] = 50;
    assert_eq!(code(decode(&header)), ReplyCode::UnexpectedFrame);
}
