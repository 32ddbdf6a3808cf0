//! The framing of a body of several data sections. Other protocols must get only their contents, so
//! those are joined to the native body. The framing is what that leaves: each section's descriptor,
//! format code and size, as they were sent. This is a stored format.

use bytes::{BufMut, Bytes, BytesMut};

use super::sections::{DATA_NAME, Kind, skip_section};
use crate::value::{Malformed, Reader, code};

/// Enough for 512 sections. A body with more framing is delivered as one section.
const FRAMING_BYTES_MAX: usize = 4096;

/// Splits encoded data sections into their joined contents and their framing.
pub(super) fn join(sections: &[u8]) -> Result<(Bytes, Vec<u8>), Malformed> {
    let mut contents = BytesMut::with_capacity(sections.len());
    let mut framing = Vec::new();
    let mut reader = Reader::new(sections);
    while !reader.rest().is_empty() {
        let start = reader.rest();
        let data = skip_section(&mut reader)?.1.unwrap_or_default();
        contents.put_slice(data);
        if framing.len() <= FRAMING_BYTES_MAX {
            framing.extend_from_slice(&start[..start.len() - reader.rest().len() - data.len()]);
        }
    }
    if framing.len() > FRAMING_BYTES_MAX {
        framing.clear();
    }
    Ok((contents.freeze(), framing))
}

/// Undoes [`join`]: the slices that make up the encoded sections. `None` unless `framing` is valid
/// and matches `contents`, because any publisher can write it.
pub(super) fn split<'a>(framing: &'a [u8], mut contents: &'a [u8]) -> Option<Vec<&'a [u8]>> {
    let mut slices = Vec::new();
    let mut reader = Reader::new(framing);
    while !reader.rest().is_empty() {
        let start = reader.rest();
        if !reader.descriptor().ok()?.is(Kind::Data as u8, DATA_NAME) {
            return None;
        }
        let size = match reader.byte().ok()? {
            code::NULL => 0,
            code::BINARY_8 => usize::from(reader.byte().ok()?),
            code::BINARY_32 => u32::from_be_bytes(reader.fixed().ok()?) as usize,
            _ => return None,
        };
        let (data, rest) = contents.split_at_checked(size)?;
        slices.extend([&start[..start.len() - reader.rest().len()], data]);
        contents = rest;
    }
    contents.is_empty().then_some(slices)
}
