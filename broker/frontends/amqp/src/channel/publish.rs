//! `basic.publish`: assembles a message from its frames, checks and routes it, and returns it if it
//! is mandatory and unroutable.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use bellwether_admission::{MessageOutline, MessagePermit};
use bellwether_amqp::message::{self, Imported};
use bellwether_amqp::{ContentHeader, Exception, Frame, Method, ReplyCode, encode_content};
use bellwether_cluster::relay::AwaitedPublish;
use bellwether_cluster::stats::{Risk, TARGETS_MAX};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::RoutingKey;
use bellwether_protocol::sent_key;
use bellwether_telemetry::memory::SPARE_ENTRIES_MAX;
use bytes::Bytes;

use super::partial_body::{Added, MemoryWait, PartialBody};
use super::routes::{Address, Flushed, Lookup};
use super::{Channel, State};
use crate::connection::Context;
use bellwether_frontends_common::errors::{exception, precondition, refused};
use bellwether_frontends_common::outbound::{Message, Receipt, Route};
use bellwether_frontends_common::senders::Settling;
use bellwether_frontends_common::topology::is_retain_request;

/// The class and method of `basic.publish`.
const PUBLISH: (u16, u16) = (60, 40);
/// The same, as a method frame begins with it.
const PUBLISH_PREFIX: [u8; 4] = [0, 60, 0, 40];

/// The message that a channel is receiving.
#[derive(Default)]
pub(super) struct Incoming {
    expected: Expected,
    /// The properties of the latest message. Most producers send the same ones every time.
    properties: Option<Arc<Properties>>,
    /// One for each publish that has arrived and is not routed yet, oldest first.
    awaited: VecDeque<Option<AwaitedPublish>>,
    /// Set while a header waits until the broker has room for its body.
    memory_wait: Option<MemoryWait>,
}

#[derive(Default)]
enum Expected {
    #[default]
    Method,
    Header(Arc<Address>),
    Body(Publish, usize),
    /// The rest of a body that has memory of its own.
    More(Box<(Publish, PartialBody)>),
}

struct Properties {
    encoded: Box<[u8]>,
    imported: Imported,
}

impl Properties {
    #[cold]
    fn with_sent_key(&self, key: &RoutingKey) -> Properties {
        let mut imported = self.imported.clone();
        sent_key::keep(&mut imported.headers, key);
        Properties { encoded: self.encoded.clone(), imported }
    }
}

/// A routed message, without its body.
pub(super) struct Publish {
    address: Arc<Address>,
    route: Arc<Route>,
    properties: Arc<Properties>,
    permit: MessagePermit,
}

impl Publish {
    /// The queues that the message was routed to when it arrived.
    pub fn queues(&self) -> &[QueueId] {
        &self.route.queues
    }

    pub fn is_deduplicated(&self) -> bool {
        !self.route.deduplicating.is_empty()
    }

    /// Approximate memory, for a transaction that holds it.
    pub fn bytes(&self) -> usize {
        let headers = self.properties.imported.headers.as_ref().map_or(0, Bytes::len);
        size_of::<Properties>() + self.properties.encoded.len() + headers
    }
}

impl Incoming {
    /// The client is told that its channel is closed, so the other channels' acks may go on.
    pub fn release_acks(&mut self) {
        self.memory_wait = None;
        self.awaited.drain(..).flatten().for_each(AwaitedPublish::finish);
    }

    pub fn deadline(&self) -> Option<Instant> {
        match &self.expected {
            Expected::More(partial) => partial.1.check_at(),
            Expected::Method | Expected::Header(_) | Expected::Body(..) => None,
        }
    }
}

