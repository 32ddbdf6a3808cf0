//! A link on which the client publishes. A message is *accepted* once all its queues have committed
//! it (G1), *released* if it has no queue, and otherwise *rejected*.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use bellwether_admission::{MessageOutline, Refusal, Rule};
use bellwether_amqp::Exception;
use bellwether_amqp10::condition::{
    MESSAGE_SIZE_EXCEEDED, NOT_FOUND, RESOURCE_DELETED, RESOURCE_LIMIT_EXCEEDED,
    UNAUTHORIZED_ACCESS,
};
use bellwether_amqp10::message::Imported;
use bellwether_amqp10::{DeliveryState, Error, Map, Transfer, Value};
use bellwether_cluster::relay::AwaitedPublish;
use bellwether_cluster::stats::Risk;
use bellwether_protocol::client::Overflow;
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::sent_key;
use bytes::Bytes;

use super::inflow::{Arrived, Inflow, Waiting};
use super::routing::{self, Destination, Lookup, Routed};
use crate::channel::Channel;
use crate::context::{Context, LinkId, take_result};
use crate::linger::Unfinished;
use bellwether_frontends_common::errors::{exception, refused};
use bellwether_frontends_common::outbound::{Message, Route};
use bellwether_frontends_common::topology::Client;
use bellwether_frontends_common::{Answered, AtLimit, Connection, Ticket};

type Found = Result<Arc<Route>, Exception>;

pub(crate) struct Publisher {
    pub(super) inflow: Inflow,
    id: LinkId,
    /// `None` is the anonymous terminus.
    target: Option<Destination>,
    /// The route of the first waiting message. The others wait to keep their order (G5).
    lookup: Option<Lookup>,
    waiting: VecDeque<Waiting>,
    /// Keeps later acks behind the waiting messages that the client has settled.
    awaited: Option<AwaitedPublish>,
    /// The messages that are on their way to their queues.
    unconfirmed: u64,
    /// Why the link detaches once the earlier messages have their outcomes.
    failure: Option<Error>,
}

impl Publisher {
    pub(super) fn new(id: LinkId, target: Option<Destination>, inflow: Inflow) -> Publisher {
        Publisher {
            inflow,
            id,
            target,
            lookup: None,
            waiting: VecDeque::new(),
            awaited: None,
            unconfirmed: 0,
            failure: None,
        }
    }

    pub fn unfinished(&self) -> Unfinished {
        if !self.waiting.is_empty() {
            Unfinished::Transfers
        } else if self.unconfirmed > 0 {
            Unfinished::Answers
        } else {
            Unfinished::Nothing
        }
    }

    /// Without the permission for its target, the link detaches after its last outcomes.
    pub fn check_permissions(&mut self, client: &Client) {
        if let Some(Err(error)) = self.target.as_ref().map(|it| it.check_permissions(client)) {
            self.fail(error);
        }
    }

    pub fn take_failure(&mut self) -> Option<Error> {
        self.failure.take()
    }

    pub fn handle_transfer(
        &mut self,
        transfer: &Transfer,
        payload: Bytes,
        channel: &mut Channel,
        cx: &mut Context,
    ) {
        if self.failure.is_some() {
            return;
        }
        match self.inflow.receive(transfer, payload, cx) {
            Ok(None) => {}
            Ok(Some(arrived)) if !self.waiting.is_empty() => {
                self.hold_acks_for(&arrived, cx);
                self.waiting.push_back(Waiting::new(&arrived, cx))
            }
            Ok(Some(arrived)) => self.publish_or_reject(&arrived, None, channel, cx),
            Err(error) => self.fail(error),
        }
    }

    pub fn advance(
        &mut self,
        waker: &Waker,
        channel: &mut Channel,
        cx: &mut Context,
    ) -> Result<(), Error> {
        if self.poll_waiting(waker, channel, cx).is_pending() {
            return Ok(());
        }
        match &self.failure {
            Some(error) if self.unconfirmed == 0 => return Err(error.clone()),
            Some(_) => {}
            None if cx.alarm.withholds_credit(self.id.slot(), &mut cx.connection) => {
                self.inflow.withdraw_credit(channel, cx)
            }
            None => self.inflow.renew_credit(channel, cx),
        }
        Ok(())
    }

