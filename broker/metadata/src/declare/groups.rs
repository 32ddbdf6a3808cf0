//! Declaring grouped queues: the options that cannot be combined with groups, and redeclarations.

use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_options::Kind;
use bellwether_protocol::client::QueueOptions;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::groups::GROUP_BY_ARGUMENT;
use bellwether_shard::names::QueueKind;
use serde_json::Value;

use super::{deduplication, queue_limits};
use crate::cache::exchange_types::is_delayed;

/// The value of `x-group-by`, if the declaration has one.
pub(super) fn group_by(amqp: Option<&AmqpDeclaration>) -> Option<&Value> {
    amqp?.arguments.get(GROUP_BY_ARGUMENT)
}

/// Validates the options of a grouped queue, and returns those to store.
pub(super) fn checked(options: QueueOptions, group_by: &Value) -> Result<QueueOptions, ErrorBody> {
    let invalid = |problem: String| {
        ErrorBody::not_done(ErrorCode::InvalidOption, format!("{GROUP_BY_ARGUMENT} {problem}"))
    };
    Kind::GroupBy.read(group_by).map_err(invalid)?;
    let conflicts = [
        (options.limits.max_priority.is_some(), "priorities, which would reorder a group"),
        (options.single_active_consumer, "a single active consumer, as groups run in parallel"),
    ];
    if let Some((_, what)) = conflicts.into_iter().find(|(is_set, _)| *is_set) {
        return Err(invalid(format!("cannot be combined with {what}; omit one of the two")));
    }
    queue_limits::with_native_options(options)
}

/// For the declaration of a grouped or deduplicating queue, whether `found` has its groups and
/// options, whichever protocol created it. `None` for another declaration.
pub fn is_same_grouped_queue(
    found: &QueueDefinition,
    options: &QueueOptions,
    amqp: &AmqpDeclaration,
) -> Option<bool> {
    let wanted = group_by(Some(amqp));
    if wanted.is_none() && (deduplication::declared(Some(amqp)).is_none() || is_delayed(Some(amqp)))
    {
        return None;
    }
    Some(
        group_by(found.amqp.as_ref()) == wanted
            && !QueueKind::of(found.queue).is_stream()
            && (found.limits, &found.dead_letters, found.lifetime)
                == (queue_limits::stored(options), &options.dead_letters, options.lifetime),
    )
}
