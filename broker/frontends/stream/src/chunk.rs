//! Filling a chunk with stored messages. A replay spends most of its time here.

use bellwether_amqp10::message::{Delivery, Stored, verbatim};
use bellwether_protocol::message::{Entry, MessageBlock};
use bellwether_stream::ChunkWriter;

/// Adds `messages` until the chunk is full.
pub fn fill(chunk: &mut ChunkWriter<'_>, messages: &MessageBlock, delivery: &Delivery<'_>) {
    for Entry { headers, body, properties, .. } in messages.entries() {
        let stored = Stored { headers: headers.as_ref(), properties, body };
        if !chunk.push(|out| verbatim::export(&stored, delivery, out)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use bellwether_stream::{ChunkHeader, ServerFrame};
    use bytes::{Bytes, BytesMut};

    use super::*;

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
