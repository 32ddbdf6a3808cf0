//! Redeclaration: what must be equal, and RabbitMQ's wording when it is not. Applications match on
//! that wording.

use std::fmt::Display;

use bellwether_amqp::{Exception, Field, Table};
use bellwether_cluster::metadata::{as_redeclared, declared_type, routing_type};
use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_protocol::client::{DeadLetters, ExchangeOptions, QueueLimits, QueueOptions};
use bellwether_protocol::delayed_exchange::DELAYED_TYPE_ARGUMENT;
use bellwether_protocol::groups::GROUP_BY_ARGUMENT;
use bellwether_protocol::names::{ExchangeName, VirtualHost};
use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};
use bellwether_shard::names::QueueKind;

use crate::errors::precondition;

/// The flags of `queue.declare`.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueFlags {
    pub durable: bool,
    pub exclusive: bool,
    pub auto_delete: bool,
}

type Values = Vec<(&'static str, Option<String>)>;

/// Compares what a declaration means, so a queue declared with the native protocol matches too.
pub(super) fn check_queue(
    is: &QueueDefinition,
    asked: &QueueOptions,
    durable: bool,
    arguments: &Table,
) -> Result<(), Exception> {
    let is = as_redeclared(is, asked, None);
    let mut received = limit_values(asked.limits, &asked.dead_letters);
    let mut current = limit_values(is.limits, &is.dead_letters);
    let is_durable = is.amqp.as_ref().map_or(durable, |amqp| amqp.durable);
    for (values, durable, lifetime, single) in [
        (&mut received, durable, asked.lifetime, asked.single_active_consumer),
        (&mut current, is_durable, is.lifetime, is.single_active_consumer),
    ] {
        values.insert(0, ("durable", Some(durable.to_string())));
        values.insert(1, ("auto_delete", Some(lifetime.auto_delete.to_string())));
        values.push(("x-expires", text(lifetime.expires_ms)));
        values.push(("x-single-active-consumer", Some(single.to_string())));
    }
    let is_stream = QueueKind::of(is.queue).is_stream();
    received
        .insert(0, (QUEUE_TYPE_ARGUMENT, text(declares_stream(arguments).then_some(STREAM_TYPE))));
    current.insert(0, (QUEUE_TYPE_ARGUMENT, text(is_stream.then_some(STREAM_TYPE))));
    let name = if is_stream { "x-max-age" } else { GROUP_BY_ARGUMENT };
    received.push((name, text(arguments.get(name).and_then(Field::as_str))));
    current
        .push((name, text(is.amqp.as_ref().and_then(|amqp| amqp.arguments.get(name)?.as_str()))));
    compare(&format!("queue '{}'", is.name), &is.virtual_host, received, current)
}

pub(super) fn declares_stream(arguments: &Table) -> bool {
    arguments.get(QUEUE_TYPE_ARGUMENT).and_then(Field::as_str) == Some(STREAM_TYPE)
}

fn limit_values(limits: QueueLimits, dead_letters: &DeadLetters) -> Values {
    vec![
        ("x-message-ttl", text(limits.message_ttl_ms)),
        ("x-dead-letter-exchange", text(dead_letters.exchange.as_ref())),
        ("x-dead-letter-routing-key", text(dead_letters.routing_key.as_ref())),
        ("x-max-length", text(limits.max_length)),
        ("x-max-length-bytes", text(limits.max_bytes)),
        ("x-overflow", Some(limits.overflow.to_string())),
        ("x-max-priority", text(limits.max_priority)),
        ("x-delivery-limit", text(limits.delivery_limit)),
    ]
}

pub(super) fn check_exchange(
    (host, name): (&VirtualHost, &ExchangeName),
    (is, declared): (&ExchangeOptions, Option<&AmqpDeclaration>),
    (asked, declaration): (&ExchangeOptions, &AmqpDeclaration),
) -> Result<(), Exception> {
    let values = |options: &ExchangeOptions, amqp: Option<&AmqpDeclaration>| {
        let durable = amqp.unwrap_or(declaration).durable;
        vec![
            ("type", Some(declared_type(options, amqp).to_owned())),
            (DELAYED_TYPE_ARGUMENT, Some(routing_type(options, amqp).to_owned())),
            ("durable", Some(durable.to_string())),
            ("auto_delete", Some(options.auto_delete.to_string())),
            ("internal", Some(options.internal.to_string())),
            ("alternate-exchange", text(options.alternate.as_ref())),
        ]
    };
    let current = values(is, declared);
    compare(&format!("exchange '{name}'"), host, values(asked, Some(declaration)), current)
}

fn compare(
    what: &str,
    host: &VirtualHost,
    received: Values,
    current: Values,
) -> Result<(), Exception> {
    let differs = received.into_iter().zip(current).find(|(received, current)| received != current);
    let Some(((argument, received), (_, current))) = differs else { return Ok(()) };
    let quoted =
        |value: Option<String>| value.map_or("none".to_owned(), |value| format!("'{value}'"));
    Err(precondition(format!(
        "inequivalent arg '{argument}' for {what} in vhost '{host}': received {} but current is {}",
        quoted(received),
        quoted(current)
    )))
}

fn text(value: Option<impl Display>) -> Option<String> {
    value.map(|value| value.to_string())
}
