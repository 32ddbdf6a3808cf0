//! Routing arguments: the options of an exchange and the arguments of a binding.

use bellwether_protocol::arguments::{Arguments, InvalidArguments, X_MATCH};
use bellwether_protocol::client::{ExchangeKind, ExchangeOptions};
use bellwether_protocol::deduplication::DEDUPLICATING_TYPE;
use bellwether_protocol::delayed_exchange::{DELAYED_TYPE, DELAYED_TYPE_ARGUMENT};
use bellwether_protocol::federation::{BOUND_FROM, UPSTREAM_TYPE};
use bellwether_protocol::hash_exchange::HashExchange;
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::names::ExchangeName;

use super::federation::stored_path;
use super::{Lookup, decimal, field_json, precondition_failed};
use crate::{Exception, Field, Table};

/// The exchanges that every virtual host has: name, kind and whether it is internal. Each is
/// created when it is first used.
pub const STANDARD_EXCHANGES: [(&str, ExchangeKind, bool); 6] = [
    ("amq.direct", ExchangeKind::Direct, false),
    ("amq.fanout", ExchangeKind::Fanout, false),
    ("amq.topic", ExchangeKind::Topic, false),
    ("amq.headers", ExchangeKind::Headers, false),
    ("amq.match", ExchangeKind::Headers, false),
    ("amq.rabbitmq.trace", ExchangeKind::Topic, true),
];

/// Only the default virtual host has it, and lists it from its first use.
pub const EVENT_EXCHANGE: (&str, ExchangeKind, bool) =
    (bellwether_protocol::names::EVENT_EXCHANGE, ExchangeKind::Topic, true);

/// The options of a standard exchange or of the event exchange.
#[must_use]
pub fn built_in_exchange(name: &str) -> Option<ExchangeOptions> {
    let mut all = STANDARD_EXCHANGES.into_iter().chain([EVENT_EXCHANGE]);
    let (_, kind, internal) = all.find(|(known, ..)| *known == name)?;
    Some(ExchangeOptions { internal, ..kind.into() })
}

/// The argument that stands for those that a binding cannot hold, such as tables. It is their
/// checksum, so they still tell bindings apart.
const CHECKSUM: &str = "x-bellwether-checksum";

/// The options of an `exchange.declare`. A hash exchange has those of a fanout exchange, and a
/// delayed exchange those of the type that it routes by; see
/// [`exchange_arguments`](crate::exchange_arguments).
pub fn exchange_options(
    kind: &str,
    internal: bool,
    auto_delete: bool,
    arguments: &Table,
) -> Result<ExchangeOptions, Exception> {
    let arguments = Lookup { table: arguments, subject: &"exchange" };
    let kind = match kind {
        DELAYED_TYPE => arguments
            .text(DELAYED_TYPE_ARGUMENT)?
            .filter(|kind| *kind != DELAYED_TYPE)
            .ok_or_else(|| {
                let reason = "it must name the exchange type to route by, such as direct";
                arguments.invalid(DELAYED_TYPE_ARGUMENT, reason)
            })?,
        UPSTREAM_TYPE | DEDUPLICATING_TYPE => ExchangeKind::Fanout.name(),
        other => other,
    };
    let as_fanout = HashExchange::named(kind).map(|_| ExchangeKind::Fanout);
    let Some(kind) = ExchangeKind::named(kind).or(as_fanout) else {
        let problem = if kind.starts_with("x-") { "unsupported plug-in" } else { "unknown" };
        return Err(precondition_failed(format!(
            "{problem} exchange type '{kind}'; use direct, fanout, topic, headers, \
             x-consistent-hash, x-modulus-hash, x-random, x-delayed-message or \
             x-message-deduplication"
        )));
    };
    // The default exchange has no bindings, so as an alternate it routes nothing.
    let alternate = arguments.parsed::<ExchangeName>("alternate-exchange")?;
    let alternate = alternate.filter(|name| !name.is_default());
    Ok(ExchangeOptions { kind, internal, auto_delete, alternate })
}

/// The arguments of a binding to an exchange of `kind`. Only headers exchanges route by them.
/// The others accept any arguments, which only tell bindings apart.
///
/// Returns `None` for a legal binding that can match no message: `x-match` is `any`, and there is
/// no header to match.
pub fn binding_arguments(
    kind: ExchangeKind,
    arguments: &Table,
) -> Result<Option<Arguments>, Exception> {
    match kind {
        ExchangeKind::Headers => headers_binding(arguments),
        ExchangeKind::Direct | ExchangeKind::Fanout | ExchangeKind::Topic => identifying(arguments),
    }
}

