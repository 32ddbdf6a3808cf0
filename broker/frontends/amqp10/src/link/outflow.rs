//! The sending end of a link: follows the client's credit (2.6.7), and writes messages as transfer
//! frames. What the credit or the session's window does not allow yet is *parked*.

use std::collections::VecDeque;
use std::ops::Range;

use bellwether_amqp10::condition::{MESSAGE_SIZE_EXCEEDED, RESOURCE_LIMIT_EXCEEDED};
use bellwether_amqp10::{DeliveryTag, Error, Flow, Transfer};
use bellwether_telemetry::memory::{MemoryCharge, Pool};

use super::attach::Terms;
use crate::channel::{Channel, still_granted};
use crate::context::Context;
use bellwether_frontends_common::Connection;
use bellwether_frontends_common::socket::Socket;
use bellwether_frontends_common::upkeep::Unwritten;

/// The bytes of management responses that may wait for credit.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;

pub(crate) struct Outflow {
    handle: u32,
    is_settled: bool,
    message_bytes_max: u64,
    delivery_count: u32,
    credit: u32,
    is_draining: bool,
    parked: VecDeque<Parked>,
    parked_memory: MemoryCharge,
    /// The delivery id of the first parked message, if a part of it is written.
    begun: Option<u32>,
    unwritten: Unwritten<u64>,
}

struct Parked {
    message: Option<u64>,
    payload: Vec<u8>,
    written: usize,
}

impl Outflow {
    pub(super) fn new(terms: &Terms, connection: &Connection) -> Outflow {
        Outflow {
            handle: terms.handle,
            is_settled: terms.is_settled,
            message_bytes_max: terms.message_bytes_max,
            delivery_count: 0,
            credit: 0,
            is_draining: false,
            parked: VecDeque::new(),
            parked_memory: MemoryCharge::new(&connection.client.service.metrics, Pool::Outboxes, 0),
            begun: None,
            unwritten: Unwritten::default(),
        }
    }

    /// Whether messages are sent settled, so that the client sends no outcomes.
    pub fn is_settled(&self) -> bool {
        self.is_settled
    }

    pub fn delivery_count(&self) -> u32 {
        self.delivery_count
    }

    pub fn is_draining(&self) -> bool {
        self.is_draining
    }

    /// The credit that the parked messages will not use.
    pub fn free_credit(&self) -> u32 {
        let reserved = self.parked.len() as u32 - u32::from(self.begun.is_some());
        self.credit.saturating_sub(reserved)
    }

    pub fn first_parked(&self) -> Option<u64> {
        self.parked.front()?.message
    }

    /// The messages that cannot have reached the client, other than one that is too large for it.
    /// That one must count as a failed delivery, or it would block its queue for good.
    pub fn undelivered(&self, socket: &Socket) -> impl Iterator<Item = u64> {
        let written = if socket.is_broken { socket.written } else { u64::MAX };
        let parked = self.parked.iter().skip(self.is_at_oversized().into());
        self.unwritten.beyond(written).copied().chain(parked.filter_map(|it| it.message))
    }

    pub fn handle_flow(&mut self, flow: &Flow, channel: &mut Channel, cx: &mut Context) {
        if let Some(granted) = flow.link_credit {
            self.credit =
                still_granted(granted, flow.delivery_count.unwrap_or(0), self.delivery_count);
        }
        self.is_draining = flow.drain;
        // The end of a drain is the answer, and some clients take any `flow` for that.
        if flow.echo && !flow.drain {
            self.send_flow(channel, cx);
        }
    }

    /// Without credit, removes the parked messages that have not begun, and returns their ids.
    pub fn unpark(&mut self) -> Option<Range<u64>> {
        let kept = usize::from(self.begun.is_some());
        let first = self.parked.get(kept).filter(|_| self.credit == 0)?.message?;
        let last = self.parked.back()?.message?;
        let bytes: usize = self.parked.drain(kept..).map(|it| it.payload.len()).sum();
        self.parked_memory.set(self.parked_memory.bytes() - bytes as u64);
        Some(first..last + 1)
    }

    /// Writes or parks a message. `message` is its id in the link's subscription.
    pub fn send(
        &mut self,
        message: Option<u64>,
        mut payload: &[u8],
        channel: &mut Channel,
        cx: &mut Context,
    ) {
        if self.parked.is_empty() && self.fits(payload) {
            self.write(message, &mut payload, channel, cx);
        }
        if !payload.is_empty() {
            self.parked_memory.set(self.parked_memory.bytes() + payload.len() as u64);
            self.parked.push_back(Parked { message, payload: payload.to_vec(), written: 0 });
        }
    }

