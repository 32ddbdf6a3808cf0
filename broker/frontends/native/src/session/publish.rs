//! The publish path of a connection: routing, parking, dispatch to leaders, confirms, credit and
//! memory accounting.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_admission::{AddressPermit, built_in_exchange, record_publish_spans};
use bellwether_cluster::stats::{ExchangeCounts, RateMeter};
use bellwether_protocol::client::BrokerFrame;
use bellwether_protocol::client::Publish;
use bellwether_protocol::deduplication::Sender;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::hidden_headers::mark_as_copies;
use bellwether_protocol::ids::{Offset, QueueId};
use bellwether_protocol::names::{ExchangeName, RoutingKey, VirtualHost};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_routing::Targets;
use bellwether_shard::names::ephemeral;
use bellwether_shard::publish::{
    CachedRoute, CreditPolicy, Dispatch, Dispatcher, RouteCache, RunLimit, Stalled, TracedPublish,
};
use bellwether_telemetry::metrics::Metrics;
use bellwether_telemetry::traces::Parent;
use tokio::io::{AsyncRead, AsyncWrite};

use super::sender::sender_of;
use super::{CATALOG_REFRESH_TIMEOUT, Finished, Session, subscribers};
use crate::Service;

/// Bytes of publishes that may wait for a catalog refresh before reading pauses. One refresh serves
/// them all.
const PARKED_BYTES_MAX: usize = 256 * 1024;

/// How long publishes wait at the routing gate before their client is sent to another broker. A
/// single hold is shorter, unless the broker must resync.
const ROUTING_GATE_TIMEOUT: Duration = Duration::from_secs(4);

/// The publishing state of a connection, beside its `Publisher`.
pub(super) struct PublishState {
    /// Producers are waiting for credit that only the periodic check will grant.
    credit_owed: bool,
    /// The number of this connection's producers that were told that their credit is withheld.
    withheld_producers: u64,
    /// Time from receipt to confirm of the most recently confirmed frame.
    last_confirm_latency: Duration,
    dispatcher: Dispatcher,
    dispatches: Vec<Dispatch>,
    stalled: Stalled,
    pub routes: RouteCache,
    /// Publishes to unknown names, and all later ones, waiting for a catalog refresh.
    parked: Vec<Publish>,
    parked_bytes: usize,
    /// What the last refresh had written first.
    flushed: Option<Unwritten>,
    /// The parked publishes have waited for the delay queue of the topic subscribers.
    awaited_delay_queue: bool,
    awaited_topic_log: bool,
    /// A full MQTT session has refused a run. Later messages are refused singly, or else a resent
    /// run would fill a slow session with its first messages again and again.
    has_met_full_session: bool,
    bytes_open: u64,
    frames: Vec<BrokerFrame>,
    meter: RateMeter,
    exchange_counts: ExchangeCounts,
}

/// A target that exists, although the coordinator may not have it yet.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Unwritten {
    ServerNamedQueue(QueueId),
    BuiltInExchange(ExchangeName),
}

impl Unwritten {
    /// The target of this address, if it is of such a kind.
    pub fn of(exchange: &ExchangeName, routing_key: &RoutingKey) -> Option<Unwritten> {
        if exchange.is_default() {
            return ephemeral::named(routing_key.as_str()).map(Unwritten::ServerNamedQueue);
        }
        built_in_exchange(exchange).map(|_| Unwritten::BuiltInExchange(exchange.clone()))
    }
}

impl PublishState {
    /// Counts messages that a step publishes to `queues` queues.
    pub fn count_step_publish(&mut self, publish: &Publish, messages: u32, queues: usize) {
        self.exchange_counts.add(&publish.exchange, messages, queues, publish.mandatory);
        self.meter.add(Instant::now(), messages.into());
    }

    /// Gives up spare capacity.
    pub fn shrink(&mut self) {
        self.routes.shrink();
        self.dispatches.shrink_to_fit();
        self.frames.shrink_to_fit();
        self.parked.shrink_to_fit();
    }