impl Channel {
    /// Handles a frame of an open channel.
    pub(super) fn handle_open(&mut self, frame: Frame, cx: &mut Context) -> Result<(), Exception> {
        let unexpected = |text: &str| Err(Exception::new(ReplyCode::UnexpectedFrame, text));
        match (std::mem::take(&mut self.incoming.expected), frame) {
            (Expected::Method, Frame::Method { payload, .. })
                if payload.starts_with(&PUBLISH_PREFIX) =>
            {
                self.begin_publish(payload, cx)
            }
            (Expected::Method, Frame::Method { payload, .. }) => {
                self.handle_method(Method::decode(payload)?, cx)
            }
            (Expected::Header(address), Frame::Header { payload, .. }) => {
                self.handle_header(address, payload, cx)
            }
            (Expected::Body(publish, size), Frame::Body { payload, .. })
                if payload.len() == size =>
            {
                self.accept(publish, &payload, cx)
            }
            (Expected::Body(publish, size), Frame::Body { payload, .. }) => {
                self.extend_body(Box::new((publish, PartialBody::new(size, cx))), payload, cx)
            }
            (Expected::More(partial), Frame::Body { payload, .. }) => {
                self.extend_body(partial, payload, cx)
            }
            (Expected::Method, _) => {
                unexpected("expected method frame, got non method frame instead")
            }
            (Expected::Header(_), _) => unexpected(
                "expected content header for class 60, got non content header frame instead",
            ),
            (Expected::Body(..) | Expected::More(_), _) => {
                unexpected("expected content body, got non content body frame instead")
            }
        }
    }

    /// Keeps the acks of other channels behind a publish, however long it waits on this one.
    #[inline]
    pub(super) fn note_arrival(&mut self, frame: &Frame, cx: &Context) {
        if !is_publish(frame) {
            return;
        }
        let is_awaited = self.is_silent(false) && !self.may_have_waiting_acks();
        if is_awaited {
            self.consumers.send_settles();
        }
        let awaited = if is_awaited { cx.client.inbox_budget.await_publish() } else { None };
        self.incoming.awaited.push_back(awaited);
    }

    /// The acks in this channel's backlog must not wait for a publish that is behind them.
    fn may_have_waiting_acks(&self) -> bool {
        !self.is_idle() && self.consumed_queues().next().is_some()
    }

    /// Whether `frame` begins a publish that the acks of other channels could not be kept behind.
    #[inline]
    pub(crate) fn could_be_overtaken(&self, frame: &Frame) -> bool {
        self.may_have_waiting_acks() && is_publish(frame) && self.is_silent(false)
    }

    /// Passes on the collected settles, if a publish on another channel may be judged by them.
    pub(crate) fn share_settles(&mut self, cx: &Context) {
        self.consumers.send_deduplicated_settles(&cx.client.service.catalog);
    }

    fn begin_publish(&mut self, payload: Bytes, cx: &mut Context) -> Result<(), Exception> {
        self.method = PUBLISH;
        let frame = |payload| Frame::Method { channel: 0, payload };
        cx.blocked_by_memory = cx.client.admission.must_wait_for_memory(|| cx.has_partial_body());
        // Reading pauses at the credit, but one read can fan out to far more than that.
        let is_over_credit = cx.outbound.bytes() > 2 * cx.limits().producer_credit_bytes;
        let is_held = cx.client.service.catalog.routing_gate().holds_publish(cx.now);
        if cx.blocked_by_memory || is_over_credit || is_held {
            self.retry_later(frame(payload), cx);
            return Ok(());
        }
        let caught_up = self.is_caught_up.then_some(&self.flushed);
        match cx.routes.look_up(&payload, caught_up, &mut cx.client)? {
            Lookup::Found(address) => {
                let catalog = &cx.client.service.catalog;
                if address.mandatory && catalog.awaits_subscribers(&address.route.queues) {
                    self.retry_later(frame(payload), cx);
                } else {
                    self.incoming.expected = Expected::Header(address);
                }
            }
            Lookup::Unknown { exchange, key, mandatory, server_named } => {
                let flushed = Flushed::pending(server_named.into_iter().collect());
                let client = cx.client.clone();
                let is_silent = self.is_silent(mandatory);
                self.retry_caught_up((frame(payload), flushed), cx, async move {
                    if !exchange.is_default() {
                        client.find_exchange(&exchange).await.map(|_| true)
                    } else if is_silent {
                        client.wait_for_queues(Some(&key), server_named.as_slice()).await
                    } else {
                        Ok(client.catch_up_on_queues(server_named.as_slice()).await)
                    }
                });
            }
        }
        Ok(())
    }

