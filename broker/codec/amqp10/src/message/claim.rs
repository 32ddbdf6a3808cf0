//! The `user-id` that a malformed message claims. Clients' decoders overlook wrong sizes, repeated
//! sections and trailing bytes, so a properties section counts wherever it starts.

use bellwether_protocol::amqp_properties::SHORT_STRING_BYTES_MAX;

use super::sections::{Kind, PROPERTIES_NAME};
use crate::value::{Descriptor, Reader, code};

/// Stands for a claim that decoders may read differently. It is not UTF-8, so it names no user.
pub(super) const AMBIGUOUS: &[u8] = b"\xff(ambiguous)";

/// `None` also if `payload` does not start like an AMQP 1.0 message. Takes linear time.
pub(super) fn claimed_user(payload: &[u8]) -> Option<&[u8]> {
    descriptor_at(payload)?;
    let mut claims = (0..payload.len()).filter_map(|start| user_at(&payload[start..]));
    let first = claims.next()?;
    let is_clear = first.len() <= SHORT_STRING_BYTES_MAX && claims.next().is_none();
    Some(if is_clear { first } else { AMBIGUOUS })
}

/// The descriptor at the start of `bytes`, and a reader of the rest.
fn descriptor_at(bytes: &[u8]) -> Option<(Descriptor<'_>, Reader<'_>)> {
    // The reader would allocate an error for each other position.
    let [code::DESCRIBED, code::SMALL_ULONG | code::ULONG | code::SYMBOL_8 | code::SYMBOL_32, ..] =
        bytes
    else {
        return None;
    };
    let mut reader = Reader::new(bytes);
    Some((reader.descriptor().ok()?, reader))
}

/// The `user-id` of a properties section at the start of `bytes`.
fn user_at(bytes: &[u8]) -> Option<&[u8]> {
    let (descriptor, mut reader) = descriptor_at(bytes)?;
    let is_properties = match descriptor {
        // The Go client compares only the lowest byte.
        Descriptor::Code(number) => number as u8 == Kind::Properties as u8,
        Descriptor::Name(name) => name == PROPERTIES_NAME.as_bytes(),
    };
    if !is_properties || field_count(&mut reader)? < 2 {
        return None;
    }
    // The first field is the message id. Decoders agree on its end only if it is a simple value.
    if !(code::NULL..code::LIST_8).contains(reader.rest().first()?) {
        return Some(AMBIGUOUS);
    }
    reader.skip().ok()?;
    match reader.byte().ok()? {
        code::NULL => None,
        format @ code::BINARY_8..=code::SYMBOL_32 => {
            Some(reader.sized(format).unwrap_or(AMBIGUOUS)).filter(|user| !user.is_empty())
        }
        _ => Some(AMBIGUOUS),
    }
}

/// Reads the head of a list, without checking its size.
fn field_count(reader: &mut Reader<'_>) -> Option<u32> {
    match reader.byte().ok()? {
        code::LIST_8 => {
            let [_size, count] = reader.fixed::<2>().ok()?;
            Some(count.into())
        }
        code::LIST_32 => {
            let _size = reader.fixed::<4>().ok()?;
            reader.fixed().map(u32::from_be_bytes).ok()
        }
        _ => None,
    }
}
