//! A connection's input. PUBLISH, PUBREL, SUBSCRIBE and UNSUBSCRIBE are *requests*, and are handled
//! in order. Pings and acknowledgements overtake a request that waits, so that a client stays
//! connected and keeps receiving during a failover or a memory alarm.
//!
//! Changes of subscriptions that wait together share their commits. To join the others, a change
//! overtakes the publishes that its filters do not match.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bellwether_mqtt::topic::{self, Aliases};
use bellwether_mqtt::{
    Ack, Connect, Error, Packet, Publish, Reason, decode, packet_bytes, publish_qos,
};

use super::subscribe::Change;
use super::{Close, Connection};

/// The memory of waiting requests at which reading pauses.
const WAITING_BYTES_MAX: usize = 32 * 1024;

/// The same while publishes are blocked, when memory is short.
const WAITING_BYTES_BLOCKED: usize = 2 * 1024;

enum Request {
    Publish(Publish),
    Release(u16),
    /// An acknowledgement that waits behind a publish which its client would not resend.
    Acknowledge(Packet),
    Change(Change),
}

#[derive(Default)]
pub(super) struct Requests {
    /// Each with its size.
    waiting: VecDeque<(Request, usize)>,
    waiting_bytes: usize,
    aliases: Aliases,
    /// The input starts with a packet that can neither be handled nor wait here.
    is_stalled: bool,
    may_keep_session: bool,
    keep_alive_s: u16,
    /// When a stalled connection sends its next PINGRESP.
    pub pong_at: Option<Instant>,
    pub awaits_suback: bool,
    pub is_bridge: bool,
    /// How the input has ended. It takes effect after the waiting requests.
    pub last: Option<Close>,
}

impl Requests {
    pub fn new(connect: &Connect) -> Requests {
        Requests {
            may_keep_session: connect.session_expiry_s > 0,
            keep_alive_s: connect.keep_alive_s,
            is_bridge: connect.is_bridge,
            ..Requests::default()
        }
    }

    pub fn wants_input(&self) -> bool {
        !self.is_stalled && self.last.is_none()
    }

    pub fn are_waiting(&self) -> bool {
        self.is_stalled || !self.waiting.is_empty()
    }

    /// Whether the next request deletes a retained message, and so makes room.
    pub fn clears_retained_next(&self) -> bool {
        let Some((Request::Publish(next), _)) = self.waiting.front() else { return false };
        next.message.retain && next.message.payload.is_empty()
    }

    /// Removes the changes that may share the commits of `first`, and returns them behind it.
    fn take_changes(&mut self, first: Change) -> Vec<Change> {
        let mut changes = vec![first];
        let mut rest = std::mem::take(&mut self.waiting);
        while let Some((request, bytes)) = rest.pop_front() {
            match request {
                Request::Change(change) if self.may_overtake(&change) => {
                    self.waiting_bytes -= bytes;
                    changes.push(change);
                }
                Request::Change(_) => {
                    self.waiting.push_back((request, bytes));
                    self.waiting.append(&mut rest);
                }
                Request::Publish(_) | Request::Release(_) | Request::Acknowledge(_) => {
                    self.waiting.push_back((request, bytes))
                }
            }
        }
        changes
    }

    fn may_overtake(&self, change: &Change) -> bool {
        self.waiting.iter().all(|(request, _)| match request {
            Request::Publish(publish) => {
                !change.has_filter(|filter| topic::matches(filter, &publish.message.topic))
            }
            Request::Release(_) | Request::Acknowledge(_) => true,
            Request::Change(_) => false,
        })
    }
}

impl Connection {
    pub(super) fn handle_input(&mut self) -> Result<(), Error> {
        self.execute_waiting()?;
        while matches!(self.requests.last, None | Some(Close::Lost)) {
            self.requests.is_stalled = !self.may_decode();
            if self.requests.is_stalled {
                self.answer_unread_ping();
                break;
            }
            self.requests.pong_at = None;
            match self.handle_packet() {
                Ok(true) => self.execute_waiting()?,
                Ok(false) => break,
                Err(error) => self.requests.last = Some(error.into()),
            }
        }
        if self.requests.waiting.is_empty() {
            self.requests.waiting.shrink_to(4);
        }
        Ok(())
    }

    /// A PINGREQ may be stuck behind the waiting requests. Without an answer the client would
    /// disconnect, and lose its unsent QoS 0 messages.
    fn answer_unread_ping(&mut self) {
        let (requests, now) = (&mut self.requests, self.transport.now);
        if requests.pong_at.take_if(|at| *at <= now).is_some() && !self.transport.is_output_full() {
            self.encoder.pong(&mut self.transport.output);
        }
        if requests.keep_alive_s > 0 {
            let keep_alive = Duration::from_secs(requests.keep_alive_s.into());
            requests.pong_at.get_or_insert(now + keep_alive / 3);
        }
    }

