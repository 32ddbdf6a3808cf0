//! The options that only a declaration's arguments state: groups and deduplication.

use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_options::{Kind, Settings, deduplication_arguments, is_deduplication_argument, key};
use bellwether_protocol::client::QueueOptions;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::groups::GROUP_BY_ARGUMENT;

use super::queue_limits::invalid;
use super::streams::is_stream;
use crate::cache::exchange_types::is_delayed;

pub(super) fn names_deduplication(amqp: Option<&AmqpDeclaration>) -> bool {
    amqp.is_some_and(|amqp| amqp.arguments.keys().any(|name| is_deduplication_argument(name)))
}

/// Whether the queue has an option that a native client sends as an argument.
pub(super) fn groups_or_deduplicates(amqp: &AmqpDeclaration) -> bool {
    let deduplicates = Settings::of_arguments(&amqp.arguments).flag(key::DEDUPLICATION);
    amqp.arguments.contains_key(GROUP_BY_ARGUMENT) || deduplicates && !is_delayed(Some(amqp))
}

/// Validates the deduplication of a queue that does not exist yet. Releases up to 0.1.4 accepted
/// any value, so a redeclare must too.
pub(super) fn check_new_queue(amqp: Option<&AmqpDeclaration>) -> Result<(), ErrorBody> {
    let Some(declaration) = amqp else { return Ok(()) };
    let settings = deduplication_arguments(&declaration.arguments).map_err(invalid)?;
    if is_stream(amqp) && settings.flag(key::DEDUPLICATION) && !settings.has(key::CACHE_TTL) {
        let text = "a stream needs x-cache-ttl to deduplicate, because reading removes no message";
        return Err(invalid(text));
    }
    Ok(())
}

pub(super) fn check_groups(
    options: &QueueOptions,
    amqp: &AmqpDeclaration,
) -> Result<(), ErrorBody> {
    let Some(group_by) = amqp.arguments.get(GROUP_BY_ARGUMENT) else { return Ok(()) };
    let invalid = |problem| invalid(format!("{GROUP_BY_ARGUMENT} {problem}"));
    Kind::GroupBy.read(group_by).map_err(invalid)?;
    let conflict = match (options.limits.max_priority, options.single_active_consumer) {
        (Some(_), _) => "priorities, which would reorder a group",
        (None, true) => "a single active consumer, as groups run in parallel",
        (None, false) => return Ok(()),
    };
    Err(invalid(format!("cannot be combined with {conflict}; omit one of the two")))
}