    /// Completes when no message waits for its route. Cancel-safe.
    pub async fn publish_waiting(&mut self, channel: &mut Channel, cx: &mut Context) {
        poll_fn(|task| self.poll_waiting(task.waker(), channel, cx)).await;
    }

    pub fn settle(&mut self, answered: &Answered, channel: &mut Channel, cx: &mut Context) {
        let Answered { ticket, route, bytes, refusal } = answered;
        self.unconfirmed -= 1;
        self.inflow.credit.answer(*bytes);
        if route.queues.is_empty() && self.target.as_ref().is_some_and(Destination::is_queue) {
            // With an outcome, a client would report the send as done and not as failed.
            return self.fail(Error::new(
                RESOURCE_DELETED,
                format!("queue '{}' was deleted", route.routing_key),
            ));
        }
        let Some(delivery) = ticket.delivery else { return };
        let outcome = match refusal {
            Some(refusal) => DeliveryState::rejected(rejection(refusal, route, &cx.connection)),
            None if route.queues.is_empty() => DeliveryState::Released,
            None => DeliveryState::Accepted,
        };
        channel.settle(delivery, outcome, cx);
    }

    fn poll_waiting(&mut self, waker: &Waker, channel: &mut Channel, cx: &mut Context) -> Poll<()> {
        loop {
            let found = take_result(&mut self.lookup, waker);
            if self.lookup.is_some() {
                return Poll::Pending;
            }
            let Some(next) = self.waiting.pop_front() else {
                self.waiting.shrink_to_fit();
                if let Some(awaited) = self.awaited.take() {
                    awaited.finish();
                }
                return Poll::Ready(());
            };
            self.publish_or_reject(&next.into_arrived(), found, channel, cx);
        }
    }

    /// A faulty message ends the link only if the client would not learn of it otherwise, or if the
    /// link itself is at fault.
    fn publish_or_reject(
        &mut self,
        arrived: &Arrived,
        found: Option<Found>,
        channel: &mut Channel,
        cx: &mut Context,
    ) {
        if arrived.delivery.is_none() {
            cx.connection.note_risk(Risk::Unconfirmed);
        }
        let Err(error) = self.publish(arrived, found, cx) else { return };
        cx.connection.client.service.metrics.refused_messages.increment();
        self.inflow.credit.answer(0);
        let condition = error.condition.as_str();
        let has_lost_target = condition == NOT_FOUND && self.target.is_some();
        let is_link_error = [UNAUTHORIZED_ACCESS, MESSAGE_SIZE_EXCEEDED].contains(&condition);
        if arrived.delivery.is_none() || is_link_error || has_lost_target {
            self.waiting.clear();
            self.fail(error.clone());
        }
        if let Some(delivery) = arrived.delivery {
            // The message is not at fault if its exchange was deleted.
            let outcome = if has_lost_target {
                DeliveryState::Released
            } else {
                DeliveryState::rejected(error)
            };
            channel.settle(delivery, outcome, cx);
        }
    }

