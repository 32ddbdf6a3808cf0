//! Reads the type of a special exchange from its stored declaration.

use bellwether_coordinator::records::{AmqpDeclaration, ExchangeRecord};
use bellwether_protocol::client::ExchangeOptions;
use bellwether_protocol::deduplication::DEDUPLICATING_TYPE;
use bellwether_protocol::delayed_exchange::DELAYED_TYPE;
use bellwether_protocol::federation::{Downstream, UPSTREAM_TYPE};
use bellwether_protocol::hash_exchange::HashExchange;

/// The hash exchange that was declared, or `None` for another exchange. A declaration is validated
/// before it is stored. An invalid type is therefore an argument that an older release stored
/// without giving it a meaning.
fn declared_hash(
    options: &ExchangeOptions,
    amqp: Option<&AmqpDeclaration>,
) -> Option<HashExchange> {
    bellwether_amqp::hash_exchange(options.kind, &amqp?.arguments).ok()?
}

pub(crate) fn hash_of(record: &ExchangeRecord) -> Option<HashExchange> {
    declared_hash(&record.options, record.amqp.as_ref())
}

pub(crate) fn is_delayed(amqp: Option<&AmqpDeclaration>) -> bool {
    amqp.is_some_and(|amqp| bellwether_amqp::is_delayed(&amqp.arguments))
}

pub(crate) fn is_deduplicating(amqp: Option<&AmqpDeclaration>) -> bool {
    amqp.is_some_and(|amqp| bellwether_amqp::is_deduplicating(&amqp.arguments))
}

pub(crate) fn has_delay_queue(amqp: Option<&AmqpDeclaration>) -> bool {
    is_delayed(amqp) || is_deduplicating(amqp)
}

pub(crate) fn downstream_of(amqp: Option<&AmqpDeclaration>) -> Option<Downstream> {
    bellwether_amqp::downstream_of(&amqp?.arguments)
}

/// The name of the type that an exchange routes by.
pub fn routing_type(options: &ExchangeOptions, amqp: Option<&AmqpDeclaration>) -> &'static str {
    declared_hash(options, amqp).map_or(options.kind.name(), |hash| hash.name())
}

/// The name of the type that an exchange was declared with.
pub fn declared_type(options: &ExchangeOptions, amqp: Option<&AmqpDeclaration>) -> &'static str {
    if downstream_of(amqp).is_some() {
        return UPSTREAM_TYPE;
    }
    if is_deduplicating(amqp) {
        return DEDUPLICATING_TYPE;
    }
    if is_delayed(amqp) { DELAYED_TYPE } else { routing_type(options, amqp) }
}
