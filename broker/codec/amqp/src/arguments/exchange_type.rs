//! The arguments of the special exchanges, and the type that is stored among them.

use bellwether_protocol::client::ExchangeKind;
use bellwether_protocol::deduplication::DEDUPLICATING_TYPE;
use bellwether_protocol::delayed_exchange::{DELAYED_TYPE, DELAYED_TYPE_ARGUMENT};
use bellwether_protocol::federation::UPSTREAM_TYPE;
use bellwether_protocol::hash_exchange::{HashExchange, HashInput, TYPE_ARGUMENT};
use serde_json::{Map, Value};

use super::{arguments_json, precondition_failed};
use crate::{Exception, Field, Table};
use bellwether_options::{Settings, deduplication_arguments, key};

const HASH_HEADER: &str = "hash-header";
const HASH_PROPERTY: &str = "hash-property";

/// The arguments to store for an `exchange.declare` of type `kind`. Those of a special
/// exchange include its type.
pub fn exchange_arguments(kind: &str, arguments: &Table) -> Result<Map<String, Value>, Exception> {
    if arguments.0.iter().any(|(name, _)| name == TYPE_ARGUMENT) {
        return Err(precondition_failed(format!(
            "argument '{TYPE_ARGUMENT}' is reserved; give the type as the exchange's type"
        )));
    }
    if HashExchange::named(kind).is_none()
        && ![DELAYED_TYPE, UPSTREAM_TYPE, DEDUPLICATING_TYPE].contains(&kind)
    {
        return arguments_json(arguments);
    }
    let mut typed = arguments.clone();
    typed.0.push((TYPE_ARGUMENT.to_owned(), Field::LongString(kind.to_owned().into())));
    let stored = arguments_json(&typed)?;
    hash_exchange(super::exchange_options(kind, false, false, arguments)?.kind, &stored)?;
    exchange_cache(&stored)?;
    Ok(stored)
}

/// Whether stored arguments are those of a delayed exchange.
#[must_use]
pub fn is_delayed(stored: &Map<String, Value>) -> bool {
    stored.get(TYPE_ARGUMENT).is_some_and(|name| name == DELAYED_TYPE)
}

/// Whether stored arguments are those of a deduplicating exchange.
#[must_use]
pub fn is_deduplicating(stored: &Map<String, Value>) -> bool {
    stored.get(TYPE_ARGUMENT).is_some_and(|name| name == DEDUPLICATING_TYPE)
}

/// The options of the queue that holds a deduplicating exchange's keys. `None` for another exchange.
pub fn exchange_cache(stored: &Map<String, Value>) -> Result<Option<Settings>, Exception> {
    if !is_deduplicating(stored) {
        return Ok(None);
    }
    let mut settings = deduplication_arguments(stored).map_err(precondition_failed)?;
    let problem = if settings.has(key::DEDUPLICATE_BY) {
        "takes its keys from a header; set x-deduplicate-by on the queues"
    } else if !settings.has(key::CACHE_SIZE) && !settings.has(key::CACHE_TTL) {
        "needs x-cache-size, x-cache-ttl or both"
    } else {
        settings.set(key::DEDUPLICATION, true);
        // A confirmed message whose bindings are removed on its way waits for the next binding.
        settings.set(key::DEAD_LETTER_STRATEGY, "at-least-once");
        return Ok(Some(settings));
    };
    Err(precondition_failed(format!("an {DEDUPLICATING_TYPE} exchange {problem}")))
}

