//! Seeds of the `stomp` target. Each selects version 1.2 and reads of one byte.

use crate::Corpus;

pub fn seeds(corpus: &Corpus) -> std::io::Result<()> {
    for (name, frames) in [
        (
            "connect",
            "CONNECT\r\naccept-version:1.1,1.2\r\nheart-beat:0,9\r\n\r\n\0\nDISCONNECT\n\n\0",
        ),
        ("send", "SEND\ndestination:/exchange/a%2Fb/c\ncontent-length:3\nk\\c:\\n\\n\n\na\0b\0"),
        ("properties", "SEND\nreply-to:/queue/a\npriority:1\npersistent:true\nmessage-id:x\n\nm\0"),
        ("subscribe", "SUBSCRIBE\nack:client\nx-max-length:1\nx-stream-offset:offset=1\n\n\0"),
        ("ack", "ACK\nid:a-1-2\ntransaction:t\n\n\0"),
        ("too-long", "SEND\ncontent-length:99999999999\n\n"),
    ] {
        corpus.put("stomp", name, &[&[2, 0], frames.as_bytes()])?;
    }
    Ok(())
}
