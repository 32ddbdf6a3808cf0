//! Validation of encoded properties without allocation or recursion, for the delivery path.

use bellwether_protocol::amqp_properties::{Property, PropertyList};

use crate::TABLE_DEPTH_MAX;

/// Whether [`crate::BasicProperties::decode`] would accept these flags and values.
pub(super) fn is_well_formed(properties: &[u8]) -> bool {
    PropertyList::parse(properties).is_some_and(|list| {
        list.get(Property::Headers).is_none_or(|entries| skip_entries(entries).is_some())
    })
}

fn skip_entries(entries: &[u8]) -> Option<()> {
    // The unread bytes of each enclosing container, and whether its items have names.
    let mut enclosing = [(&[][..], false); TABLE_DEPTH_MAX - 1];
    let (mut rest, mut named, mut depth) = (entries, true, 0_usize);
    loop {
        if rest.is_empty() {
            let Some(outer) = depth.checked_sub(1) else { return Some(()) };
            ((rest, named), depth) = (enclosing[outer], outer);
            continue;
        }
        if named {
            rest = rest.get(1 + usize::from(rest[0])..)?;
        }
        let (letter, value) = rest.split_first()?;
        rest = match letter {
            b'V' => value,
            b't' | b'b' | b'B' => value.get(1..)?,
            b's' | b'u' => value.get(2..)?,
            b'I' | b'i' | b'f' => value.get(4..)?,
            b'D' => value.get(5..)?,
            b'l' | b'L' | b'd' | b'T' => value.get(8..)?,
            b'S' | b'x' => split_sized(value)?.1,
            b'F' | b'A' => {
                let (inner, after) = split_sized(value)?;
                *enclosing.get_mut(depth)? = (after, named);
                (named, depth) = (*letter == b'F', depth + 1);
                inner
            }
            _ => return None,
        };
    }
}

fn split_sized(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}
