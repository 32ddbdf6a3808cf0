//! Requests that read and recreate what AMQP clients have declared, for backups. They use the
//! request kinds 96 to 98.

use bytes::BytesMut;

use super::wire::unknown;
use super::{Destination, ExchangeOptions, QueueOptions};
use crate::frame::FrameError;
use crate::names::{ExchangeName, QueueName};
use crate::wire::{Items, put_variant, wire_struct};

const LIST_DECLARATIONS: u8 = 96;
const DECLARE_QUEUE: u8 = 97;
const DECLARE_EXCHANGE: u8 = 98;

/// What an AMQP client stated when it declared a queue or an exchange, beyond its options. Later
/// AMQP declarations of the same name are compared with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmqpDeclaration {
    /// The `durable` flag. It does not change how anything is stored.
    pub durable: bool,
    /// The arguments table, as a JSON object.
    pub arguments: String,
}

wire_struct!(AmqpDeclaration { durable, arguments });

/// A request about AMQP declarations. Older brokers reject these.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AmqpRequest {
    /// Lists a page of declarations: exchanges by name, then queues by name. Exclusive queues are
    /// omitted. An empty page marks the end.
    ListDeclarations {
        /// The last entry of the previous page.
        after: Option<Destination>,
    },
    /// Creates a queue as an AMQP client would, so the options may have values that only AMQP
    /// allows. Also succeeds if the queue exists with the same `declaration`.
    DeclareQueue {
        /// The queue's name.
        queue: QueueName,
        /// The options in effect. They are not derived from the arguments.
        options: QueueOptions,
        /// What to store with the queue.
        declaration: AmqpDeclaration,
    },
    /// Creates an exchange as an AMQP client would, so its alternate need not exist. Also succeeds
    /// if the exchange exists with the same `options` and `declaration`.
    DeclareExchange {
        /// The exchange's name.
        exchange: ExchangeName,
        /// The options in effect. They are not derived from the arguments.
        options: ExchangeOptions,
        /// What to store with the exchange.
        declaration: AmqpDeclaration,
    },
}

pub(super) fn put_amqp_request(out: &mut BytesMut, request: &AmqpRequest) {
    match request {
        AmqpRequest::ListDeclarations { after } => put_variant(out, LIST_DECLARATIONS, &[after]),
        AmqpRequest::DeclareQueue { queue, options, declaration } => {
            put_variant(out, DECLARE_QUEUE, &[queue, options, declaration]);
        }
        AmqpRequest::DeclareExchange { exchange, options, declaration } => {
            put_variant(out, DECLARE_EXCHANGE, &[exchange, options, declaration]);
        }
    }
}

pub(super) fn take_amqp_request(
    items: &mut Items<'_>,
    kind: u8,
) -> Result<AmqpRequest, FrameError> {
    Ok(match kind {
        LIST_DECLARATIONS => {
            AmqpRequest::ListDeclarations { after: items.next("ListAmqpDeclarations.after")? }
        }
        DECLARE_QUEUE => AmqpRequest::DeclareQueue {
            queue: items.next("DeclareAmqpQueue.queue")?,
            options: items.next("DeclareAmqpQueue.options")?,
            declaration: items.next("DeclareAmqpQueue.declaration")?,
        },
        DECLARE_EXCHANGE => AmqpRequest::DeclareExchange {
            exchange: items.next("DeclareAmqpExchange.exchange")?,
            options: items.next("DeclareAmqpExchange.options")?,
            declaration: items.next("DeclareAmqpExchange.declaration")?,
        },
        kind => return Err(unknown("request", kind)),
    })
}