    /// Whether `frame` begins a publish that must wait for `max-bytes`.
    #[inline]
    pub(crate) fn must_wait_for_room(&self, frame: &Frame, cx: &Context) -> bool {
        cx.client.service.metrics.limits.has_full_host()
            && is_publish(frame)
            && self.waits_at_limit(cx)
            && cx.client.must_wait_for_room(cx.overshoot())
    }

    /// A shovel within the virtual host waits here too, where it can go on as it makes room.
    fn waits_at_limit(&self, cx: &Context) -> bool {
        self.is_silent(false) || cx.link_overshoot.is_some()
    }

    /// Whether the client would not learn that a publish was refused.
    fn is_silent(&self, mandatory: bool) -> bool {
        !mandatory && !self.confirms.enabled && self.transaction.is_none()
    }

    fn handle_header(
        &mut self,
        mut address: Arc<Address>,
        payload: Bytes,
        cx: &mut Context,
    ) -> Result<(), Exception> {
        let ContentHeader { body_size, properties } = ContentHeader::decode(payload.clone())?;
        let mut properties = self.import(&properties)?;
        if let Some(key) = &address.sent_key {
            properties = Arc::new(properties.with_sent_key(key));
        }
        let missing = address.missing_server_named(&properties.imported, &cx.client);
        let is_flushed = missing.is_empty() || (self.is_caught_up && self.flushed.covers(&missing));
        if !is_flushed {
            let is_silent = self.is_silent(address.mandatory);
            self.incoming.expected = Expected::Header(address);
            let retry = (Frame::Header { channel: 0, payload }, Flushed::pending(missing.clone()));
            let client = cx.client.clone();
            let catch_up = async move {
                if is_silent {
                    client.wait_for_queues(None, &missing).await
                } else {
                    Ok(client.catch_up_on_queues(&missing).await)
                }
            };
            self.retry_caught_up(retry, cx, catch_up);
            return Ok(());
        }
        let Imported { headers, user_id, .. } = &properties.imported;
        if is_retain_request(&address.route.exchange, headers.as_ref()) {
            // The topic log may have been bound since the method's frame.
            address = address.routed_anew();
            let topology = &cx.client.service.topology;
            if topology.cannot_retain_yet(
                &cx.client.host,
                &address.route.exchange,
                headers.as_ref(),
            ) {
                self.await_topic_log(address, payload, cx);
                return Ok(());
            }
        }
        let mut route = address.route_message(&properties.imported, &mut cx.client)?;
        let outline = MessageOutline {
            headers: headers.as_ref(),
            user_id: user_id.as_ref(),
            body_bytes: body_size,
        };
        let permit = cx.client.admission.message(outline, &route.queues).map_err(refused)?;
        let earlier_wait = self.incoming.memory_wait.take();
        // A begun body may be behind this one, and a closing connection has received both.
        let may_wait = cx.delivers && !cx.has_partial_body();
        cx.note_targets(&route.queues);
        if may_wait && !cx.uploader.has_room_for(body_size) {
            self.incoming.memory_wait = Some(MemoryWait::after(earlier_wait.as_ref(), cx));
            self.incoming.expected = Expected::Header(address);
            self.retry_later(Frame::Header { channel: 0, payload }, cx);
            return Ok(());
        }
        // A confirm would claim that a queue which may exist has stored the message (G1).
        if !missing.is_empty() && !self.flushed.is_written {
            address = address.refused(&cx.client);
            route = Arc::clone(&address.route);
        }
        let publish = Publish { address, route, properties, permit };
        match body_size as usize {
            0 => return self.accept(publish, &[], cx),
            size => self.incoming.expected = Expected::Body(publish, size),
        }
        Ok(())
    }

    /// Handles `frame` again when the connection next looks for memory.
    fn retry_later(&mut self, frame: Frame, cx: &mut Context) {
        let due = tokio::time::sleep_until(cx.memory_check_at().into());
        self.retry_after(frame, cx, async move {
            due.await;
            Ok(())
        });
    }