    /// `found` is the result of the lookup that the message has waited for.
    fn publish(
        &mut self,
        arrived: &Arrived,
        found: Option<Found>,
        cx: &mut Context,
    ) -> Result<(), Error> {
        let mut imported = cx.importer.import(&arrived.payload)?;
        let routed = match found {
            Some(found) => Routed::Now(found?),
            None => routing::route(self.target.as_ref(), &imported, &mut cx.connection)?,
        };
        let routed = match arrived.delivery {
            Some(_) => routed.once_subscribers_are_known(&cx.connection.client),
            None => routed,
        };
        let mut route = match routed {
            Routed::Now(route) => route,
            Routed::Later(lookup) => {
                self.lookup = Some(lookup);
                self.hold_acks_for(arrived, cx);
                self.waiting.push_front(Waiting::new(arrived, cx));
                return Ok(());
            }
        };
        if sent_key::may_differ(&route.routing_key)
            && let Some(key) = routing::sent_key(self.target.as_ref(), &imported)
        {
            sent_key::keep(&mut imported.headers, &key);
        }
        let Imported { headers, properties, body, extra_keys, user_id, .. } = &imported;
        let service = &cx.connection.client.service;
        let keys = std::iter::once(&route.routing_key).chain(extra_keys);
        // The topic log takes every message of its exchange, even if nobody subscribes.
        if arrived.delivery.is_some()
            && service.catalog.is_unwanted(&route.queues, keys, headers.as_ref())
        {
            Arc::make_mut(&mut route).queues.clear();
        }
        let address = service.address_for_keys(&route, extra_keys);
        let outline = MessageOutline {
            headers: headers.as_ref(),
            user_id: user_id.as_ref(),
            body_bytes: body.len() as u64,
        };
        let permit =
            cx.connection.client.admission.message(outline, &route.queues).map_err(error_of)?;
        let message =
            Message { headers: headers.as_deref(), properties: *properties, body, permit };
        let ticket = Ticket { link: self.id.0, delivery: arrived.delivery };
        let is_told = arrived.delivery.is_some();
        cx.connection.set_at_limit(if is_told { AtLimit::Refuse } else { AtLimit::Wait });
        let awaited = self.awaited.as_ref().filter(|_| !is_told).map(AwaitedPublish::share);
        let bytes =
            cx.connection.publish_unordered(&route, &message, ticket, address.as_ref(), awaited);
        cx.alarm.count_publish(bytes, &cx.connection);
        self.inflow.credit.charge(bytes);
        self.unconfirmed += 1;
        Ok(())
    }

    fn hold_acks_for(&mut self, arrived: &Arrived, cx: &Context) {
        if arrived.delivery.is_none() && self.awaited.is_none() {
            self.awaited = cx.connection.client.inbox_budget.await_publish();
        }
    }

    fn fail(&mut self, error: Error) {
        self.inflow.discard_partial();
        self.failure.get_or_insert(error);
    }
}

fn error_of(refusal: Refusal) -> Error {
    if refusal.rule == Rule::UserId {
        return Error::new(UNAUTHORIZED_ACCESS, refusal.error.message);
    }
    if refusal.error.code == ErrorCode::MessageTooLarge {
        return Error::new(MESSAGE_SIZE_EXCEEDED, refusal.error.message);
    }
    refused(refusal).into()
}

/// The error of a message that a queue has refused. `info` names the queue, if only one can have.
fn rejection(refusal: &ErrorBody, route: &Route, connection: &Connection) -> Error {
    let is_full = refusal.code == ErrorCode::QueueFull;
    let catalog = &connection.client.service.catalog;
    let queues = route.queues.iter().filter_map(|queue| catalog.effective_queue(*queue));
    let mut candidates =
        queues.filter(|queue| !is_full || queue.limits.overflow == Overflow::RejectPublish);
    let mut info = Vec::new();
    if let (Some(queue), None) = (candidates.next(), candidates.next()) {
        info.push(("queue", Value::string(queue.name.as_str())));
    }
    let is_at_limit = is_full || refusal.code == ErrorCode::LimitReached;
    info.push(("reason", Value::symbol(if is_at_limit { "maxlen" } else { "unavailable" })));
    // No outcome of the protocol means "unknown" (G11).
    if refusal.outcome == Outcome::Unknown {
        info.push(("may-be-stored", Value::Bool(true)));
    }
    let error = match is_full {
        true => Error::new(RESOURCE_LIMIT_EXCEEDED, refusal.message.as_str()),
        false => exception(refusal.clone()).into(),
    };
    Error { info: Map::of_symbols(info), ..error }
}
