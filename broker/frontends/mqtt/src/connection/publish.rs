//! PUBLISH from a client: backpressure, routing, and the choice of its answer.

use std::sync::Arc;
use std::time::Duration;

use bellwether_amqp::Exception;
use bellwether_cluster::stats::Risk;
use bellwether_frontends_common::AtLimit;
use bellwether_mqtt::{Ack, Error, Message, Publish, Reason, Version, publish_head};
use bellwether_topics::{Content, Unreleased};
use bytes::Bytes;

use super::Connection;
use crate::answers::State;
use crate::errors::of_exception;
use crate::{content, outline};
use bellwether_frontends_common::outbound::{self, Route};

/// How often a QoS 2 message that waits for disk space checks again.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// What a PUBLISH says beside its content.
#[derive(Clone, Copy)]
struct Flags {
    id: u16,
    qos: u8,
    retain: bool,
}

impl Connection {
    /// Whether a PUBLISH may go ahead. If not, the connection gets a turn when that may change.
    pub(super) fn may_publish(&mut self, qos: u8) -> bool {
        self.prepare_for_limit(qos);
        if !self.transport.may_publish()
            || self.answers.is_full()
            || (qos < 2 && self.answers.has_staged())
        {
            return false;
        }
        // A staged message travels as a command, which a full disk would not hold back.
        if self.is_staged(qos) && self.log.lacks_space() {
            self.start(tokio::time::sleep(SPACE_CHECK_INTERVAL), |_, ()| Ok(()));
            return false;
        }
        let is_behind = self.log.is_behind();
        if is_behind {
            let log = self.log.clone();
            self.start(async move { log.caught_up().await }, |_, ()| Ok(()));
        }
        !is_behind
    }

    /// Tells the transport the address of a PUBLISH that has arrived in part.
    pub(super) fn expect_publish(&mut self) {
        let Connection { transport, permissions, importer, encoder, .. } = self;
        transport.expect_publish(|| {
            let head = publish_head(&transport.socket.input, encoder.version())?;
            let head = content(&transport.client.service, permissions.exchange(), importer, &head);
            head.ok().map(|head| (head.exchange.clone(), head.published_key()))
        });
    }

    /// At a limit, only a client that is connected and cannot be told waits.
    fn waits_at_limit(&self, qos: u8) -> bool {
        (qos == 0 || self.encoder.version() != Version::V5) && self.requests.last.is_none()
    }

    /// The session's whole backlog counts as held, because its acks may follow any number of
    /// publishes.
    fn prepare_for_limit(&mut self, qos: u8) {
        let client = &self.transport.client;
        if let Some(host) = client.service.metrics.limits.full_host(&client.host) {
            client.inbox_budget.overshoot.set_held(&host, self.session.backlog_bytes());
        }
        let mut waits = self.waits_at_limit(qos) && !self.requests.clears_retained_next();
        if qos == 0 && self.requests.last.is_some() {
            let overshoot = &client.inbox_budget.overshoot;
            overshoot.grant_last_publishes();
            waits = !client.must_wait_for_room(overshoot);
        }
        self.transport.set_at_limit(if waits { AtLimit::Wait } else { AtLimit::Refuse });
    }

    /// A staged message travels as a command, which no leader refuses at `max-bytes`.
    fn admit_staged(&self, bytes: u64) -> bool {
        let client = &self.transport.client;
        let Some(host) = client.service.metrics.limits.full_host(&client.host) else { return true };
        let overshoot = &client.inbox_budget.overshoot;
        let is_admitted = self.waits_at_limit(2) || overshoot.allows_publish(&host);
        if is_admitted {
            overshoot.note_published(&host, bytes.max(1));
        }
        is_admitted
    }

    fn is_staged(&self, qos: u8) -> bool {
        qos == 2 && self.session.is_persistent()
    }

