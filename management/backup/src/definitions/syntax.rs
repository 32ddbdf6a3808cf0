//! Checks of a definitions file that people may have edited. An unknown or repeated key is
//! refused, because the parser would silently drop its value.

use bellwether_definitions::text::{is_comment, parse_json};
use bellwether_management::operations::text::suggestion;
use serde_json::Value;

/// The keys that a part of the document may have.
enum Shape {
    /// A value without keys, or one whose keys the user chooses.
    Any,
    /// An object with these keys. Each group is a list of keys whose values share a shape.
    Fields(&'static [(&'static [&'static str], &'static Shape)]),
    /// A list, or an object with names as keys.
    Each(&'static Shape),
}

use Shape::{Any, Each, Fields};

const DOCUMENT: Shape = Fields(&[
    (&["format", "virtual_host", "paused", "earlier_values", "settings"], &Any),
    (&["virtual_host_options"], &Fields(&[(&["description", "tags", "default_queue_type"], &Any)])),
    (&["exchanges"], &Each(&EXCHANGE)),
    (&["queues"], &Each(&QUEUE)),
    (&["placements"], &Each(&Fields(&[(&["replicas", "pinned"], &Any)]))),
    (&["bindings"], &Each(&BINDING)),
    (&["policies"], &Each(&POLICY)),
    (
        &["parameters"],
        &Each(&Fields(&[
            (
                &["component", "name", "value", "owner", "progress", "confined", "uses_own_host"],
                &Any,
            ),
            (&["stopped"], &Any),
        ])),
    ),
    (&["amqp"], &Fields(&[(&["exchanges", "queues"], &Each(&AMQP_DECLARATION))])),
    (&["users"], &Each(&USER)),
]);
const EXCHANGE: Shape = Fields(&[(&["kind", "internal", "auto_delete", "alternate"], &Any)]);
const QUEUE: Shape = Fields(&[
    (&["replicas", "min_isr", "class", "single_active_consumer", "auto_delete", "further"], &Any),
    (QUEUE_AND_POLICY_KEYS, &Any),
    (&["retries"], &RETRIES),
]);
const POLICY: Shape = Fields(&[
    (&["pattern", "priority", "alternate", "apply_to", "source"], &Any),
    (QUEUE_AND_POLICY_KEYS, &Any),
    (&["retries"], &RETRIES),
]);
const QUEUE_AND_POLICY_KEYS: &[&str] = &[
    "message_ttl_ms",
    "delivery_limit",
    "max_length",
    "max_bytes",
    "overflow",
    "max_priority",
    "dead_letter_exchange",
    "dead_letter_routing_key",
    "expires_ms",
];
const RETRIES: Shape =
    Fields(&[(&["first_ms", "factor_percent", "jitter_percent", "most_ms"], &Any)]);
const BINDING: Shape =
    Fields(&[(&["exchange", "queue", "destination", "routing_key", "arguments"], &Any)]);
const AMQP_DECLARATION: Shape = Fields(&[(&["durable", "arguments"], &Any)]);
const USER: Shape = Fields(&[
    (&["mechanism", "salt", "iterations", "stored_key", "server_key", "tags"], &Any),
    (&["hashing_algorithm", "password_hash", "loopback_only", "limits"], &Any),
    (&["old_password"], &OLD_PASSWORD),
    (&["permissions"], &Each(&GRANT)),
    (&["topics"], &Each(&TOPIC)),
]);
const OLD_PASSWORD: Shape = Fields(&[
    (&["salt", "iterations", "stored_key", "server_key"], &Any),
    (&["hashing_algorithm", "password_hash", "until_ms"], &Any),
]);
const TOPIC: Shape = Fields(&[(&["virtual_host", "exchange", "write", "read", "rabbitmq"], &Any)]);
const GRANT: Shape =
    Fields(&[(PATTERN_KEYS, &Any), (&["rabbitmq"], &Fields(&[(PATTERN_KEYS, &Any)]))]);
