//! `/bindings`: creating, finding and removing a binding.
//!
//! A binding's location is `/bindings/src=EXCHANGE;dstq=QUEUE;key=KEY;args=`, with `dste` for an
//! exchange. Clients build that themselves, unless the binding has arguments. They then look the
//! location up, and `args` holds the encoded arguments.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bellwether_amqp::{Field, Method, ReplyCode, Table};
use bellwether_amqp10::message::value_of;
use bellwether_amqp10::{Map, Value, path};
use bellwether_protocol::arguments::Argument;
use bellwether_protocol::client::{Binding, Destination};
use bytes::BytesMut;

use super::request::{Fields, name};
use super::response::{Answer, Response};
use bellwether_frontends_common::errors::{exchange_name, queue_name};
use bellwether_frontends_common::topology::Client;

/// A binding without its arguments.
struct Ends {
    source: String,
    destination: Destination,
    routing_key: String,
}

pub(super) async fn bind(client: &Client, fields: Fields<'_>) -> Answer {
    let names = ["source", "destination_queue", "destination_exchange", "binding_key"];
    let Ends { source, destination, routing_key } = Ends::read(names, |name| fields.text(name))?;
    let arguments = fields.arguments()?;
    let name = destination.name().to_owned();
    let method = match destination {
        Destination::Queue(_) => Method::QueueBind {
            queue: name,
            exchange: source,
            routing_key,
            nowait: false,
            arguments,
        },
        Destination::Exchange(_) => Method::ExchangeBind {
            destination: name,
            source,
            routing_key,
            nowait: false,
            arguments,
        },
    };
    match client.execute(method).await {
        Ok(_) => Ok(Response::NO_CONTENT),
        // The missing end is not the resource that the path names.
        Err(error) if error.code == ReplyCode::NotFound => Err(Response::bad_request(error.text)),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn unbind(client: &Client, location: &str) -> Answer {
    let Ends { source, destination, routing_key } = Ends::parse(location, ';')?;
    let encoded = parameter(location, ';', "args")?.unwrap_or_default();
    let entries = BASE64_URL_SAFE_NO_PAD.decode(encoded).ok();
    let Some(Ok(arguments)) = entries.map(|entries| Table::decode_entries(&entries.into())) else {
        return Err(Response::bad_request("invalid 'args'; use a location from GET /bindings"));
    };
    let name = destination.name().to_owned();
    let method = match destination {
        Destination::Queue(_) => {
            Method::QueueUnbind { queue: name, exchange: source, routing_key, arguments }
        }
        Destination::Exchange(_) => Method::ExchangeUnbind {
            destination: name,
            source,
            routing_key,
            nowait: false,
            arguments,
        },
    };
    client.execute(method).await?;
    Ok(Response::NO_CONTENT)
}

pub(super) fn list(client: &Client, query: &str) -> Answer {
    // A query is form-encoded.
    let Ends { source, destination, routing_key } = Ends::parse(&query.replace('+', " "), '&')?;
    client.permit_passive(&source)?;
    client.permit_passive(destination.name())?;
    let mut found = client.service.catalog.bindings(&client.host, Some(&destination));
    found.retain(|one| one.exchange.as_str() == source && one.routing_key.as_str() == routing_key);
    Ok(Response::ok(Value::List(found.iter().map(describe).collect())))
}

impl Ends {
    fn parse(text: &str, separator: char) -> Result<Ends, Response> {
        Ends::read(["src", "dstq", "dste", "key"], |name| parameter(text, separator, name))
    }

    fn read(
        [source, queue, exchange, key]: [&str; 4],
        get: impl Fn(&str) -> Result<Option<String>, Response>,
    ) -> Result<Ends, Response> {
        let invalid = || {
            Response::bad_request(format!(
                "a binding needs '{source}', and '{queue}' or '{exchange}'"
            ))
        };
        let nonempty = |name| get(name).map(|found| found.filter(|text| !text.is_empty()));
        let destination = match (nonempty(queue)?, nonempty(exchange)?) {
            (Some(name), None) => Destination::Queue(queue_name(&name)?),
            (None, Some(name)) => Destination::Exchange(exchange_name(&name)?),
            (None, None) | (Some(_), Some(_)) => return Err(invalid()),
        };
        let source = get(source)?.ok_or_else(invalid)?;
        Ok(Ends { source, destination, routing_key: get(key)?.unwrap_or_default() })
    }
}

fn parameter(text: &str, separator: char, wanted: &str) -> Result<Option<String>, Response> {
    let found = text.split(separator).find_map(|pair| pair.strip_prefix(wanted)?.strip_prefix('='));
    found.map(name).transpose()
}

fn describe(binding: &Binding) -> Value {
    let Binding { exchange, destination, routing_key, arguments } = binding;
    let (entry, parameter) = match destination {
        Destination::Queue(_) => ("destination_queue", "dstq"),
        Destination::Exchange(_) => ("destination_exchange", "dste"),
    };
    let arguments: Table = arguments.iter().map(|(name, one)| (name, field_of(one))).collect();
    let mut encoded = BytesMut::new();
    arguments.encode_entries(&mut encoded);
    let location = format!(
        "/bindings/src={};{parameter}={};key={};args={}",
        path::encode(exchange.as_str()),
        path::encode(destination.name()),
        path::encode(routing_key.as_str()),
        BASE64_URL_SAFE_NO_PAD.encode(encoded),
    );
    let arguments = arguments.0.iter().map(|(name, field)| (name.as_str(), value_of(field)));
    Value::Map(Map::of_strings([
        ("source", Value::string(exchange.as_str())),
        (entry, Value::string(destination.name())),
        ("binding_key", Value::string(routing_key.as_str())),
        ("arguments", Value::Map(Map::of_strings(arguments))),
        ("location", Value::String(location)),
    ]))
}

fn field_of(argument: &Argument) -> Field {
    match argument {
        Argument::Present => Field::Void,
        Argument::Bool(value) => Field::Bool(*value),
        // The width is not stored. Java and .NET compare it, and their literals have 32 bits.
        Argument::Number(value) => i32::try_from(*value).map_or(Field::I64(*value), Field::I32),
        Argument::Real(value) => Field::F64(value.get()),
        Argument::Text(text) => Field::text(text),
    }
}
