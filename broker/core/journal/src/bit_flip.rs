//! Single-bit error correction for the segment header and the identity file. Each is small, stored
//! only once, and needed to read everything else, so one bit flip would otherwise lose the whole
//! store. The checksum identifies the flipped bit. The same works for a batch that a replay needs.

use bellwether_log::{Batch, HEADER_BYTES};
use bytes::Bytes;

use crate::format::u32_at;

/// The CRC-32C polynomial, bit-reversed.
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// The position of a batch's checksum, and of the first byte that it covers.
const CHECKSUM_AT: usize = 4;
const CHECKED_FROM: usize = 8;

/// Flips each bit of `bytes` in turn, and returns the first result that `checked` accepts.
/// `checked` must verify a checksum.
pub fn correct_bit_flip<T>(bytes: &[u8], checked: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
    if bytes.len() > BYTES_MAX {
        return None;
    }
    let mut bytes = bytes.to_vec();
    (0..bytes.len() * 8).find_map(|bit| {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let found = checked(&bytes);
        bytes[bit / 8] ^= 1 << (bit % 8);
        found
    })
}

/// The batch from which `bytes` differ in one bit, if there is one. Takes linear time.
pub fn correct_batch(bytes: &[u8]) -> Option<Batch> {
    if bytes.len() < HEADER_BYTES {
        return None;
    }
    let mut bytes = bytes.to_vec();
    let length = bytes.len();
    bytes[..CHECKSUM_AT].copy_from_slice(&u32::try_from(length).ok()?.to_be_bytes());
    let computed = crc32c::crc32c(&bytes[CHECKED_FROM..]);
    let difference = computed ^ u32_at(&bytes, CHECKSUM_AT);
    if difference.count_ones() <= 1 {
        bytes[CHECKSUM_AT..CHECKED_FROM].copy_from_slice(&computed.to_be_bytes());
    } else {
        // A CRC is linear: a flipped bit changes it by a value that depends only on the bit's
        // distance from the end.
        let mut change = 1;
        let bit = (CHECKED_FROM * 8..length * 8).rev().find(|_| {
            change = (change >> 1) ^ if change & 1 == 1 { POLYNOMIAL } else { 0 };
            change == difference
        })?;
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    Batch::decode(&mut Bytes::from(bytes)).ok()
}

/// Maximum input size, because the search takes quadratic time.
const BYTES_MAX: usize = 512;
