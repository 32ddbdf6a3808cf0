//! Filling a chunk with stored messages. A replay spends most of its time here.

use bellwether_amqp10::message::{Delivery, Stored, verbatim};
use bellwether_protocol::message::{MessageBlock, Properties};
use bellwether_stream::ChunkWriter;

/// Adds `messages` until the chunk is full.
pub fn fill(chunk: &mut ChunkWriter<'_>, messages: &MessageBlock, delivery: &Delivery<'_>) {
    let mut bytes: &[u8] = messages.bytes();
    let mut count = messages.count();
    while let Some((body, after)) = split_body_only(bytes) {
        let stored = Stored { headers: None, properties: Properties::default(), body };
        if !chunk.push(|out| verbatim::export(&stored, delivery, out)) {
            return;
        }
        bytes = after;
        count -= 1;
    }
    let rest = MessageBlock::from_trusted(count, messages.bytes().slice_ref(bytes));
    for (message, properties) in rest.iter().zip(rest.properties()) {
        let stored = Stored { headers: message.headers.as_ref(), properties, body: &message.body };
        if !chunk.push(|out| verbatim::export(&stored, delivery, out)) {
            return;
        }
    }
}

/// The first message's body and the bytes after it, if that message is `[nil, bin 8 | bin 16]` in
/// MessagePack. The block's iterators would decode it twice and count a reference to its body.
fn split_body_only(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes {
        [0x92, 0xc0, 0xc4, size, rest @ ..] => rest.split_at_checked(usize::from(*size)),
        [0x92, 0xc0, 0xc5, high, low, rest @ ..] => {
            rest.split_at_checked(usize::from(u16::from_be_bytes([*high, *low])))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use bellwether_stream::{ChunkHeader, ServerFrame};
    use bytes::{Bytes, BytesMut};

    use super::*;

    #[test]
    fn only_a_message_without_headers_and_properties_takes_the_short_path() {
        let mut block = MessageBlock::builder();
        for size in [0, 255, 256, 65_535] {
            let body = vec![7_u8; size];
            block.push(None, &body);
            assert_eq!(split_body_only(block.finish().bytes()), Some((&body[..], &b""[..])));
        }
        block.push_with_properties(None, b"a", Properties { ttl_ms: None, priority: 1 });
        assert_eq!(split_body_only(block.finish().bytes()), None);
    }

    #[test]
    fn a_chunk_of_any_size_holds_the_first_messages_of_a_mixed_block() {
        let sent = [
            Bytes::from_static(b"\0\x53\x75\xa0\x03one"),
            Bytes::from_static(b"\0\x53\x75\xa0\x03two"),
            Bytes::from_static(b"opaque"),
            Bytes::from_static(b"\0\x53\x75\xa0\x00"),
        ];
        let block = MessageBlock::from_messages(sent.iter().map(|payload| {
            let imported = verbatim::import(payload.clone(), "");
            (imported.headers, imported.body)
        }));
        let header = ChunkHeader { subscription: 0, committed: None, time_ms: 0, first_offset: 0 };
        let mut counts = Vec::new();
        for bytes_max in 0..200 {
            let mut out = BytesMut::new();
            let mut chunk = ChunkWriter::new(&mut out, header, bytes_max);
            fill(&mut chunk, &block, &Delivery::default());
            let count = usize::from(chunk.finish());
            let Ok(Some(ServerFrame::Deliver(read))) = ServerFrame::decode(&mut out) else {
                panic!("no chunk with a limit of {bytes_max} bytes");
            };
            assert_eq!(read.messages, &sent[..count]);
            counts.push(count);
        }
        counts.dedup();
        assert_eq!(counts, [1, 2, 3, 4]);
    }
}