    /// A PUBLISH that may be large waits in the input, whose memory is accounted for.
    fn may_decode(&mut self) -> bool {
        let input = &self.transport.socket.input;
        let max =
            if self.transport.is_blocked() { WAITING_BYTES_BLOCKED } else { WAITING_BYTES_MAX };
        // More changes of subscriptions may follow a small one, and a small PUBLISH may make room.
        let needs_packet = self.requests.awaits_suback || self.requests.waiting.is_empty();
        let looks_ahead = needs_packet && packet_bytes(input).is_some_and(|bytes| bytes < max);
        match publish_qos(input) {
            Some(qos) if input.len() > max && !looks_ahead => {
                self.requests.waiting.is_empty()
                    && self.operation.is_none()
                    && self.may_publish(qos)
            }
            _ => self.requests.waiting_bytes < max,
        }
    }

    /// Handles or queues the next packet. Returns whether there was a complete one.
    fn handle_packet(&mut self) -> Result<bool, Error> {
        let (bytes_max, input) =
            (self.transport.frame_bytes_max(), &mut self.transport.socket.input);
        let before = input.len();
        let Some(packet) = decode(input, self.encoder.version(), bytes_max)? else {
            return Ok(false);
        };
        let bytes = before - input.len() + size_of::<Request>();
        let request = match self.must_defer(&packet) {
            true => Some(Request::Acknowledge(packet)),
            false => self.handle_at_once(packet)?,
        };
        if let Some(request) = request {
            self.requests.waiting.push_back((request, bytes));
            self.requests.waiting_bytes += bytes;
        }
        Ok(true)
    }

    fn must_defer(&self, packet: &Packet) -> bool {
        let is_unconfirmed = |(request, _): &(Request, usize)| matches!(request, Request::Publish(publish) if publish.message.qos == 0);
        matches!(packet, Packet::Ack { step: Ack::Puback | Ack::Pubrec, .. })
            && self.transport.waits_for_room_or_routes()
            && self.requests.waiting.iter().any(is_unconfirmed)
    }

    /// Returns a request, and handles any other packet.
    fn handle_at_once(&mut self, packet: Packet) -> Result<Option<Request>, Error> {
        match packet {
            Packet::Publish(mut publish) => {
                self.requests.aliases.resolve(&mut publish)?;
                return Ok(Some(Request::Publish(publish)));
            }
            Packet::Ack { step: Ack::Pubrel, id, .. } => return Ok(Some(Request::Release(id))),
            Packet::Subscribe(subscribe) => {
                return Ok(Some(Request::Change(Change::Subscribe(subscribe))));
            }
            Packet::Unsubscribe { id, filters } => {
                return Ok(Some(Request::Change(Change::Unsubscribe(id, filters))));
            }
            Packet::Ack { step: Ack::Pubrec, id, is_failure: false } => self.handle_pubrec(id)?,
            // A refusal ends a delivery too (MQTT-4.4.0-2). An unknown id is a harmless repeat.
            Packet::Ack { step: Ack::Puback | Ack::Pubrec | Ack::Pubcomp, id, .. } => {
                self.session.acknowledge(id);
            }
            Packet::Ping => {
                self.transport.count_idle_frame();
                self.encoder.pong(&mut self.transport.output);
            }
            Packet::Disconnect { session_expiry_s: Some(1..), .. }
                if !self.requests.may_keep_session =>
            {
                let text = "DISCONNECT may set a Session Expiry Interval only if CONNECT did";
                return Err(Reason::ProtocolError.because(text));
            }
            Packet::Disconnect { with_will, session_expiry_s } => {
                // The client may reconnect before its waiting requests are done, and that takeover
                // must not publish the will (MQTT-3.14.4-3).
                if !with_will && self.permissions.forget_will() {
                    self.session.discard_will();
                }
                self.requests.last = Some(Close::Requested { session_expiry_s });
            }
        }
        Ok(None)
    }

    fn execute_waiting(&mut self) -> Result<(), Error> {
        while self.may_execute()
            && let Some((request, bytes)) = self.requests.waiting.pop_front()
        {
            self.requests.waiting_bytes -= bytes;
            match request {
                Request::Publish(publish) => self.publish(publish)?,
                Request::Release(id) => self.answers.release(id, &self.session),
                // Once the client has left, its publishes no longer wait, and may be refused.
                Request::Acknowledge(_) if self.requests.last.is_some() => {}
                Request::Acknowledge(packet) => drop(self.handle_at_once(packet)?),
                Request::Change(first) => {
                    let changes = self.requests.take_changes(first);
                    self.change_subscriptions(changes);
                }
            }
            self.answers.write(self.encoder, &mut self.transport.output)?;
        }
        Ok(())
    }

    fn may_execute(&mut self) -> bool {
        let Some((request, _)) = self.requests.waiting.front() else { return false };
        match request {
            _ if self.operation.is_some() => false,
            Request::Publish(publish) => self.may_publish(publish.message.qos),
            Request::Release(id) => self.answers.may_release(*id),
            Request::Acknowledge(_) => true,
            Request::Change(_) => !self.answers.has_staged(),
        }
    }
}
