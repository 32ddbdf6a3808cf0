//! Redeclaration: what must be equal, and RabbitMQ's wording when it is not. Applications match on
//! that wording.

use bellwether_amqp::{Exception, Field, Table, field_json};
use bellwether_cluster::metadata::{compared, declared_type, routing_type};
use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_options::{ARGUMENT_PREFIX, Compared, Difference, Object, Scope};
use bellwether_protocol::client::{ExchangeOptions, QueueOptions};
use bellwether_protocol::delayed_exchange::DELAYED_TYPE_ARGUMENT;
use bellwether_protocol::names::{ExchangeName, VirtualHost};
use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};
use serde_json::Value;

use crate::errors::precondition;

/// The flags of `queue.declare`.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueFlags {
    pub durable: bool,
    pub exclusive: bool,
    pub auto_delete: bool,
}

/// Compares what a declaration means, so a queue declared with the native protocol matches too.
pub(super) fn check_queue(
    is: &QueueDefinition,
    asked: &QueueOptions,
    durable: bool,
    arguments: &Table,
) -> Result<(), Exception> {
    let what = || format!("queue '{}'", is.name);
    let is_durable = is.amqp.as_ref().map_or(durable, |amqp| amqp.durable);
    let flags = [
        ("durable", durable.into(), is_durable.into()),
        ("auto_delete", asked.lifetime.auto_delete.into(), is.lifetime.auto_delete.into()),
    ];
    compare(what, &is.virtual_host, flags)?;
    let sent = arguments.0.iter().map(|(name, value)| (name.clone(), field_json(value)));
    let asked = Compared::new(declares_stream(arguments), asked, Some(&Object::from_iter(sent)));
    match compared(is).differences(&asked, Scope::Amqp, &is.earlier_values).into_iter().next() {
        Some(Difference { key, current, asked }) => {
            compare(what, &is.virtual_host, [(&*format!("{ARGUMENT_PREFIX}{key}"), asked, current)])
        }
        None => Ok(()),
    }
}

pub(super) fn declares_stream(arguments: &Table) -> bool {
    arguments.get(QUEUE_TYPE_ARGUMENT).and_then(Field::as_str) == Some(STREAM_TYPE)
}

pub(super) fn check_exchange(
    (host, name): (&VirtualHost, &ExchangeName),
    (is, declared): (&ExchangeOptions, Option<&AmqpDeclaration>),
    (asked, declaration): (&ExchangeOptions, &AmqpDeclaration),
) -> Result<(), Exception> {
    let alternate = |it: &ExchangeOptions| it.alternate.as_ref().map(ExchangeName::as_str).into();
    let sent = Some(declaration);
    let routing_types = (routing_type(asked, sent), routing_type(is, declared));
    let values = [
        ("type", declared_type(asked, sent).into(), declared_type(is, declared).into()),
        (DELAYED_TYPE_ARGUMENT, routing_types.0.into(), routing_types.1.into()),
        ("durable", declaration.durable.into(), declared.unwrap_or(declaration).durable.into()),
        ("auto_delete", asked.auto_delete.into(), is.auto_delete.into()),
        ("internal", asked.internal.into(), is.internal.into()),
        ("alternate-exchange", alternate(asked), alternate(is)),
    ];
    compare(|| format!("exchange '{name}'"), host, values)
}

/// `values` has each argument's name, received value and current value.
fn compare<const N: usize>(
    what: impl Fn() -> String,
    host: &VirtualHost,
    values: [(&str, Value, Value); N],
) -> Result<(), Exception> {
    let differs = values.into_iter().find(|(_, received, current)| received != current);
    let Some((argument, received, current)) = differs else { return Ok(()) };
    let [received, current] = [received, current].map(|value| match value {
        Value::Null => "none".to_owned(),
        Value::String(text) => format!("'{text}'"),
        other => format!("'{other}'"),
    });
    Err(precondition(format!(
        "inequivalent arg '{argument}' for {} in vhost '{host}': received {received} but current \
         is {current}",
        what()
    )))
}
