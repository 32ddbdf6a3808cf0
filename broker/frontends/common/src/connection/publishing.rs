//! The publish side of a connection: routing, its budget at the shared publisher, and confirms.

use std::sync::Arc;

use bellwether_admission::{AddressPermit, MessageOutline, MessagePermit};
use bellwether_amqp::Exception;
use bellwether_cluster::relay::AwaitedPublish;
use bellwether_cluster::stats::ListedConnection;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, NAME_BYTES_MAX, RoutingKey};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_routing::Route::{ByHeaders, To};
use bellwether_shard::names::ephemeral;
use bellwether_telemetry::memory::Pool;
use bellwether_topics::Address;
use bytes::Bytes;
use futures::future::BoxFuture;

use super::deferred::Deferred;
use super::unordered::{Answered, Ticket, Unordered};
use super::window::Window;
use super::{Connection, Ending};
use crate::errors::{exception, not_found, refused};
use crate::outbound::{Holder, Message, Route};
use crate::publisher::{Extras, Publisher, Sender, TRACKING_BYTES};
use crate::senders::Settling;
use crate::topology::Client;

/// The answer to a publish. Without a refusal, all its queues have committed the message (G1).
#[derive(Debug)]
pub struct Confirm {
    pub tag: u64,
    pub refusal: Option<ErrorBody>,
}

/// What becomes of a publish at a limit of its tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AtLimit {
    #[default]
    Refuse,
    /// Its sender cannot be told of a refusal.
    Wait,
}

#[derive(Default)]
pub(super) struct Publishing {
    /// For the next publishes.
    pub at_limit: AtLimit,
    waits_for_room: bool,
    holder_at_caps: Option<Arc<Holder>>,
    publisher: Option<Arc<Publisher>>,
    pub window: Window,
    /// A protocol uses either this or the window.
    pub unordered: Unordered,
    /// The unanswered bytes of a protocol that uses an `OwnPublisher` instead.
    own_publisher_bytes: u64,
    confirms: Vec<Confirm>,
    pub deferred: Deferred,
    pub holder: Option<Arc<Holder>>,
    /// The latest permitted route, and the version of the topology that it holds for.
    pub last_route: Option<(u64, Arc<Route>)>,
    /// A publish is waiting for the budget, for memory or at the routing gate.
    pub is_blocked: bool,
    settling: Settling,
}

impl Connection {
    /// Whether the next publish may go ahead. If not, [`Connection::wait`] returns when it may,
    /// and the caller must limit what it reads until then.
    pub fn may_publish(&mut self) -> bool {
        let service = &self.client.service;
        let metrics = &service.metrics;
        let waits_for_memory =
            self.client.admission.must_wait_for_memory(|| self.buffers.large.bytes() > 0);
        let overshoot = &self.client.inbox_budget.overshoot;
        self.publishing.waits_for_room =
            self.publishing.at_limit == AtLimit::Wait && self.client.must_wait_for_room(overshoot);
        let own_bytes = self.publishing.window.bytes()
            + self.publishing.unordered.budget_bytes()
            + self.publishing.own_publisher_bytes;
        let is_blocked = waits_for_memory
            || self.publishing.waits_for_room
            || self.waits_for_routes()
            || service.has_too_many_publishes(own_bytes, &self.config.limits);
        let was_blocked = std::mem::replace(&mut self.publishing.is_blocked, is_blocked);
        match (was_blocked, is_blocked) {
            (false, true) => metrics.producers_withheld.add(1),
            (true, false) => metrics.producers_withheld.subtract(1),
            (false, false) | (true, true) => {}
        }
        !is_blocked
    }

    /// Applies to [`Connection::may_publish`] and to the next publishes.
    pub fn set_at_limit(&mut self, at_limit: AtLimit) {
        self.publishing.at_limit = at_limit;
    }

    /// Whether [`Connection::may_publish`] has held back a publish for another reason than memory.
    pub fn waits_for_room_or_routes(&self) -> bool {
        self.publishing.waits_for_room || self.waits_for_routes()
    }

    /// Whether a publish must wait, because the bindings here may be outdated (G29).
    pub fn waits_for_routes(&self) -> bool {
        self.client.service.catalog.routing_gate().holds_publish(self.now)
    }

