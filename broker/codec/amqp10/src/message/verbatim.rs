//! Messages of the stream protocol. They may be any bytes, and its readers get the bytes that were
//! sent. The header [`SECTIONS`] says how to restore them, so this is a stored format.
//!
//! | Message | Header | Native body |
//! |---|---|---|
//! | One data section, without a filter value | None | Its contents |
//! | Other AMQP 1.0 | `VERBATIM`, then the message without the native body | As for AMQP 1.0 |
//! | Anything else | `OPAQUE` | All of it |
//!
//! The second form is also a valid original. A message that does not fit it, because of its large
//! metadata or a body of several parts, is stored and delivered like one from an AMQP 1.0 client.
//!
//! Any publisher can write the header, but only the stored `user-id` has been checked. Bytes that
//! claim another are never restored.

use bellwether_amqp::message::export_decoded;
use bellwether_amqp::{BasicProperties, Field};
use bellwether_protocol::amqp_properties::SECTIONS;
use bellwether_protocol::headers::{HeaderValue, Headers, find_header};
use bellwether_protocol::stream::FILTER_VALUE_HEADER;
use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::claim::claimed_user;
use super::copy::{self, Origin};
use super::import::{EXACT_BYTES_MAX, store};
use super::sections::{Kind, Sections, is_body, put_data_section};
use super::to_basic::{to_basic, to_basic_with_key};
use super::{Delivery, Imported, Importer, Stored, original};

const OPAQUE: &[u8] = &[0];
/// The encoded native headers of an opaque message without a filter value.
const OPAQUE_HEADERS: &[u8] = b"\x81\xafx-amqp-sections\xc4\x01\x00";
/// The version of an original, and null delivery annotations.
const VERBATIM: &[u8] = &[0x01, 0x00, 0x53, 0x71, 0x40];

/// What is stored with a message, although its bytes do not hold it.
#[derive(Clone, Copy)]
struct Added<'a> {
    filter_value: &'a str,
    origin: Option<&'a Origin>,
}

/// Converts a published message. `filter_value` is empty for none, and has at most 32 KiB.
#[inline]
pub fn import(mut payload: Bytes, filter_value: &str) -> Imported {
    if let Some(start) = plain_data_start(&payload).filter(|_| filter_value.is_empty()) {
        payload.advance(start);
        return Imported { body: payload, ..Imported::default() };
    }
    let added = Added { filter_value, origin: None };
    convert(&payload, added).unwrap_or_else(|| opaque(payload, added))
}

/// Converts a message that was read from another broker's stream.
pub fn import_copy(payload: Bytes, filter_value: &str, origin: &Origin) -> Imported {
    let added = Added { filter_value, origin: Some(origin) };
    convert(&payload, added).unwrap_or_else(|| opaque(payload, added))
}

/// Appends a stored message, whichever protocol published it.
#[inline]
pub fn export(stored: &Stored<'_>, delivery: &Delivery<'_>, out: &mut BytesMut) {
    let original = match stored.headers {
        None if delivery.exchange.is_empty() && stored.properties.is_plain() => {
            return put_data_section(out, stored.body);
        }
        Some(headers) if headers == OPAQUE_HEADERS && is_claim_checked(stored) => {
            return out.put_slice(stored.body);
        }
        headers => headers.and_then(|headers| find_header(headers, SECTIONS)),
    };
    if let Some(HeaderValue::Binary(original)) = original {
        if original == OPAQUE && is_claim_checked(stored) {
            return out.put_slice(stored.body);
        }
        if restore(stored, &original, out).is_some() {
            return;
        }
    }
    super::export(stored, delivery, out);
}

/// Where the contents start, if `payload` is one data section in its shortest encoding.
#[inline]
fn plain_data_start(payload: &[u8]) -> Option<usize> {
    let (size, contents) = match payload {
        [0x00, 0x53, 0x75, 0xa0, size, contents @ ..] => (u32::from(*size), contents),
        [0x00, 0x53, 0x75, 0xb0, a, b, c, d, contents @ ..] if contents.len() > 255 => {
            (u32::from_be_bytes([*a, *b, *c, *d]), contents)
        }
        _ => return None,
    };
    (size as usize == contents.len()).then_some(payload.len() - contents.len())
}

/// `None` unless `payload` is an AMQP 1.0 message that can be stored as one.
fn convert(payload: &Bytes, added: Added<'_>) -> Option<Imported> {
    // Every section starts with a descriptor.
    if !payload.starts_with(&[0x00]) {
        return None;
    }
    convert_verbatim(payload, added).or_else(|| {
        let mut importer = added.origin.map_or_else(Importer::default, |_| Importer::of_copies());
        let imported = importer.import(payload).ok()?;
        let headers = Some(added.merged_into(imported.headers.clone()?)?);
        Some(Imported { headers, ..imported })
    })
}

