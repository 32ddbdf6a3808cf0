//! The receiving end of a link: grants credit, and assembles messages from their transfer frames.

use bellwether_amqp10::condition::{
    INVALID_FIELD, MESSAGE_SIZE_EXCEEDED, NOT_IMPLEMENTED, TRANSFER_LIMIT_EXCEEDED,
};
use bellwether_amqp10::{DeliveryState, Error, Flow, Transfer};
use bytes::Bytes;

use super::attach::Terms;
use super::credit::Credit;
use crate::channel::Channel;
use crate::context::{Context, Share};
use bellwether_frontends_common::Connection;

/// The memory of a waiting message, beside its payload.
const WAITING_OVERHEAD_BYTES: usize = 128;

pub(super) struct Inflow {
    pub credit: Credit,
    handle: u32,
    pub is_settled: bool,
    partial: Option<Partial>,
}

/// A complete message. Its link must pass its answer to [`Credit::answer`].
pub(super) struct Arrived {
    /// `None` if the client has settled it, and so wants no outcome.
    pub delivery: Option<u32>,
    pub payload: Bytes,
}

/// A message that waits for an earlier one of its link.
pub(super) struct Waiting {
    arrived: Arrived,
    _counted: Share,
}

struct Partial {
    id: u32,
    is_settled: bool,
    payload: Vec<u8>,
    counted: Share,
}

impl Inflow {
    pub fn new(terms: &Terms, connection: &Connection) -> Inflow {
        let bytes_max = connection.config.limits.producer_credit_bytes / 2;
        let credit = Credit::new(terms.initial_delivery_count, bytes_max);
        Inflow { credit, handle: terms.handle, is_settled: terms.is_settled, partial: None }
    }

    pub fn has_partial(&self) -> bool {
        self.partial.is_some()
    }

    pub fn discard_partial(&mut self) {
        self.partial = None;
    }

    /// Returns the message that this frame completes.
    pub fn receive(
        &mut self,
        transfer: &Transfer,
        payload: Bytes,
        cx: &Context,
    ) -> Result<Option<Arrived>, Error> {
        check_supported(transfer)?;
        let partial = self.partial.take();
        let (id, was_settled) = match (&partial, transfer.delivery_id) {
            (Some(partial), id) if id.is_none_or(|id| id == partial.id) => {
                (partial.id, partial.is_settled)
            }
            (Some(_), _) => {
                return Err(Error::new(
                    INVALID_FIELD,
                    "a delivery began before the last one was complete",
                ));
            }
            (None, None) => {
                return Err(Error::new(
                    INVALID_FIELD,
                    "the first transfer of a delivery needs a delivery-id",
                ));
            }
            (None, Some(id)) if self.credit.spend() => (id, self.is_settled),
            (None, Some(_)) => {
                return Err(Error::new(
                    TRANSFER_LIMIT_EXCEEDED,
                    "a message arrived without link credit",
                ));
            }
        };
        if transfer.aborted {
            self.credit.answer(0);
            return Ok(None);
        }
        let size = payload.len() + partial.as_ref().map_or(0, |partial| partial.payload.len());
        if size as u64 > cx.payload_bytes_max() {
            let size_max = cx.connection.config.limits.message_bytes_max;
            let text = format!("the message exceeds {size_max} bytes (message-bytes-max)");
            return Err(Error::new(MESSAGE_SIZE_EXCEEDED, text));
        }
        let is_settled = was_settled || transfer.settled == Some(true);
        let delivery = (!is_settled).then_some(id);
        let mut partial = match partial {
            Some(partial) => Partial { is_settled, ..partial },
            None if !transfer.more => return Ok(Some(Arrived { delivery, payload })),
            None => {
                Partial { id, is_settled, payload: Vec::new(), counted: cx.partial_bytes.share(0) }
            }
        };
        partial.payload.extend_from_slice(&payload);
        partial.counted.add(payload.len());
        if transfer.more {
            self.partial = Some(partial);
            return Ok(None);
        }
        Ok(Some(Arrived { delivery, payload: partial.payload.into() }))
    }

    pub fn handle_flow(&mut self, flow: &Flow, channel: &mut Channel, cx: &mut Context) {
        if let Some(count) = flow.delivery_count {
            self.credit.advance_to(count);
        }
        if flow.echo {
            self.send_flow(channel, cx);
        }
    }

    pub fn renew_credit(&mut self, channel: &mut Channel, cx: &mut Context) {
        if self.credit.renew() {
            self.send_flow(channel, cx);
        }
    }

    pub fn withdraw_credit(&mut self, channel: &mut Channel, cx: &mut Context) {
        if self.credit.withdraw() {
            self.send_flow(channel, cx);
        }
    }

    fn send_flow(&self, channel: &mut Channel, cx: &mut Context) {
        let flow = Flow {
            handle: Some(self.handle),
            delivery_count: Some(self.credit.delivery_count()),
            link_credit: Some(self.credit.left()),
            ..Flow::default()
        };
        channel.send_flow(flow, cx);
    }
}

impl Waiting {
    /// Copies the payload, which would keep a whole read buffer alive.
    pub fn new(Arrived { delivery, payload }: &Arrived, cx: &Context) -> Waiting {
        Waiting {
            arrived: Arrived { delivery: *delivery, payload: Bytes::copy_from_slice(payload) },
            _counted: cx.waiting_bytes.share(payload.len() + WAITING_OVERHEAD_BYTES),
        }
    }

    pub fn into_arrived(self) -> Arrived {
        self.arrived
    }
}

fn check_supported(transfer: &Transfer) -> Result<(), Error> {
    let text = if transfer.resume {
        "link recovery is not supported; send the message as a new delivery"
    } else if matches!(transfer.state, Some(DeliveryState::Transactional(_))) {
        "transactions are not supported over AMQP 1.0"
    } else if matches!(transfer.message_format, Some(1..)) {
        "only message-format 0 is supported"
    } else {
        return Ok(());
    };
    Err(Error::new(NOT_IMPLEMENTED, text))
}
