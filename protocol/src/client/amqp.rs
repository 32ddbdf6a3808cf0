//! Requests that read and recreate what AMQP clients have declared and published, for backups and
//! migrations.

use super::rules::Permission::{Administrator, Compound};
use super::rules::{READ_DEFINITIONS, Rules, needs};
use super::{Destination, ExchangeOptions, QueueOptions};
use crate::groups::GROUP_BY_ARGUMENT;
use crate::hash_exchange::TYPE_ARGUMENT;
use crate::ids::ProducerHandle;
use crate::names::{ExchangeName, ProducerName, QueueName};
use crate::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};
use crate::wire::Field::Plain;
use crate::wire::{Emit, wire_struct, wire_table};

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

wire_table! {
    /// A request about AMQP declarations and messages.
    pub enum AmqpRequest("request") -> Rules {
        /// Lists a page of declarations: exchanges by name, then queues by name. Ephemeral queues
        /// are omitted. An empty page marks the end.
        ListDeclarations {
            /// The last entry of the previous page.
            after: Option<Destination>,
        } = 96 => needs(READ_DEFINITIONS).listing();
        /// Creates a queue as an AMQP client would, so the options may have values that only AMQP
        /// allows. Also succeeds if the queue exists with the same `declaration`.
        DeclareQueue {
            /// The queue's name.
            queue: QueueName,
            /// The options in effect. They are not derived from the arguments.
            options: QueueOptions,
            /// What to store with the queue.
            declaration: AmqpDeclaration,
        } = 97 | 127, put: put_declare_queue => needs(Compound);
        /// Creates an exchange as an AMQP client would, so its alternate need not exist. Also
        /// succeeds if the exchange exists with the same `options` and `declaration`.
        DeclareExchange {
            /// The exchange's name.
            exchange: ExchangeName,
            /// The options in effect. They are not derived from the arguments.
            options: ExchangeOptions,
            /// What to store with the exchange.
            declaration: AmqpDeclaration,
        } = 98 | 126, put: put_declare_exchange => needs(Compound);
        /// Attaches a producer whose messages are not routed: they all go to `queue`, and keep the
        /// exchange and routing key of their frames. Their priorities may be up to 255.
        // An importer chooses any routing key, and dead letters are routed by that key.
        AttachImporter {
            /// The handle, chosen by the client.
            producer: ProducerHandle,
            /// The name under which the queue deduplicates.
            name: ProducerName,
            /// The queue that stores the messages.
            queue: QueueName,
        } = 99 => needs(Administrator("import messages"));
    }
}

/// Grouped queues and streams have a request kind of their own.
fn put_declare_queue(
    emit: Emit<'_>,
    [plain, special]: [u8; 2],
    queue: &QueueName,
    options: &QueueOptions,
    declaration: &AmqpDeclaration,
) {
    let arguments = declaration.arguments.replace(char::is_whitespace, "");
    let is_special = arguments.contains(GROUP_BY_ARGUMENT)
        || arguments.contains(&format!("{QUEUE_TYPE_ARGUMENT:?}:{STREAM_TYPE:?}"));
    let kind = if is_special { special } else { plain };
    emit(kind, &[Plain(queue), Plain(options), Plain(declaration)]);
}

/// Hash and delayed exchanges have a request kind of their own.
fn put_declare_exchange(
    emit: Emit<'_>,
    [plain, special]: [u8; 2],
    exchange: &ExchangeName,
    options: &ExchangeOptions,
    declaration: &AmqpDeclaration,
) {
    let kind = if declaration.arguments.contains(TYPE_ARGUMENT) { special } else { plain };
    emit(kind, &[Plain(exchange), Plain(options), Plain(declaration)]);
}
