//! Dry runs of declarations: the checks of the real ones, against the cache and without a write.

use bellwether_coordinator::records::{
    AmqpDeclaration, FEATURE_LEVEL_AMQP, FEATURE_LEVEL_EXCHANGES, FEATURE_LEVEL_POLICIES,
};
use bellwether_protocol::client::{
    Binding, ExchangeOptions, Lifetime, Policy, QueueOptions, QuotaKind, QuotaUsage,
};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, VirtualHost};
use uuid::Uuid;

use super::{
    Declarations, bindings, create, deduplication, ephemeral, exchanges, policies, queue_limits,
};

impl Declarations {
    /// Checks the declaration of a new queue.
    pub fn dry_run_queue(
        &self,
        host: &VirtualHost,
        name: &QueueName,
        options: QueueOptions,
        amqp: Option<&AmqpDeclaration>,
    ) -> Result<(), ErrorBody> {
        let options = create::checked_queue(name, options, amqp)?;
        deduplication::check_new_queue(amqp)?;
        if let Some(holder) =
            self.catalog.find_queue(host, name).filter(|queue| queue.owner.is_some())
        {
            return Err(ephemeral::held_exclusively(name, holder.queue));
        }
        let levels = [
            amqp.map(|_| FEATURE_LEVEL_AMQP),
            create::queue_feature_level(amqp).map(|(level, _)| level),
            options.single_active_consumer.then_some(FEATURE_LEVEL_EXCHANGES),
            (options.lifetime != Lifetime::default()).then_some(FEATURE_LEVEL_POLICIES),
            queue_limits::feature_level(&options).map(|(level, _)| level),
        ];
        if let Some(level) = levels.into_iter().flatten().max() {
            self.catalog.check_live_feature_level(level, "queues with these options")?;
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
        if let Some(amqp) = amqp {
            let needs = exchanges::exchange_feature_level(name, options, amqp)?;
            let (level, what) = needs.unwrap_or((FEATURE_LEVEL_AMQP, "AMQP"));
            return self.catalog.check_live_feature_level(level, what);
        }
        exchanges::check_options(name, options)?;
        if exchanges::needs_no_feature_level(options) {
            return Ok(());
        }
        self.catalog
            .check_live_feature_level(FEATURE_LEVEL_EXCHANGES, "exchanges with these options")
    }

    /// Checks a binding whose ends need not exist. Returns the limit on the bindings of one
    /// destination, with a usage of 0.
    pub fn dry_run_binding(&self, binding: &Binding) -> Result<QuotaUsage, ErrorBody> {
        bindings::check_ends(binding)?;
        if let Some((level, what)) = bindings::feature_level(binding) {
            self.catalog.check_live_feature_level(level, what)?;
        }
        let most = self.catalog.quotas().bindings_per_queue_max as u64;
        Ok(QuotaUsage { of: QuotaKind::BindingsOfQueue, used: 0, most })
    }

    /// Checks a policy.
    pub fn dry_run_policy(&self, policy: Policy) -> Result<(), ErrorBody> {
        policies::checked(policy)?;
        self.catalog.check_live_feature_level(FEATURE_LEVEL_POLICIES, "policies")
    }
}

#[cfg(test)]
mod tests {
    use bellwether_coordinator::records::BrokerRecord;
    use bellwether_protocol::client::ExchangeKind;
    use bellwether_protocol::error::ErrorCode;

    use super::*;
    use crate::test_support::*;

    #[tokio::test]
    async fn a_dry_run_refuses_what_an_older_broker_does_not_support() {
        let broker = TestBroker::new().await;
        let exchange = ExchangeName::new("e").unwrap();
        let results = |declarations: &Declarations| {
            [
                declarations.dry_run_queue(
                    &host(),
                    &queue("q"),
                    options(1),
                    Some(&AmqpDeclaration::default()),
                ),
                declarations.dry_run_exchange(
                    &exchange,
                    &ExchangeKind::Direct.into(),
                    Some(&AmqpDeclaration::default()),
                ),
            ]
            .map(|result| result.map_err(|error| error.code))
        };
        assert_eq!(results(&broker.declarations), [Ok(()); 2]);
        assert!(broker.catalog.find_queue(&host(), &queue("q")).is_none());
        let older =
            BrokerRecord { feature_level: FEATURE_LEVEL_POLICIES, ..record(incarnation_of(2)) };
        register_with(&*broker.session, older).await;
        let refused =
            |_: &crate::Catalog| results(&broker.declarations) == [Err(ErrorCode::NotAllowed); 2];
        broker.until("both are refused", refused).await;
    }
}