fn convert_verbatim(payload: &Bytes, added: Added<'_>) -> Option<Imported> {
    let sections = Sections::split(payload).ok()?;
    let (before, after) = around_body(payload, &sections);
    let is_encoded = sections.data.is_none() && !sections.body.is_empty();
    let is_scattered = is_encoded && (sections.body_kind == Some(Kind::Data) || !after.is_empty());
    if is_scattered || before.len() + after.len() > EXACT_BYTES_MAX {
        return None;
    }
    let mut original = BytesMut::from(VERBATIM);
    original.put_slice(before);
    if sections.data.is_some() {
        original::put_data_like(&mut original, sections.body, &[]);
    }
    original.put_slice(after);
    let metadata = sections.metadata().ok()?;
    let mut basic = to_basic_with_key(&metadata, is_encoded);
    if added.origin.is_some() {
        copy::convert_broker_annotations(&mut basic, &metadata.annotations);
    }
    added.set_in(&mut basic);
    let native = store(basic, Some(original.freeze())).ok()?;
    Some(Imported {
        headers: native.headers,
        properties: native.properties,
        body: payload.slice_ref(sections.data.unwrap_or(sections.body)),
        user_id: metadata.properties.user_id.filter(|user| !user.is_empty()),
        ..Imported::default()
    })
}

fn opaque(payload: Bytes, added: Added<'_>) -> Imported {
    let user_id = claimed_user(&payload).map(Bytes::copy_from_slice);
    if user_id.is_none() {
        let headers = added.merged_into(Bytes::from_static(OPAQUE_HEADERS));
        let headers = Some(headers.expect("a filter value fits in the headers"));
        return Imported { headers, body: payload, ..Imported::default() };
    }
    let mut basic = BasicProperties { user_id: user_id.clone(), ..BasicProperties::default() };
    added.set_in(&mut basic);
    let native = store(basic, Some(Bytes::from_static(OPAQUE)));
    let headers = native.expect("a filter value and a user fit in the headers").headers;
    Imported { headers, body: payload, user_id, ..Imported::default() }
}

/// Whether an opaque body claims no `user-id` but the stored one.
fn is_claim_checked(stored: &Stored<'_>) -> bool {
    claimed_user(stored.body).is_none_or(|claimed| {
        export_decoded(stored.headers, stored.properties).user_id.as_deref() == Some(claimed)
    })
}

/// Writes nothing unless `original` is verbatim and still converts to the stored properties.
fn restore(stored: &Stored<'_>, original: &[u8], out: &mut BytesMut) -> Option<()> {
    let message = original.strip_prefix(VERBATIM)?;
    let sections = Sections::split(message).ok()?;
    let is_encoded = sections.data.is_none() && !stored.body.is_empty();
    let metadata = sections.metadata().ok()?;
    let current = export_decoded(stored.headers, stored.properties);
    let claimed = metadata.properties.user_id.clone().filter(|user| !user.is_empty());
    if claimed != current.user_id || (is_encoded && !is_body(stored.body)) {
        return None;
    }
    let is_copy = copy::is_copy(&current);
    let current = without_added(current, is_copy);
    let is_current = |published| without_added(published, is_copy) == current;
    // Releases before 0.1.7 stored the second form.
    if !is_current(to_basic_with_key(&metadata, is_encoded))
        && !is_current(to_basic(&metadata, is_encoded))
    {
        return None;
    }
    let (before, after) = around_body(message, &sections);
    out.put_slice(before);
    match sections.data {
        Some(_) => original::put_data_like(out, sections.body, stored.body),
        None => out.put_slice(stored.body),
    }
    out.put_slice(after);
    Some(())
}

/// The parts of `message` before and after the body among its `sections`.
fn around_body<'a>(message: &'a [u8], sections: &Sections<'a>) -> (&'a [u8], &'a [u8]) {
    if sections.body.is_empty() {
        return (message, &[]);
    }
    let start = sections.body.as_ptr().addr() - message.as_ptr().addr();
    (&message[..start], &message[start + sections.body.len()..])
}

