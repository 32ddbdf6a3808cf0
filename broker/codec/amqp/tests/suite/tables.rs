//! Field tables: the layout of each type, round trips and malformed input.

use bellwether_amqp::{Exception, Field, ReplyCode, TABLE_DEPTH_MAX, Table};
use bytes::{BufMut, Bytes};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::{code, written};

fn entries(bytes: &[u8]) -> Result<Table, Exception> {
    Table::decode_entries(&Bytes::copy_from_slice(bytes))
}

/// Entries with `levels` containers, each inside the one before. `letter` is `F` or `A`.
fn nested(letter: u8, levels: usize) -> Bytes {
    // Names are empty, so a level takes a letter, a length and, in a table, one more byte.
    let level_size = if letter == b'F' { 6 } else { 5 };
    written(|out| {
        for level in 0..levels {
            if level == 0 || letter == b'F' {
                out.put_u8(0);
            }
            out.put_u8(letter);
            out.put_u32(((levels - level - 1) * level_size) as u32);
        }
    })
}

fn field() -> impl Strategy<Value = Field> {
    let bytes = || vec(any::<u8>(), 0..20).prop_map(Bytes::from);
    let scalar = prop_oneof![
        any::<bool>().prop_map(Field::Bool),
        any::<i8>().prop_map(Field::I8),
        any::<u32>().prop_map(Field::U32),
        any::<i64>().prop_map(Field::I64),
        (-1e9..1e9).prop_map(Field::F64),
        any::<(u8, u32)>().prop_map(|(scale, value)| Field::Decimal { scale, value }),
        bytes().prop_map(Field::LongString),
        bytes().prop_map(Field::Bytes),
        Just(Field::Void),
    ];
    scalar.prop_recursive(5, 40, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Field::Array),
            vec(("[a-cü]{0,3}", inner), 0..4).prop_map(|entries| Field::Table(Table(entries))),
        ]
    })
}

proptest! {
    #[test]
    fn table_round_trips_and_leaves_what_follows(entries in vec(("[a-c]{0,2}", field()), 0..6)) {
        let table = Table(entries);
        let mut input = written(|out| {
            table.encode(out);
            out.put_slice(b"next");
        });
        prop_assert_eq!(Table::decode(&mut input), Ok(table));
        prop_assert_eq!(&input[..], b"next");
    }
}

#[test]
fn every_type_has_rabbitmqs_letter_and_layout() {
    let layouts: [(Field, &[u8]); 17] = [
        (Field::Bool(true), b"t\x01"),
        (Field::I8(-2), b"b\xfe"),
        (Field::U8(254), b"B\xfe"),
        (Field::I16(-2), b"s\xff\xfe"),
        (Field::U16(65_534), b"u\xff\xfe"),
        (Field::I32(-2), b"I\xff\xff\xff\xfe"),
        (Field::U32(u32::MAX - 1), b"i\xff\xff\xff\xfe"),
        (Field::I64(-2), b"l\xff\xff\xff\xff\xff\xff\xff\xfe"),
        (Field::F32(1.5), b"f\x3f\xc0\0\0"),
        (Field::F64(1.5), b"d\x3f\xf8\0\0\0\0\0\0"),
        (Field::Decimal { scale: 2, value: 258 }, b"D\x02\0\0\x01\x02"),
        (Field::text("hi"), b"S\0\0\0\x02hi"),
        (Field::Bytes(Bytes::from_static(b"\xff")), b"x\0\0\0\x01\xff"),
        (Field::Array(vec![Field::Void, Field::U8(1)]), b"A\0\0\0\x03VB\x01"),
        (Field::Timestamp(258), b"T\0\0\0\0\0\0\x01\x02"),
        (Field::Table(Table::from_iter([("n", Field::Void)])), b"F\0\0\0\x03\x01nV"),
        (Field::Void, b"V"),
    ];
    for (field, layout) in layouts {
        assert_eq!(written(|out| field.encode(out)), layout);
        let entry = [b"\x01k", layout].concat();
        assert_eq!(entries(&entry), Ok(Table::from_iter([("k", field)])));
        for length in 1..entry.len() {
            assert_eq!(code(entries(&entry[..length])), ReplyCode::FrameError, "{entry:?}");
        }
    }
}

#[test]
fn letters_of_the_specification_are_treated_as_in_rabbitmq() {
    let long = entries(b"\x01kL\xff\xff\xff\xff\xff\xff\xff\xff");
    assert_eq!(long, Ok(Table::from_iter([("k", Field::I64(-1))])));
    assert_eq!(code(entries(b"\x01kU\x01\x01")), ReplyCode::SyntaxError);
}

#[test]
fn nesting_is_limited_without_using_the_stack() {
    for letter in *b"FA" {
        let deepest = nested(letter, TABLE_DEPTH_MAX - 1);
        let table = entries(&deepest).unwrap();
        assert_eq!(written(|out| table.encode_entries(out)), deepest);
        for levels in [TABLE_DEPTH_MAX, 100_000] {
            assert_eq!(code(entries(&nested(letter, levels))), ReplyCode::SyntaxError);
        }
    }
}

#[test]
fn false_length_is_a_frame_error() {
    for letter in *b"SxAF" {
        assert_eq!(code(entries(&[0, letter, 255, 255, 255, 255, 0])), ReplyCode::FrameError);
    }
    // The string fits the input, but not the array that contains it.
    assert_eq!(code(entries(b"\0A\0\0\0\x05S\0\0\0\x02\0V")), ReplyCode::FrameError);
}

#[test]
fn name_that_is_not_utf8_is_replaced_and_stays_a_short_string() {
    let table = entries(&[&[255; 256][..], b"V"].concat()).unwrap();
    assert_eq!(table, Table::from_iter([("\u{fffd}".repeat(85), Field::Void)]));
}

#[test]
fn first_of_repeated_names_counts_and_remove_takes_all() {
    let entry = |name, value| (name, Field::U8(value));
    let mut table = Table::from_iter([entry("a", 1), entry("b", 2), entry("a", 3)]);
    assert_eq!(table.get("a"), Some(&Field::U8(1)));
    table.set("a", Field::U8(4));
    table.set("c", Field::U8(5));
    assert_eq!(table.remove("a"), Some(Field::U8(4)));
    assert_eq!(table, Table::from_iter([entry("b", 2), entry("c", 5)]));
}
