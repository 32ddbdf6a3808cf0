//! Bindings in RabbitMQ's JSON form.

use bellwether_amqp::binding_arguments;
use bellwether_client::{
    Argument, Binding, Destination, ExchangeKind, ExchangeName, RoutingKey, VirtualHost,
};
use serde_json::{Map, Value, json};

use crate::json::{Fields, Invalid, table};

/// Reads `routing_key` and `arguments` of a binding whose `source` is of `kind`. Returns `None` for
/// a legal binding that can route nothing, which is not stored.
///
/// # Errors
/// [`Invalid`] for whatever `queue.bind` would refuse in these fields.
pub fn parse(
    source: ExchangeName,
    kind: ExchangeKind,
    destination: Destination,
    body: &Value,
) -> Result<Option<Binding>, Invalid> {
    let fields = Fields::of(body)?;
    let routing_key = RoutingKey::new(fields.text("routing_key")?.unwrap_or_default())?;
    let arguments = binding_arguments(kind, &table(&fields.object("arguments")?))?;
    if matches!(&destination, Destination::Exchange(name) if *name == source) {
        return Ok(None);
    }
    Ok(arguments.map(|arguments| Binding { exchange: source, destination, routing_key, arguments }))
}

/// The binding as in a definitions file.
#[must_use]
pub fn to_json(binding: &Binding, host: &VirtualHost) -> Value {
    let arguments = binding.arguments.iter().map(|(name, one)| (name.to_owned(), argument(one)));
    json!({
        "source": binding.exchange.as_str(),
        "vhost": host.as_str(),
        "destination": binding.destination.name(),
        "destination_type": if binding.destination.queue().is_some() { "queue" } else { "exchange" },
        "routing_key": binding.routing_key.as_str(),
        "arguments": arguments.collect::<Map<String, Value>>(),
    })
}

fn argument(argument: &Argument) -> Value {
    match argument {
        Argument::Present => Value::Null,
        Argument::Bool(value) => (*value).into(),
        Argument::Number(value) => (*value).into(),
        Argument::Real(value) => value.get().into(),
        Argument::Text(text) => text.as_str().into(),
    }
}