    pub fn new(dispatcher: Dispatcher) -> PublishState {
        PublishState {
            credit_owed: false,
            withheld_producers: 0,
            last_confirm_latency: Duration::ZERO,
            dispatcher,
            dispatches: Vec::new(),
            stalled: Stalled::default(),
            routes: RouteCache::default(),
            parked: Vec::new(),
            parked_bytes: 0,
            flushed: None,
            awaited_delay_queue: false,
            awaited_topic_log: false,
            has_met_full_session: false,
            bytes_open: 0,
            frames: Vec::new(),
            meter: RateMeter::default(),
            exchange_counts: ExchangeCounts::default(),
        }
    }

    /// Removes this connection's share from the broker's gauges when the connection closes.
    pub fn release_gauges(&self, metrics: &Metrics) {
        metrics.publish_bytes_in_flight.subtract(self.bytes_open);
        metrics.producers_withheld.subtract(self.withheld_producers);
    }

    pub fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    pub fn credit_owed(&self) -> bool {
        self.credit_owed
    }

    pub fn last_confirm_latency(&self) -> Duration {
        self.last_confirm_latency
    }

    /// A shard whose mailbox was too full for this connection's publishes.
    pub fn stalled_shard(&self) -> Option<usize> {
        self.stalled.shards.first().copied()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Session<S> {
    /// Routes a publish. An unknown name may have just been declared on another broker, so the
    /// publish is parked while the catalog refreshes. Later publishes are parked behind it to
    /// preserve order. The first messages with a TTL or a schedule are parked in the same way.
    pub(super) fn publish(&mut self, publish: Publish) {
        if publish.messages.is_keyed() {
            return self.publish_keyed(publish);
        }
        if self.publishing.parked.is_empty() {
            let (exchange, routing_key) = self.publisher.address_of(&publish);
            let route = match self.admission.cached_address(exchange, routing_key) {
                Ok(permit) => self.route(&publish).map(|route| (permit, route)),
                Err(refusal) => return self.publish_routed(publish, Err(refusal.into())),
            };
            if route.is_ok() && !self.awaits_delay_queue(&publish, &route) {
                return self.publish_routed(publish, route);
            }
            self.refresh_catalog(self.unwritten_target(&publish));
        }
        self.publishing.parked_bytes += publish.messages.len();
        self.publishing.parked.push(publish);
    }

    /// Whether a publish must wait, because the bindings here may be outdated (G29).
    pub(super) fn waits_for_routes(&self) -> bool {
        self.service.catalog.routing_gate().holds_publish(Instant::now())
    }

    /// Finds the route of a publish. An importer's route stays out of the cache, which the other
    /// producers share.
    fn route(&mut self, publish: &Publish) -> Result<CachedRoute, ErrorBody> {
        let (exchange, routing_key) = self.publisher.address_of(publish);
        let (catalog, host) = (&self.service.catalog, &self.host);
        if self.waits_for_routes() {
            let text = "this broker may lack the latest bindings; use another broker";
            return Err(ErrorBody::not_done(ErrorCode::NotLeader, text));
        }
        if self.awaits_topic_log(publish) {
            return Err(subscribers::not_created("topic log"));
        }
        if exchange.is_default() && self.publisher.is_importer(publish.producer) {
            return catalog.route_import(host, routing_key);
        }
        let look_up = || catalog.route_with_limit(host, exchange, routing_key);
        let routes = &mut self.publishing.routes;
        match routes.route(catalog.routing_version(), exchange, routing_key, look_up)? {
            CachedRoute::To(targets)
                if publish.mandatory && catalog.awaits_subscribers(&targets.queues) =>
            {
                let text = "this broker has yet to read the topic subscriptions; try again shortly";
                Err(ErrorBody::not_done(ErrorCode::NotLeader, text))
            }
            CachedRoute::To(targets)
                if publish.mandatory
                    && subscribers::is_unwanted(catalog, &targets, routing_key, publish) =>
            {
                Ok(CachedRoute::To(Arc::new(Targets::none())))
            }
            route => Ok(route),
        }
    }

    /// Admits the messages of a publish whose address has been admitted and routed.
    pub(super) fn publish_routed(
        &mut self,
        mut publish: Publish,
        route: Result<(AddressPermit, CachedRoute), ErrorBody>,
    ) {
        let sent_bytes = publish.messages.len();
        let route = route.and_then(|(permit, mut route)| {
            match self.publisher.is_importer(publish.producer) {
                true => self.admission.imported_block(&publish.messages)?,
                false => self.admission.block(&mut publish.messages)?,
            };
            if permit.spares_subscribers()
                && let CachedRoute::To(targets) | CachedRoute::InRuns(targets, _) = &mut route
            {
                let all = 0..publish.messages.count();
                subscribers::restrict(&self.admission, &publish, all, Arc::make_mut(targets))?;
            }
            Ok(route)
        });
        let removed_bytes = sent_bytes - publish.messages.len();
        let producer = publish.producer;
        self.pass_to_publisher(publish, route);
        if removed_bytes > 0 {
            self.publisher.refund(producer, removed_bytes as u64);
        }
    }

    /// With header routing, each message is routed separately.
    fn pass_to_publisher(&mut self, mut publish: Publish, route: Result<CachedRoute, ErrorBody>) {
        let traced = traced(&self.service, &publish);
        let now = Instant::now();
        let (counts, messages) = (&mut self.publishing.exchange_counts, publish.messages.count());
        let registration = self.registration.as_ref();
        if let Ok(CachedRoute::To(targets) | CachedRoute::InRuns(targets, _)) = &route {
            let (exchange, _) = self.publisher.address_of(&publish);
            counts.add(exchange, messages, targets.queues.len(), publish.mandatory);
            registration.inspect(|listed| listed.published_to(&targets.queues));
        }
        self.publishing.meter.add(now, messages.into());
        let (catalog, host) = (&self.service.catalog, &self.host);
        let has_subscribers =
            route.as_ref().is_ok_and(|it| subscribers::may_reach(catalog, host, it));
        if has_subscribers {
            mark_as_copies(&mut publish.messages);
        }
        let is_delayed = has_subscribers && publish.messages.has_schedules();
        let delayed = |publish: &Publish, runs| match is_delayed {
            true => subscribers::delay(catalog, host, publish, runs),
            false => Ok(runs),
        };
        let has_met_full_session = self.publishing.has_met_full_session;
        let narrow = |limit: RunLimit, targets: &Targets| {
            let reaches_sessions = targets.queues.iter().copied().any(is_topic_log_id);
            if has_met_full_session && reaches_sessions { RunLimit::ONE_MESSAGE } else { limit }
        };
        match route {
            Ok(CachedRoute::To(targets)) if is_delayed => {
                let runs = |all: &Publish| delayed(all, vec![(messages, Targets::clone(&targets))]);
                self.publisher.publish_each(now, publish, runs, traced);
            }
            Ok(CachedRoute::To(targets)) => {
                self.publisher.publish_traced(now, publish, Ok(&targets), traced);
            }
            Ok(CachedRoute::InRuns(targets, most)) => {
                let most = narrow(most, &targets);
                let runs = |all: &Publish| delayed(all, most.split(all, messages, &targets));
                self.publisher.publish_each(now, publish, runs, traced);
            }
            Ok(CachedRoute::ByHeaders) => {
                let name = self.publisher.name_of(publish.producer).cloned();
                let route = |publish: &Publish| {
                    let Publish { exchange, routing_key, messages, first, .. } = publish;
                    let producer = name.as_ref().map(|name| (name, *first));
                    let mut runs =
                        catalog.route_each(host, exchange, routing_key, messages, producer)?;
                    let mut end = 0;
                    for (count, to) in &mut runs {
                        end += *count;
                        subscribers::restrict(&self.admission, publish, end - *count..end, to)?;
                    }
                    for (_, to) in
                        runs.iter_mut().filter(|(_, to)| publish.mandatory && !to.queues.is_empty())
                    {
                        if subscribers::is_unwanted(catalog, to, routing_key, publish) {
                            *to = Targets::none();
                        }
                    }
                    for (count, to) in &runs {
                        counts.add(exchange, *count, to.queues.len(), publish.mandatory);
                        registration.inspect(|listed| listed.published_to(&to.queues));
                    }
                    let cut = |(count, targets)| match catalog.native_run_limit(&targets) {
                        Some(most) => narrow(most, &targets).split(publish, count, &targets),
                        None => vec![(count, targets)],
                    };
                    delayed(publish, runs.into_iter().flat_map(cut).collect())
                };
                self.publisher.publish_each(now, publish, route, traced);
            }
            Err(error) => self.publisher.publish_traced(now, publish, Err(error), traced),
        }
    }

    pub(crate) fn publish_meter(&self) -> RateMeter {
        self.publishing.meter
    }

    /// Whether enough is parked that reading must pause.
    pub(super) fn parked_limit_reached(&self) -> bool {
        self.publishing.parked_bytes >= PARKED_BYTES_MAX
    }

    fn unwritten_target(&self, publish: &Publish) -> Option<Unwritten> {
        let (exchange, routing_key) = self.publisher.address_of(publish);
        Unwritten::of(exchange, routing_key)
    }

    fn refresh_catalog(&mut self, target: Option<Unwritten>) {
        self.publishing.flushed.clone_from(&target);
        let (service, inbox) = (Arc::clone(&self.service), Arc::clone(&self.inbox));
        let host = self.host.clone();
        self.requests.spawn(async move {
            catch_up(&service, &host, target).await;
            inbox.add(|events| events.catalog_refreshed = true);
            Finished::Other
        });
    }

    fn awaits_delay_queue(
        &self,
        publish: &Publish,
        route: &Result<(AddressPermit, CachedRoute), ErrorBody>,
    ) -> bool {
        let Ok((_, route)) = route else { return false };
        subscribers::awaits_delay_queue(&self.service.catalog, &self.host, &publish.messages, route)
    }

    fn create_delay_queue(&mut self) {
        self.publishing.awaited_delay_queue = true;
        let (service, inbox) = (Arc::clone(&self.service), Arc::clone(&self.inbox));
        let host = self.host.clone();
        self.requests.spawn(async move {
            if let Err(error) = service.declarations.create_subscriber_delay_queue(&host).await {
                tracing::debug!(error = %error.message, "could not create a delay queue");
            }
            inbox.add(|events| events.catalog_refreshed = true);
            Finished::Other
        });
    }

    /// Whether a message asks to be retained before the virtual host's first subscription.
    pub(super) fn awaits_topic_log(&self, publish: &Publish) -> bool {
        let (exchange, _) = self.publisher.address_of(publish);
        let topology = &self.service.topology;
        !exchange.is_default()
            && self.service.catalog.leads_to_topics(&self.host, exchange)
            && publish.messages.iter().any(|message| {
                topology.cannot_retain_yet(&self.host, exchange, message.headers.as_ref())
            })
    }

    fn create_topic_log(&mut self) {
        self.publishing.awaited_topic_log = true;
        let (service, inbox) = (Arc::clone(&self.service), Arc::clone(&self.inbox));
        let host = self.host.clone();
        self.requests.spawn(async move {
            if let Err(error) = service.topology.prepare_to_retain(&host).await {
                tracing::debug!(error = %error.message, "could not create a topic log");
            }
            inbox.add(|events| events.catalog_refreshed = true);
            Finished::Other
        });
    }

    fn park_again(&mut self, first: Publish, later: impl Iterator<Item = Publish>) {
        let rest: Vec<_> = std::iter::once(first).chain(later).collect();
        self.publishing.parked_bytes = rest.iter().map(|one| one.messages.len()).sum();
        self.publishing.parked = rest;
    }

    /// Publishes what was parked. A name that is still unknown does not exist.
    pub(super) fn publish_parked(&mut self) {
        self.publishing.parked_bytes = 0;
        let mut parked = std::mem::take(&mut self.publishing.parked).into_iter();
        while let Some(publish) = parked.next() {
            let (exchange, routing_key) = self.publisher.address_of(&publish);
            let permit =
                self.admission.cached_address(exchange, routing_key).map_err(ErrorBody::from);
            if permit.is_ok()
                && !self.publishing.awaited_topic_log
                && self.awaits_topic_log(&publish)
            {
                self.park_again(publish, parked);
                return self.create_topic_log();
            }
            let route = permit.and_then(|permit| Ok((permit, self.route(&publish)?)));
            let is_missing = route.as_ref().is_err_and(|error| {
                matches!(error.code, ErrorCode::NoSuchQueue | ErrorCode::NoSuchExchange)
            });
            // The refresh had only the first publish's target written.
            if is_missing
                && let Some(target) = self.unwritten_target(&publish)
                && self.publishing.flushed.as_ref() != Some(&target)
            {
                self.park_again(publish, parked);
                return self.refresh_catalog(Some(target));
            }
            if !self.publishing.awaited_delay_queue && self.awaits_delay_queue(&publish, &route) {
                self.park_again(publish, parked);
                return self.create_delay_queue();
            }
            self.publish_routed(publish, route);
        }
        self.publishing.awaited_delay_queue = false;
        self.publishing.awaited_topic_log = false;
    }

    /// Accounts for publishes that were read but not yet dispatched, and returns whether reading
    /// may continue.
    pub(super) fn may_keep_reading(&mut self) -> bool {
        self.count_bytes();
        self.apply_backpressure();
        self.read_limiter.may_read()
    }

    pub(super) fn handle_outcomes(&mut self, outcomes: Vec<(u64, Result<(), ErrorBody>)>) {
        let mut errors = outcomes.iter().filter_map(|(_, result)| result.as_ref().err());
        self.publishing.has_met_full_session |= errors.any(|it| it.code == ErrorCode::Rerouted);
        self.publisher.handle_outcomes(Instant::now(), outcomes);
    }

    /// Sends pending publishes to their queues' leaders.
    pub(super) fn dispatch(&mut self) {
        let now = Instant::now();
        self.publisher.dispatch(now, &self.service.catalog, &mut self.publishing.dispatches);
        for attempt in &mut self.publishing.dispatches {
            attempt.sender =
                sender_of(attempt, &self.publisher, &self.admission, &self.service.catalog);
            if attempt.is_mandatory && self.service.catalog.is_delay_queue(attempt.queue) {
                attempt.sender = Some(Sender::mandatory(attempt.sender.take()));
            }
            if let Some(host) = self.service.metrics.limits.full_host(&self.host)
                && self.overshoot.allows_publish(&host)
            {
                let bytes = attempt.messages.iter().map(|it| it.size().max(1) as u64).sum();
                self.overshoot.note_published(&host, bytes);
                attempt.sender = Some(Sender::overshooting(attempt.sender.take()));
            }
        }
        if !self.publishing.dispatches.is_empty() || !self.publishing.stalled.shards.is_empty() {
            self.publishing.dispatcher.send(
                now,
                &mut self.publishing.dispatches,
                &mut self.publisher,
                &mut self.publishing.stalled,
                |publish| self.service.catalog.apply_session_cap(publish, None),
            );
        }
    }

    /// Moves the publisher's output along: publishes to leaders, and confirms and credit to the
    /// client.
    pub(super) fn pump(&mut self) {
        self.dispatch();
        self.count_bytes();
        self.apply_backpressure();
        let grants = self.grants();
        let stopped = grants == CreditPolicy::Stopped;
        self.publisher.frames(grants, &mut self.publishing.frames);
        if stopped || self.publishing.credit_owed {
            self.count_withheld();
        }
        self.publishing.credit_owed = stopped && self.publisher.attached() > 0;
        if !self.publishing.frames.is_empty() {
            self.outbox.push_all(self.publishing.frames.drain(..));
        }
        let counts = &mut self.publishing.exchange_counts;
        match &self.service.statistics {
            Some(statistics) => statistics.registry().exchanges.add(&self.host, counts),
            None => *counts = ExchangeCounts::default(),
        }
        let metrics = &self.service.metrics;
        let tally = self.publisher.counters();
        metrics.published_messages.add(tally.published_messages);
        metrics.published_bytes.add(tally.published_bytes);
        metrics.confirmed_messages.add(tally.confirmed_messages);
        metrics.refused_messages.add(tally.refused_messages);
        metrics.unknown_messages.add(tally.unknown_messages);
        metrics.unroutable_messages.add(tally.unroutable_messages);
        if let Some(after) = tally.confirm_latency {
            self.publishing.last_confirm_latency = after;
            metrics.confirm_seconds.observe_many(after, tally.confirmed_messages);
        }
        if let Some(traces) = &self.service.traces {
            for TracedPublish { parents, received_at, confirmed } in self.publisher.take_traced() {
                record_publish_spans(traces, parents, received_at, confirmed);
            }
        }
    }

    /// How much credit producers may be granted now.
    fn grants(&self) -> CreditPolicy {
        let metrics = &self.service.metrics;
        let full =
            metrics.publish_bytes_in_flight.get() > self.service.limits.publish_bytes_in_flight_max;
        if self.admission.has_memory_alarm() {
            CreditPolicy::Stopped
        } else if full || metrics.disk_low.get() > 0 || !self.publishing.stalled.shards.is_empty() {
            CreditPolicy::WhenIdle
        } else {
            CreditPolicy::Unrestricted
        }
    }

    /// Pauses reading while the broker is above its hard publish limit and this connection has
    /// unconfirmed publishes. Each outcome wakes the reader. Settles wait too, which cannot
    /// deadlock because no confirm depends on a settle. Reading also pauses while the client has
    /// too many unread responses, until the writer wakes the reader.
    fn apply_backpressure(&mut self) {
        let metrics = &self.service.metrics;
        let too_much = self.publisher.bytes_in_flight() > 0
            && metrics.publish_bytes_in_flight.get() > self.service.publish_bytes_hard_max();
        // Publish failures count as responses too.
        self.reading_paused = self.reading_paused || self.must_pause_reading();
        if self.read_limiter.set_paused(too_much || self.reading_paused) {
            self.last_received_at = tokio::time::Instant::now();
        }
        self.read_limiter.count_requests(self.open_requests());
    }

    /// Updates the gauge of producers whose credit is withheld.
    fn count_withheld(&mut self) {
        let now = self.publisher.withheld() as u64;
        let gauge = &self.service.metrics.producers_withheld;
        gauge.add(now);
        gauge.subtract(self.publishing.withheld_producers);
        self.publishing.withheld_producers = now;
    }

    fn count_bytes(&mut self) {
        let open = self.publisher.bytes_in_flight() + self.publishing.parked_bytes as u64;
        let gauge = &self.service.metrics.publish_bytes_in_flight;
        if open > self.publishing.bytes_open {
            gauge.add(open - self.publishing.bytes_open);
        } else {
            gauge.subtract(self.publishing.bytes_open - open);
        }
        self.publishing.bytes_open = open;
    }
}

/// Has `target` written, and then waits until the catalog is current.
pub(super) async fn catch_up(service: &Service, host: &VirtualHost, target: Option<Unwritten>) {
    match (target, &service.relay) {
        (Some(Unwritten::ServerNamedQueue(queue)), Some(relay)) => {
            let deadline = tokio::time::Instant::now() + CATALOG_REFRESH_TIMEOUT;
            service.declarations.finish_create(queue, None, deadline).await;
            relay.flush_owners(&[queue]).await;
        }
        (Some(Unwritten::BuiltInExchange(exchange)), _) => {
            // After an error, routing refuses the publish.
            if let Err(error) = service.topology.store_built_in(host, &exchange).await {
                tracing::debug!(%exchange, error = error.message, "could not store a built-in exchange");
            }
        }
        (Some(Unwritten::ServerNamedQueue(_)), None) | (None, _) => {}
    }
    tokio::join!(
        service.catalog.try_catch_up(CATALOG_REFRESH_TIMEOUT),
        service.catalog.routing_gate().wait(ROUTING_GATE_TIMEOUT),
    );
}

/// The producer spans in this frame that request tracing.
fn traced(service: &Service, publish: &Publish) -> Vec<Parent> {
    let Some(traces) = &service.traces else { return Vec::new() };
    let traced = traces.sampled_messages(Offset(0), &publish.messages);
    traced.into_iter().map(|(_, parent)| parent).collect()
}
