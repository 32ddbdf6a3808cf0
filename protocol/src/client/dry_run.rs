//! Dry runs: a broker says whether it would refuse an operation, and changes nothing. A restore
//! checks every step this way before it takes the first.

use bytes::BytesMut;

use super::wire::unknown;
use super::{AmqpDeclaration, Binding, ExchangeOptions, Policy, QueueOptions};
use crate::frame::FrameError;
use crate::names::{ExchangeName, QueueName};
use crate::wire::{Items, put_variant, wire_struct};

/// The request kind. The operation's number follows it.
pub(super) const DRY_RUN: u8 = 110;

/// An operation to check. Each is judged alone, so the objects that a declaration refers to need
/// not exist yet, and quotas are left to the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DryRun {
    /// Creates a queue.
    DeclareQueue {
        /// The queue's name.
        queue: QueueName,
        /// The queue's options.
        options: QueueOptions,
        /// Set to declare the queue as an AMQP client would.
        amqp: Option<AmqpDeclaration>,
    },
    /// Creates an exchange.
    DeclareExchange {
        /// The exchange's name.
        exchange: ExchangeName,
        /// The exchange's options.
        options: ExchangeOptions,
        /// Set to declare the exchange as an AMQP client would.
        amqp: Option<AmqpDeclaration>,
    },
    /// Creates a binding. The response holds the limit on the bindings of one destination.
    Bind(Binding),
    /// Creates a policy.
    SetPolicy(Policy),
    /// Changes a cluster-wide setting.
    ChangeSetting {
        /// The setting. Its value is not checked, because it may depend on other settings.
        key: String,
    },
    /// Publishes messages directly to a queue and browses them. Only the queue's leader answers.
    Publish(Backlog),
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

pub(super) fn put_dry_run(out: &mut BytesMut, dry_run: &DryRun) {
    match dry_run {
        DryRun::DeclareQueue { queue, options, amqp } => {
            put_variant(out, DRY_RUN, &[&1u8, queue, options, amqp]);
        }
        DryRun::DeclareExchange { exchange, options, amqp } => {
            put_variant(out, DRY_RUN, &[&2u8, exchange, options, amqp]);
        }
        DryRun::Bind(binding) => put_variant(out, DRY_RUN, &[&3u8, binding]),
        DryRun::SetPolicy(policy) => put_variant(out, DRY_RUN, &[&4u8, policy]),
        DryRun::ChangeSetting { key } => put_variant(out, DRY_RUN, &[&5u8, key]),
        DryRun::Publish(backlog) => put_variant(out, DRY_RUN, &[&6u8, backlog]),
    }
}

pub(super) fn take_dry_run(items: &mut Items<'_>) -> Result<DryRun, FrameError> {
    Ok(match items.next("DryRun.operation")? {
        1 => DryRun::DeclareQueue {
            queue: items.next("DryRun.queue")?,
            options: items.next("DryRun.options")?,
            amqp: items.next("DryRun.amqp")?,
        },
        2 => DryRun::DeclareExchange {
            exchange: items.next("DryRun.exchange")?,
            options: items.next("DryRun.options")?,
            amqp: items.next("DryRun.amqp")?,
        },
        3 => DryRun::Bind(items.next("DryRun.binding")?),
        4 => DryRun::SetPolicy(items.next("DryRun.policy")?),
        5 => DryRun::ChangeSetting { key: items.next("DryRun.key")? },
        6 => DryRun::Publish(items.next("DryRun.backlog")?),
        operation => return Err(unknown("dry run", operation)),
    })
}
