//! The link on which a client sends management requests. They run one at a time and in order.

use std::collections::VecDeque;
use std::task::Waker;

use bellwether_amqp10::condition::MESSAGE_SIZE_EXCEEDED;
use bellwether_amqp10::{DeliveryState, Error, Transfer};
use bytes::Bytes;
use futures::future::BoxFuture;

use super::inflow::{Arrived, Inflow, Waiting};
use crate::channel::Channel;
use crate::context::{Context, Slot, take_result};
use crate::linger::Unfinished;
use crate::management::{self, Request};

/// The largest request, as in RabbitMQ. A decoded one can be thirty times as large.
pub(super) const REQUEST_BYTES_MAX: usize = 128 * 1024;

pub(super) struct Requests {
    pub inflow: Inflow,
    slot: Slot,
    /// Bounded by the link's credit.
    waiting: VecDeque<Waiting>,
    running: Option<BoxFuture<'static, Bytes>>,
}

impl Requests {
    pub fn new(slot: Slot, inflow: Inflow) -> Requests {
        Requests { inflow, slot, waiting: VecDeque::new(), running: None }
    }

    pub fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    pub fn unfinished(&self) -> Unfinished {
        if !self.waiting.is_empty() {
            Unfinished::Transfers
        } else if self.is_busy() {
            Unfinished::Answers
        } else {
            Unfinished::Nothing
        }
    }

    /// The request that must still finish, because it may be declaring an exclusive queue.
    pub fn into_running(self) -> Option<BoxFuture<'static, Bytes>> {
        self.running
    }

    pub fn handle_transfer(
        &mut self,
        transfer: &Transfer,
        payload: Bytes,
        cx: &Context,
    ) -> Result<(), Error> {
        let Some(arrived) = self.inflow.receive(transfer, payload, cx)? else { return Ok(()) };
        if arrived.payload.len() > REQUEST_BYTES_MAX {
            let text = format!("a management request may have {REQUEST_BYTES_MAX} bytes");
            return Err(Error::new(MESSAGE_SIZE_EXCEEDED, text));
        }
        self.waiting.push_back(Waiting::new(&arrived, cx));
        Ok(())
    }

    /// Returns the next response, if it is ready.
    pub fn advance(
        &mut self,
        waker: &Waker,
        channel: &mut Channel,
        cx: &mut Context,
    ) -> Result<Option<Bytes>, Error> {
        if !self.is_busy()
            && !cx.is_renewing(self.slot)
            && let Some(next) = self.waiting.pop_front()
        {
            let Arrived { delivery, payload } = next.into_arrived();
            let request = Request::decode(payload)?;
            self.inflow.credit.answer(0);
            if let Some(delivery) = delivery {
                channel.settle(delivery, DeliveryState::Accepted, cx);
            }
            if request.token().is_some() {
                cx.renewals.push((self.slot, request));
            } else {
                let client = cx.connection.client.clone();
                self.running = Some(Box::pin(management::execute(client, request)));
            }
        }
        self.inflow.renew_credit(channel, cx);
        Ok(take_result(&mut self.running, waker))
    }
}
