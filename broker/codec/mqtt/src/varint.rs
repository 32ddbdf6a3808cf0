//! Variable byte integers: up to four bytes of seven bits each, lowest first. A byte's high bit
//! says that another follows.

use bytes::BufMut;

use crate::{Error, Reason};

/// The integer at the start of `bytes` and its width, or `None` if it is incomplete.
pub(crate) fn read(bytes: &[u8]) -> Result<Option<(usize, usize)>, Error> {
    let mut value = 0;
    for (index, byte) in bytes.iter().enumerate() {
        value |= usize::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(Some((value, index + 1)));
        }
        if index == 3 {
            return Err(Reason::MalformedPacket.because("a length has more than four bytes"));
        }
    }
    Ok(None)
}

pub(crate) fn width(value: usize) -> usize {
    value.max(1).ilog2() as usize / 7 + 1
}

pub(crate) fn put(out: &mut impl BufMut, mut value: usize) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}
