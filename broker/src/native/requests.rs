//! Client request handling. Requests run as a bounded number of separate tasks, so a slow one does
//! not block the connection.

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::records::FEATURE_LEVEL_AMQP;
use bellwether_coordinator::users::UserChange;
use bellwether_protocol::client::{
    AccountRequest, AmqpRequest, AttachConsumerWith, Binding, BrokerFrame, ConsumerTerms,
    Destination, Drain, ExchangeSummary, QueueBinding, Request, Response,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{ConsumerHandle, ProducerHandle, QueueId, RequestId};
use bellwether_protocol::names::{ProducerName, QueueName, RoutingKey, VirtualHost};
use futures::TryFutureExt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;

use super::Service;
use super::consumer::ClientConsumer;
use super::ephemeral::EphemeralQueues;
use super::lookups::{Lookup, LookupQueue};
use super::operator_requests;
use super::pull::check_terms;
use super::relay;
use super::session::{CATALOG_REFRESH_TIMEOUT, Finished, Session, no_such_consumer};
use crate::auth::{Rights, audit_event_for};
use crate::metadata::{Catalog, Unless};
use crate::names::exclusive;
use crate::shard::input::{AttachConsumer, ConsumerSink, ShardInput};

/// How long a shard may take to reply. An attach may have to wait for a new leader to start
/// serving.
pub(super) const SHARD_REPLY_TIMEOUT: Duration = Duration::from_secs(20);

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// Starts a request. Requests that affect only this connection are answered at once.
    pub(super) async fn handle_request(&mut self, id: RequestId, request: Request) {
        if let Err(refused) = self.access.rights().check(&request) {
            self.service.metrics.access_refused.increment();
            return self.answer(id, Err(refused));
        }
        match request {
            Request::Relay(_) if !self.service.serves_relay => {
                self.answer(id, Err(relay::not_a_relay()));
            }
            _ if self.service.serves_relay && !is_for_relays(&request) => {
                self.answer(id, Err(relay::not_for_relays()));
            }
            Request::AttachProducer { producer, name, next: _, routes } => {
                let attached = self.attach_producer(producer, name, routes);
                self.answer(id, attached);
            }
            Request::Amqp(AmqpRequest::AttachImporter { producer, name, queue }) => {
                let attached = self.attach_importer(producer, name, &queue);
                self.answer(id, attached);
            }
            Request::DetachProducer { producer } => {
                let detached = self.publisher.detach(producer);
                if detached.is_ok() {
                    self.service.metrics.producers.subtract(1);
                }
                self.answer(id, detached.map(|()| Response::Done));
            }
            Request::DetachConsumer { consumer } => {
                let detached = self.detach_consumer(consumer).await;
                self.answer(id, detached.map(|()| Response::Done));
            }
            Request::DeclareExclusive => {
                let declared = self.declare_exclusive().await;
                self.answer(id, declared);
            }
            Request::ListCredentials
            | Request::Accounts(
                AccountRequest::ListAccounts { secrets: true, .. }
                | AccountRequest::GetAccount { secrets: true, .. },
            ) if !self.secured => {
                self.answer(id, Err(credentials_need_tls()));
            }
            _ if self.open_requests() >= self.service.limits.requests_in_flight_max => {
                let text = format!(
                    "{} requests are open on this connection; wait for responses before sending more",
                    self.open_requests()
                );
                self.answer(id, Err(ErrorBody::not_done(ErrorCode::ConnectionLimit, text)));
            }
            Request::DeclareEphemeral { queue, options } => {
                let (queues, rights) =
                    (Arc::clone(&self.ephemeral), Arc::clone(self.access.rights()));
                self.answer_later(id, async move { queues.declare(&rights, queue, options).await });
            }
            Request::DeleteEphemeral { queue } => {
                let queues = Arc::clone(&self.ephemeral);
                self.answer_later(id, async move { queues.delete(queue).await });
            }
            Request::Stats(request) if self.service.serves_relay => {
                let service = Arc::clone(&self.service);
                self.answer_later(id, async move {
                    service.statistics()?.answer_broker(request).await.map(Response::Stats)
                });
            }
            Request::Relay(request) => self.handle_relay_request(id, request).await,
            Request::AttachConsumer {
                consumer,
                queue,
                prefetch,
                prefetch_bytes,
                claim,
                priority,
            } => {
                let terms = ConsumerTerms::default();
                let attach = AttachConsumerWith {
                    consumer,
                    queue,
                    prefetch,
                    prefetch_bytes,
                    claim,
                    priority,
                    terms,
                };
                self.attach_consumer(id, attach);
            }
            Request::AttachConsumerWith(attach) => match check_terms(&attach) {
                Ok(()) => self.attach_consumer(id, attach),
                Err(error) => self.answer(id, Err(error)),
            },
            Request::Pull { consumer, messages, waits } => {
                self.pull(id, consumer, messages, waits).await;
            }
            Request::Extend(extend) => self.extend(id, extend),
            Request::Take { consumer, ranges } => self.take_by_offset(id, consumer, ranges),
            Request::DeleteQueue { queue, .. } if exclusive::is_reserved(queue.as_str()) => {
                let own = match self.find_owned_exclusive(&queue) {
                    Ok(Some(own)) => own,
                    Ok(None) => return,
                    Err(error) => return self.answer(id, Err(error)),
                };
                self.delete_exclusive(own).await;
                self.answer(id, Ok(Response::Done));
            }
            request if LookupQueue::is_lookup(&request) => {
                let rights = Arc::clone(self.access.rights());
                self.lookups.add(Lookup { id, request, rights });
                self.start_next_lookup();
            }
            request => {
                let (service, host, outbox) =
                    (Arc::clone(&self.service), self.host.clone(), Arc::clone(&self.outbox));
                let (rights, from) = (Arc::clone(self.access.rights()), self.from);
                let audit_limiter = Arc::clone(&self.audit_limiter);
                let permitted = self.ephemeral.check_request(&request);
                self.requests.spawn(async move {
                    let audit_event = audit_event_for(&request);
                    let changes_routing = changes_routing(&request);
                    let done = match permitted {
                        Ok(()) => execute(&service, &host, &rights, request).await,
                        Err(refused) => Err(refused),
                    };
                    if let Some(audit_event) = audit_event {
                        audit_event.log(&rights, from, &done, &audit_limiter);
                    }
                    if changes_routing && done.is_ok() {
                        service.propagate().await;
                    }
                    outbox.push(answer(id, done));
                    Finished::Other
                });
            }
        }
    }

    /// Starts the next lookup, unless the client must read its responses first.
    pub(super) fn start_next_lookup(&mut self) {
        if !self.lookups.can_start_next() {
            return;
        }
        if self.outbox.pause_reader_if_behind() {
            self.reading_paused = true;
            return;
        }
        let Some(lookup) = self.lookups.start_next() else { return };
        let (service, host, outbox) =
            (Arc::clone(&self.service), self.host.clone(), Arc::clone(&self.outbox));
        self.requests.spawn(async move {
            lookup.answer(&service, &host, &outbox).await;
            Finished::Lookup
        });
    }

    /// The number of unanswered requests.
    pub(super) fn open_requests(&self) -> usize {
        self.requests.len() + self.lookups.waiting()
    }

    /// Answers a request from a task of its own.
    pub(super) fn answer_later(
        &mut self,
        id: RequestId,
        result: impl Future<Output = Result<Response, ErrorBody>> + Send + 'static,
    ) {
        let outbox = Arc::clone(&self.outbox);
        self.requests.spawn(async move {
            outbox.push(answer(id, result.await));
            Finished::Other
        });
    }

    fn answer(&self, id: RequestId, result: Result<Response, ErrorBody>) {
        self.outbox.push(answer(id, result));
    }

    fn attach_producer(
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
        let name = match self.access.user() {
            Some(user) => name.map(|name| name.owned_by(&user.name)),
            None => name,
        };
        self.publisher.attach(producer, name, routes)?;
        self.service.metrics.producers.add(1);
        Ok(Response::ProducerAttached { routes })
    }

    fn attach_importer(
        &mut self,
        producer: ProducerHandle,
        name: ProducerName,
        queue: &QueueName,
    ) -> Result<Response, ErrorBody> {
        self.service.catalog.check_live_feature_level(FEATURE_LEVEL_AMQP, "importing messages")?;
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

    fn attach_consumer(&mut self, id: RequestId, mut wanted: AttachConsumerWith) {
        let outlet = self.find_owned_exclusive(&wanted.queue).and_then(|own| {
            if own.is_some() && wanted.terms != ConsumerTerms::default() {
                let text = "consumers of exclusive queues cannot pull or set an ack timeout: an exclusive queue pushes its messages at once";
                return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
            }
            let AttachConsumerWith { consumer, prefetch, terms, .. } = wanted;
Ok((own, self.register_consumer(id, consumer, wanted.queue.clone(), prefetch, terms)?))
        });
        let (own, outlet) = match outlet {
            Ok(outlet) => outlet,
            Err(error) => return self.answer(id, Err(error)),
        };
        let (service, host) = (Arc::clone(&self.service), self.host.clone());
        wanted.prefetch = wanted.prefetch.min(service.limits.prefetch_max);
        let ephemeral = Arc::clone(&self.ephemeral);
        self.requests.spawn(async move {
            attach(&service, &host, &ephemeral, outlet, own, wanted).await;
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
        if self.consumers.len() >= limit {
            let text = format!("this connection has {limit} consumers, the maximum allowed");
            return Err(ErrorBody::not_done(ErrorCode::ConnectionLimit, text));
        }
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
        self.consumers.insert(handle, Arc::clone(&outlet));
        Ok(outlet)
    }

    async fn detach_consumer(&mut self, handle: ConsumerHandle) -> Result<(), ErrorBody> {
        let outlet = self.consumers.remove(&handle).ok_or_else(|| no_such_consumer(handle))?;
        if !outlet.close() {
            // The broker has already closed it.
            return Ok(());
        }
        if let Some(queue) = outlet.queue() {
            let shard = self.service.shards.shard_of(queue);
            self.service
                .shards
                .send(shard, ShardInput::Detach { queue, consumer: outlet.key })
                .await;
        }
        Ok(())
    }
}

pub(super) fn answer(id: RequestId, result: Result<Response, ErrorBody>) -> BrokerFrame {
    match result {
        Ok(response) => BrokerFrame::Response { id, response },
        Err(error) => BrokerFrame::Failure { id, error },
    }
}

/// Whether every broker must know the request's effect before it is answered. A publish through a
/// broker that lacks a new binding would be confirmed without reaching the bound queue.
fn changes_routing(request: &Request) -> bool {
    matches!(
        request,
        Request::Bind(_)
            | Request::Unbind(_)
            | Request::DeclareExchange { .. }
            | Request::Amqp(AmqpRequest::DeclareExchange { .. })
            | Request::DeleteExchange { .. }
            | Request::DeleteQueue { .. }
    )
}

fn is_for_relays(request: &Request) -> bool {
    matches!(
        request,
        Request::Relay(_)
            | Request::Stats(_)
            | Request::Pull { .. }
            | Request::DetachConsumer { .. }
    )
}

pub(super) fn check_prefetch(prefetch: u32) -> Result<(), ErrorBody> {
    if prefetch == 0 {
        let text = "prefetch is 0; it must be at least 1";
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    Ok(())
}

/// Attaches a consumer. `own` is set if the queue is one of this connection's exclusive queues.
async fn attach(
    service: &Arc<Service>,
    host: &VirtualHost,
    ephemeral: &EphemeralQueues,
    outlet: Arc<ClientConsumer>,
    own: Option<QueueId>,
    wanted: AttachConsumerWith,
) {
    let AttachConsumerWith { queue, prefetch, prefetch_bytes, claim, priority, terms, .. } = wanted;
    let found = match own {
        Some(id) => Ok(id),
        None => find_led_queue(service, host, &queue).await,
    };
    let id = match found.and_then(|id| ephemeral.check_owner(id, &queue).map(|()| id)) {
        Ok(id) => id,
        Err(error) => return outlet.fail_attach(error),
    };
    if let Err(error) = service.catalog.allow_terms(terms, SHARD_REPLY_TIMEOUT).await {
        return outlet.fail_attach(error);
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
    service: &Service,
    outlet: &ClientConsumer,
    id: QueueId,
    attached: oneshot::Receiver<Result<(), ErrorBody>>,
) {
    let (shard, consumer, terms) = (service.shards.shard_of(id), outlet.key, outlet.terms);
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
        service.shards.send(shard, ShardInput::Detach { queue: id, consumer }).await;
    }
    if is_attached && terms.stays() {
        service.catalog.record_consumer(id).await;
    }
}

/// Resolves a queue that this broker leads. An unknown name is retried after a catalog refresh,
/// because the queue may have just been declared.
async fn find_led_queue(
    service: &Service,
    host: &VirtualHost,
    queue: &QueueName,
) -> Result<QueueId, ErrorBody> {
    match service.catalog.led_here(host, queue) {
        Err(error)
            if matches!(error.code, ErrorCode::NoSuchQueue | ErrorCode::CoordinatorUnavailable) =>
        {
            service.catalog.try_catch_up(CATALOG_REFRESH_TIMEOUT).await;
            service.catalog.led_here(host, queue)
        }
        found => found,
    }
}

/// Sends a request to a queue's shard and waits for the reply.
pub(super) async fn ask_shard<T>(
    service: &Service,
    host: &VirtualHost,
    name: &QueueName,
    late_outcome: Outcome,
    ask: impl FnOnce(QueueId, oneshot::Sender<Result<T, ErrorBody>>) -> ShardInput,
) -> Result<(QueueId, T), ErrorBody> {
    let queue = find_led_queue(service, host, name).await?;
    let (reply, answered) = oneshot::channel();
    service.shards.send(service.shards.shard_of(queue), ask(queue, reply)).await;
    Ok((queue, await_shard(service, queue, late_outcome, answered).await?))
}

/// Waits for a shard's reply. `late_outcome` is reported if none comes.
pub(super) async fn await_shard<T>(
    service: &Service,
    queue: QueueId,
    late_outcome: Outcome,
    answered: oneshot::Receiver<Result<T, ErrorBody>>,
) -> Result<T, ErrorBody> {
    match tokio::time::timeout(SHARD_REPLY_TIMEOUT, answered).await {
        Ok(Ok(Ok(answer))) => Ok(answer),
        Ok(Ok(Err(error))) => Err(service.catalog.with_leader(queue, error)),
        Ok(Err(_stopped)) => Err(ErrorBody { outcome: late_outcome, ..super::shutting_down() }),
        Err(_elapsed) => Err(shard_timeout(&service.display_name(queue), late_outcome)),
    }
}

/// The exchanges that are visible to the user.
fn exchanges(catalog: &Catalog, host: &VirtualHost, rights: &Rights) -> Vec<ExchangeSummary> {
    let mut exchanges = catalog.exchanges(host);
    exchanges.retain(|one| one.name.is_default() || rights.can_see(one.name.as_str()));
    exchanges
}

/// The bindings whose source and destination are both visible to the user.
fn bindings(
    catalog: &Catalog,
    host: &VirtualHost,
    rights: &Rights,
    end: Option<&Destination>,
) -> Vec<Binding> {
    let mut bindings = catalog.bindings(host, end);
    bindings.retain(|binding| {
        rights.can_see(binding.destination.name()) && rights.can_see(binding.exchange.as_str())
    });
    bindings
}

/// Converts a binding to the original listing format, which has only queue bindings without
/// arguments.
fn queue_binding(binding: Binding) -> Option<QueueBinding> {
    let Binding { exchange, destination, routing_key, arguments } = binding;
    let queue = destination.queue().filter(|_| arguments.is_empty())?.clone();
    Some(QueueBinding { exchange, queue, routing_key })
}

pub(super) async fn execute(
    service: &Service,
    host: &VirtualHost,
    rights: &Rights,
    request: Request,
) -> Result<Response, ErrorBody> {
    let catalog = &service.catalog;
    let done = |()| Response::Done;
    match request {
        Request::DeclareExchange { exchange, options } => {
            service.declare(catalog.declare_exchange(host, &exchange, options).map_ok(done)).await
        }
        Request::DeleteExchange { exchange, if_unused } => {
            let unless = if if_unused { Unless::Used } else { Unless::Nothing };
            catalog.delete_exchange(host, &exchange, unless).await.map(done)
        }
        Request::ListExchanges
        | Request::DescribeExchanges
        | Request::ListAllBindings { .. }
        | Request::ListQueues { .. }
        | Request::ListDefinitions { .. }
        | Request::Amqp(AmqpRequest::ListDeclarations { .. })
        | Request::DryRun(_)
        | Request::ListBindings { .. }
            if !catalog.is_complete() =>
        {
            Err(catalog_not_loaded())
        }
        Request::ListExchanges => {
            let exchanges = exchanges(catalog, host, rights).into_iter();
            Ok(Response::Exchanges(exchanges.map(|one| (one.name, one.options.kind)).collect()))
        }
        Request::DescribeExchanges => {
            Ok(Response::ExchangeSummaries(exchanges(catalog, host, rights)))
        }
        Request::DeclareQueue { queue, options } => {
            service.declare(catalog.declare_queue(host, &queue, options)).await
        }
        Request::DeleteQueue { queue, if_unused, if_empty } => {
            find_led_queue(service, host, &queue).await?;
            catalog.delete_queue(host, &queue, if_unused, if_empty).await.map(done)
        }
        Request::PurgeQueue { queue } => {
            let purge = |queue, reply| ShardInput::Purge { queue, reply };
            let (_, messages) = ask_shard(service, host, &queue, Outcome::Unknown, purge).await?;
            Ok(Response::Purged { messages })
        }
        Request::Browse(browse) => super::browse::browse(service, host, browse).await,
        Request::ListQueues { after, limit } => {
            let shown = |name: &QueueName| rights.can_see(name.as_str());
            Ok(Response::Queues(catalog.queues(host, after, limit, shown).await))
        }
        Request::DescribeQueue { queue } => {
            let describe = |queue, reply| ShardInput::Describe { queue, reply };
            let (id, counts) = ask_shard(service, host, &queue, Outcome::NotDone, describe).await?;
            let summary = catalog.summary(id).ok_or_else(|| catalog.not_leader(id, &queue))?;
            Ok(Response::Queue { summary: Box::new(summary), counts: Box::new(counts) })
        }
        Request::Bind(binding) => service.declare(catalog.bind(host, &binding).map_ok(done)).await,
        Request::Unbind(binding) => catalog.unbind(host, &binding).await.map(done),
        Request::ListAllBindings { destination } => {
            Ok(Response::AllBindings(bindings(catalog, host, rights, destination.as_ref())))
        }
        Request::ListBindings { queue } => {
            let queue = queue.map(Destination::Queue);
            let plain = bindings(catalog, host, rights, queue.as_ref()).into_iter();
            Ok(Response::Bindings(plain.filter_map(queue_binding).collect()))
        }
        Request::ListDefinitions { after, limit } => Ok(Response::Definitions(
            catalog.definitions(host, after.as_ref(), limit, |name| rights.can_see(name)),
        )),
        Request::Amqp(request) => {
            super::amqp_declarations::execute(catalog, host, rights, request).await
        }
        Request::Accounts(request) => {
            Box::pin(super::accounts::execute(service, host, rights, request))
                .await
                .map(Response::Accounts)
        }
        Request::DryRun(dry_run) => super::dry_run::execute(service, host, dry_run).await,
        Request::Stats(_) if !catalog.is_complete() => Err(catalog_not_loaded()),
        Request::Stats(request) => {
            let answer = service.statistics()?.answer_client(host, rights, request);
            Box::pin(answer).await.map(Response::Stats)
        }
        Request::CountObjects => Ok(Response::Counted(catalog.quota_usage())),
        Request::ListPolicies if !catalog.is_complete() => Err(catalog_not_loaded()),
        Request::ListPolicies => Ok(Response::Policies(catalog.policies(host))),
        Request::SetPolicy(policy) => catalog.set_policy(host, policy).await.map(done),
        Request::DeletePolicy { policy } => catalog.delete_policy(host, &policy).await.map(done),
        Request::ListSettings => {
            let settings = catalog.cluster_settings().await?;
            Ok(Response::Settings(settings.into_iter().collect()))
        }
        Request::ChangeSetting { key, value } => {
            if let Err(why) = service.settings.validate(&key, value.as_deref()) {
                // Any stored setting can be unset, including one that only a later version knows.
                let set = value.is_none() && catalog.cluster_settings().await?.contains_key(&key);
                if !set {
                    return Err(ErrorBody::not_done(ErrorCode::SettingRefused, why));
                }
            }
            catalog.change_setting(key, value).await.map(done)
        }
        Request::Drain { broker, drain } => catalog.drain(broker, drain, false).await.map(done),
        Request::Retire { broker } => {
            catalog.drain(broker, Some(Drain::Copies), true).await.map(done)
        }
        Request::FinalizeUpgrade => catalog.finalize_upgrade().await,
        Request::ClearTaint { queue, epoch } => {
            catalog.clear_taint(host, &queue, epoch, rights.user_name()).await.map(done)
        }
        Request::ClusterStatus | Request::Attention { .. } if !catalog.is_complete() => {
            // An incomplete catalog would report unloaded objects as missing.
            Err(catalog_not_loaded())
        }
        Request::Plan | Request::Stuck { .. } if !catalog.is_complete() => {
            Err(catalog_not_loaded())
        }
        Request::Plan => {
            catalog.planned_moves().await.map(|(moves, more)| Response::Plan { moves, more })
        }
        Request::Stuck { suppose, limit } => {
            catalog.stuck(suppose, limit).await.map(Response::Stuck)
        }
        Request::AddUser { .. }
        | Request::SetPassword { .. }
        | Request::DeleteUser { .. }
        | Request::ListUsers
        | Request::SetTags { .. }
        | Request::ListCredentials
        | Request::SetPermissions { .. } => execute_user_request(service, request).await,
        Request::ClusterStatus => Ok(Response::Cluster(catalog.status())),
        Request::QueueCondition { .. }
        | Request::ReplicaStatus { .. }
        | Request::Elections { .. }
        | Request::Recover(_)
        | Request::Attention { .. } => operator_requests::execute(service, host, request).await,
        Request::AttachProducer { .. }
        | Request::DetachProducer { .. }
        | Request::AttachConsumer { .. }
        | Request::DeclareExclusive
        | Request::DeclareEphemeral { .. }
        | Request::DeleteEphemeral { .. }
        | Request::Relay(_)
        | Request::AttachConsumerWith(_)
        | Request::Pull { .. }
        | Request::Extend(_)
        | Request::Take { .. }
        | Request::DetachConsumer { .. } => {
            let text = "internal error: a connection-level request reached the cluster request handler; please report this";
            Err(ErrorBody::not_done(ErrorCode::Internal, text))
        }
    }
}

/// Rejects names that start with `@`. An anonymous client could otherwise use the scoped producer
/// name of a logged-in user.
fn check_producer_name(name: Option<&ProducerName>) -> Result<(), ErrorBody> {
    match name {
        Some(name) if name.as_str().starts_with('@') => {
            let text = format!(
                "a producer may not be named {name}: names that begin with @ are reserved for the producers of logged-in users; remove the @"
            );
            Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
        }
        _ => Ok(()),
    }
}

/// An eavesdropper could use stored credentials to guess passwords offline and to impersonate a
/// broker.
fn credentials_need_tls() -> ErrorBody {
    let text = "password credentials are not sent to another machine without TLS; connect with TLS, or over loopback from the broker's own machine";
    ErrorBody::not_done(ErrorCode::AccessRefused, text)
}

fn catalog_not_loaded() -> ErrorBody {
    let text = "this broker has just started and has not yet loaded the catalog from the coordinator; try again";
    ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text)
}

/// Executes a user management request. The caller has already checked the administrator tag.
async fn execute_user_request(service: &Service, request: Request) -> Result<Response, ErrorBody> {
    let catalog = &service.catalog;
    let mut keep_administrator = true;
    let (user, change) = match request {
        Request::AddUser { user, credentials, tags } => {
            (user, UserChange::Add { credentials, tags: tags.into_iter().collect() })
        }
        Request::SetPassword { user, credentials } => (user, UserChange::SetPassword(credentials)),
        Request::DeleteUser { user, force } => {
            keep_administrator = !force;
            (user, UserChange::Delete)
        }
        Request::SetTags { user, tags, force } => {
            keep_administrator = !force;
            (user, UserChange::SetTags(tags.into_iter().collect()))
        }
        Request::ListCredentials => {
            return Ok(Response::Credentials(catalog.users()?.all_credentials()));
        }
        Request::SetPermissions { user, virtual_host, permissions } => {
            (user, UserChange::SetPermissions(virtual_host, permissions))
        }
        _ => return Ok(Response::Users(catalog.users()?.list())),
    };
    catalog.change_user(&user, &change, keep_administrator).await.map(|()| Response::Done)
}

pub(super) fn shard_timeout(queue: &QueueName, outcome: Outcome) -> ErrorBody {
    let text = format!("queue {queue} did not answer within {} s", SHARD_REPLY_TIMEOUT.as_secs());
    ErrorBody { outcome, ..ErrorBody::not_done(ErrorCode::TimedOut, text) }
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
