//! Describes a federated exchange or queue to its link, which declares the same upstream.

use bellwether_admission::built_in_exchange;
use bellwether_amqp::{Field, Table, routing_arguments, table_of};
use bellwether_cluster::metadata::{Catalog, declared_type};
use bellwether_protocol::arguments::Argument;
use bellwether_protocol::client::Binding;
use bellwether_protocol::hash_exchange::TYPE_ARGUMENT;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use bellwether_shovel::{LocalExchange, QueueEnd};

/// The exchange and its bindings. `None` if it does not exist, or the cache may lack a binding,
/// which the link would then remove upstream (G19).
pub fn local_exchange(catalog: &Catalog, host: &VirtualHost, name: &str) -> Option<LocalExchange> {
    let name = ExchangeName::new(name).ok().filter(|_| catalog.is_up_to_date())?;
    let standard = || Some((built_in_exchange(&name)?, None));
    let (options, amqp) = catalog.find_exchange(host, &name).or_else(standard)?;
    let mut arguments = amqp.as_ref().map(|amqp| table_of(&amqp.arguments)).unwrap_or_default();
    arguments.remove(TYPE_ARGUMENT);
    let described = |binding: &Binding| {
        // An older upstream merges bindings that differ in other arguments, and one unbind would
        // remove them all.
        let routing = routing_arguments(options.kind, &binding.arguments);
        let arguments = routing.iter().map(|(name, value)| (name, field(value)));
        (binding.routing_key.to_string(), arguments.collect::<Table>())
    };
    Some(LocalExchange {
        kind: declared_type(&options, amqp.as_ref()).to_owned(),
        durable: amqp.is_none_or(|amqp| amqp.durable),
        auto_delete: options.auto_delete,
        internal: options.internal,
        arguments,
        bindings: catalog.bindings_from(host, &name).iter().map(described).collect(),
    })
}

/// The queue as it was declared, if it exists.
pub fn local_queue(catalog: &Catalog, host: &VirtualHost, name: &str) -> Option<QueueEnd> {
    let queue = catalog.find_queue(host, &QueueName::new(name).ok()?)?;
    Some(QueueEnd {
        name: name.to_owned(),
        arguments: queue.amqp.as_ref().map(|amqp| table_of(&amqp.arguments)).unwrap_or_default(),
        predeclared: false,
        transient: queue.amqp.as_ref().is_some_and(|amqp| !amqp.durable),
        auto_delete: queue.lifetime.auto_delete,
    })
}

fn field(argument: &Argument) -> Field {
    match argument {
        Argument::Present => Field::Void,
        Argument::Bool(value) => Field::Bool(*value),
        Argument::Number(value) => Field::I64(*value),
        Argument::Real(value) => Field::F64(value.get()),
        Argument::Text(text) => Field::text(text),
    }
}