    /// For a protocol that reads nothing while a publish waits: see [`Client::check_departure`].
    pub fn check_departure(&mut self) -> Result<(), Ending> {
        let Publishing { waits_for_room, holder_at_caps, publisher, .. } = &self.publishing;
        let may_wait_at_cap =
            holder_at_caps.is_some() && publisher.as_ref().is_some_and(|it| it.is_capped());
        let must_end = (*waits_for_room || may_wait_at_cap)
            && !self.client.service.metrics.memory.is_full(Pool::Connections)
            && self.client.check_departure(&mut self.socket);
        if must_end { Err(Ending::Disconnected) } else { Ok(()) }
    }

    pub(crate) fn set_own_publisher_bytes(&mut self, bytes: u64) {
        self.publishing.own_publisher_bytes = bytes;
    }

    /// Whether [`Connection::may_publish`] has held back a publish.
    pub fn is_blocked(&self) -> bool {
        self.publishing.is_blocked
    }

    /// Checks the permission and routes a message. `None` if this broker's cache lacks the exchange
    /// or the queue, in which case [`Connection::route_caught_up`] decides.
    pub fn route(
        &mut self,
        exchange: &ExchangeName,
        key: &RoutingKey,
        headers: Option<&Bytes>,
    ) -> Result<Option<Arc<Route>>, Exception> {
        if self.client.service.topology.cannot_retain_yet(&self.client.host, exchange, headers) {
            return Ok(None);
        }
        let version = self.client.service.catalog.routing_version();
        if let Some((known, route)) = &self.publishing.last_route
            && *known == version
            && route.exchange == *exchange
            && route.routing_key == *key
        {
            return Ok(Some(Arc::clone(route)));
        }
        let permit = self.client.admission.cached_address(exchange, key).map_err(refused)?;
        let (route, is_reusable) = match look_up(&self.client, permit, exchange, key, headers) {
            Ok(found) => found,
            Err(error) if error.code == ErrorCode::AccessRefused => return Err(exception(error)),
            Err(_) => return Ok(None),
        };
        self.publishing.last_route = is_reusable.then(|| (version, Arc::clone(&route)));
        Ok(Some(route))
    }

