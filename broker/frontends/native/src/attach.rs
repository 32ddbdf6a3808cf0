//! Attaching producers and consumers to a connection, within the connection's and the broker's
//! limits.

use std::sync::Arc;

use bellwether_admission::Admission;
use bellwether_cluster::stats::ConsumerOutline;
use bellwether_protocol::client::{AttachConsumerWith, ConsumerHistory, ConsumerTerms, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{ConsumerHandle, ProducerHandle, QueueId, RequestId};
use bellwether_protocol::names::{ProducerName, QueueName, RoutingKey, VirtualHost};
use bellwether_shard::shard::input::{
    AttachConsumer, Closing, ConsumerKey, ConsumerSink, ShardInput,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

use super::Service;
use super::consumer::ClientConsumer;
use super::held_deliveries::HeldDeliveries;
use super::pull::check_terms;
use super::session::{Finished, Session, no_such_consumer};
use super::shard_requests::{SHARD_REPLY_TIMEOUT, find_led_queue, shard_timeout};

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    pub(super) fn attach_producer(
        &mut self,
        producer: ProducerHandle,
        name: Option<ProducerName>,
        routes: bool,
    ) -> Result<Response, ErrorBody> {
        check_producer_name(name.as_ref())?;
        self.check_producer_limit()?;
        // Scope the producer name to the user. Otherwise anyone who may publish to a queue could
        // use another user's producer name with very high sequence numbers, and that producer's
        // later messages would be confirmed as duplicates without being stored.
        let name = match self.admission.user() {
            Some(user) => name.map(|name| name.owned_by(user.principal())),
            None => name,
        };
        self.publisher.attach(producer, name, routes)?;
        self.service.metrics.producers.add(1);
        Ok(Response::ProducerAttached { routes })
    }

    pub(super) fn attach_importer(
        &mut self,
        producer: ProducerHandle,
        name: ProducerName,
        queue: &QueueName,
    ) -> Result<Response, ErrorBody> {
        let key = RoutingKey::new(queue).expect("a queue name is a valid routing key");
        let attached = self.attach_producer(producer, Some(name), false)?;
        self.publisher.import_into(producer, key);
        Ok(attached)
    }

    /// Checks the broker-wide producer limit. Each producer may use its full credit in memory.
    fn check_producer_limit(&self) -> Result<(), ErrorBody> {
        let max = self.service.limits.bounds.producers_max;
        check_broker_limit(self.service.metrics.producers.get(), max, "producers", "producers-max")
    }

    pub(super) fn attach_consumer(
        &mut self,
        id: RequestId,
        mut wanted: AttachConsumerWith,
        history: Option<ConsumerHistory>,
    ) {
        if let Err(error) = check_terms(&wanted) {
            return self.answer(id, Err(error));
        }
        let outlet = self.find_owned_reply_queue(&wanted.queue).and_then(|own| {
            if own.is_some() && wanted.terms != ConsumerTerms::default() {
                let text = "consumers of reply queues cannot pull or set an ack timeout: a reply \
                            queue pushes its messages at once";
                return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
            }
            let AttachConsumerWith { consumer, prefetch, terms, .. } = wanted;
            let queue = wanted.queue.clone();
            Ok((own, self.register_consumer(id, consumer, queue, prefetch, terms)?))
        });
        let (own, outlet) = match outlet {
            Ok(outlet) => outlet,
            Err(error) => return self.answer(id, Err(error)),
        };
        let (service, host) = (Arc::clone(&self.service), self.host.clone());
        wanted.prefetch = wanted.prefetch.min(self.admission.prefetch_max());
        let admission = self.admission.clone();
        self.requests.spawn(async move {
            attach(&service, &host, &admission, outlet, own, wanted, history).await;
            Finished::Other
        });
    }

    pub(super) fn register_consumer(
        &mut self,
        id: RequestId,
        handle: ConsumerHandle,
        queue: QueueName,
        prefetch: u32,
        terms: ConsumerTerms,
    ) -> Result<Arc<ClientConsumer>, ErrorBody> {
        check_prefetch(prefetch)?;
        if self.consumers.get(&handle).is_some_and(|outlet| !outlet.is_closed()) {
            let text = format!(
                "consumer handle {} is in use on this connection; choose another",
                handle.0
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        let limit = self.service.limits.consumers_per_connection_max;
        // A relay may have 100,000 consumers, so sweep only when the map would have to grow.
        if self.consumers.len() >= limit.min(self.consumers.capacity()) {
            self.consumers.retain(|_, outlet| !outlet.is_closed());
        }
        self.admission.one_more("consumers", self.consumers.len())?;
        let max = self.service.limits.bounds.consumers_max;
        check_broker_limit(
            self.service.metrics.consumers.get(),
            max,
            "consumers",
            "consumers-max",
        )?;
        let (key, outbox) = (self.service.next_consumer(), Arc::clone(&self.outbox));
        let service = Arc::clone(&self.service);
        let outlet = ClientConsumer::new(key, handle, queue, terms, id, outbox, service);
        outlet.follow_login_service(&self.admission);
        outlet.set_held(Some(HeldDeliveries::new(self.host.clone(), Arc::clone(&self.overshoot))));
        if let Some(registration) = &self.registration {
            let tag = format!("consumer-{}", handle.0);
            let outline = ConsumerOutline { tag, prefetch, ..ConsumerOutline::default() };
            outlet.set_indexed(Some(registration.consumers().add(&outlet.queue_name, outline)));
        }
        self.consumers.insert(handle, Arc::clone(&outlet));
        Ok(outlet)
    }

    pub(super) async fn detach_consumer(
        &mut self,
        handle: ConsumerHandle,
        closing: Option<Closing>,
    ) -> Result<(), ErrorBody> {
        let outlet = self.consumers.remove(&handle).ok_or_else(|| no_such_consumer(handle))?;
        if !outlet.close() {
            // The broker has already closed it.
            return Ok(());
        }
        if let Some(queue) = outlet.queue() {
            let input = match closing {
                Some(closing) => ShardInput::Close { queue, consumer: outlet.key, closing },
                None => ShardInput::Detach { queue, consumer: outlet.key },
            };
            self.service.send_to(queue, input).await;
        }
        Ok(())
    }
}

pub(super) fn check_prefetch(prefetch: u32) -> Result<(), ErrorBody> {
    if prefetch == 0 {
        let text = "prefetch is 0; it must be at least 1";
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    Ok(())
}

/// Attaches a consumer. `own` is set if the queue is one of this connection's reply queues.
async fn attach(
    service: &Arc<Service>,
    host: &VirtualHost,
    admission: &Admission,
    outlet: Arc<ClientConsumer>,
    own: Option<QueueId>,
    wanted: AttachConsumerWith,
    history: Option<ConsumerHistory>,
) {
    let AttachConsumerWith { queue, prefetch, prefetch_bytes, claim, priority, terms, .. } = wanted;
    let found = match own {
        Some(id) => Ok(id),
        None => find_led_queue(service, host, &queue).await,
    };
    let id = match found {
        Ok(id) => id,
        Err(error) => return outlet.fail_attach(error),
    };
    if let Err(refusal) = admission.use_queue(id, &queue) {
        return outlet.fail_attach(refusal.into());
    }
    outlet.set_queue(id);
    let shard = service.shards.shard_of(id);
    let (reply, attached) = oneshot::channel();
    let sink = Arc::clone(&outlet) as Arc<dyn ConsumerSink>;
    let consumer = outlet.key;
    let attach = AttachConsumer {
        queue: id,
        consumer,
        prefetch,
        prefetch_bytes,
        claim: claim.map(Box::new),
        history,
        priority,
        terms,
        sink,
        reply,
    };
    service.shards.send(shard, ShardInput::Attach(attach)).await;
    await_attach(service, &outlet, id, attached).await;
}

/// Waits for the shard's reply to an attach. The shard itself answers the client on success.
pub(super) async fn await_attach(
    service: &Arc<Service>,
    outlet: &ClientConsumer,
    id: QueueId,
    attached: oneshot::Receiver<Result<(), ErrorBody>>,
) {
    let is_attached = match tokio::time::timeout(SHARD_REPLY_TIMEOUT, attached).await {
        Ok(Ok(Ok(()))) => true,
        Ok(Ok(Err(error))) => return outlet.fail_attach(service.catalog.with_leader(id, error)),
        Ok(Err(_stopped)) => return outlet.fail_attach(super::shutting_down()),
        Err(_elapsed) => {
            outlet.fail_attach(shard_timeout(&outlet.queue_name, Outcome::NotDone));
            false
        }
    };
    // Detach before writing to the coordinator, which blocks for as long as the coordinator is
    // unavailable. A closed consumer that the queue still counts holds messages back.
    if outlet.is_closed() {
        // The consumer closed or timed out while it was being attached.
        detach_to_completion(Arc::clone(service), id, outlet.key).await;
    }
    if is_attached && outlet.terms.stays() {
        service.declarations.record_consumer(id).await;
    }
}

/// Sends a detach even if the connection ends, and aborts the caller, while the mailbox is full.
async fn detach_to_completion(service: Arc<Service>, queue: QueueId, consumer: ConsumerKey) {
    let detach =
        async move { service.send_to(queue, ShardInput::Detach { queue, consumer }).await };
    if let Err(error) = tokio::spawn(detach).await {
        tracing::warn!(queue.id = %queue, %error, "could not detach a closed consumer");
    }
}

/// Rejects names that start with `@`. An anonymous client could otherwise use the scoped producer
/// name of a logged-in user.
fn check_producer_name(name: Option<&ProducerName>) -> Result<(), ErrorBody> {
    match name {
        Some(name) if name.as_str().starts_with('@') => {
            let text = format!(
                "a producer may not be named {name}: names that begin with @ are reserved for the \
                 producers of logged-in users; remove the @"
            );
            Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
        }
        _ => Ok(()),
    }
}

/// Checks that one more producer or consumer fits within a broker-wide limit.
fn check_broker_limit(attached: u64, max: usize, what: &str, key: &str) -> Result<(), ErrorBody> {
    if attached < max as u64 {
        return Ok(());
    }
    let text = format!(
        "this broker has {max} {what}, the maximum allowed ({key}); attach on another broker"
    );
    Err(ErrorBody::not_done(ErrorCode::BrokerLimit, text))
}
