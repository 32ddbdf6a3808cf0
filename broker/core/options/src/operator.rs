//! What an operator imposes on tenants, in RabbitMQ's JSON: the definition of an operator policy,
//! and the limits of a virtual host or a user.

use bellwether_protocol::client::limit;
use serde_json::{Map, Value};

use super::{Kind, SPECS, Spec, integer};

/// Checks and normalizes the definition of an operator policy.
///
/// # Errors
/// What is wrong with it.
pub fn read_operator_definition(value: &Value) -> Result<Map<String, Value>, String> {
    let caps = SPECS.iter().filter(|spec| spec.is_cap && !matches!(spec.kind, Kind::Ignored(_)));
    let known = Vec::from_iter(caps.map(|spec| spec.key)).join(", ");
    let mut definition = Map::new();
    for (name, value) in entries(value).ok_or("the definition must be an object")? {
        let Some(spec) = Spec::of_key(name).filter(|spec| spec.is_cap) else {
            return Err(format!("an operator policy cannot set '{name:.80}'; use {known}"));
        };
        let value = spec.kind.read(value).map_err(|why| format!("{name} {why}"))?;
        if !is_flat(&value) {
            return Err(format!("{name} must be a number, a string or a list of strings"));
        }
        definition.insert(name.to_owned(), value);
    }
    if definition.is_empty() {
        return Err(format!("the operator policy sets nothing; use {known}"));
    }
    Ok(definition)
}

/// Reads limits whose names are among `known`. A negative value means no limit.
///
/// # Errors
/// What is wrong with them.
pub fn read_limits(value: &Value, known: &[&str]) -> Result<Vec<limit::Change>, String> {
    let mut limits = Vec::new();
    for (name, value) in entries(value).ok_or("the limits must be an object")? {
        if !known.contains(&name) {
            return Err(format!("there is no limit '{name:.80}' here; use {}", known.join(" or ")));
        }
        let Some(max) = integer(value) else {
            return Err(format!("{name} must be an integer, or -1 for no limit"));
        };
        limits.push((name.to_owned(), u64::try_from(max).ok()));
    }
    Ok(limits)
}

/// The entries of an object that are not `null`. Erlang may write an object as a list of pairs.
fn entries(value: &Value) -> Option<Vec<(&str, &Value)>> {
    let mut entries = Vec::new();
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            entries.extend(fields.iter().map(|(name, value)| (name.as_str(), value)));
        }
        Value::Array(pairs) => {
            for pair in pairs {
                let [name, value] = pair.as_array()?.as_slice() else { return None };
                entries.push((name.as_str()?, value));
            }
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => return None,
    }
    entries.retain(|(_, value)| !value.is_null());
    Some(entries)
}

/// A deeply nested value would make the document that stores it unreadable.
fn is_flat(value: &Value) -> bool {
    !value.is_object() && value.as_array().is_none_or(|items| items.iter().all(Value::is_string))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn limits_are_read_from_objects_and_pairs_and_a_negative_one_is_none() {
        let expected =
            vec![(limit::CHANNELS.to_owned(), None), (limit::CONNECTIONS.to_owned(), Some(0))];
        for value in [
            json!({"max-channels": -1, "max-connections": "0"}),
            json!([["max-channels", -7], ["max-connections", 0.0]]),
        ] {
            assert_eq!(read_limits(&value, limit::OF_USER).unwrap(), expected);
        }
        for value in [json!({"max-queues": 1}), json!({"max-channels": 1.5}), json!([1]), json!(1)]
        {
            assert!(read_limits(&value, limit::OF_USER).is_err(), "{value}");
        }
    }

    #[test]
    fn an_operator_policy_takes_only_its_own_keys() {
        let read = read_operator_definition(&json!([["expires", "5"], ["ha-params", ["a"]]]));
        assert_eq!(json!(read.unwrap()), json!({"expires": 5, "ha-params": ["a"]}));
        for (value, part) in [
            (json!({}), "sets nothing"),
            (json!({"dead-letter-exchange": "x"}), "cannot set"),
            (json!({"max-length": -1}), "at least 0"),
            (json!({"ha-params": [[]]}), "list of strings"),
        ] {
            let error = read_operator_definition(&value).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
