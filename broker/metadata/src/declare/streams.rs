//! Declaring streams: the options that a stream cannot have.

use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_options::{Kind, QueueType, Settings, Spec};
use bellwether_protocol::client::{Lifetime, QueueLimits, QueueOptions};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};

const MAX_AGE: &str = "x-max-age";

/// Whether this declares a stream. A virtual host's default type never makes one.
pub(super) fn is_stream(amqp: Option<&AmqpDeclaration>) -> bool {
    amqp.and_then(|amqp| amqp.arguments.get(QUEUE_TYPE_ARGUMENT))
        .is_some_and(|it| it == STREAM_TYPE)
}

/// Validates the declaration of a stream.
pub(super) fn check(options: &QueueOptions, amqp: &AmqpDeclaration) -> Result<(), ErrorBody> {
    let invalid = |text: String| Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    if let Some(Err(problem)) = amqp.arguments.get(MAX_AGE).map(|age| Kind::Interval.read(age)) {
        return invalid(format!("{MAX_AGE} {problem}"));
    }
    let implied = Settings::of_options(options).to_arguments();
    let is_foreign = |name: &&String| {
        Spec::of_argument(name).is_some_and(|spec| {
            !matches!(spec.kind, Kind::Ignored(_)) && !spec.is_argument_of(QueueType::Stream)
        })
    };
    if let Some(name) = amqp.arguments.keys().chain(implied.keys()).find(is_foreign) {
        return invalid(format!(
            "a stream cannot have {name}; its limits are {MAX_AGE} and x-max-length-bytes"
        ));
    }
    let limits = QueueLimits { max_bytes: options.limits.max_bytes, ..QueueLimits::default() };
    if !amqp.durable || options.lifetime != Lifetime::default() || options.limits != limits {
        return invalid(
            "a stream must be durable, and cannot be auto-delete or have retry delays".to_owned(),
        );
    }
    Ok(())
}

/// Refuses a stream that would drop every message. One that exists can still be redeclared.
pub(super) fn check_new_queue(wanted: &QueueDefinition) -> Result<(), ErrorBody> {
    if is_stream(wanted.amqp.as_ref()) && wanted.limits.max_bytes == Some(0) {
        let text = "a stream with x-max-length-bytes 0 would retain nothing; omit it for no limit";
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    Ok(())
}
