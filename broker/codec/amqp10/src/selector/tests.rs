//! Tests of property and SQL filters.

use super::expression::MESSAGE_WORK_MAX;
use super::lexer::TOKENS_MAX;
use super::*;
use crate::value::Map;

const NOW_MS: u64 = 5_000;

fn order() -> Metadata {
    let application_properties = Map::of_strings([
        ("city", Value::string("Zürich")),
        ("note", Value::string("it's 5% off")),
        ("sign", Value::string("&p:")),
        ("sum", Value::Int(7)),
        ("unit price", Value::Double(2.5)),
        ("paid", Value::Bool(true)),
        ("long", Value::string("a".repeat(50_000))),
    ]);
    let mut message = Metadata { application_properties, ..Metadata::default() };
    message.properties.subject = Some("order.new".to_owned());
    message.properties.user_id = Some(Bytes::from_static(b"ann"));
    message.properties.creation_time = Some(4_000);
    message
}

/// The selector as a replica gets it.
fn compile(descriptor: &str, value: &Value) -> Result<Selector, InvalidSelector> {
    let mut selector = Selector::default();
    assert!(selector.add(&Value::symbol(descriptor), value)?);
    Selector::decode(&selector.encode().unwrap_or_default())
}

fn sql(text: &str) -> Result<Selector, InvalidSelector> {
    compile("amqp:sql-filter", &Value::string(text))
}

/// `None` if neither the condition nor its negation selects the message.
fn truth(text: &str) -> Option<bool> {
    let selects = |text: &str| sql(text).unwrap().selects(&order(), NOW_MS, &mut 0);
    let is_true = selects(text);
    (is_true != selects(&format!("NOT ({text})"))).then_some(is_true)
}

#[test]
fn operators_have_the_precedence_and_meaning_of_sql() {
    for text in [
        "1 + sum * 2 = 15 AND sum - 2 - 1 = 4 AND -sum + 8 = +1",
        "sum / 2 = 3.5 AND sum % 4 = 3 AND a.[unit price] = 25E-1",
        "city <> 1 AND NOT city > 1 AND NOT city <= 1",
        "paid OR FALSE AND FALSE",
        "NOT sum = 8 and paid = true",
        "sum + 1 IN ('x', 8) AND city NOT IN (\"Bern\") AND city > 'Bern'",
        "p.user_id = 0x616E6E AND properties.user_id = 'ann' AND h.priority = 4",
        "p.creation_time >= UTC() - 1000 AND p.to IS NULL AND sum IS NOT NULL",
        "18446744073709551615 <> 18446744073709551614",
    ] {
        assert_eq!(truth(text), Some(true), "{text}");
    }
    assert_eq!(truth("NOT paid AND FALSE"), Some(false));
}

#[test]
fn missing_fields_and_impossible_operations_are_unknown() {
    for text in [
        "none = 1",
        "none IN (1)",
        "city + 1 = 1",
        "sum / 0 = 1",
        "sum % 0 = 1",
        "sum LIKE '7'",
        "none AND paid",
    ] {
        assert_eq!(truth(text), None, "{text}");
    }
    assert_eq!(truth("none OR paid"), Some(true));
    assert_eq!(truth("none AND NOT paid"), Some(false));
}

#[test]
fn like_matches_whole_values_by_character() {
    for pattern in ["Z_rich", "%", "%%ch", "Z%i%h%", "%_____h"] {
        assert_eq!(truth(&format!("city LIKE '{pattern}'")), Some(true), "{pattern}");
    }
    for pattern in ["", "Z__rich", "Zür", "z%", "%ric", "%______h"] {
        assert_eq!(truth(&format!("city LIKE '{pattern}'")), Some(false), "{pattern}");
    }
    assert_eq!(truth("note LIKE 'it''s _!%%' ESCAPE '!'"), Some(true));
    assert_eq!(truth("city LIKE 'Z!%' ESCAPE '!'"), Some(false));
}

#[test]
fn property_filters_match_values_prefixes_and_suffixes() {
    let selects = |descriptor, name, value| {
        let filter = Value::Map(Map::of_symbols([(name, value)]));
        compile(descriptor, &filter).unwrap().selects(&order(), NOW_MS, &mut 0)
    };
    let subject = |text| selects("amqp:properties-filter", "subject", Value::string(text));
    assert_eq!(["order.new", "&p:order", "&s:.new"].map(subject), [true; 3]);
    assert_eq!(["order", "&p:new", "&s:%"].map(subject), [false; 3]);
    let application = |name, value| selects("amqp:application-properties-filter", name, value);
    assert!(application("sum", Value::ULong(7)));
    assert!(application("sign", Value::string("&&p:")));
    assert!(application("none", Value::Null));
    assert!(!application("sum", Value::string("7")));
}

#[test]
fn malformed_filters_are_refused_with_the_reason() {
    for (text, reason) in [
        ("", "expected a value"),
        ("sum 7", "expected an operator"),
        ("(sum = 7", "expected )"),
        ("city = 'Bern", "malformed at: 'Bern"),
        ("sum = 0xé1", "malformed at"),
        ("p.colour = 1", "no field"),
        ("m.x = 1", "cannot filter by m.x"),
        ("LOWER(city) = 'a'", "unknown function"),
        ("city LIKE 'a!' ESCAPE '!'", "escape character"),
        (&"(".repeat(TOKENS_MAX), "expected a value"),
        (&"(".repeat(TOKENS_MAX + 1), "tokens"),
        (&"a".repeat(SELECTOR_BYTES_MAX), "bytes"),
    ] {
        let error = sql(text).unwrap_err().to_string();
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn a_backtracking_pattern_stops_at_the_work_limit_and_skips_nothing() {
    let selector = sql(&format!("long NOT LIKE '%{}b'", "a".repeat(4_000))).unwrap();
    let mut work = 0;
    assert!(selector.selects(&order(), NOW_MS, &mut work));
    assert_eq!(work, MESSAGE_WORK_MAX);
}
