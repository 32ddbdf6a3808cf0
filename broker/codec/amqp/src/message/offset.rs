//! Adds a header, such as a stream's offset, to encoded properties, usually without decoding them.

use bytes::{BufMut, BytesMut};

use crate::arguments::reader::OFFSET;
use crate::{BasicProperties, Field};

/// The flags of the two short strings that precede the headers, and the headers' own flag.
const STRING_FLAGS: [u16; 2] = [1 << 15, 1 << 14];
const HEADERS_FLAG: u16 = 1 << 13;

/// Sets the header `x-stream-offset` in the well-formed properties that `out` holds from `start` on.
pub fn add_stream_offset(out: &mut BytesMut, start: usize, offset: u64) {
    if !add_header(out, start, OFFSET, &[b"l", &offset.to_be_bytes()]) {
        replace(out, start, offset);
    }
}

/// Adds a header whose type and value are the concatenated `field`, unless it may be there already.
#[inline]
pub(super) fn add_header(out: &mut BytesMut, start: usize, name: &str, field: &[&[u8]]) -> bool {
    let flags = u16::from_be_bytes([out[start], out[start + 1]]);
    let strings = STRING_FLAGS.iter().filter(|flag| flags & **flag != 0);
    let table = strings.fold(start + 2, |at, _| at + 1 + usize::from(out[at]));
    let length = out[table..].first_chunk().filter(|_| flags & HEADERS_FLAG != 0);
    let length = length.map(|length| u32::from_be_bytes(*length) as usize);
    let entries = length.map_or(&[][..], |length| &out[table + 4..table + 4 + length]);
    if entries.windows(name.len()).any(|window| window == name.as_bytes()) {
        return false;
    }

    // The new entry goes first, in a table that may be new too.
    let entry_bytes = 1 + name.len() + field.iter().map(|part| part.len()).sum::<usize>();
    let (added, end) = (entry_bytes + if length.is_some() { 0 } else { 4 }, out.len());
    out.resize(end + added, 0);
    out.copy_within(table..end, table + added);
    out[start..start + 2].copy_from_slice(&(flags | HEADERS_FLAG).to_be_bytes());
    let mut entry = &mut out[table..];
    entry.put_u32((length.unwrap_or(0) + entry_bytes) as u32);
    entry.put_u8(name.len() as u8);
    entry.put_slice(name.as_bytes());
    for part in field {
        entry.put_slice(part);
    }
    true
}

/// The slow way, for a message that may have the header already.
fn replace(out: &mut BytesMut, start: usize, offset: u64) {
    let encoded = bytes::Bytes::copy_from_slice(&out[start..]);
    let Ok(mut properties) = BasicProperties::decode(&encoded) else { return };
    properties.headers.get_or_insert_default().set(OFFSET, Field::I64(offset.cast_signed()));
    out.truncate(start);
    properties.encode(out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offset_is_added_and_every_other_property_stays() {
        let tables = [
            None,
            Some(vec![]),
            Some(vec![("a", Field::text("b"))]),
            Some(vec![(OFFSET, Field::I64(99))]),
        ];
        for (table, content_type) in tables.iter().flat_map(|one| [(one, None), (one, Some("a/b"))])
        {
            let mut properties = BasicProperties {
                content_type: content_type.map(Into::into),
                headers: table.clone().map(|entries| entries.into_iter().collect()),
                message_id: Some("m".into()),
                ..BasicProperties::default()
            };
            let mut out = BytesMut::from("before");
            properties.encode(&mut out);
            add_stream_offset(&mut out, 6, 7);

            let mut found = BasicProperties::decode(&out.freeze().slice(6..)).unwrap();
            assert_eq!(found.headers.as_mut().unwrap().remove(OFFSET), Some(Field::I64(7)));
            properties.headers.get_or_insert_default().remove(OFFSET);
            assert_eq!(found, properties);
        }
    }
}
