//! The rules for consumers: what they may read, how many a connection has, and how much each holds.

use std::sync::Arc;

use bellwether_cluster::auth::{DeliveryGate, GateOwner, ReadCheck};
use bellwether_cluster::config::Limits;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey};

use crate::audit_event::AuditEvent;
use crate::{Admission, Refusal, Rule, WayIn, no_permission};

/// What a subscription reads. A reply queue's consumer needs neither permission.
#[derive(Clone, Default)]
pub struct Reads {
    pub queue: Option<QueueName>,
    /// Set if the client has named an exchange, and the broker binds for it.
    pub binding: Option<(ExchangeName, RoutingKey)>,
}

impl Reads {
    #[must_use]
    pub fn of_queue(queue: &QueueName) -> Reads {
        Reads { queue: Some(queue.clone()), binding: None }
    }

    /// What [`Admission::consume`] checks, for a [`DeliveryGate`].
    #[must_use]
    pub fn into_check(self) -> ReadCheck {
        Arc::new(move |rights| {
            if let Some((exchange, key)) = &self.binding {
                rights.may_subscribe(exchange, key)?;
            }
            self.queue.as_ref().map_or(Ok(()), |queue| rights.may_read(queue))
        })
    }
}

impl Admission {
    /// The gate for a consumer, if a login service decides for its user. A lasting denial closes
    /// the connection, as the loss of a stored permission does.
    pub fn delivery_gate(
        &self,
        check: impl FnOnce() -> ReadCheck,
        wake: &Arc<dyn Fn() + Send + Sync>,
    ) -> Option<DeliveryGate> {
        self.rights().service()?;
        let rights = Arc::clone(self.rights());
        self.delivery_gate_with(check(), Arc::clone(wake), move |refusal| {
            if let Some(service) = rights.service() {
                service.end(refusal.message);
            }
        })
    }

    /// Like [`Admission::delivery_gate`], but a lasting denial calls `end`.
    pub fn delivery_gate_with(
        &self,
        check: ReadCheck,
        wake: Arc<dyn Fn() + Send + Sync>,
        end: impl Fn(ErrorBody) + Send + Sync + 'static,
    ) -> Option<DeliveryGate> {
        let admission = self.clone();
        let end = Box::new(move |error: ErrorBody| {
            let event = AuditEvent::new("go on consuming in", admission.host());
            end(admission.refuse(&event, no_permission(error)).error);
        });
        DeliveryGate::new(self.rights(), check, GateOwner { wake, end })
    }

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
