//! The steps that create definitions in a cluster. An import of RabbitMQ's format and a restore of
//! Bellwether's both plan a list of steps, pass it through [`Checks`], and then apply it.

mod apply;
mod check;

use bellwether_client::admin::{AmqpDeclaration, Parameter, Put};
use bellwether_client::{
    Binding, ExchangeName, ExchangeOptions, Policy, QueueName, QueueOptions, QueueUpdate,
};

pub use self::apply::{Failed, Retry};
pub use self::check::{Checks, Present};
use crate::report::Object;

/// Requests in flight at once.
pub(crate) const CONCURRENCY: usize = 32;

/// One idempotent change, and the object that errors name for it.
pub struct Step {
    pub object: Object,
    pub operation: Operation,
}

impl Step {
    /// How many changes of an import's report the step makes.
    pub(crate) fn changes(&self) -> usize {
        match &self.operation {
            Operation::Put(Put::Policies(batch)) if batch.staged_for.is_some() => 0,
            Operation::Put(Put::Policies(batch)) => {
                (batch.policies.len() + batch.operator_policies.len()).max(1)
            }
            _ => 1,
        }
    }
}

pub enum Operation {
    Put(Put),
    /// A policy with native options only.
    SetPolicy(Policy),
    Exchange {
        name: ExchangeName,
        options: ExchangeOptions,
        amqp: Option<AmqpDeclaration>,
    },
    DeleteExchange(ExchangeName),
    Queue {
        name: QueueName,
        options: QueueOptions,
        amqp: Option<AmqpDeclaration>,
        /// What the declaration cannot say about a queue that was updated.
        update: Option<Box<QueueUpdate>>,
    },
    Bind(Binding),
    Setting {
        key: String,
        value: String,
    },
    Parameter(Parameter),
}

impl From<Put> for Operation {
    fn from(put: Put) -> Operation {
        Operation::Put(put)
    }
}