    pub fn send_response(
        &mut self,
        response: &[u8],
        channel: &mut Channel,
        cx: &mut Context,
    ) -> Result<(), Error> {
        if self.parked_memory.bytes() > RESPONSE_BYTES_MAX {
            let text = "too many management responses are waiting; give their link credit";
            return Err(Error::new(RESOURCE_LIMIT_EXCEEDED, text));
        }
        self.send(None, response, channel, cx);
        self.resume(channel, cx);
        self.check_size()
    }

    /// Whether the next message is too large for the client.
    pub fn is_at_oversized(&self) -> bool {
        self.parked.front().is_some_and(|next| !self.fits(&next.payload))
    }

    /// Fails if the next message is too large for the client.
    pub fn check_size(&self) -> Result<(), Error> {
        let Some(next) = self.parked.front().filter(|_| self.is_at_oversized()) else {
            return Ok(());
        };
        let size = next.payload.len();
        let text = format!("a message of {size} bytes exceeds the link's max-message-size");
        Err(Error::new(MESSAGE_SIZE_EXCEEDED, text))
    }

    /// Writes parked messages, up to one that is too large for the client.
    pub fn resume(&mut self, channel: &mut Channel, cx: &mut Context) {
        while !self.is_at_oversized()
            && let Some(mut parked) = self.parked.pop_front()
        {
            let size = parked.payload.len();
            let mut rest = &parked.payload[parked.written..];
            self.write(parked.message, &mut rest, channel, cx);
            if !rest.is_empty() {
                parked.written = size - rest.len();
                self.parked.push_front(parked);
                break;
            }
            self.parked_memory.set(self.parked_memory.bytes() - size as u64);
        }
    }

    /// Ends a drain if the credit is used up, or if the source `is_exhausted` and all is written.
    pub fn finish_drain(&mut self, is_exhausted: bool, channel: &mut Channel, cx: &mut Context) {
        let is_used_up = self.credit == 0 && self.begun.is_none();
        if self.is_draining && (is_used_up || is_exhausted && self.parked.is_empty()) {
            self.delivery_count = self.delivery_count.wrapping_add(self.credit);
            self.credit = 0;
            self.send_flow(channel, cx);
            self.is_draining = false;
        }
    }

    pub fn shrink(&mut self, socket: &Socket) {
        self.unwritten.advance(socket.written);
        self.unwritten.shrink();
        self.parked.shrink_to_fit();
    }

    fn fits(&self, payload: &[u8]) -> bool {
        payload.len() as u64 <= self.message_bytes_max
    }

    /// Writes what the credit and the window allow, and advances `payload`.
    fn write(
        &mut self,
        message: Option<u64>,
        payload: &mut &[u8],
        channel: &mut Channel,
        cx: &mut Context,
    ) {
        if channel.window() == 0 || self.credit == 0 && self.begun.is_none() {
            return;
        }
        let unsettled = message.filter(|_| !self.is_settled);
        let id = *self.begun.get_or_insert_with(|| {
            self.credit -= 1;
            self.delivery_count = self.delivery_count.wrapping_add(1);
            match unsettled {
                Some(message) => channel.unsettled.add(self.handle, message, cx.connection.now),
                None => channel.unsettled.skip(),
            }
        });
        let transfer = Transfer {
            handle: self.handle,
            delivery_id: Some(id),
            delivery_tag: Some(DeliveryTag::from(id)),
            message_format: Some(0),
            settled: Some(self.is_settled),
            ..Transfer::default()
        };
        channel.send_transfer(&transfer, payload, cx);
        if !payload.is_empty() {
            return;
        }
        self.begun = None;
        if let Some(message) = unsettled {
            self.unwritten.advance(cx.connection.socket.written);
            self.unwritten.push(cx.connection.output.len(), message);
        }
    }

    fn send_flow(&self, channel: &mut Channel, cx: &mut Context) {
        let flow = Flow {
            handle: Some(self.handle),
            delivery_count: Some(self.delivery_count),
            link_credit: Some(self.credit),
            drain: self.is_draining,
            ..Flow::default()
        };
        channel.send_flow(flow, cx);
    }
}
