//! The original: what a message's 0-9-1 form cannot express. This is a stored format, the value of
//! the header [`SECTIONS`].
//!
//! ```text
//! version: u8 = 1   framing   annotations   properties   application properties   data   footer
//! ```
//!
//! Each section is optional, and has the bytes that its publisher sent. If the body is one data
//! section, that section is here without its contents, which are the native body. For values and
//! sequences, the native body is the encoded sections.
//!
//! Several data sections are stored as one, with their framing as a binary under the descriptor of
//! delivery annotations. Release 0.1.4 skips that, and delivers the one section.

use bellwether_protocol::amqp_properties::SECTIONS;
use bellwether_protocol::headers::{HeaderValue, find_header};
use bytes::{BufMut, Bytes, BytesMut};

use super::sections::{Kind, Sections, put_data_section};
use crate::value::encode::{put_descriptor, put_variable};
use crate::value::{Reader, code};

const VERSION: u8 = 1;

/// The bytes before the contents of a data section in its shortest encoding.
const NARROW_DATA_OVERHEAD: usize = 5;
const WIDE_DATA_OVERHEAD: usize = 8;

/// Whether a delivery could not reproduce the message without its original.
pub(super) fn is_needed(sections: &Sections<'_>) -> bool {
    let is_usual_body = match sections.data.map(<[u8]>::len) {
        Some(size @ ..=255) => sections.body.len() == NARROW_DATA_OVERHEAD + size,
        Some(size) => sections.body.len() == WIDE_DATA_OVERHEAD + size,
        None => !sections.body.is_empty(),
    };
    sections.metadata_bytes() > 0 || !sections.framing.is_empty() || !is_usual_body
}

pub(super) fn encode(sections: &Sections<'_>) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + sections.metadata_bytes() + WIDE_DATA_OVERHEAD);
    out.put_u8(VERSION);
    if !sections.framing.is_empty() {
        put_descriptor(&mut out, Kind::DeliveryAnnotations as u8);
        put_variable(&mut out, code::BINARY_8, sections.framing);
    }
    out.put_slice(sections.annotations);
    out.put_slice(sections.properties);
    out.put_slice(sections.application_properties);
    if sections.data.is_some() {
        put_data_like(&mut out, sections.body, &[]);
    }
    out.put_slice(sections.footer);
    out.freeze()
}

/// The encoded sections among native headers. They are not validated.
pub(super) fn find(headers: &Bytes) -> Option<Bytes> {
    let HeaderValue::Binary(stored) = find_header(headers, SECTIONS)? else { return None };
    stored.starts_with(&[VERSION]).then(|| stored.slice(1..))
}

/// The framing in what [`find`] has returned.
pub(super) fn framing(encoded: &[u8]) -> Option<&[u8]> {
    let descriptor = [0x00, 0x53, Kind::DeliveryAnnotations as u8];
    Reader::new(encoded.strip_prefix(&descriptor)?).binary().ok()
}

/// Writes a data section in the same encoding as the data section `model`.
pub(super) fn put_data_like(out: &mut BytesMut, model: &[u8], data: &[u8]) {
    let mut reader = Reader::new(model);
    let code = reader.descriptor().and_then(|_| reader.byte());
    let constructor = &model[..model.len() - reader.rest().len()];
    match (code, u8::try_from(data.len())) {
        (Ok(code::BINARY_8), Ok(size)) => {
            out.put_slice(constructor);
            out.put_u8(size);
        }
        (Ok(code::BINARY_32), _) => {
            out.put_slice(constructor);
            out.put_u32(data.len() as u32);
        }
        // A native client has published the headers again with a larger body.
        _ => return put_data_section(out, data),
    }
    out.put_slice(data);
}
