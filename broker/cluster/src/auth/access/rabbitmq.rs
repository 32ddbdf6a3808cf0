//! Where permissions that were converted from RabbitMQ's keep its rules, so that a user can do what
//! it could do there, and no more.

use bellwether_protocol::error::ErrorBody;
use bellwether_shard::names::reply;

use super::{Operation, Resource, ResourceKind, Rights};

/// The default exchange's name in RabbitMQ's permissions.
pub(super) const DEFAULT_EXCHANGE: &str = "amq.default";

impl Rights {
    /// Whether a passive declare is allowed. RabbitMQ 4.2 needs no permission for one.
    #[must_use]
    pub fn may_check_existence(&self, name: &str) -> bool {
        self.has_rabbitmq_rules() || self.can_see(name)
    }

    /// Checks an AMQP declaration of an object that exists, given the result for creating it.
    /// RabbitMQ checks the permissions for a dead-letter or alternate exchange only on creation.
    ///
    /// # Errors
    /// `AccessRefused`, naming the missing permission.
    pub fn may_redeclare(
        &self,
        kind: ResourceKind,
        name: &str,
        may_create: &Result<(), ErrorBody>,
    ) -> Result<(), ErrorBody> {
        match may_create {
            Err(_) if self.has_rabbitmq_rules() => self.may_configure(kind, name),
            result => result.clone(),
        }
    }

    /// Publishing through the default exchange needs write permission on the queue. In RabbitMQ
    /// that only allows binding the queue, and publishing needs it on `amq.default`.
    pub(super) fn may_publish_to_queue(
        &self,
        operation: Operation,
        queue: &str,
    ) -> Result<(), ErrorBody> {
        let checks_key = self.service().is_none() && !reply::is_reserved(queue);
        if let Some(outside) = self.outside().filter(|_| checks_key) {
            self.check_outside_key(outside, operation, DEFAULT_EXCHANGE, queue)?;
        }
        match self.has_rabbitmq_rules() {
            true => self.check_permission(operation, Resource::Exchange(DEFAULT_EXCHANGE)),
            false => self.check_permission(operation, Resource::Queue(queue)),
        }
    }

    pub(super) fn has_rabbitmq_rules(&self) -> bool {
        let permitted = self.user().and_then(|user| user.permitted(&self.host));
        self.outside().is_some() && self.is_member()
            || permitted.is_some_and(|permitted| permitted.from_rabbitmq)
    }
}
