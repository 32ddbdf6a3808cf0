//! Variable byte integers: up to four bytes of seven bits each, lowest first. A byte's high bit
//! says that another follows.

use bytes::BufMut;

use crate::{Error, Reason};

const VALUE_BITS: usize = 7;
const VALUE_MASK: u8 = 0x7f;
pub(crate) const CONTINUATION_BIT: u8 = 0x80;
const WIDTH_MAX: usize = 4;

/// The integer at the start of `bytes` and its width, or `None` if it is incomplete.
pub(crate) fn read(bytes: &[u8]) -> Result<Option<(usize, usize)>, Error> {
    let mut value = 0;
    for (index, byte) in bytes.iter().enumerate() {
        value |= usize::from(byte & VALUE_MASK) << (VALUE_BITS * index);
        let width = index + 1;
        if byte & CONTINUATION_BIT == 0 {
            return Ok(Some((value, width)));
        }
        if width == WIDTH_MAX {
            return Err(Reason::MalformedPacket.because("a length has more than four bytes"));
        }
    }
    Ok(None)
}

pub(crate) fn width(value: usize) -> usize {
    value.max(1).ilog2() as usize / VALUE_BITS + 1
}

pub(crate) fn put(out: &mut impl BufMut, mut value: usize) {
    while value > usize::from(VALUE_MASK) {
        out.put_u8(value as u8 | CONTINUATION_BIT);
        value >>= VALUE_BITS;
    }
    out.put_u8(value as u8);
}
