//! Seeds of the `stream` target: a batch in each compression. The corpus also has frames from
//! other libraries.

use bellwether_stream::{Batch, ClientFrame, Compression, Entry, Publish, Published};
use bytes::{Bytes, BytesMut};

use crate::Corpus;

pub fn seeds(corpus: &Corpus) -> std::io::Result<()> {
    for compression in Compression::ALL {
        let entry = Entry::Batch(Batch::pack(compression, &[Bytes::from("text".repeat(20))]));
        let published = Published { id: 1, filter_value: String::new(), entry };
        let mut frame = BytesMut::new();
        ClientFrame::Publish(Publish::new(0, &[published])).encode(&mut frame);
        corpus.put("stream", &format!("{compression:?}").to_lowercase(), &[&frame])?;
    }
    Ok(())
}
