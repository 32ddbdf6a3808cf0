//! AMQP 0-9-1 input: frames, methods, tables, arguments and message properties.
//!
//! Splitting a stream into reads changes nothing. What decodes also round-trips. Memory depends on
//! the bytes received, not on announced lengths. An accepted message is delivered as it was sent.

use bellwether_amqp::message::{export, import};
use bellwether_amqp::{
    BasicProperties, ContentHeader, Exception, Frame, Method, ReplyCode, Table, arguments_json,
    binding_arguments, consumer_priority, decode_frame, exchange_options, queue_options,
};
use bellwether_protocol::amqp_properties::Envelope;
use bellwether_protocol::client::ExchangeKind;
use bellwether_protocol::headers::Headers;
use bellwether_protocol::message::{HEADERS_BYTES_MAX, Properties};
use bellwether_protocol::names::VirtualHost;
use bytes::{Bytes, BytesMut};

use crate::choices::Choices;

const FRAME_MAX: usize = 4096;

/// Bytes that decoding may allocate per byte of input. A void field takes one byte on the wire and
/// 40 in a vector, which holds its old and its doubled allocation while it grows.
const BYTES_PER_BYTE: u64 = 128;

/// Bytes that decoding may allocate beyond that, for the stack of open tables and an error text.
const BYTES_BEYOND: u64 = 16 * 1024;

/// The first byte selects what the rest is, so that most inputs need no consistent frame lengths.
pub fn amqp(data: &[u8]) {
    let mut choices = Choices::of(data);
    let kind = choices.below(4);
    let input = Bytes::copy_from_slice(choices.rest());
    match kind {
        0 => stream(&input),
        1 => method(&input),
        2 => properties(&input),
        _ => table(&input),
    }
}

fn stream(input: &[u8]) {
    let whole = frames(input, input.len().max(1));
    for read_size in [1, 13] {
        assert_eq!(frames(input, read_size), whole, "in reads of {read_size} bytes");
    }
    for frame in whole.0 {
        match frame {
            Frame::Method { payload, .. } => method(&payload),
            Frame::Header { payload, .. } => {
                if let Ok(header) = ContentHeader::decode(payload) {
                    properties(&header.properties);
                }
            }
            Frame::Body { payload, .. } => assert!(payload.len() <= FRAME_MAX),
            Frame::Heartbeat => {}
        }
    }
}

/// The frames of a stream, and the error that ends it.
fn frames(input: &[u8], read_size: usize) -> (Vec<Frame>, Option<Exception>) {
    let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
    for read in input.chunks(read_size) {
        buffer.extend_from_slice(read);
        loop {
            match in_bounded_memory(0, || decode_frame(&mut buffer, FRAME_MAX)) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}

fn method(payload: &Bytes) {
    let Ok(method) = in_bounded_memory(payload.len(), || Method::decode(payload.clone())) else {
        return;
    };
    let frame = written(|out| method.encode(1, out));
    let again = Method::decode(frame.slice(7..frame.len() - 1)).expect("an encoded method decodes");
    assert_same(&again, &method);
}

fn table(entries: &Bytes) {
    let Ok(table) = in_bounded_memory(entries.len(), || Table::decode_entries(entries)) else {
        return;
    };
    let again = Table::decode(&mut written(|out| table.encode(out)));
    assert_same(&again.expect("an encoded table decodes"), &table);
    let errors = [
        queue_options("jobs", &VirtualHost::default(), false, &table).err(),
        exchange_options("topic", false, false, &table).err(),
        binding_arguments(ExchangeKind::Headers, &table).err(),
        consumer_priority(&table).err(),
        arguments_json(&table).err(),
    ];
    for error in errors.into_iter().flatten() {
        assert_eq!(error.code, ReplyCode::PreconditionFailed, "{error}");
        assert!(error.reply_text().len() <= 255, "{error}");
    }
}

fn properties(encoded: &Bytes) {
    let decoded = in_bounded_memory(encoded.len(), || BasicProperties::decode(encoded));
    let imported = import(encoded, None);
    forged_envelope(encoded);
    let Ok(mut sent) = decoded else {
        assert!(imported.is_err(), "malformed properties would reach a consumer");
        return;
    };
    let again = BasicProperties::decode(&written(|out| sent.encode(out)));
    assert_same(&again.expect("encoded properties decode"), &sent);

    let Ok(imported) = imported else { return };
    if let Some(headers) = &imported.headers {
        Headers::decode(headers).expect("native consumers can read the headers");
    }
    let delivered = |delivery_count| {
        let headers = imported.headers.as_ref();
        let encoded = written(|out| export(headers, imported.properties, delivery_count, out));
        BasicProperties::decode(&encoded).expect("exported properties decode")
    };
    if let Some(headers) = &mut sent.headers {
        headers.remove("BCC");
        headers.remove(bellwether_protocol::amqp_properties::BLIND_KEYS);
    }
    assert_same(&delivered(0), &sent);
    let headers = delivered(3).headers.expect("a redelivery has headers");
    assert_eq!(headers.get("x-delivery-count").and_then(|count| count.as_integer()), Some(3));
}

/// A native client can put any bytes in an envelope with a valid checksum. AMQP consumers must
/// still receive well-formed properties.
fn forged_envelope(properties: &[u8]) {
    if properties.len() > HEADERS_BYTES_MAX / 2 {
        return;
    }
    let persistent = BasicProperties { delivery_mode: Some(2), ..BasicProperties::default() };
    let genuine = import(&written(|out| persistent.encode(out)), None).ok();
    let genuine =
        genuine.and_then(|imported| imported.headers).expect("the import has an envelope");
    let (envelope, _) = Envelope::split(&genuine).expect("import wrote an envelope");
    let headers = Envelope { properties, ..envelope }.prepend(0, &[]);
    for delivery_count in [0, 1] {
        let plain = Properties::default();
        let exported = written(|out| export(Some(&headers), plain, delivery_count, out));
        BasicProperties::decode(&exported).expect("exported properties decode");
    }
}

fn in_bounded_memory<T>(input_size: usize, decode: impl FnOnce() -> T) -> T {
    let mut result = None;
    let allocated = allocation_counter::measure(|| result = Some(decode())).bytes_max;
    let limit = BYTES_PER_BYTE * input_size as u64 + BYTES_BEYOND;
    assert!(allocated <= limit, "{allocated} bytes allocated for {input_size} bytes of input");
    result.expect("the closure ran")
}

/// Compares the `Debug` forms, because a NaN is not equal to itself.
#[track_caller]
fn assert_same<T: std::fmt::Debug>(actual: &T, expected: &T) {
    assert_eq!(format!("{actual:?}"), format!("{expected:?}"));
}

fn written(write: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    write(&mut out);
    out.freeze()
}
