//! Dry runs: a broker says whether it would refuse an operation, and changes nothing. A restore
//! checks every step this way before it takes the first.

use super::{AmqpDeclaration, Binding, ExchangeOptions, Policy, QueueOptions};
use crate::names::{ExchangeName, QueueName};
use crate::wire::{wire_struct, wire_table};

wire_table! {
    /// An operation to check. Each is judged alone, so the objects that a declaration refers to
    /// need not exist yet, and quotas are left to the caller.
    pub enum DryRun("dry run") {
        /// Creates a queue.
        DeclareQueue {
            /// The queue's name.
            queue: QueueName,
            /// The queue's options.
            options: QueueOptions,
            /// Set to declare the queue as an AMQP client would.
            amqp: Option<AmqpDeclaration>,
        } = 1;
        /// Creates an exchange.
        DeclareExchange {
            /// The exchange's name.
            exchange: ExchangeName,
            /// The exchange's options.
            options: ExchangeOptions,
            /// Set to declare the exchange as an AMQP client would.
            amqp: Option<AmqpDeclaration>,
        } = 2;
        /// Creates a binding. The response holds the limit on the bindings of one destination.
        Bind(binding: Binding) = 3;
        /// Creates a policy.
        SetPolicy(policy: Policy) = 4;
        /// Changes a cluster-wide setting.
        ChangeSetting {
            /// The setting. Its value is not checked, because it may depend on other settings.
            key: String,
        } = 5;
        /// Publishes messages directly to a queue and browses them. Only the queue's leader
        /// answers.
        Publish(backlog: Backlog) = 6;
    }
}

/// The totals of the messages that are to be published to a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The target queue.
    pub queue: QueueName,
    /// The number of messages.
    pub messages: u64,
    /// Bytes of all headers and bodies.
    pub bytes: u64,
    /// Bytes of all bodies.
    pub body_bytes: u64,
    /// The lowest message size limit that admits all of them: the maximum of
    /// [`crate::message::size_limit_needed`].
    pub size_limit_needed: u64,
}

wire_struct!(Backlog { queue, messages, bytes, body_bytes, size_limit_needed });
