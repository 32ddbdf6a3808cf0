//! What a login service is asked beyond the usual checks, so that it decides as it did for RabbitMQ.

use std::fmt;
use std::sync::Arc;

use bellwether_amqp::built_in_exchange;
use bellwether_identity::{Questions, ServiceUser};
use bellwether_metadata::Catalog;
use bellwether_protocol::client::ExchangeKind;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::names::ExchangeName;
use futures::future::BoxFuture;

use super::{Access, Operation, Resource, Rights};

/// Where the types of exchanges and `mqtt-sparkplug` are looked up.
#[derive(Clone)]
pub(super) struct CatalogHandle(pub Catalog);

impl Access {
    /// Lets the checks tell topic exchanges from others, and spell keys as the cluster does.
    #[must_use]
    pub fn with_catalog(self, catalog: &Catalog) -> Access {
        if self.rights.user().is_none() {
            return self;
        }
        let catalog = Some(CatalogHandle(catalog.clone()));
        Access::from(Arc::new(Rights { catalog, ..Rights::clone(&self.rights) }))
    }
}

impl Rights {
    pub fn service(&self) -> Option<&ServiceUser> {
        self.user()?.service()
    }

    /// Loads the login service's answers for `checks`, so that the same checks then block no thread.
    /// `None` if no answer is missing. `checks` pass whatever is not cached, and must only read.
    pub fn fetch_answers<C: FnOnce(&Rights)>(&self, checks: C) -> Option<BoxFuture<'static, ()>> {
        let service = Arc::clone(self.user()?.outside()?.identity.service.as_ref()?);
        let questions = Arc::new(Questions::default());
        checks(&Rights { questions: Some(Arc::clone(&questions)), ..self.clone() });
        if questions.is_empty() {
            return None;
        }
        Some(Box::pin(async move { service.fetch(&questions).await }))
    }

    /// Asks about the queue that RabbitMQ would declare for an MQTT or STOMP subscription.
    ///
    /// # Errors
    /// The service denies it, or is unavailable.
    pub fn may_use_subscription_queue(&self, name: &str) -> Result<(), ErrorBody> {
        for operation in [Operation::Configure, Operation::Write, Operation::Read] {
            self.check_permission(operation, Resource::Queue(name))?;
        }
        Ok(())
    }

    /// A login service decides the routing keys of topic exchanges only. An exchange that this
    /// broker does not know yet may be one.
    pub(super) fn may_be_topic_exchange(&self, exchange: &ExchangeName) -> bool {
        let types = self.catalog.as_ref();
        let stored = types.and_then(|types| types.0.exchange_kind(&self.host, exchange));
        let built_in = || Some(built_in_exchange(exchange.as_str())?.kind);
        stored.or_else(built_in).is_none_or(|kind| kind == ExchangeKind::Topic)
    }
}

impl fmt::Debug for CatalogHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CatalogHandle")
    }
}
