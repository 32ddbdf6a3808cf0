//! The rules for consumers: what they may read, how many a connection has, and how much each holds.

use bellwether_cluster::config::Limits;
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};

use crate::audit_event::AuditEvent;
use crate::{Admission, Refusal, Rule, WayIn};

/// What a subscription reads. A reply queue's consumer needs neither permission.
#[derive(Clone, Default)]
pub struct Reads {
    pub queue: Option<QueueName>,
    /// Set if the client has named an exchange, and the broker binds for it.
    pub binding: Option<(ExchangeName, RoutingKey)>,
}

impl Admission {
    /// Admits a subscription, at its start and after each change of the user.
    pub fn consume(&self, reads: &Reads) -> Result<(), Refusal> {
        if let Some((exchange, key)) = &reads.binding {
            self.subscribe(exchange, key)?;
        }
        match &reads.queue {
            Some(queue) => self.consume_queue(queue),
            None => Ok(()),
        }
    }

    /// [`Admission::consume`] for a queue alone.
    pub fn consume_queue(&self, queue: &QueueName) -> Result<(), Refusal> {
        self.permit("consume from", queue, self.rights().may_read(queue))
    }

    /// [`Admission::consume`] for a topic filter alone.
    pub fn subscribe(&self, exchange: &ExchangeName, key: &RoutingKey) -> Result<(), Refusal> {
        self.permit("subscribe to", exchange, self.rights().may_subscribe(exchange, key))
    }

    /// Admits a subscription that has no queue. A login service is asked about the one that it
    /// would have in RabbitMQ, which `name` derives from the MQTT client id.
    pub fn subscription_queue(&self, name: impl FnOnce(&str) -> String) -> Result<(), Refusal> {
        let Some(service) = self.rights().service() else { return Ok(()) };
        let name = name(service.client_id().unwrap_or_default());
        self.permit("consume from", &name, self.rights().may_use_subscription_queue(&name))
    }

    /// Admits one more of `what`, of which the connection has `count`. The limit on consumers also
    /// applies to exclusive queues and reply queues, because each is likely to have one.
    pub fn one_more(&self, what: &'static str, count: usize) -> Result<(), Refusal> {
        let max = self.connection.consumers_max;
        if count < max {
            return Ok(());
        }
        let text = format!(
            "this connection has {max} {what}, the maximum allowed (consumers-per-connection-max)"
        );
        let refusal = Rule::Limit.refusal(ErrorCode::ConnectionLimit, text);
        Err(self.refuse(&AuditEvent::new("open more", &what), refusal))
    }

    /// The most unsettled messages that one consumer may hold. RabbitMQ's applications may rely on
    /// an unlimited prefetch, so they get a limit only if an operator has chosen one.
    #[must_use]
    pub fn prefetch_max(&self) -> u32 {
        let max = self.connection.prefetch_max;
        let is_default = max == Limits::default().prefetch_max;
        match self.connection.way_in {
            WayIn::Native | WayIn::Http => max,
            WayIn::ClientPort | WayIn::Link | WayIn::ImportedLink if is_default => u32::MAX,
            WayIn::ClientPort | WayIn::Link | WayIn::ImportedLink => max,
        }
    }
}
