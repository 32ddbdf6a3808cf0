//! Binding and unbinding queues and exchanges. The reply waits until every broker routes by the
//! change.

use bellwether_admission::AdmittedRequest;
use bellwether_amqp::{Exception, Method, ReplyCode, Table, binding_arguments};
use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::client::{Binding, Destination, Request};
use bellwether_protocol::error::ErrorCode;

use super::Client;
use super::exchanges::named_exchange;
use crate::errors::{self, exception, not_found, queue_name};

impl Client {
    pub(super) async fn change_binding(&self, method: Method) -> Result<Method, Exception> {
        let queue = |name: &str| queue_name(name).map(Destination::Queue);
        let exchange = |name: &str| named_exchange(name).map(Destination::Exchange);
        let (source, destination, key, arguments, reply) = match &method {
            Method::QueueBind { queue: name, exchange, routing_key, arguments, .. } => {
                (exchange, queue(name)?, routing_key, arguments, Method::QueueBindOk)
            }
            Method::QueueUnbind { queue: name, exchange, routing_key, arguments } => {
                (exchange, queue(name)?, routing_key, arguments, Method::QueueUnbindOk)
            }
            Method::ExchangeBind { destination, source, routing_key, arguments, .. } => {
                (source, exchange(destination)?, routing_key, arguments, Method::ExchangeBindOk)
            }
            Method::ExchangeUnbind { destination, source, routing_key, arguments, .. } => {
                (source, exchange(destination)?, routing_key, arguments, Method::ExchangeUnbindOk)
            }
            other => {
                let text = format!("unexpected method {}", other.name());
                return Err(Exception::new(ReplyCode::CommandInvalid, text));
            }
        };
        let binding = Binding {
            exchange: named_exchange(source)?,
            destination,
            routing_key: errors::routing_key(key)?,
            arguments: Arguments::default(),
        };
        let admitted = self.admit(Request::Bind(binding.clone())).await?;
        match reply {
            Method::QueueBindOk | Method::ExchangeBindOk => {
                self.bind(admitted, binding, arguments).await?
            }
            _ => self.unbind(admitted, binding, arguments).await?,
        }
        Ok(reply)
    }

    async fn bind(
        &self,
        admitted: AdmittedRequest,
        binding: Binding,
        arguments: &Table,
    ) -> Result<(), Exception> {
        let Some(binding) = self.resolve(binding, arguments).await? else { return Ok(()) };
        let catalog = &self.service.catalog;
        let topology = &self.service.topology;
        if let Some(queue) = binding.destination.queue().and_then(|name| self.deferred_queue(name))
        {
            self.finish_create(queue, Some(&binding)).await?;
        }
        if catalog.has_binding(&self.host, &binding) {
            let mut exchanges = vec![&binding.exchange];
            if let Destination::Exchange(destination) = &binding.destination {
                exchanges.push(destination);
            }
            self.ensure_current(&exchanges).await?;
        }
        if !catalog.has_binding(&self.host, &binding) {
            return admitted
                .execute(|_| topology.bind(&self.host, &binding))
                .await
                .map_err(exception);
        }
        topology.confirm_binding(&self.host, &binding).await;
        Ok(())
    }

    /// As in RabbitMQ, it is no error if the binding or either of its ends does not exist.
    async fn unbind(
        &self,
        admitted: AdmittedRequest,
        binding: Binding,
        arguments: &Table,
    ) -> Result<(), Exception> {
        let binding = match self.resolve(binding, arguments).await {
            Ok(Some(binding)) => binding,
            Err(error) if error.code != ReplyCode::NotFound => return Err(error),
            Ok(None) | Err(_) => return Ok(()),
        };
        let implied = self.service.catalog.implied_by_unbind(&self.host, &binding);
        let bindings = Vec::from_iter([binding].into_iter().chain(implied));
        match admitted.execute(|_| self.service.topology.unbind(&self.host, &bindings)).await {
            Ok(()) => {}
            Err(error)
                if matches!(error.code, ErrorCode::NoSuchQueue | ErrorCode::NoSuchExchange) => {}
            Err(error) => return Err(exception(error)),
        }
        Ok(())
    }

    /// Checks both ends and adds the arguments. `None` for a legal binding that can route nothing.
    async fn resolve(
        &self,
        binding: Binding,
        arguments: &Table,
    ) -> Result<Option<Binding>, Exception> {
        let missing = |name: &str| not_found("exchange", name, &self.host);
        let source = self.find_exchange(&binding.exchange).await?;
        let (source, _) = source.ok_or_else(|| missing(binding.exchange.as_str()))?;
        match &binding.destination {
            // The bind writes such a queue together with its binding.
            Destination::Queue(name) if self.deferred_queue(name).is_some() => {}
            Destination::Queue(name) => drop(self.usable_queue(name).await?),
            Destination::Exchange(name) => {
                self.find_exchange(name).await?.ok_or_else(|| missing(name.as_str()))?;
            }
        }
        let arguments = binding_arguments(source.kind, arguments)?;
        Ok(arguments.map(|arguments| Binding { arguments, ..binding }))
    }
}
