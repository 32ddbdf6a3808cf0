//! The headers that describe a queue or a consumer. All headers are text, so each argument gets the
//! type that AMQP expects.

use bellwether_amqp::{Exception, Field, Table};
use bellwether_options::{Kind, Spec, is_deduplication_argument};

use crate::frame::{flag, number};
use crate::{Command, Frame, invalid};

/// How a subscription's messages are acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AckMode {
    /// By the broker, when it sends them.
    #[default]
    Auto,
    /// An `ACK` or `NACK` also settles the subscription's earlier messages.
    Cumulative,
    Individual,
}

/// The consumer that a `SUBSCRIBE` asks for.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConsumerOptions {
    pub ack: AckMode,
    /// The maximum of unacknowledged messages. `None` is no limit.
    pub prefetch: Option<u32>,
    /// As for `basic.consume`.
    pub arguments: Table,
}

impl ConsumerOptions {
    pub fn of(frame: &Frame) -> Result<ConsumerOptions, Exception> {
        let ack = match frame.header("ack").map(str::trim) {
            None | Some("auto") => AckMode::Auto,
            Some("client") => AckMode::Cumulative,
            Some("client-individual") => AckMode::Individual,
            Some(other) => return Err(invalid("ack", other, "auto, client or client-individual")),
        };
        let prefetch = frame.number::<i64>("prefetch-count")?;
        let prefetch = prefetch.and_then(|count| u32::try_from(count).ok());
        let prefetch = prefetch.filter(|count| *count > 0 && ack != AckMode::Auto);
        let mut arguments = Table::default();
        for (name, value) in &frame.headers {
            let field = match name.as_str() {
                "x-consumer-timeout" | "x-priority" => Field::I64(number(name, value)?),
                "x-stream-cursor" => Field::text(value),
                "x-stream-filter" => Field::Array(value.split(',').map(Field::text).collect()),
                "x-stream-match-unfiltered" => Field::Bool(flag(value) == Some(true)),
                "x-stream-offset" => match value.split_once('=') {
                    Some(("offset", offset)) => Field::I64(number(name, offset)?),
                    Some(("timestamp", seconds)) => Field::Timestamp(number(name, seconds)?),
                    Some(_) | None => Field::text(value),
                },
                _ => continue,
            };
            arguments.set(name, field);
        }
        Ok(ConsumerOptions { ack, prefetch, arguments })
    }
}

/// What a frame says about its queue. The defaults depend on the destination.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueOptions {
    /// `x-queue-name`.
    pub name: Option<String>,
    pub durable: Option<bool>,
    pub auto_delete: Option<bool>,
    pub exclusive: Option<bool>,
    /// As for `queue.declare`.
    pub arguments: Table,
}

impl QueueOptions {
    pub fn of(frame: &Frame) -> Result<QueueOptions, Exception> {
        let mut arguments = Table::default();
        // `x-consumer-timeout` belongs to the consumer.
        for (name, value) in frame.headers.iter().filter(|(name, _)| name != "x-consumer-timeout") {
            if let Some(spec) = Spec::of_argument(name).filter(|_| !is_of_message(frame, name)) {
                arguments.set(name, argument(spec.kind, name, value)?);
            }
        }
        let mut durable = frame.flag("durable");
        // A subscriber that has misspelled this flag would lose messages without notice.
        if let (Command::Subscribe, None, Some(value)) =
            (frame.command, durable, frame.header("durable"))
        {
            return Err(invalid("durable", value, "true or false"));
        }
        // `persistent:true` is the older spelling.
        let is_persistent = frame.flag("persistent") == Some(true);
        if durable.is_none() && is_persistent {
            durable = Some(true);
        }
        Ok(QueueOptions {
            name: frame.header("x-queue-name").filter(|name| !name.is_empty()).map(str::to_owned),
            durable,
            auto_delete: frame.flag("auto-delete"),
            exclusive: frame.flag("exclusive"),
            arguments,
        })
    }
}

/// In a `SEND`, `x-deduplication-header` holds the message's key and does not name a header.
fn is_of_message(frame: &Frame, name: &str) -> bool {
    frame.command == Command::Send
        && is_deduplication_argument(name)
        && (name == "x-deduplication-header" || frame.header("x-message-deduplication").is_none())
}

fn argument(kind: Kind, name: &str, value: &str) -> Result<Field, Exception> {
    Ok(match kind {
        Kind::Count(..) | Kind::Limit => Field::I64(number(name, value)?),
        Kind::Flag => {
            Field::Bool(flag(value).ok_or_else(|| invalid(name, value, "true or false"))?)
        }
        Kind::Ignored(_) => value.parse().map_or_else(|_| Field::text(value), Field::I64),
        Kind::Number(..)
        | Kind::Choice(_)
        | Kind::Exchange
        | Kind::RoutingKey
        | Kind::GroupBy
        | Kind::HeaderName
        | Kind::Interval
        | Kind::Upstreams => Field::text(value),
    })
}
