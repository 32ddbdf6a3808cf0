//! docs/reference/protocol.md matches the code: its examples are golden frames, its numbers are
//! those on the wire, and the table of errors is complete.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::error::ErrorCode;

const DOCUMENT: &str = concat!(
    include_str!("../../../docs/reference/protocol.md"),
    include_str!("../../../docs/reference/protocol-extensions.md"),
    include_str!("../../../docs/internals/peer-protocol.md"),
);
const GOLDEN: &str = include_str!("../golden.txt");

fn vectors(text: &str) -> BTreeMap<&str, &str> {
    text.lines()
        .filter_map(|line| line.split_once(": "))
        .filter(|(name, _)| {
            let direction = name.split(' ').next();
            matches!(direction, Some("client" | "broker" | "peer")) && name.split(' ').count() == 2
        })
        .collect()
}

#[test]
fn every_example_frame_has_its_golden_bytes() {
    let (examples, golden) = (vectors(DOCUMENT), vectors(GOLDEN));
    assert!(!examples.is_empty(), "no example frames found; has their format changed?");
    for (name, bytes) in examples {
        assert_eq!(Some(&bytes), golden.get(name), "{name}");
    }
}

#[test]
fn every_error_code_is_in_the_table_and_nothing_else_is() {
    let rows: Vec<String> = DOCUMENT
        .lines()
        .skip_while(|line| !line.starts_with("| code | name | retry"))
        .skip(2)
        .take_while(|line| line.starts_with('|'))
        .map(|row| row.split('|').skip(1).take(3).map(str::trim).collect::<Vec<_>>().join(" "))
        .collect();
    let codes: Vec<String> = ErrorCode::ALL
        .iter()
        .map(|code| {
            let retry = if code.is_worth_retrying() { "yes" } else { "no" };
            format!("{} {code:?} {retry}", code.number())
        })
        .collect();
    assert_eq!(rows, codes);
}

/// Splits a hex-encoded array into its first element and the rest. That element is a tag, which
/// takes one byte, after the marker `cc` if it is above 127.
fn first(array: &str) -> (u8, &str) {
    let head = if array.starts_with("dc") { 6 } else { 2 };
    let items = &array[head..];
    let (number, rest) = items.strip_prefix("cc").unwrap_or(items).split_at(2);
    (u8::from_str_radix(number, 16).unwrap(), rest)
}

/// The kind and name of each golden frame of `direction`. With `within`, only the frames of that
/// kind, each with the number of the request or response that it carries.
fn golden(direction: &str, within: Option<u8>) -> Vec<(u8, &'static str)> {
    let frames = vectors(GOLDEN).into_iter().filter_map(|(name, hex)| {
        let name = name.strip_prefix(direction)?.trim_start();
        // Skip the four-byte length prefix.
        let (kind, rest) = first(&hex[8..]);
        match within {
            None => Some((kind, name)),
            // The request id takes one byte in the golden frames.
            Some(carrier) => (kind == carrier).then(|| (first(&rest[2..]).0, name)),
        }
    });
    frames.collect()
}

/// The numbers and names in list items such as `- **Request 9, Bind**`, where `label` is `Request`.
fn entries(label: &str) -> Vec<(u8, &'static str)> {
    let entry = |line: &'static str| {
        let (title, _) = line.strip_prefix("- **")?.strip_prefix(label)?.split_once("**")?;
        let (number, name) = title.trim_start().split_once(", ")?;
        Some((number.parse().unwrap(), name))
    };
    DOCUMENT.lines().filter_map(entry).collect()
}

/// The kinds and names in headings such as `### Hello — kind 1, client`.
fn headings(direction: &str) -> Vec<(u8, &'static str)> {
    let heading = |line: &'static str| {
        let (name, kind) = line.strip_prefix("### ")?.split_once(" — kind ")?;
        let (kind, from) = kind.split_once(", ")?;
        (from == direction).then(|| (kind.parse().unwrap(), name))
    };
    DOCUMENT.lines().filter_map(heading).collect()
}

#[test]
fn every_documented_number_matches_the_wire() {
    for (shown, golden) in [
        (headings("client"), golden("client", None)),
        (headings("broker"), golden("broker", None)),
        (entries("Peer frame"), golden("peer", None)),
        (entries("Request"), golden("client", Some(2))),
        (entries("Response"), golden("broker", Some(33))),
    ] {
        let numbers =
            |of: &[(u8, &str)]| of.iter().map(|(number, _)| *number).collect::<BTreeSet<_>>();
        assert_eq!(numbers(&shown), numbers(&golden));
        for (number, name) in &shown {
            // Some golden frames have other names, such as that of the thing they declare.
            let on_wire = golden.iter().find(|(_, golden)| golden == name);
            assert_eq!(on_wire.map_or(*number, |(number, _)| *number), *number, "{name}");
        }
    }
}
