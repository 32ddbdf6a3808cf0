//! Requests that read and recreate what AMQP clients have declared and published, for backups and
//! migrations. They use the request kinds 96 to 99, 126 and 127.

use bytes::BytesMut;

use super::wire::unknown;
use super::{Destination, ExchangeOptions, QueueOptions};
use crate::frame::FrameError;
use crate::groups::GROUP_BY_ARGUMENT;
use crate::hash_exchange::TYPE_ARGUMENT;
use crate::ids::ProducerHandle;
use crate::names::{ExchangeName, ProducerName, QueueName};
use crate::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};
use crate::wire::{Items, put_variant, wire_struct};

const LIST_DECLARATIONS: u8 = 96;
const DECLARE_QUEUE: u8 = 97;
const DECLARE_EXCHANGE: u8 = 98;
const ATTACH_IMPORTER: u8 = 99;
const DECLARE_HASH_EXCHANGE: u8 = 126;
const DECLARE_SPECIAL_QUEUE: u8 = 127;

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

/// A request about AMQP declarations and messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AmqpRequest {
    /// Lists a page of declarations: exchanges by name, then queues by name. Ephemeral queues are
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
    /// Attaches a producer whose messages are not routed: they all go to `queue`, and keep the
    /// exchange and routing key of their frames. Their priorities may be up to 255.
    AttachImporter {
        /// The handle, chosen by the client.
        producer: ProducerHandle,
        /// The name under which the queue deduplicates.
        name: ProducerName,
        /// The queue that stores the messages.
        queue: QueueName,
    },
}

pub(super) fn put_amqp_request(out: &mut BytesMut, request: &AmqpRequest) {
    match request {
        AmqpRequest::ListDeclarations { after } => put_variant(out, LIST_DECLARATIONS, &[after]),
        AmqpRequest::DeclareQueue { queue, options, declaration } => {
            // Grouped queues and streams have a request kind of their own.
            let arguments = declaration.arguments.replace(char::is_whitespace, "");
            let is_special = arguments.contains(GROUP_BY_ARGUMENT)
                || arguments.contains(&format!("{QUEUE_TYPE_ARGUMENT:?}:{STREAM_TYPE:?}"));
            let kind = if is_special { DECLARE_SPECIAL_QUEUE } else { DECLARE_QUEUE };
            put_variant(out, kind, &[queue, options, declaration]);
        }
        AmqpRequest::DeclareExchange { exchange, options, declaration } => {
            // Hash and delayed exchanges have a request kind of their own.
            let is_hash = declaration.arguments.contains(TYPE_ARGUMENT);
            let kind = if is_hash { DECLARE_HASH_EXCHANGE } else { DECLARE_EXCHANGE };
            put_variant(out, kind, &[exchange, options, declaration]);
        }
        AmqpRequest::AttachImporter { producer, name, queue } => {
            put_variant(out, ATTACH_IMPORTER, &[producer, name, queue]);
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
        DECLARE_QUEUE | DECLARE_SPECIAL_QUEUE => AmqpRequest::DeclareQueue {
            queue: items.next("DeclareAmqpQueue.queue")?,
            options: items.next("DeclareAmqpQueue.options")?,
            declaration: items.next("DeclareAmqpQueue.declaration")?,
        },
        DECLARE_EXCHANGE | DECLARE_HASH_EXCHANGE => AmqpRequest::DeclareExchange {
            exchange: items.next("DeclareAmqpExchange.exchange")?,
            options: items.next("DeclareAmqpExchange.options")?,
            declaration: items.next("DeclareAmqpExchange.declaration")?,
        },
        ATTACH_IMPORTER => AmqpRequest::AttachImporter {
            producer: items.next("AttachImporter.producer")?,
            name: items.next("AttachImporter.name")?,
            queue: items.next("AttachImporter.queue")?,
        },
        kind => return Err(unknown("request", kind)),
    })
}
