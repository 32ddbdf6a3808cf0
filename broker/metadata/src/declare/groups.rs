//! Declaring grouped queues: the options that cannot be combined with groups.

use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_options::Kind;
use bellwether_protocol::client::QueueOptions;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::groups::GROUP_BY_ARGUMENT;
use serde_json::Value;

use super::queue_limits;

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