/// The part of a binding's arguments that routing and federation use.
#[must_use]
pub fn routing_arguments(kind: ExchangeKind, arguments: &Arguments) -> Arguments {
    if kind == ExchangeKind::Headers {
        return arguments.clone();
    }
    let mut headers = arguments.to_headers();
    headers.0.retain(|name, _| name == BOUND_FROM);
    Arguments::try_from(headers).expect("one of valid arguments is valid, unless it is x-match")
}

fn identifying(table: &Table) -> Result<Option<Arguments>, Exception> {
    let path = Headers(stored_path(table).into_iter().collect());
    let own = || table.0.iter().filter(|(name, _)| name != BOUND_FROM);
    let mut headers = path.clone();
    for (name, field) in own() {
        if let Some(value) = comparable(field) {
            headers.0.entry(name.clone()).or_insert(value);
        }
    }
    headers.0.extend(checksum(own().filter(|(_, field)| comparable(field).is_none())));
    if let Ok(arguments) = Arguments::try_from(headers) {
        return Ok(Some(arguments));
    }
    // They exceed a limit, or have an `x-match` that a headers exchange would refuse.
    checked(Headers(path.0.into_iter().chain(checksum(own())).collect()))
}

/// The [`CHECKSUM`] argument, if there are `entries`. It is stored, so it must never change. It
/// depends neither on their order nor on the widths of integers.
fn checksum<'a>(
    entries: impl Iterator<Item = &'a (String, Field)>,
) -> Option<(String, HeaderValue)> {
    let table = Table(entries.cloned().collect());
    if table.0.is_empty() {
        return None;
    }
    let mut json = field_json(&Field::Table(table));
    json.sort_all_objects();
    let sum = crc32c::crc32c(json.to_string().as_bytes());
    Some((CHECKSUM.to_owned(), HeaderValue::Text(format!("{sum:08x}"))))
}

fn headers_binding(table: &Table) -> Result<Option<Arguments>, Exception> {
    let arguments = Lookup { table, subject: &"binding" };
    let mode = arguments.choice(X_MATCH, &["all", "any", "all-with-x", "any-with-x"])?;
    let matches_x_headers = mode.is_some_and(|mode| mode.ends_with("-with-x"));
    let mut headers = Headers::default();
    headers.0.extend(stored_path(table).filter(|_| !matches_x_headers));
    for (name, field) in &table.0 {
        let is_ignored = name.starts_with("x-") && !matches_x_headers;
        match comparable(field).or_else(|| spelled(field).filter(|_| !is_ignored)) {
            Some(value) => {
                headers.0.entry(name.clone()).or_insert(value);
            }
            None if name == BOUND_FROM || is_ignored => {}
            None => {
                let kind = field.type_name();
                let reason = format!(
                    "cannot match this {kind}; use UTF-8 text, a number, a boolean or void"
                );
                return Err(arguments.invalid(name, reason));
            }
        }
    }
    checked(headers)
}

fn checked(headers: Headers) -> Result<Option<Arguments>, Exception> {
    match Arguments::try_from(headers) {
        Ok(arguments) => Ok(Some(arguments)),
        Err(InvalidArguments::Nothing { .. }) => Ok(None),
        Err(error) => Err(precondition_failed(format!("invalid binding arguments: {error}"))),
    }
}

/// The text that a byte array spells. On other exchanges, such a field goes into the [`CHECKSUM`].
fn spelled(field: &Field) -> Option<HeaderValue> {
    let Field::Bytes(bytes) = field else { return None };
    Some(HeaderValue::Text(std::str::from_utf8(bytes).ok()?.to_owned()))
}

/// The native header that a message with this field has, if a binding can match it.
fn comparable(field: &Field) -> Option<HeaderValue> {
    match field {
        Field::Void => Some(HeaderValue::Nil),
        Field::Bool(value) => Some(HeaderValue::Bool(*value)),
        Field::F32(value) => Some(HeaderValue::Float((*value).into())),
        Field::F64(value) => Some(HeaderValue::Float(*value)),
        Field::LongString(_) => field.as_str().map(|text| HeaderValue::Text(text.to_owned())),
        Field::Decimal { scale, value } => Some(HeaderValue::Float(decimal(*scale, *value))),
        Field::Timestamp(seconds) => Some(HeaderValue::UInt(*seconds)),
        _ => field.as_integer().map(HeaderValue::Int),
    }
}
