//! The LZ4 frame format. The library's decoder clears a buffer of the announced block size, which
//! the Go client sets to 4 MiB for every batch, so this one sizes its output by its input. The
//! library still decompresses the blocks.
//!
//! ```text
//! | magic: u32 | descriptor | checksum: u8 | blocks | 0: u32 | content checksum: u32 |
//! descriptor: | flags: u8 | block size: u8 | content size: u64 |
//! block: | is stored: 1 bit | size: 31 bits | data | checksum: u32 |
//! ```
//!
//! Numbers are little-endian. The content size and the 32-bit checksums are optional.

use std::io;

use lz4_flex::block::{DecompressError, decompress_into_with_dict};
use xxhash_rust::xxh32::xxh32;

const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// The flags for the version and for a dictionary, and their only supported value.
const FORMAT_FLAGS: u8 = 0xc1;
const FORMAT: u8 = 0x40;
const HAS_BLOCK_CHECKSUMS: u8 = 0x10;
const HAS_CONTENT_SIZE: u8 = 0x08;
const HAS_CONTENT_CHECKSUM: u8 = 0x04;
const IS_STORED: u32 = 1 << 31;

const BLOCK_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The most bytes that one compressed byte stands for.
const EXPANSION_MAX: usize = 255;
/// How far a block may refer back into earlier ones.
const WINDOW_BYTES: usize = 64 * 1024;

/// `None` if the contents exceed `limit`.
pub(crate) fn decompress(mut input: &[u8], limit: usize) -> io::Result<Option<Vec<u8>>> {
    let (flags, content_size) = read_header(&mut input)?;
    let mut plain = Vec::new();
    loop {
        let head = u32::from_le_bytes(fixed(&mut input)?);
        if head == 0 {
            break;
        }
        let size = (head & !IS_STORED) as usize;
        let (block, rest) = input.split_at_checked(size).ok_or(io::ErrorKind::UnexpectedEof)?;
        input = rest;
        if head & IS_STORED != 0 {
            plain.extend_from_slice(block);
        } else if !append_block(block, &mut plain, limit)? {
            return Ok(None);
        }
        if flags & HAS_BLOCK_CHECKSUMS != 0 {
            verify_checksum(&mut input, block)?;
        }
        if plain.len() > limit {
            return Ok(None);
        }
    }
    if content_size.is_some_and(|size| size != plain.len() as u64) {
        return Err(io::Error::other("its content size is wrong"));
    }
    if flags & HAS_CONTENT_CHECKSUM != 0 {
        verify_checksum(&mut input, &plain)?;
    }
    Ok(Some(plain))
}

/// Returns the flags and the content size.
fn read_header(input: &mut &[u8]) -> io::Result<(u8, Option<u64>)> {
    let frame = *input;
    let [magic @ .., flags, _block_size] = fixed::<6>(input)?;
    if magic != MAGIC || flags & FORMAT_FLAGS != FORMAT {
        return Err(io::Error::other("it is not a frame of version 1 without a dictionary"));
    }
    let content_size = match flags & HAS_CONTENT_SIZE {
        0 => None,
        _ => Some(u64::from_le_bytes(fixed(input)?)),
    };
    let descriptor = &frame[MAGIC.len()..frame.len() - input.len()];
    let [checksum] = fixed::<1>(input)?;
    if checksum != xxh32(descriptor, 0).to_le_bytes()[1] {
        return Err(io::Error::other("its header's checksum is wrong"));
    }
    Ok((flags, content_size))
}

fn verify_checksum(input: &mut &[u8], covered: &[u8]) -> io::Result<()> {
    if u32::from_le_bytes(fixed(input)?) != xxh32(covered, 0) {
        return Err(io::Error::other("its checksum is wrong"));
    }
    Ok(())
}

/// Returns whether the block has fitted within `limit`.
fn append_block(block: &[u8], plain: &mut Vec<u8>, limit: usize) -> io::Result<bool> {
    let space = limit - plain.len();
    let mut output = vec![0; BLOCK_BYTES_MAX.min(block.len() * EXPANSION_MAX).min(space)];
    let window = &plain[plain.len().saturating_sub(WINDOW_BYTES)..];
    match decompress_into_with_dict(block, &mut output, window) {
        Ok(written) => plain.extend_from_slice(&output[..written]),
        Err(DecompressError::OutputTooSmall { .. }) if output.len() == space => return Ok(false),
        Err(error) => return Err(io::Error::other(error)),
    }
    Ok(true)
}

fn fixed<const N: usize>(input: &mut &[u8]) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    io::Read::read_exact(input, &mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};

    #[test]
    fn a_frame_with_checksums_is_refused_after_any_bit_flip() {
        let info = FrameInfo::new().block_checksums(true).content_checksum(true);
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(b"plain").unwrap();
        let frame = encoder.finish().unwrap();
        assert_eq!(super::decompress(&frame, usize::MAX).unwrap().unwrap(), b"plain");
        for bit in 0..8 * frame.len() {
            let mut corrupt = frame.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(super::decompress(&corrupt, usize::MAX).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn linked_blocks_with_every_optional_field_are_read() {
        let plain = b"one block refers to the last".repeat(6_000);
        let info = FrameInfo::new()
            .block_size(BlockSize::Max64KB)
            .block_mode(BlockMode::Linked)
            .block_checksums(true)
            .content_checksum(true)
            .content_size(Some(plain.len() as u64));
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(&plain).unwrap();
        assert!(super::decompress(&encoder.finish().unwrap(), usize::MAX).unwrap() == Some(plain));
    }
}