    #[cold]
    fn await_topic_log(&mut self, address: Arc<Address>, header: Bytes, cx: &mut Context) {
        self.incoming.expected = Expected::Header(address);
        let client = cx.client.clone();
        self.retry_after(Frame::Header { channel: 0, payload: header }, cx, async move {
            client.service.topology.prepare_to_retain(&client.host).await.map_err(exception)
        });
    }

    /// Converts a message's properties, unless they equal the previous message's.
    fn import(&mut self, encoded: &Bytes) -> Result<Arc<Properties>, Exception> {
        if let Some(last) = &self.incoming.properties
            && *last.encoded == encoded[..]
            && !last.imported.direct_reply
        {
            return Ok(Arc::clone(last));
        }
        let reply_address = self.consumers.reply_address();
        let mut imported = message::import(encoded, reply_address)?;
        if imported.direct_reply && reply_address.is_none() {
            return Err(precondition("fast reply consumer does not exist"));
        }
        // A slice would keep the whole read buffer allocated.
        imported.user_id = imported.user_id.map(|user| Bytes::copy_from_slice(&user));
        let properties = Arc::new(Properties { encoded: encoded[..].into(), imported });
        Ok(Arc::clone(self.incoming.properties.insert(properties)))
    }

    fn extend_body(
        &mut self,
        mut partial: Box<(Publish, PartialBody)>,
        payload: Bytes,
        cx: &mut Context,
    ) -> Result<(), Exception> {
        match partial.1.add(&payload, partial.0.queues(), cx)? {
            Added::Complete => {
                let (publish, body) = *partial;
                return self.accept(publish, body.bytes(), cx);
            }
            Added::Incomplete => {}
            Added::NoMemory => {
                self.retry_later(Frame::Body { channel: 0, payload }, cx);
            }
        }
        self.incoming.expected = Expected::More(partial);
        Ok(())
    }

    /// Makes `bytes` of an incomplete body frame count as part of their body, and returns whether
    /// there is memory for them. `None` if the channel is not ready for that frame.
    pub(crate) fn reserve_body_frame(&mut self, bytes: usize, cx: &Context) -> Option<bool> {
        if self.state != State::Open || !self.is_idle() {
            return None;
        }
        let expected = &mut self.incoming.expected;
        *expected = match std::mem::take(expected) {
            Expected::Body(publish, size) => {
                Expected::More(Box::new((publish, PartialBody::new(size, cx))))
            }
            other => other,
        };
        let Expected::More(partial) = expected else { return None };
        Some(partial.1.reserve(bytes, partial.0.queues(), cx))
    }

    /// Fails if an incomplete body may not go on.
    pub(super) fn check_content_deadline(&mut self, cx: &Context) -> Result<(), Exception> {
        let Expected::More(partial) = &mut self.incoming.expected else { return Ok(()) };
        partial.1.check(cx).inspect_err(|_| self.incoming.expected = Expected::Method)
    }

    fn accept(&mut self, publish: Publish, body: &[u8], cx: &mut Context) -> Result<(), Exception> {
        match &mut self.transaction {
            Some(transaction) => transaction.add_publish(publish, body, self.id, cx)?,
            None => {
                if let Some(listed) = cx.consumer_index.as_ref().filter(|_| !self.confirms.enabled)
                {
                    listed.note_risk(Risk::Unconfirmed);
                }
                self.publish(&publish, body, &Settling::default(), cx);
            }
        }
        if let Some(unused) = self.incoming.awaited.pop_front().flatten() {
            unused.finish();
        }
        if self.incoming.awaited.is_empty() {
            self.incoming.awaited.shrink_to(SPARE_ENTRIES_MAX);
        }
        Ok(())
    }

