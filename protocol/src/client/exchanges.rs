//! Exchange and binding types, and their wire encoding.
//!
//! A declaration or a binding with further options has a request kind of its own.

use bytes::BytesMut;

use crate::arguments::Arguments;
use crate::frame::{FrameError, Problem};
use crate::names::{ExchangeName, PolicyName, QueueName, RoutingKey};
use crate::wire::{Items, Reader, Wire, put_array, put_uint, wire_enum, wire_struct};

/// An exchange's routing algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ExchangeKind {
    /// Routes to bindings whose key equals the routing key.
    Direct,
    /// Routes to all bindings.
    Fanout,
    /// Routes to bindings whose pattern matches the routing key. Words are separated by dots; `*`
    /// matches one word and `#` zero or more.
    Topic,
    /// Routes to bindings whose arguments match the message's headers.
    Headers,
}

impl ExchangeKind {
    /// Every kind.
    pub const EVERY: [ExchangeKind; 4] =
        [ExchangeKind::Direct, ExchangeKind::Fanout, ExchangeKind::Topic, ExchangeKind::Headers];

    /// The user-facing name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ExchangeKind::Direct => "direct",
            ExchangeKind::Fanout => "fanout",
            ExchangeKind::Topic => "topic",
            ExchangeKind::Headers => "headers",
        }
    }

    /// Looks up a kind by name.
    #[must_use]
    pub fn named(name: &str) -> Option<ExchangeKind> {
        ExchangeKind::EVERY.into_iter().find(|kind| kind.name() == name)
    }
}

impl std::fmt::Display for ExchangeKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// Exchange declaration options. All exchanges are durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ExchangeOptions {
    /// The routing algorithm.
    pub kind: ExchangeKind,
    /// Clients cannot publish to the exchange; it receives messages only from other exchanges.
    pub internal: bool,
    /// Delete the exchange when its last outgoing binding is removed.
    pub auto_delete: bool,
    /// The alternate exchange, for messages that match no binding.
    pub alternate: Option<ExchangeName>,
}

impl From<ExchangeKind> for ExchangeOptions {
    /// Default options for this kind.
    fn from(kind: ExchangeKind) -> ExchangeOptions {
        ExchangeOptions { kind, internal: false, auto_delete: false, alternate: None }
    }
}

impl ExchangeOptions {
    /// Whether all options other than the kind have their defaults.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        *self == ExchangeOptions::from(self.kind)
    }
}

/// An exchange's metadata as stored in the coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExchangeSummary {
    /// The exchange's name.
    pub name: ExchangeName,
    /// The declared options.
    pub options: ExchangeOptions,
    /// The number of outgoing bindings.
    pub bindings: u64,
    /// The policy that applies, if any.
    pub policy: Option<PolicyName>,
    /// The alternate exchange set by that policy.
    pub given_alternate: Option<ExchangeName>,
}

impl ExchangeSummary {
    /// The effective options, with the policy applied.
    #[must_use]
    pub fn in_force(&self) -> ExchangeOptions {
        let given = self.given_alternate.as_ref().or(self.options.alternate.as_ref());
        ExchangeOptions { alternate: given.cloned(), ..self.options.clone() }
    }
}

/// A binding's destination.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Destination {
    /// A queue.
    Queue(QueueName),
    /// Another exchange, which routes the message by its own bindings.
    Exchange(ExchangeName),
}

impl Destination {
    /// The name of the queue or the exchange.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Destination::Queue(queue) => queue.as_str(),
            Destination::Exchange(exchange) => exchange.as_str(),
        }
    }

    /// The queue's name, if the destination is a queue.
    #[must_use]
    pub fn queue(&self) -> Option<&QueueName> {
        match self {
            Destination::Queue(queue) => Some(queue),
            Destination::Exchange(_) => None,
        }
    }
}

impl std::fmt::Display for Destination {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Destination::Queue(queue) => write!(f, "queue {queue}"),
            Destination::Exchange(exchange) => write!(f, "exchange {exchange}"),
        }
    }
}

/// A binding: messages of an exchange go to a queue or to another exchange.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Binding {
    /// The source exchange.
    pub exchange: ExchangeName,
    /// The destination queue or exchange.
    pub destination: Destination,
    /// The binding key; a pattern for topic exchanges.
    pub routing_key: RoutingKey,
    /// Part of the binding's identity. A headers exchange also matches headers against them.
    pub arguments: Arguments,
}

impl Binding {
    /// Creates a queue binding with a routing key and no arguments.
    #[must_use]
    pub fn of_queue(exchange: ExchangeName, queue: QueueName, routing_key: RoutingKey) -> Binding {
        let destination = Destination::Queue(queue);
        Binding { exchange, destination, routing_key, arguments: Arguments::default() }
    }

    /// The destination queue, if the binding fits the original encoding that all versions support.
    pub(super) fn plain_queue(&self) -> Option<&QueueName> {
        self.destination.queue().filter(|_| self.arguments.is_empty())
    }
}

/// A queue binding by routing key, in the first version's format.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct QueueBinding {
    /// The source exchange.
    pub exchange: ExchangeName,
    /// The destination queue.
    pub queue: QueueName,
    /// The binding key.
    pub routing_key: RoutingKey,
}

wire_enum!(ExchangeKind "kind of exchange (1 direct, 2 fanout, 3 topic and 4 headers are known \
    here)" { Direct = 1, Fanout = 2, Topic = 3, Headers = 4 });
wire_struct!(ExchangeOptions { kind, internal, auto_delete, alternate });
wire_struct!(ExchangeSummary { name, options, bindings; policy, given_alternate });
wire_struct!(Binding { exchange, destination, routing_key; arguments });
wire_struct!(QueueBinding { exchange, queue, routing_key });

/// `[1, queue]` or `[2, exchange]`.
impl Wire for Destination {
    fn put(&self, out: &mut BytesMut) {
        put_array(out, 2);
        match self {
            Destination::Queue(queue) => {
                put_uint(out, 1);
                queue.put(out);
            }
            Destination::Exchange(exchange) => {
                put_uint(out, 2);
                exchange.put(out);
            }
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let destination = match items.next::<u64>("Destination.kind")? {
            1 => Destination::Queue(items.next("Destination.name")?),
            2 => Destination::Exchange(items.next("Destination.name")?),
            value => {
                let what = "kind of destination (1 queue and 2 exchange are known here)";
                return Err(Problem::NoSuch { what, value }.into());
            }
        };
        items.end()?;
        Ok(destination)
    }
}