const PATTERN_KEYS: &[&str] = &["configure", "write", "read"];

/// Refuses unknown and repeated keys at every level of the document.
pub fn check_keys(text: &str) -> Result<(), String> {
    check_shape(&parse_json(text)?, &DOCUMENT, "")
}

/// `path` locates `value` for the error message. Values of the wrong type are left to the parser.
fn check_shape(value: &Value, shape: &Shape, path: &str) -> Result<(), String> {
    match (shape, value) {
        (Each(shape), Value::Array(items)) => (items.iter().enumerate())
            .try_for_each(|(at, item)| check_shape(item, shape, &format!("{path}[{at}]"))),
        (Each(shape), Value::Object(named)) => (named.iter())
            .try_for_each(|(name, item)| check_shape(item, shape, &format!("{path}[{name:?}]"))),
        (Fields(groups), Value::Object(fields)) => {
            for (key, value) in fields.iter().filter(|(key, _)| !is_comment(key)) {
                let group = groups.iter().find(|(keys, _)| keys.contains(&key.as_str()));
                let Some((_, shape)) = group else {
                    let known = groups.iter().flat_map(|(keys, _)| keys.iter());
                    let known: Vec<String> = known.map(|key| (*key).to_owned()).collect();
                    let place = path.strip_prefix('.').unwrap_or("the document");
                    let advice = suggestion(key, &known);
                    return Err(format!("unknown key {key:?} in {place}{advice}"));
                };
                check_shape(value, shape, &format!("{path}.{key}"))?;
            }
            Ok(())
        }
        (Any | Each(_) | Fields(_), _) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::document::parse;

    const FIXTURE: &str = include_str!("../../fixtures/definitions-format-8.json");

    #[test]
    fn a_file_is_read_in_the_encoding_of_its_byte_order_mark() {
        let plain = FIXTURE.replace("instant", "größe");
        let expected = parse(plain.as_bytes()).unwrap();
        let text = format!("\u{FEFF}{plain}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        for bytes in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(parse(&bytes).as_ref(), Ok(&expected));
        }
        assert!(parse(b"{\"gr\xF6\xDFe\": 1}").unwrap_err().contains("save the file as UTF-8"));
    }

    #[test]
    fn an_unknown_key_is_refused_at_every_level_with_a_suggestion() {
        let mut valid: serde_json::Value = serde_json::from_str(FIXTURE).unwrap();
        let retries =
            json!({"first_ms": 1, "factor_percent": 100, "jitter_percent": 0, "most_ms": 1});
        valid["policies"] = json!({"p": {"pattern": ".*", "retries": retries, "_comment": "x"}});
        valid["users"] = json!({"u": {"permissions": {"v": {}}}});
        parse(valid.to_string().as_bytes()).unwrap();
        for (place, typed, meant) in [
            ("", "polices", "policies"),
            ("/exchanges/events", "auto-delete", "auto_delete"),
            ("/queues/instant", "max-length", "max_length"),
            ("/bindings/0", "routingKey", "routing_key"),
            ("/policies/p", "max-bytes", "max_bytes"),
            ("/policies/p/retries", "first", "first_ms"),
            ("/amqp", "queue", "queues"),
            ("/amqp/queues/instant", "argument", "arguments"),
            ("/users/u", "tag", "tags"),
            ("/users/u/permissions/v", "config", "configure"),
        ] {
            let mut document = valid.clone();
            document.pointer_mut(place).unwrap()[typed] = json!(1);
            let error = parse(document.to_string().as_bytes()).unwrap_err();
            assert!(error.contains(&format!("unknown key {typed:?}")), "{error}");
            assert!(error.contains(&format!("did you mean {meant:?}")), "{error}");
        }
    }

    #[test]
    fn a_name_that_appears_twice_is_refused() {
        let error = parse(FIXTURE.replace("\"loop\": {", "\"events\": {").as_bytes()).unwrap_err();
        assert!(error.contains("\"events\" appears twice at line"), "{error}");
    }
}
