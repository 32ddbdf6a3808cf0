//! Sub-entry batches: several messages under one publishing id, which may be compressed.
//!
//! ```text
//! | 1 | compression: 3 bits | 0000 | messages: u16 | unpacked size: u32 | size: u32 | data |
//! ```
//!
//! In the unpacked data, each message follows its size.

use std::io::{self, Read, Write};

use bytes::{Bytes, BytesMut};
use ruzstd::decoding::StreamingDecoder;
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use xxhash_rust::xxh64::xxh64;

use crate::wire::{Wire, read, wire_struct};
use crate::{Code, Error, lz4};

/// The largest unpacked batch. It is also the largest window of Zstandard's levels 1 to 19.
pub const UNPACKED_BYTES_MAX: u32 = 8 * 1024 * 1024;

pub(crate) const BATCH_FLAG: u8 = 0x80;

/// Snappy and LZ4 are in their framed formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// A batch as it was sent. Only [`Batch::unpack`] checks its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub compression: Compression,
    pub messages: u16,
    pub unpacked_bytes: u32,
    pub data: Bytes,
}

wire_struct!(Batch { compression, messages, unpacked_bytes, data });

impl Batch {
    /// # Panics
    /// If there are more than 65,535 messages.
    #[must_use]
    #[inline]
    pub fn pack(compression: Compression, messages: &[Bytes]) -> Batch {
        let mut plain = BytesMut::new();
        for message in messages {
            message.put(&mut plain);
        }
        Batch {
            compression,
            messages: messages.len().try_into().expect("a batch has at most 65,535 messages"),
            unpacked_bytes: plain.len() as u32,
            data: compression.compress(&plain).expect("writing to memory succeeds").into(),
        }
    }

    /// The messages. The announced size is not relied on, because clients compute it differently.
    pub fn unpack(&self) -> Result<Vec<Bytes>, Error> {
        let mut plain = self.compression.decompress(&self.data).map_err(|error| {
            Error::malformed(&format!("a batch is not valid {:?}: {error}", self.compression))
        })?;
        if plain.len() > UNPACKED_BYTES_MAX as usize {
            let text = format!(
                "a batch unpacks to more than {UNPACKED_BYTES_MAX} bytes; lower the sub-entry size"
            );
            return Err(Error::new(Code::FRAME_TOO_LARGE, text));
        }
        let mut messages = Vec::new();
        for _ in 0..self.messages {
            messages.push(read(&mut plain)?);
        }
        if !plain.is_empty() {
            return Err(Error::malformed("a batch has more messages than it announces"));
        }
        Ok(messages)
    }
}

impl Compression {
    /// In the order of their numbers.
    pub const ALL: [Compression; 5] = [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];

    /// Inline, so that a broker's build generates no code for the compressors.
    #[inline]
    fn compress(self, plain: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Compression::None => Ok(plain.to_vec()),
            Compression::Gzip => {
                let mut out = flate2::write::GzEncoder::new(Vec::new(), Default::default());
                out.write_all(plain)?;
                out.finish()
            }
            Compression::Snappy => {
                let mut out = Vec::new();
                snap::read::FrameEncoder::new(plain).read_to_end(&mut out)?;
                Ok(out)
            }
            Compression::Lz4 => {
                let mut out = lz4_flex::frame::FrameEncoder::new(Vec::new());
                out.write_all(plain)?;
                out.finish().map_err(io::Error::other)
            }
            Compression::Zstd => Ok(compress_to_vec(plain, CompressionLevel::Fastest)),
        }
    }

    /// Stops as soon as the limit is exceeded.
    fn decompress(self, data: &Bytes) -> io::Result<Bytes> {
        let source = &data[..];
        let plain = match self {
            Compression::None => return Ok(data.clone()),
            Compression::Gzip => read_limited(&mut flate2::bufread::GzDecoder::new(source)),
            Compression::Snappy => read_limited(&mut snap::read::FrameDecoder::new(source)),
            Compression::Lz4 => lz4::decompress(source, UNPACKED_BYTES_MAX as usize),
            Compression::Zstd => decompress_zstd(source),
        };
        plain.map(Bytes::from)
    }
}

fn read_limited(decoder: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    Read::take(decoder, u64::from(UNPACKED_BYTES_MAX) + 1).read_to_end(&mut plain)?;
    Ok(plain)
}

/// The library reads a frame's optional checksum, but does not verify it.
fn decompress_zstd(source: &[u8]) -> io::Result<Vec<u8>> {
    let mut frame = StreamingDecoder::new_with_max_window_size(source, UNPACKED_BYTES_MAX.into())
        .map_err(io::Error::other)?;
    let plain = read_limited(&mut frame)?;
    let is_complete = plain.len() <= UNPACKED_BYTES_MAX as usize;
    let checksum = frame.decoder.get_checksum_from_data();
    if is_complete && checksum.is_some_and(|sent| sent != xxh64(&plain, 0) as u32) {
        return Err(io::Error::other("its checksum is wrong"));
    }
    Ok(plain)
}

impl Wire for Compression {
    fn put(&self, out: &mut BytesMut) {
        (BATCH_FLAG | ((*self as u8) << 4)).put(out);
    }

    fn read(input: &mut Bytes) -> Result<Self, Error> {
        let number = (read::<u8>(input)? & !BATCH_FLAG) >> 4;
        let known = Compression::ALL.get(usize::from(number)).copied();
        known.ok_or_else(|| Error::malformed("a batch's compression is not one of 0 to 4"))
    }
}
