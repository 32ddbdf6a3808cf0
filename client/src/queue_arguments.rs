//! The queue options that travel as the arguments of an AMQP declaration: groups and deduplication.

use bellwether_protocol::client::{
    AccountRequest, AmqpDeclaration, AmqpRequest, Deduplication, DryRun, Put, QueueOptions,
    Request, Welcome,
};
use bellwether_protocol::deduplication::{DEDUPLICATING_TYPE, DeduplicateBy, KEY_HEADER};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::groups::GROUP_BY_ARGUMENT;
use bellwether_protocol::stream::QUEUE_TYPE_ARGUMENT;
use serde_json::{Value, json};

use crate::error::CallError;

/// Whether `options` has any that only arguments can state.
pub(crate) fn needs_arguments(options: &QueueOptions) -> bool {
    options.group_by.is_some() || options.deduplication.is_some()
}

/// Refuses the options that the request for `what` would silently drop.
pub(crate) fn refuse_arguments(options: &QueueOptions, what: &str) -> Result<(), CallError> {
    if !needs_arguments(options) {
        return Ok(());
    }
    let text = format!(
        "{what} cannot have the options group_by and deduplication; omit them, or use declare_with"
    );
    Err(CallError::Refused(ErrorBody::not_done(ErrorCode::InvalidOption, text)))
}

/// Refuses a declaration or a native policy whose further options the broker would skip.
pub(crate) fn refuse_further(request: &Request, welcome: &Welcome) -> Option<ErrorBody> {
    let key = match request {
        _ if welcome.further_options => return None,
        Request::DeclareQueue { options, .. }
        | Request::DeclareEphemeral { options, .. }
        | Request::Amqp(AmqpRequest::DeclareQueue { options, .. })
        | Request::DryRun(DryRun::DeclareQueue { options, .. }) => {
            options.further.first()?.0.clone()
        }
        Request::Accounts(AccountRequest::Put { put, .. }) if let Put::Policy(policy) = &**put => {
            let source: Value = policy.source.as_ref()?.parse().ok()?;
            source[0].as_object()?.keys().next()?.clone()
        }
        _ => return None,
    };
    let text = format!("this broker would ignore {key}; upgrade it, or set a policy over HTTP");
    Some(ErrorBody::not_done(ErrorCode::NotAllowed, text))
}

/// Moves the groups and the deduplication from `options` into a declaration. Its other arguments
/// make the queue behave like a native one.
pub(crate) fn take_declaration(options: &mut QueueOptions) -> AmqpDeclaration {
    let mut arguments = deduplication_arguments(options.deduplication.take().as_ref());
    if let Some(group_by) = options.group_by.take() {
        arguments[GROUP_BY_ARGUMENT] = group_by.to_string().into();
    }
    // A quorum queue has the native default delivery limit, but also priorities by default.
    arguments[QUEUE_TYPE_ARGUMENT] = "quorum".into();
    if options.limits.max_priority.is_none() {
        arguments["x-ignore-priorities"] = true.into();
    }
    // A policy or an update may add the dead-letter exchange later.
    arguments["x-dead-letter-strategy"] = "at-least-once".into();
    AmqpDeclaration { durable: true, arguments: arguments.to_string() }
}

/// A JSON object with the arguments that turn `deduplication` on.
pub(crate) fn deduplication_arguments(deduplication: Option<&Deduplication>) -> Value {
    let Some(deduplication) = deduplication else { return json!({}) };
    let mut arguments = json!({ DEDUPLICATING_TYPE: true });
    match deduplication.key_source() {
        Some(DeduplicateBy::Header(name)) => arguments[KEY_HEADER] = name.as_str().into(),
        Some(DeduplicateBy::MessageId) => arguments["x-deduplicate-by"] = "message-id".into(),
        None => {}
    }
    if let Some(ttl_ms) = deduplication.ttl_ms() {
        arguments["x-cache-ttl"] = ttl_ms.into();
    }
    if let Some(keys) = deduplication.keys_max() {
        arguments["x-cache-size"] = keys.into();
    }
    arguments
}
