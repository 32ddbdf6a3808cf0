//! Dry runs of declarations: the checks of the real ones, against the cache and without a write.

use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_protocol::client::{
    Binding, ExchangeOptions, Policy, QueueOptions, QuotaKind, QuotaUsage,
};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use uuid::Uuid;

use super::{Declarations, arguments, bindings, ephemeral, exchanges, policies};

impl Declarations {
    /// Checks the declaration of a new queue.
    pub fn dry_run_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        options: QueueOptions,
        amqp: Option<&AmqpDeclaration>,
    ) -> Result<(), ErrorBody> {
        let options = self.checked_new_queue(name, options, amqp)?;
        arguments::check_new_queue(amqp)?;
        if let Some(holder) =
            self.catalog.find_queue(host, name).filter(|queue| queue.owner.is_some())
        {
            return Err(ephemeral::held_exclusively(name, holder.queue));
        }
        self.plan(QueueId(Uuid::nil()), host, name, &options).map(drop)
    }

    /// Checks the declaration of a new exchange. Its alternate need not exist.
    pub fn dry_run_exchange(
        &self,
        name: &ExchangeName,
        options: &ExchangeOptions,
        amqp: Option<&AmqpDeclaration>,
    ) -> Result<(), ErrorBody> {
        exchanges::reject_default(name, "it always exists and cannot be declared")?;
        match amqp {
            Some(amqp) => exchanges::check_amqp_declaration(name, options, amqp),
            None => exchanges::check_options(name, options),
        }
    }

    /// Checks a binding whose ends need not exist. Returns the limit on the bindings of one
    /// destination, with a usage of 0.
    pub fn dry_run_binding(&self, binding: &Binding) -> Result<QuotaUsage, ErrorBody> {
        bindings::check_ends(binding)?;
        let most = self.catalog.quotas().bindings_per_queue_max as u64;
        Ok(QuotaUsage { of: QuotaKind::BindingsOfQueue, used: 0, most })
    }

    /// Checks a policy.
    pub fn dry_run_policy(&self, policy: Policy) -> Result<(), ErrorBody> {
        policies::checked(policy).map(drop)
    }
}

#[cfg(test)]
mod tests {

    use bellwether_protocol::client::ExchangeKind;

    use super::*;
    use crate::test_support::*;

    #[tokio::test]
    async fn a_dry_run_declares_nothing() {
        let broker = TestBroker::new().await;
        let (exchange, amqp) = (ExchangeName::new("e").unwrap(), AmqpDeclaration::default());
        let declarations = &broker.declarations;
        declarations.dry_run_queue(&host(), &queue("q"), options(1), Some(&amqp)).unwrap();
        declarations
            .dry_run_exchange(&exchange, &ExchangeKind::Direct.into(), Some(&amqp))
            .unwrap();
        assert!(broker.catalog.find_queue(&host(), &queue("q")).is_none());
        assert!(broker.catalog.find_exchange(&host(), &exchange).is_none());
    }
}
