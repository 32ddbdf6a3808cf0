//! A queue's declaration, whether the queue exists or is only planned.

use bellwether_client::admin::AmqpDeclaration;
use bellwether_client::stats::QueueStats;
use bellwether_client::{QueueName, QueueOptions};
use bellwether_options::{Declaration, QueueType};
use serde_json::Value;

/// What decides which policies apply to a queue, and what they leave of its options.
#[derive(Clone, Copy)]
pub struct DeclaredQueue<'a> {
    pub name: &'a QueueName,
    pub options: &'a QueueOptions,
    pub amqp: Option<&'a AmqpDeclaration>,
    /// `classic`, `quorum` or `stream`.
    pub type_name: &'a str,
}

impl<'a> From<&'a QueueStats> for DeclaredQueue<'a> {
    fn from(queue: &'a QueueStats) -> DeclaredQueue<'a> {
        DeclaredQueue {
            name: &queue.summary.name,
            options: &queue.declared,
            amqp: queue.amqp.as_ref(),
            type_name: queue.queue_type.as_deref().unwrap_or("classic"),
        }
    }
}

impl<'a> DeclaredQueue<'a> {
    pub(super) fn planned(
        name: &'a QueueName,
        options: &'a QueueOptions,
        amqp: Option<&'a AmqpDeclaration>,
    ) -> DeclaredQueue<'a> {
        let arguments: Value = amqp.and_then(|it| it.arguments.parse().ok()).unwrap_or_default();
        let given = ["quorum", "stream"].into_iter().find(|it| arguments["x-queue-type"] == *it);
        DeclaredQueue { name, options, amqp, type_name: given.unwrap_or("classic") }
    }

    pub(super) fn kind(self) -> QueueType {
        QueueType::of_queue(self.type_name == "stream", self.amqp.is_some(), self.type_name)
    }

    pub(super) fn declaration(self) -> Declaration {
        let arguments = self.amqp.and_then(|it| serde_json::from_str(&it.arguments).ok());
        Declaration::new(self.kind(), self.options, arguments.as_ref())
    }
}
