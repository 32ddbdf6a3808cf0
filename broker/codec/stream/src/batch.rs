//! Sub-entry batches: several messages under one publishing id, which may be compressed.
//!
//! ```text
//! | 1 | compression: 3 bits | 0000 | messages: u16 | unpacked size: u32 | size: u32 | data |
//! ```
//!
//! In the unpacked data, each message follows its size.

use std::io::{self, Read, Write};

use bytes::{Bytes, BytesMut};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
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

/// A batch as it was sent. Its data is checked when it is unpacked.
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

    /// The batch without compression, or `None` if that would produce more than `limit` bytes. The
    /// announced size is not relied on, because clients compute it differently.
    pub fn decompress_within(&self, limit: usize) -> Result<Option<Batch>, Error> {
        let plain = self.compression.decompress(&self.data, limit).map_err(|error| {
            Error::malformed(&format!("a batch is not valid {:?}: {error}", self.compression))
        })?;
        Ok(plain.map(|data| Batch {
            compression: Compression::None,
            messages: self.messages,
            unpacked_bytes: data.len() as u32,
            data,
        }))
    }

    /// The batch without compression, unless it exceeds [`UNPACKED_BYTES_MAX`].
    pub fn decompress(&self) -> Result<Batch, Error> {
        let plain = self.decompress_within(UNPACKED_BYTES_MAX as usize)?;
        plain.filter(|plain| plain.unpacked_bytes <= UNPACKED_BYTES_MAX).ok_or_else(|| {
            let text = format!(
                "a batch unpacks to more than {UNPACKED_BYTES_MAX} bytes; lower the sub-entry size"
            );
            Error::new(Code::FRAME_TOO_LARGE, text)
        })
    }

    /// The messages.
    pub fn unpack(&self) -> Result<Vec<Bytes>, Error> {
        let mut plain = self.decompress()?.data;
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

    /// Stops with `None` as soon as it has produced more than `limit` bytes.
    fn decompress(self, data: &Bytes, limit: usize) -> io::Result<Option<Bytes>> {
        let source = &data[..];
        let plain = match self {
            Compression::None => return Ok(Some(data.clone())),
            Compression::Gzip => read_within(&mut flate2::bufread::GzDecoder::new(source), limit),
            Compression::Snappy => read_within(&mut snap::read::FrameDecoder::new(source), limit),
            Compression::Lz4 => lz4::decompress(source, limit),
            Compression::Zstd => decompress_zstd(source, limit),
        };
        Ok(plain?.map(Bytes::from))
    }
}

fn read_within(decoder: &mut dyn Read, limit: usize) -> io::Result<Option<Vec<u8>>> {
    let mut plain = Vec::new();
    Read::take(decoder, limit as u64 + 1).read_to_end(&mut plain)?;
    Ok((plain.len() <= limit).then_some(plain))
}

/// The library's reader would fill a whole window before it returns a byte, and would not verify
/// the checksum.
fn decompress_zstd(mut source: &[u8], limit: usize) -> io::Result<Option<Vec<u8>>> {
    let mut decoder = FrameDecoder::new();
    decoder.set_max_window_size(UNPACKED_BYTES_MAX.into());
    decoder.init(&mut source).map_err(io::Error::other)?;
    let strategy = BlockDecodingStrategy::UptoBytes(limit + 1);
    let is_finished = decoder.decode_blocks(&mut source, strategy).map_err(io::Error::other)?;
    if !is_finished {
        return Ok(None);
    }
    let plain = decoder.collect().expect("a finished frame has contents");
    if decoder.get_checksum_from_data().is_some_and(|sent| sent != xxh64(&plain, 0) as u32) {
        return Err(io::Error::other("its checksum is wrong"));
    }
    Ok((plain.len() <= limit).then_some(plain))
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