    /// Routes a message after loading what other brokers have declared. A missing exchange is an
    /// error, and a missing queue gives a route without queues.
    pub fn route_caught_up(
        &self,
        exchange: ExchangeName,
        key: RoutingKey,
        headers: Option<Bytes>,
    ) -> BoxFuture<'static, Result<Arc<Route>, Exception>> {
        let client = self.client.clone();
        Box::pin(async move {
            let permit = client.admission.address(&exchange, &key).map_err(refused)?;
            if exchange.is_default() {
                let server_named = ephemeral::named(key.as_str());
                client.wait_for_queues(Some(&key), server_named.as_slice()).await?;
            } else {
                client.find_exchange(&exchange).await?;
                client.prepare_to_retain(&exchange, headers.as_ref()).await?;
            }
            match look_up(&client, permit, &exchange, &key, headers.as_ref()) {
                Ok((route, _)) => Ok(route),
                Err(_) if exchange.is_default() => {
                    client.check_names_no_session(&key)?;
                    Ok(Arc::new(Route::new(permit, exchange, key.printable(), Vec::new())))
                }
                Err(error) if error.code == ErrorCode::NoSuchExchange => {
                    Err(not_found("exchange", exchange.as_str(), &client.host))
                }
                Err(error) => Err(exception(error)),
            }
        })
    }

    /// Publishes a message. It is retried across failovers, also after the connection has ended.
    /// With a `tag`, it gets a confirm.
    pub fn publish(&mut self, route: &Arc<Route>, message: &Message<'_>, tag: Option<u64>) {
        self.publish_addressed(route, message, tag, None);
    }

    /// Says what the transaction of the next publishes is going to settle.
    pub fn set_settling(&mut self, settling: Settling) {
        self.publishing.settling = settling;
    }

    /// Makes the publishes with a tag wait while a queue is full or has stopped, or ends that wait.
    pub fn hold_refused_publishes(&mut self, holds: bool) {
        self.publishing.holder = holds.then(|| Arc::new(Holder::AtAnyRefusal));
        self.expect_publish(|| None);
    }

    /// Says where the publish that is arriving goes. One that could be held must leave the memory
    /// reserve to a full queue's workers, unless its `address` shows that its queues have room.
    pub fn expect_publish(&self, address: impl FnOnce() -> Option<(ExchangeName, RoutingKey)>) {
        let Client { service, host, .. } = &self.client;
        let full = &service.metrics.memory.full_queues;
        let has_room = |(exchange, key)| match service.catalog.route(host, &exchange, &key) {
            Ok(To(targets)) => !full.includes_any(&targets.queues),
            Ok(ByHeaders) | Err(_) => false,
        };
        let may_be_held = self.publishing.holder.is_some()
            && (full.is_empty() || !address().is_some_and(has_room));
        self.buffers.large.uploader().set_for_full_queue(may_be_held);
    }

    /// Like [`Connection::publish`]. The caller has checked the permissions for `address`.
    pub fn publish_addressed(
        &mut self,
        route: &Arc<Route>,
        message: &Message<'_>,
        tag: Option<u64>,
        address: Option<&Address>,
    ) {
        let bytes = message.bytes() + address.map_or(0, Address::bytes) as u64;
        let tracking = TRACKING_BYTES * route.queues.len().max(1) as u64;
        let number = self.publishing.window.push(tag, route, bytes + tracking);
        let undeferred = self.defer_parts(number, route, message, tag.is_some());
        let holder = self.publishing.holder.clone().filter(|_| tag.is_some());
        let extras = Extras { address, holder: holder.as_ref(), ..Extras::default() };
        self.pass_to_publisher(number, undeferred.as_ref().unwrap_or(route), message, extras);
        self.count_publish(route);
    }

    /// Like [`Connection::publish_addressed`] without a tag, for a message that the topic log of its
    /// route does not need. It does not count as unroutable.
    pub fn publish_without_log(&mut self, route: &Arc<Route>, message: &Message<'_>) {
        if route.queues.iter().copied().all(is_topic_log_id) {
            let Client { service, host, .. } = &self.client;
            let publisher =
                self.publishing.publisher.get_or_insert_with(|| Publisher::of(service, host));
            publisher.count_skipped(service, host, route, message);
            self.count_publish(route);
        } else {
            let mut rest = Route::clone(route);
            rest.queues.retain(|queue| !is_topic_log_id(*queue));
            self.publish_addressed(&Arc::new(rest), message, None, None);
        }
    }

    /// Like [`Connection::publish_addressed`], but the answer waits for no other publish. Returns
    /// the memory that the message holds until [`Connection::take_answered`] returns it.
    pub fn publish_unordered(
        &mut self,
        route: &Arc<Route>,
        message: &Message<'_>,
        ticket: Ticket,
        address: Option<&Address>,
        awaited: Option<AwaitedPublish>,
    ) -> u64 {
        let size = message.bytes() + address.map_or(0, Address::bytes) as u64;
        let bytes = size + TRACKING_BYTES * route.queues.len().max(1) as u64;
        let extras =
            Extras { address, mandatory: ticket.delivery.is_some(), awaited, ..Extras::default() };
        let number = self.publishing.unordered.push(ticket, route, bytes);
        self.pass_to_publisher(number, route, message, extras);
        self.count_publish(route);
        bytes
    }

    /// The new answers to [`Connection::publish_unordered`].
    pub fn take_answered(&mut self) -> Vec<Answered> {
        self.collect_answers();
        self.publishing.unordered.take_answered()
    }

    fn pass_to_publisher(
        &mut self,
        number: u64,
        route: &Arc<Route>,
        message: &Message<'_>,
        extras: Extras<'_>,
    ) {
        let marked = self.client.inbox_budget.recall_marks(message.headers);
        let message = &Message { headers: marked.as_deref().or(message.headers), ..*message };
        let current =
            self.client.with_deliveries(route, message.headers, &self.publishing.settling);
        let route = current.as_ref().unwrap_or(route);
        let Client { service, host, inbox_budget, .. } = &self.client;
        let waits = self.publishing.at_limit == AtLimit::Wait;
        let terms = self.client.admit_bytes(&inbox_budget.overshoot, waits, route, message);
        let terms = terms.with_mandatory(extras.mandatory, message.headers);
        let mut extras = Extras { terms, ..extras };
        if waits {
            let at_caps = self.publishing.holder_at_caps.get_or_insert_with(|| {
                Arc::new(Holder::AtCaps(Arc::clone(&inbox_budget.overshoot)))
            });
            extras.holder = extras.holder.or(Some(at_caps));
            extras.awaited = self.client.await_publish(route, extras.awaited);
        }
        let publisher =
            self.publishing.publisher.get_or_insert_with(|| Publisher::of(service, host));
        let sender = Sender::Connection(Arc::clone(&self.inbox), number);
        publisher.publish(self.now, sender, route, message, extras);
    }

    fn count_publish(&mut self, route: &Route) {
        if let Some(registration) = self.registration() {
            registration.published_to(&route.queues);
        }
        self.meters.published.add(self.now, 1);
        if route.queues.is_empty() {
            self.client.service.metrics.unroutable_messages.increment();
            self.inbox.wake();
        }
    }

    /// Like [`Connection::publish`] on a route without queues, for a message that the caller stores
    /// after its confirm. It does not count as unroutable.
    pub fn confirm_unsent(&mut self, route: &Arc<Route>, message: &Message<'_>, tag: Option<u64>) {
        debug_assert!(route.queues.is_empty());
        let bytes = message.bytes();
        self.publishing.window.push(tag, route, bytes);
        self.meters.published.add(self.now, 1);
        self.inbox.wake();
    }

    /// The new confirms, in the order of the publishes.
    pub fn take_confirms(&mut self) -> Vec<Confirm> {
        self.collect_answers();
        std::mem::take(&mut self.publishing.confirms)
    }

    /// Admits a message for `route`.
    pub fn admit_message(
        &self,
        route: &Route,
        message: MessageOutline<'_>,
    ) -> Result<MessagePermit, Exception> {
        self.client.admission.message(message, &route.queues).map_err(refused)
    }

    pub(super) fn collect_answers(&mut self) {
        if !self.publishing.unordered.is_empty() {
            return self.publishing.unordered.answer(self.inbox.take_answers());
        }
        let Publishing { window, confirms, .. } = &mut self.publishing;
        if window.messages() == 0 {
            return;
        }
        for answer in self.inbox.take_answers() {
            window.answer(answer);
        }
        while let Some(entry) = window.pop() {
            if let Some(tag) = entry.tag {
                confirms.push(Confirm { tag, refusal: entry.refusal.map(Arc::unwrap_or_clone) });
            } else if let Some(refusal) = entry.refusal {
                self.client.service.unconfirmed_refused(&refusal.message, &self.client);
            }
        }
    }
}