    pub(super) fn publish(&mut self, publish: Publish) -> Result<(), Error> {
        let Publish { id, is_dup, message, .. } = publish;
        let flags = Flags { id, qos: message.qos, retain: message.retain };
        if flags.qos == 0 {
            self.transport.note_risk(Risk::Unconfirmed);
        }
        if flags.qos == 2
            && let Some(earlier) = self.answers.take_inherited(id)
        {
            let is_resend = is_dup && self.has_content_of(&message, earlier);
            if !is_resend {
                self.answers.forget(id, &self.session);
            }
        }
        if flags.qos == 2 && self.answers.is_unreleased(id) {
            return self.answer(flags, Ok(State::Repeat));
        }
        if self.is_staged(flags.qos) && !self.admit_staged(message.payload.len() as u64) {
            let text = "the virtual host has reached max-bytes";
            return self.answer(flags, Err(Reason::QuotaExceeded.because(text)));
        }
        let content = match self.import(&message) {
            Ok(content) => content,
            Err(error) => return self.answer(flags, Err(error)),
        };
        let Content { exchange, headers, .. } = &content;
        let key = content.published_key();
        if let Some(route) = self.transport.route(exchange, &key, headers.as_ref()).transpose() {
            return self.routed(flags, content, route);
        }
        let route = self.transport.route_caught_up(exchange.clone(), key, headers.clone());
        self.start(route, move |connection, route| connection.routed(flags, content, route));
        Ok(())
    }

    /// An invalid message differs from the accepted one, and is then refused like any new one.
    fn has_content_of(&mut self, message: &Message, earlier: Unreleased) -> bool {
        let service = &self.transport.client.service;
        content(service, self.permissions.exchange(), &mut self.importer, message)
            .is_ok_and(|content| earlier.matches(&content))
    }

    fn import(&mut self, message: &Message) -> Result<Content, Error> {
        let service = &self.transport.client.service;
        let content = content(service, self.permissions.exchange(), &mut self.importer, message)?;
        if message.retain && !self.log.may_retain(&content) {
            service.metrics.mqtt_retained_refused.increment();
            let text = "no space for this user's retained messages; delete some, or raise \
                        mqtt-state-bytes-max or mqtt-disk-bytes-max";
            return Err(Reason::QuotaExceeded.because(text));
        }
        Ok(content)
    }

    fn routed(
        &mut self,
        flags: Flags,
        content: Content,
        route: Result<Arc<Route>, Exception>,
    ) -> Result<(), Error> {
        let state = route.and_then(|route| self.send(flags, content, route));
        self.answer(flags, state.map_err(of_exception))
    }

    fn send(
        &mut self,
        flags: Flags,
        content: Content,
        mut route: Arc<Route>,
    ) -> Result<State, Exception> {
        let is_staged = flags.qos == 2 && self.session.is_persistent();
        let log = self.log.id();
        if is_staged {
            Arc::make_mut(&mut route).queues.retain(|queue| *queue != log);
        } else if flags.retain && !route.queues.contains(&log) {
            // The log is bound only once there has been a subscriber.
            Arc::make_mut(&mut route).queues.push(log);
        }
        let (headers, properties) = (content.headers.as_deref(), content.properties);
        let permit = self.transport.admit_message(&route, outline(&content))?;
        let message = outbound::Message { headers, properties, body: &content.body, permit };
        let tag = (flags.qos > 0).then(|| self.answers.next_tag());
        if is_staged && route.queues.is_empty() {
            self.transport.confirm_unsent(&route, &message, tag);
        } else if self.may_skip_log(flags, &content, &route) {
            self.transport.publish_without_log(&route, &message);
        } else {
            self.transport.publish_addressed(&route, &message, tag, content.address.as_deref());
        }
        if !is_staged {
            return Ok(State::Publishing);
        }
        // A shared body would keep the whole read buffer allocated.
        let body = Bytes::copy_from_slice(&content.body);
        Ok(State::Staged(Box::new(Content { body, ..content })))
    }

    /// Whether the topic log can do without a message of this route.
    fn may_skip_log(&mut self, flags: Flags, content: &Content, route: &Route) -> bool {
        let is_candidate = flags.qos == 0 && !flags.retain && route.queues.contains(&self.log.id());
        // The messages of one turn share an append, so a busy publisher saves the matching.
        let now = self.transport.now;
        if !is_candidate || self.used_log_at == Some(now) {
            return false;
        }
        let may_skip = content.address.is_none() && self.log.may_skip(content);
        if !may_skip {
            self.used_log_at = Some(now);
        }
        may_skip
    }

    /// At QoS 0, only closing the connection can report a refusal.
    fn answer(&mut self, flags: Flags, state: Result<State, Error>) -> Result<(), Error> {
        let step = match flags.qos {
            0 => return state.map(drop),
            1 => Ack::Puback,
            _ => Ack::Pubrec,
        };
        self.answers.push(step, flags.id, state.unwrap_or_else(|error| State::Done(Err(error))));
        Ok(())
    }
}