    pub(super) fn publish(
        &mut self,
        publish: &Publish,
        body: &[u8],
        settling: &Settling,
        cx: &mut Context,
    ) {
        let Imported { headers, properties, extra_keys, .. } = &publish.properties.imported;
        let tag = self.confirms.add();
        let needs_queue = publish.address.mandatory || publish.address.is_uncertain;
        let route = &publish.route;
        let address = cx.client.service.address_for_keys(route, extra_keys);
        let extra_keys = extra_keys.iter().filter(|_| address.is_some());
        let keys = std::iter::once(&route.routing_key).chain(extra_keys);
        let is_wanted = match publish.address.mandatory || self.link.is_some() {
            true => cx.client.service.catalog.is_wanted(&route.queues, keys, headers.as_ref()),
            false => Some(true),
        };
        let is_unwanted = is_wanted == Some(false);
        // A link keeps its message until this broker knows the topic's subscribers.
        let link_must_keep = needs_queue && is_wanted.is_none();
        if let Some(link) = &mut self.link
            && link.refuses(self.id, route, is_unwanted || link_must_keep, needs_queue, cx)
        {
            return self.finish_one(tag, false);
        }
        let stamp = self.link.as_mut().and_then(|link| link.next_stamp());
        cx.published.count(body);
        self.meters.published.add(cx.now, 1);
        if route.queues.is_empty() || (publish.address.mandatory && is_unwanted) {
            cx.exchange_counts.add(&route.exchange, 1, 0, needs_queue);
            return self.drop_unroutable(publish, body, tag, cx);
        }
        cx.exchange_counts.add(&route.exchange, 1, route.queues.len(), needs_queue);
        if cx.new_targets.last() != route.queues.last() && cx.new_targets.len() < TARGETS_MAX {
            cx.new_targets.extend(route.queues.iter().take(TARGETS_MAX));
        }
        if publish.is_deduplicated() {
            self.consumers.send_settles();
        }
        let marked = cx.client.inbox_budget.recall_marks(headers.as_deref());
        let message = Message {
            headers: marked.as_deref().or(headers.as_deref()),
            properties: *properties,
            body,
            permit: publish.permit,
        };
        let current = cx.client.with_deliveries(route, message.headers, settling);
        let waits = self.waits_at_limit(cx);
        let terms = cx.client.admit_bytes(cx.overshoot(), waits, route, &message);
        cx.outbound.set_terms(terms.with_mandatory(publish.address.mandatory, message.headers));
        let is_silent = self.is_silent(false);
        if is_silent {
            // Earlier acks must not wait for this message.
            self.consumers.send_settles();
        }
        cx.outbound.publish_addressed(
            cx.now,
            (self.id, tag),
            current.as_ref().unwrap_or(route),
            &message,
            stamp,
            address.as_ref(),
        );
        if is_silent {
            cx.outbound.hold(route, &cx.holder);
            let begun = self.incoming.awaited.front_mut().and_then(Option::take);
            if let Some(awaited) = cx.client.await_publish(route, begun) {
                cx.outbound.finish_with_last(route, awaited);
            }
        }
    }

    /// The return precedes the confirm, as clients expect.
    fn drop_unroutable(
        &mut self,
        publish: &Publish,
        body: &[u8],
        tag: Option<u64>,
        cx: &mut Context,
    ) {
        let address = &publish.address;
        let metrics = &cx.client.service.metrics;
        if address.is_uncertain {
            metrics.refused_messages.increment();
        } else {
            metrics.unroutable_messages.increment();
            if self.link.is_some() && cx.capabilities.link_drops {
                cx.send(self.id, &Method::LinkDropped);
            }
        }
        if address.mandatory {
            let returned = Method::BasicReturn {
                reply_code: ReplyCode::NoRoute.number(),
                reply_text: ReplyCode::NoRoute.name().to_owned(),
                exchange: publish.route.exchange.to_string(),
                routing_key: address.key().to_string(),
            };
            cx.send(self.id, &returned);
            encode_content(&mut cx.output, self.id.number, cx.frame_max, body, |out| {
                out.extend_from_slice(&publish.properties.encoded);
            });
        }
        self.finish_one(tag, !address.is_uncertain);
    }

    fn finish_one(&mut self, tag: Option<u64>, stored: bool) {
        let tags = tag.map(|tag| tag..tag + 1).into_iter().collect();
        self.finish(&Receipt { channel: self.id, messages: 1, tags }, stored);
    }
}

#[inline]
fn is_publish(frame: &Frame) -> bool {
    matches!(frame, Frame::Method { payload, .. } if payload.starts_with(&PUBLISH_PREFIX))
}
