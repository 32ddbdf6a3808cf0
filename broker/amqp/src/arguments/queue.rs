//! Queue arguments: RabbitMQ's `x-` arguments as [`QueueOptions`].

use bellwether_protocol::client::{DeadLetters, Lifetime, Overflow, QueueLimits, QueueOptions};
use bellwether_protocol::ids::POSITION_MAX;
use bellwether_protocol::message::TTL_MS_MAX;
use bellwether_protocol::names::VirtualHost;

use super::Lookup;
use crate::{Exception, Table};

/// The most replicas that a queue can have.
const REPLICAS_MAX: u64 = 7;

/// The default delivery limit of a queue with a dead-letter exchange, as for a native declare.
const DELIVERY_LIMIT_WITH_DEAD_LETTERS: u32 = 20;

/// The options of a `queue.declare`, with defaults applied as for a native declare. `queue` and
/// `host` appear only in error texts.
pub fn queue_options(
    queue: &str,
    host: &VirtualHost,
    auto_delete: bool,
    arguments: &Table,
) -> Result<QueueOptions, Exception> {
    let subject = format!("queue '{queue}' in vhost '{host}'");
    let arguments = Lookup { table: arguments, subject: &subject };
    check_queue_type(&arguments)?;
    let dead_letters = dead_letters(&arguments)?;
    let defaults = QueueOptions::default();
    let group_size = arguments.integer_in("x-quorum-initial-group-size", 1..=POSITION_MAX)?;
    Ok(QueueOptions {
        // RabbitMQ, too, treats the group size as an upper bound.
        replicas: group_size.map_or(defaults.replicas, |size| size.min(REPLICAS_MAX) as u8),
        single_active_consumer: arguments.boolean("x-single-active-consumer")?.unwrap_or(false),
        limits: limits(&arguments, dead_letters.exchange.is_some())?,
        dead_letters,
        lifetime: Lifetime {
            expires_ms: arguments.integer_in("x-expires", 1..=TTL_MS_MAX)?,
            auto_delete,
        },
        ..defaults
    })
}

/// Classic and quorum queues are the same replicated queue.
fn check_queue_type(arguments: &Lookup<'_>) -> Result<(), Exception> {
    const NAME: &str = "x-queue-type";
    match arguments.text(NAME)? {
        None | Some("classic" | "quorum") => Ok(()),
        Some(kind) => Err(arguments
            .invalid(NAME, format_args!("unsupported queue type '{kind}'; use classic or quorum"))),
    }
}

fn dead_letters(arguments: &Lookup<'_>) -> Result<DeadLetters, Exception> {
    const KEY: &str = "x-dead-letter-routing-key";
    // The strategy is not a queue option. The broker reads it from the stored arguments.
    arguments.choice("x-dead-letter-strategy", &["at-most-once", "at-least-once"])?;
    let dead_letters = DeadLetters {
        exchange: arguments.parsed("x-dead-letter-exchange")?,
        routing_key: arguments.parsed(KEY)?,
    };
    if dead_letters.exchange.is_none() && dead_letters.routing_key.is_some() {
        let reason = "routing_key_but_no_dlx_defined; set x-dead-letter-exchange or omit the key";
        return Err(arguments.invalid(KEY, reason));
    }
    Ok(dead_letters)
}

fn limits(arguments: &Lookup<'_>, has_dead_letters: bool) -> Result<QueueLimits, Exception> {
    let overflows = ["drop-head", "reject-publish", "reject-publish-dlx"];
    let max_priority = arguments.integer_in("x-max-priority", 0..=u8::MAX.into())?;
    Ok(QueueLimits {
        message_ttl_ms: arguments.integer_in("x-message-ttl", 0..=TTL_MS_MAX)?,
        delivery_limit: delivery_limit(arguments.integer("x-delivery-limit")?, has_dead_letters),
        max_length: arguments.integer_in("x-max-length", 0..=POSITION_MAX)?,
        max_bytes: arguments.integer_in("x-max-length-bytes", 0..=POSITION_MAX)?,
        overflow: match arguments.choice("x-overflow", &overflows)? {
            None | Some("drop-head") => Overflow::DropHead,
            Some(_) => Overflow::RejectPublish,
        },
        max_priority: max_priority.filter(|max| *max > 0).map(|max| max as u8),
        retries: None,
    })
}

/// RabbitMQ reads a negative limit as unlimited and 0 as "never requeue". In [`QueueLimits`] 0
/// means unlimited, so a limit of 0 becomes 1, the nearest limit that still stops a poison message.
fn delivery_limit(requested: Option<i64>, has_dead_letters: bool) -> Option<u32> {
    match requested {
        None => has_dead_letters.then_some(DELIVERY_LIMIT_WITH_DEAD_LETTERS),
        Some(..0) => has_dead_letters.then_some(0),
        Some(limit) => Some(u32::try_from(limit.max(1)).unwrap_or(u32::MAX)),
    }
}
