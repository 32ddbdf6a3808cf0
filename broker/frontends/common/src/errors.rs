//! Exceptions: names as clients send them, and the reply codes for the broker's errors.

use bellwether_admission::{Refusal, Rule};
use bellwether_amqp::{Exception, ReplyCode};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, InvalidName, QueueName, RoutingKey, VirtualHost};

/// The exception for an error of the broker's core.
pub fn exception(error: ErrorBody) -> Exception {
    let code = match error.code {
        ErrorCode::NoSuchQueue | ErrorCode::NoSuchExchange => ReplyCode::NotFound,
        ErrorCode::AccessRefused | ErrorCode::NotAllowed => ReplyCode::AccessRefused,
        ErrorCode::InvalidName
        | ErrorCode::InvalidOption
        | ErrorCode::OptionsDiffer
        | ErrorCode::InUse
        | ErrorCode::LimitReached
        | ErrorCode::TooFewBrokers
        | ErrorCode::QueueStopped
        | ErrorCode::MessageTooLarge => ReplyCode::PreconditionFailed,
        ErrorCode::ConnectionLimit | ErrorCode::BrokerLimit => ReplyCode::NotAllowed,
        ErrorCode::ShuttingDown => ReplyCode::ConnectionForced,
        // Clients reconnect after a connection error, which may take them to a healthier broker.
        _ => ReplyCode::InternalError,
    };
    Exception::new(code, error.message)
}

/// The exception for a refusal of the admission layer.
pub fn refused(Refusal { rule, error }: Refusal) -> Exception {
    match rule {
        Rule::Ownership => Exception::new(ReplyCode::ResourceLocked, error.message),
        Rule::Permission | Rule::ReservedName | Rule::UserId | Rule::Limit => exception(error),
    }
}

pub fn precondition(text: impl Into<String>) -> Exception {
    Exception::new(ReplyCode::PreconditionFailed, text)
}

/// As in RabbitMQ, this closes the connection.
pub fn not_for_streams(what: &str, stream: &QueueName) -> Exception {
    Exception::new(ReplyCode::NotImplemented, format!("{what} not supported by stream '{stream}'"))
}

/// `kind` is "queue" or "exchange".
pub fn not_found(kind: &str, name: &str, host: &VirtualHost) -> Exception {
    Exception::new(ReplyCode::NotFound, format!("no {kind} '{name}' in vhost '{host}'"))
}

pub fn queue_name(name: &str) -> Result<QueueName, Exception> {
    QueueName::new(without_line_breaks(name)).map_err(invalid)
}

pub fn exchange_name(name: &str) -> Result<ExchangeName, Exception> {
    ExchangeName::new(without_line_breaks(name)).map_err(invalid)
}

pub fn routing_key(key: &str) -> Result<RoutingKey, Exception> {
    RoutingKey::new(key).map_err(invalid)
}

/// The key of a publish, which may have control characters.
pub fn publish_key(key: &str) -> Result<RoutingKey, Exception> {
    RoutingKey::as_sent(key).map_err(invalid)
}

/// RabbitMQ strips CR and LF from names.
fn without_line_breaks(name: &str) -> String {
    name.replace(['\r', '\n'], "")
}

fn invalid(error: InvalidName) -> Exception {
    precondition(error.to_string())
}