/// The hash exchange that a stored kind and arguments route by, or `None` for another exchange.
pub fn hash_exchange(
    kind: ExchangeKind,
    stored: &Map<String, Value>,
) -> Result<Option<HashExchange>, Exception> {
    let Some(mut name) = stored.get(TYPE_ARGUMENT) else { return Ok(None) };
    if (name == UPSTREAM_TYPE || name == DEDUPLICATING_TYPE) && kind == ExchangeKind::Fanout {
        return Ok(None);
    }
    if is_delayed(stored) {
        name = stored.get(DELAYED_TYPE_ARGUMENT).unwrap_or(&Value::Null);
        if name == kind.name() {
            return Ok(None);
        }
    }
    match name.as_str().and_then(HashExchange::named).filter(|_| kind == ExchangeKind::Fanout) {
        Some(HashExchange::Consistent(_)) => Ok(Some(HashExchange::Consistent(input(stored)?))),
        Some(other) => Ok(Some(other)),
        None => Err(precondition_failed(format!(
            "the arguments give a {kind} exchange the type {name}; only a fanout exchange can have \
             another type, which must be a hash exchange type"
        ))),
    }
}

fn input(stored: &Map<String, Value>) -> Result<HashInput, Exception> {
    let problem = match (stored.get(HASH_HEADER), stored.get(HASH_PROPERTY)) {
        (None, None) => return Ok(HashInput::RoutingKey),
        (Some(Value::String(header)), None) => return Ok(HashInput::Header(header.clone())),
        (None, Some(property)) => match property.as_str() {
            Some("message_id") => return Ok(HashInput::MessageId),
            Some("correlation_id") => return Ok(HashInput::CorrelationId),
            Some("timestamp") => return Ok(HashInput::Timestamp),
            _ => format!(
                "{HASH_PROPERTY} is {property}; use message_id, correlation_id or timestamp"
            ),
        },
        (Some(header), None) => format!("{HASH_HEADER} is {header}; use the name of a header"),
        (Some(_), Some(_)) => format!("{HASH_HEADER} and {HASH_PROPERTY} are both set; use one"),
    };
    Err(precondition_failed(problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(kind: &str, arguments: &[(&str, &str)]) -> Result<Option<HashExchange>, String> {
        let text = |value: &str| Field::LongString(value.to_owned().into());
        let table = arguments.iter().map(|(name, value)| ((*name).to_owned(), text(value)));
        let stored = exchange_arguments(kind, &Table(table.collect()));
        let read = stored.and_then(|stored| hash_exchange(ExchangeKind::Fanout, &stored));
        read.map_err(|error| error.to_string())
    }

    #[test]
    fn stored_arguments_give_the_declared_type() {
        let consistent = |input| Ok(Some(HashExchange::Consistent(input)));
        assert_eq!(declared("fanout", &[(HASH_HEADER, "tenant")]), Ok(None));
        assert_eq!(declared(DEDUPLICATING_TYPE, &[("x-cache-size", "10")]), Ok(None));
        assert_eq!(declared("x-random", &[]), Ok(Some(HashExchange::Random)));
        assert_eq!(declared("x-consistent-hash", &[]), consistent(HashInput::RoutingKey));
        assert_eq!(
            declared("x-consistent-hash", &[(HASH_HEADER, "tenant")]),
            consistent(HashInput::Header("tenant".to_owned()))
        );
        assert_eq!(
            declared("x-consistent-hash", &[(HASH_PROPERTY, "timestamp")]),
            consistent(HashInput::Timestamp)
        );
    }

    #[test]
    fn invalid_arguments_are_refused_with_the_alternatives() {
        let refusal = |kind, arguments| declared(kind, arguments).unwrap_err();
        let both = [(HASH_HEADER, "tenant"), (HASH_PROPERTY, "timestamp")];
        assert!(refusal("x-consistent-hash", &both).contains("use one"));
        assert!(refusal("x-consistent-hash", &[(HASH_PROPERTY, "app_id")]).contains("message_id"));
        assert!(refusal(DEDUPLICATING_TYPE, &[]).contains("x-cache-size"));
        assert!(refusal(DEDUPLICATING_TYPE, &[("x-cache-ttl", "soon")]).contains("integer"));
        assert!(refusal("fanout", &[(TYPE_ARGUMENT, "x-random")]).contains("reserved"));
    }
}
