//! The two small things that the journal has only once, and without which nothing else can be read: the header of a segment and the folder's
//! identity. One turned bit in them would cost the whole store; their checksums tell which it is.

/// What `checked` makes of these bytes with one bit turned back, if there is such a bit. It has to verify a checksum.
pub fn turn_back<T>(bytes: &[u8], checked: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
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

/// Nothing longer is searched: the work grows with the square.
const BYTES_MAX: usize = 512;