impl Added<'_> {
    fn set_in(self, basic: &mut BasicProperties) {
        if !self.filter_value.is_empty() {
            let value = Field::text(self.filter_value);
            basic.headers.get_or_insert_default().set(FILTER_VALUE_HEADER, value);
        }
        if let Some(origin) = self.origin {
            origin.set_in(basic);
        }
    }

    /// `None` if the result does not fit.
    fn merged_into(self, headers: Bytes) -> Option<Bytes> {
        if self.filter_value.is_empty() && self.origin.is_none() {
            return Some(headers);
        }
        let mut headers = Headers::decode(&headers).ok()?;
        if !self.filter_value.is_empty() {
            let value = HeaderValue::Text(self.filter_value.to_owned());
            headers.0.insert(FILTER_VALUE_HEADER.to_owned(), value);
        }
        if let Some(origin) = self.origin {
            origin.insert_into(&mut headers);
        }
        headers.encode().ok()
    }
}

fn without_added(mut properties: BasicProperties, is_copy: bool) -> BasicProperties {
    let headers = properties.headers.get_or_insert_default();
    headers.remove(FILTER_VALUE_HEADER);
    if is_copy {
        headers.0.retain(|(name, _)| !copy::CHANGED_HEADERS.contains(&name.as_str()));
    }
    properties
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;
    use crate::message::claim::AMBIGUOUS;
    use crate::message::{Body, Message};

    const HEADER: &[u8] = b"\0\x53\x70\xc0\x02\x01\x41";
    const PROPERTIES: &[u8] = b"\0\x53\x73\xc0\x05\x01\xa1\x02id";
    const FROM_ANN: &[u8] = b"\0\x53\x73\xc0\x07\x02\x40\xa0\x03ann";
    const DATA: &[u8] = b"\0\x53\x75\xa0\x04body";
    const VALUE: &[u8] = b"\0\x53\x77\xa1\x04text";
    const FOOTER: &[u8] = b"\0\x53\x78\xc1\x01\x00";

    fn written(write: fn(&Stored<'_>, &Delivery<'_>, &mut BytesMut), one: &Imported) -> Bytes {
        let stored =
            Stored { headers: one.headers.as_ref(), properties: one.properties, body: &one.body };
        let mut out = BytesMut::new();
        write(&stored, &Delivery::default(), &mut out);
        out.freeze()
    }

    #[test]
    fn readers_get_the_bytes_that_were_sent_and_other_protocols_get_the_body() {
        let cases: [(&[&[u8]], &[u8]); 8] = [
            (&[], b""),
            (&[b"plain text"], b"plain text"),
            (&[&DATA[..7]], &DATA[..7]),
            (&[DATA], b"body"),
            (&[b"\0\x53\x75\xb0\0\0\0\x04body"], b"body"),
            (&[HEADER, PROPERTIES, DATA, FOOTER], b"body"),
            (&[PROPERTIES, VALUE], VALUE),
            (&[PROPERTIES], b""),
        ];
        for (parts, body) in cases {
            for filter_value in ["", "red"] {
                let payload = Bytes::from(parts.concat());
                let imported = import(payload.clone(), filter_value);
                assert_eq!(imported.body, body);
                assert_eq!(written(export, &imported), payload);
                let stored = imported.headers.and_then(|it| find_header(&it, FILTER_VALUE_HEADER));
                let is_red = stored == Some(HeaderValue::Text("red".into()));
                assert_eq!(is_red, filter_value == "red", "{payload:?}");
            }
        }
    }

    #[test]
    fn a_timestamp_key_keeps_its_milliseconds_and_older_messages_keep_their_bytes() {
        let keyed: &[u8] = b"\0\x53\x74\xc1\x22\x02\xa1\x16x-deduplication-header\x83";
        let payload = Bytes::from([keyed, &1_050_i64.to_be_bytes(), DATA].concat());
        let imported = import(payload.clone(), "");
        let headers = imported.headers.as_ref().unwrap();
        let basic = export_decoded(Some(headers), imported.properties);
        assert_eq!(basic.headers.unwrap().get("x-deduplication-header"), Some(&Field::I64(1_050)));
        assert_eq!(written(export, &imported), payload);

        let Some(HeaderValue::Binary(original)) = find_header(headers, SECTIONS) else { panic!() };
        let metadata = Sections::split(&payload).unwrap().metadata().unwrap();
        let older = store(to_basic(&metadata, false), Some(original)).unwrap();
        assert_eq!(written(export, &Imported { headers: older.headers, ..imported }), payload);
    }

    #[test]
    fn a_binary_property_of_40_kb_is_a_header_and_in_a_copy_text() {
        const BYTES: u32 = 40_000;
        let value = Bytes::from(vec![b'x'; BYTES as usize]);
        let entry = [b"\xa1\x03big\xb0", &BYTES.to_be_bytes()[..], &value].concat();
        let size = (entry.len() as u32 + 4).to_be_bytes();
        let payload = [b"\0\x53\x74\xd1", &size[..], &2_u32.to_be_bytes(), &entry, DATA].concat();
        let origin = Origin { offset: 7, copy: "5@c0".to_owned() };
        let published = (import(payload.clone().into(), ""), Field::Bytes(value.clone()));
        let copied = (import_copy(payload.into(), "", &origin), Field::LongString(value));
        for (imported, expected) in [published, copied] {
            assert_eq!(imported.body, "body");
            let basic = export_decoded(imported.headers.as_ref(), imported.properties);
            assert!(basic.headers.unwrap().get("big") == Some(&expected));
        }
    }

    #[test]
    fn a_copy_keeps_its_bytes_and_shows_its_origin_instead_of_its_route() {
        let routed: &[u8] = b"\0\x53\x72\xc1\x10\x02\xa3\x0ax-exchange\xa1\x01e";
        let origin = Origin { offset: 7, copy: "5@c0".to_owned() };
        let cases: [&[&[u8]]; 4] =
            [&[DATA], &[b"opaque"], &[FROM_ANN, DATA, b"rest"], &[routed, PROPERTIES, DATA]];
        for parts in cases {
            let payload = Bytes::from(parts.concat());
            let imported = import_copy(payload.clone(), "red", &origin);
            assert_eq!(written(export, &imported), payload);
            let header = |name| find_header(imported.headers.as_ref().unwrap(), name);
            assert_eq!(header("x-source-offset"), Some(HeaderValue::UInt(7)));
            assert_eq!(header("x-source-copy"), Some(HeaderValue::Text("5@c0".into())));
            assert_eq!(header("x-exchange"), None);
        }
    }

    #[test]
    fn a_malformed_message_reports_its_user_id_and_keeps_its_bytes() {
        let longest_filter_value = "x".repeat(32 * 1024);
        let check = |parts: &[&[u8]], user: Option<&[u8]>| {
            for filter_value in ["", longest_filter_value.as_str()] {
                let payload = Bytes::from(parts.concat());
                let imported = import(payload.clone(), filter_value);
                assert_eq!(imported.user_id.as_deref(), user, "{payload:?}");
                assert_eq!(written(export, &imported), payload);
            }
        };
        check(&[FROM_ANN, DATA, b"rest"], Some(b"ann"));
        check(&[PROPERTIES, DATA, FROM_ANN], Some(b"ann"));
        check(&[b"\0\x53\x73\xc0\0\x02\x40\xa1\x03ann", DATA], Some(b"ann"));
        check(&[b"\0\x80\x01\0\0\0\0\0\0", &FROM_ANN[2..]], Some(b"ann"));
        check(&[FROM_ANN, FROM_ANN], Some(AMBIGUOUS));
        check(&[PROPERTIES, DATA, b"rest"], None);
        check(&[b"another format", FROM_ANN], None);
    }

    #[test]
    fn a_forged_header_restores_no_unchecked_user_id() {
        let body = Bytes::from([FROM_ANN, VALUE].concat());
        for model in [b"text".as_slice(), VALUE] {
            let forged = Imported { body: body.clone(), ..import(model.into(), "") };
            let read = Message::decode(&written(export, &forged)).unwrap();
            assert_eq!(read.metadata.properties.user_id, None);
            assert_eq!(read.body, Body::Data(body.clone()));
        }
    }

    #[test]
    fn the_stored_forms_do_not_change() {
        let form = |payload: &[u8]| {
            find_header(&import(payload.to_vec().into(), "").headers?, "x-amqp-sections")
        };
        let binary = |bytes: &'static [u8]| Some(HeaderValue::Binary(bytes.into()));
        assert_eq!(form(DATA), None);
        assert_eq!(form(b"text"), binary(b"\0"));
        let verbatim = b"\x01\0\x53\x71\x40\0\x53\x70\xc0\x02\x01\x41\0\x53\x75\xa0\0";
        assert_eq!(form(&[HEADER, DATA].concat()), binary(verbatim));
    }

    #[test]
    fn an_amqp_receiver_gets_the_sections_and_a_later_edit_wins_over_them() {
        let mut imported = import([HEADER, PROPERTIES, DATA].concat().into(), "");
        let received = Message::decode(&written(crate::message::export, &imported)).unwrap();
        assert!(received.metadata.header.durable);
        assert_eq!(received.metadata.properties.message_id, Some(Value::string("id")));
        assert_eq!(received.body, Body::Data("body".into()));

        let mut headers = Headers::decode(&imported.headers.unwrap()).unwrap();
        headers.0.insert("hop".into(), HeaderValue::Text("one".into()));
        imported.headers = Some(headers.encode().unwrap());
        let read = Message::decode(&written(export, &imported)).unwrap();
        assert_eq!(read.metadata.application_properties.get("hop"), Some(&Value::string("one")));
    }
}
