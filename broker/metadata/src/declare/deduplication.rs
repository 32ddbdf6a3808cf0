//! Declaring deduplicating queues and policies. Releases up to 0.1.4 accepted any value for the
//! arguments, so only the creation of a queue checks them.

use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_options::{Settings, deduplication_arguments, is_deduplication_argument, key};
use bellwether_protocol::deduplication::Deduplication;
use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::streams::is_stream;

pub(super) fn has_arguments(amqp: Option<&AmqpDeclaration>) -> bool {
    amqp.is_some_and(|amqp| amqp.arguments.keys().any(|name| is_deduplication_argument(name)))
}

pub(super) fn declared(amqp: Option<&AmqpDeclaration>) -> Option<Deduplication> {
    Settings::of_arguments(&amqp?.arguments).deduplication()
}

/// Validates the arguments of a queue that does not exist yet.
pub(super) fn check_new_queue(amqp: Option<&AmqpDeclaration>) -> Result<(), ErrorBody> {
    let Some(declaration) = amqp else { return Ok(()) };
    let invalid = |text: String| ErrorBody::not_done(ErrorCode::InvalidOption, text);
    let settings = deduplication_arguments(&declaration.arguments).map_err(invalid)?;
    if is_stream(amqp) && settings.flag(key::DEDUPLICATION) && !settings.has(key::CACHE_TTL) {
        let text = "a stream needs x-cache-ttl to deduplicate, because reading removes no message";
        return Err(invalid(text.to_owned()));
    }
    Ok(())
}
