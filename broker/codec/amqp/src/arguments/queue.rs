//! Queue arguments: RabbitMQ's `x-` arguments as [`QueueOptions`].

use bellwether_protocol::client::{Lifetime, QueueOptions};
use bellwether_protocol::groups::GroupBy;
use bellwether_protocol::ids::POSITION_MAX;
use bellwether_protocol::names::{ExchangeName, RoutingKey, VirtualHost};
use bellwether_protocol::stream::STREAM_TYPE;
use serde_json::Value;

use super::{Lookup, field_json};
use crate::{Exception, Table};
use bellwether_options::{ARGUMENT_PREFIX, Kind, QUEUE_TYPES, SPECS, Settings, key};

/// The most replicas that a queue can have.
const REPLICAS_MAX: u64 = 7;

/// The options that a `queue.declare` stores. `queue` and `host` appear only in error texts.
pub fn queue_options(
    queue: &str,
    host: &VirtualHost,
    auto_delete: bool,
    arguments: &Table,
) -> Result<QueueOptions, Exception> {
    let subject = format!("queue '{queue}' in vhost '{host}'");
    let arguments = Lookup { table: arguments, subject: &subject };
    let settings = checked(&arguments)?;
    let is_stream = settings.text(key::QUEUE_TYPE) == Some(STREAM_TYPE);
    let group_size = match is_stream {
        true => arguments.integer_in("x-initial-cluster-size", 1..=POSITION_MAX)?,
        false => settings.count(key::GROUP_SIZE),
    };
    let defaults = QueueOptions::default();
    Ok(QueueOptions {
        // RabbitMQ, too, treats the group size as an upper bound.
        replicas: group_size.map_or(defaults.replicas, |size| size.min(REPLICAS_MAX) as u8),
        single_active_consumer: settings.flag(key::SINGLE_ACTIVE_CONSUMER),
        limits: settings.stored_limits(),
        dead_letters: settings.dead_letters(),
        lifetime: Lifetime { expires_ms: settings.count(key::EXPIRES), auto_delete },
        ..defaults
    })
}

/// Reads the arguments that must have the right AMQP type and a valid value.
fn checked(arguments: &Lookup<'_>) -> Result<Settings, Exception> {
    const TYPE: &str = "x-queue-type";
    let is_known = |kind: &&str| QUEUE_TYPES.contains(kind);
    if let Some(kind) = arguments.text(TYPE)?.filter(|kind| !is_known(kind)) {
        let reason = format!("unsupported queue type '{kind}'; use classic, quorum or stream");
        return Err(arguments.invalid(TYPE, reason));
    }
    let mut settings = Settings::default();
    for spec in SPECS.iter().filter(|spec| spec.is_strict) {
        let name = &format!("{ARGUMENT_PREFIX}{}", spec.key);
        let value: Value = match spec.kind {
            Kind::Count(min, max) => arguments.integer_in(name, min..=max)?.into(),
            Kind::Limit => arguments.integer(name)?.map(|n| n.clamp(-1, u32::MAX.into())).into(),
            Kind::Number(..) => {
                let read = arguments.table.get(name).map(|it| spec.kind.read(&field_json(it)));
                read.transpose().map_err(|why| arguments.invalid(name, format!("it {why}")))?.into()
            }
            Kind::Flag => arguments.boolean(name)?.into(),
            Kind::Choice(allowed) => arguments.choice(name, allowed)?.into(),
            Kind::Exchange => {
                arguments.parsed::<ExchangeName>(name)?.map(|it| it.to_string()).into()
            }
            Kind::RoutingKey => {
                arguments.parsed::<RoutingKey>(name)?.map(|it| it.to_string()).into()
            }
            Kind::GroupBy => arguments.parsed::<GroupBy>(name)?.map(|it| it.to_string()).into(),
            Kind::HeaderName | Kind::Interval | Kind::Upstreams | Kind::Ignored(_) => continue,
        };
        settings.set(spec.key, value);
    }
    if settings.has(key::DEAD_LETTER_KEY) && !settings.has(key::DEAD_LETTER_EXCHANGE) {
        let reason = "routing_key_but_no_dlx_defined; set x-dead-letter-exchange or omit the key";
        return Err(arguments.invalid("x-dead-letter-routing-key", reason));
    }
    Ok(settings)
}