/// A message's route, and whether it holds for every message with this address.
fn look_up(
    client: &Client,
    permit: AddressPermit,
    exchange: &ExchangeName,
    key: &RoutingKey,
    headers: Option<&Bytes>,
) -> Result<(Arc<Route>, bool), ErrorBody> {
    let catalog = &client.service.catalog;
    let host = &client.host;
    let stored_key =
        if key.as_str().len() > NAME_BYTES_MAX { key.shortened() } else { key.printable() };
    let (mut targets, is_reusable) = match catalog.route(host, exchange, key)? {
        // A key that is stored in another form could be taken for that one.
        To(targets) => (targets, stored_key == *key),
        ByHeaders => {
            (catalog.route_keys(host, exchange, std::slice::from_ref(key), headers)?, false)
        }
    };
    if permit.spares_subscribers() {
        let keys = std::slice::from_ref(key);
        client.admission.restrict(exchange, keys, [headers.cloned()], &mut targets.queues)?;
    }
    let run_limit = catalog.run_limit(&targets);
    let route = Route {
        exchange: exchange.clone(),
        routing_key: stored_key,
        deduplicating: client.deduplicating(&targets.queues),
        queues: targets.queues,
        run_limit,
        permit,
    };
    Ok((Arc::new(route), is_reusable && !permit.spares_subscribers()))
}
