//! Reads the type of a hash exchange from its stored declaration.

use bellwether_coordinator::records::{AmqpDeclaration, ExchangeRecord};
use bellwether_protocol::client::ExchangeOptions;
use bellwether_protocol::hash_exchange::HashExchange;

/// The hash exchange that was declared, or `None` for another exchange. A declaration is validated
/// before it is stored. An invalid type is therefore an argument that an older release stored
/// without giving it a meaning.
pub fn declared_hash(
    options: &ExchangeOptions,
    amqp: Option<&AmqpDeclaration>,
) -> Option<HashExchange> {
    bellwether_amqp::hash_exchange(options.kind, &amqp?.arguments).ok()?
}

pub(in crate::metadata) fn hash_of(record: &ExchangeRecord) -> Option<HashExchange> {
    declared_hash(&record.options, record.amqp.as_ref())
}
