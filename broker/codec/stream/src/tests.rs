//! The codec against literal bytes, hostile sizes and the habits of real clients.

use bellwether_protocol::stream::StreamPosition;
use bytes::{Bytes, BytesMut};

use crate::*;

fn decode(frame: &[u8]) -> Result<ClientFrame, Error> {
    let sized = [&(frame.len() as u32).to_be_bytes()[..], frame].concat();
    ClientFrame::decode(&mut BytesMut::from(&sized[..]), 1024).map(Option::unwrap)
}

#[test]
fn a_subscribe_may_omit_its_properties() {
    let request = Request::Subscribe {
        subscription: 3,
        stream: "s".into(),
        start: Some(StreamPosition::Offset(5)),
        credit: 10,
        properties: Vec::new(),
    };
    let decoded = decode(b"\0\x07\0\x01\0\0\0\x09\x03\0\x01s\0\x04\0\0\0\0\0\0\0\x05\0\x0a");
    assert_eq!(decoded, Ok(ClientFrame::Request { correlation: 9, request }));
}

#[test]
fn an_offset_behind_a_type_without_one_is_ignored() {
    let decoded = decode(b"\x80\x1a\0\x01\0\0\0\x09\0\x01\0\x01\0\0\0\0\0\0\0\0");
    let start = Some(StreamPosition::First);
    assert_eq!(decoded, Ok(ClientFrame::ConsumerUpdated { correlation: 9, code: Code::OK, start }));
}

#[test]
fn a_null_filter_value_is_none() {
    let decoded = decode(b"\0\x02\0\x02\x00\0\0\0\x01\0\0\0\0\0\0\0\x07\xff\xff\0\0\0\x01m");
    let Ok(ClientFrame::Publish(publish)) = decoded else { panic!("{decoded:?}") };
    assert_eq!(Vec::from_iter(publish), [Published::message(7, "m")]);
}

#[test]
fn announced_sizes_and_counts_are_checked() {
    for frame in [
        &b""[..],
        b"\0\x0f\0\x01\0\0\0\0\xff\xff\xff\xff",
        b"\0\x02\0\x01\x00\xff\xff\xff\xff",
        b"\0\x02\0\x01\x00\0\0\0\0more",
        b"\0\x0d\0\x01\0\0\0\0\x7f\xff",
        b"\0\x17\0\x02",
    ] {
        assert_eq!(decode(frame).unwrap_err().code, Code::UNKNOWN_FRAME, "{frame:?}");
    }
    let refused = ClientFrame::decode(&mut BytesMut::from("AMQP"), 1024);
    assert_eq!(refused.unwrap_err().code, Code::FRAME_TOO_LARGE);
}

#[test]
fn a_batch_unpacks_only_with_its_true_count_and_all_its_data() {
    let messages = [Bytes::from("one"), Bytes::new(), Bytes::from(vec![7; 1000])];
    for compression in Compression::ALL {
        let batch = Batch::pack(compression, &messages);
        assert_eq!(batch.unpack().unwrap(), messages, "{compression:?}");
        for messages in [2, 4] {
            assert!(Batch { messages, ..batch.clone() }.unpack().is_err(), "{compression:?}");
        }
        let data = batch.data.slice(..batch.data.len() / 2);
        assert!(Batch { data, ..batch }.unpack().is_err(), "{compression:?}");
    }
}

#[test]
fn decompression_stops_exactly_at_its_limit() {
    let messages = [Bytes::from(vec![7; 1000])];
    let plain = Batch::pack(Compression::None, &messages);
    assert_eq!(plain.decompress_within(0), Ok(Some(plain.clone())));
    for compression in &Compression::ALL[1..] {
        let batch = Batch::pack(*compression, &messages);
        let size = plain.data.len();
        assert_eq!(batch.decompress_within(size), Ok(Some(plain.clone())), "{compression:?}");
        assert_eq!(batch.decompress_within(size - 1), Ok(None), "{compression:?}");
    }
}

#[test]
fn a_zstandard_batch_must_match_its_checksum() {
    let unpack = |message: &[u8]| {
        // What `zstd --check` writes around the message "text".
        let head = b"\x28\xb5\x2f\xfd\x04\x58\x41\0\0\0\0\0\x04".as_slice();
        let data = [head, message, b"\xa0\x61\xcb\xc0"].concat().into();
        Batch { compression: Compression::Zstd, messages: 1, unpacked_bytes: 8, data }.unpack()
    };
    assert_eq!(unpack(b"text").unwrap(), [Bytes::from("text")]);
    let error = unpack(b"next").unwrap_err();
    assert!(error.text.contains("checksum"), "{error:?}");
}

#[test]
fn a_batch_beyond_the_limit_is_refused_whatever_it_announces() {
    let batch = Batch::pack(Compression::Lz4, &[vec![0; UNPACKED_BYTES_MAX as usize].into()]);
    let refusal = Batch { unpacked_bytes: 1, ..batch }.unpack().err().map(|error| error.code);
    assert_eq!(refusal, Some(Code::FRAME_TOO_LARGE));
}

#[test]
fn a_refused_query_still_has_its_number() {
    let mut out = BytesMut::new();
    ServerFrame::response(key::QUERY_OFFSET, 9, Err(Code::NO_OFFSET)).encode(&mut out);
    assert_eq!(&out[..], b"\0\0\0\x12\x80\x0b\0\x01\0\0\0\x09\0\x13\0\0\0\0\0\0\0\0");
}

#[test]
fn a_chunk_ends_at_its_size_or_its_count_but_is_never_empty() {
    let header = ChunkHeader { subscription: 1, committed: Some(2), time_ms: 3, first_offset: 4 };
    // The frame has 65 bytes before its messages.
    for (bytes_max, count) in [(0, 1), (79, 2), (80, 3), (usize::MAX, u16::MAX)] {
        let mut out = BytesMut::new();
        let mut writer = ChunkWriter::new(&mut out, header, bytes_max);
        while writer.push(|out| out.extend_from_slice(b"m")) {}
        assert_eq!(writer.finish(), count);
        let chunk = Chunk { header, messages: vec![Bytes::from("m"); count.into()] };
        assert!(ServerFrame::decode(&mut out) == Ok(Some(ServerFrame::Deliver(chunk))));
        assert!(out.is_empty());
    }
}
