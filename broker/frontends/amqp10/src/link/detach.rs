//! `detach`: how a link ends, at the client's request or after an error.

use bellwether_amqp10::{Attach, Detach, Error, Performative, Role};
use futures::FutureExt;
use tokio::task::JoinHandle;

use super::nodes::{self, Node, Opened};
use super::{Link, Publisher, State};
use crate::channel::Channel;
use crate::context::Context;
use crate::farewell::Farewell;
use crate::linger::{Linger, Unfinished};

/// A `detach` of the client that waits for the link's last transfers.
pub(super) struct Leaving {
    closed: bool,
    linger: Linger,
}

impl Link {
    pub fn unfinished(&self) -> Unfinished {
        match &self.state {
            State::Publisher(publisher) => publisher.unfinished(),
            State::Requests(requests) => requests.unfinished(),
            State::Attaching(_)
            | State::Consumer(_)
            | State::Responses(_)
            | State::Detaching(_)
            | State::Released => Unfinished::Nothing,
        }
    }

    pub fn has_waiting_requests(&self) -> bool {
        matches!(self.state, State::Requests(_)) && self.unfinished() == Unfinished::Transfers
    }

    pub fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Whether the client has detached this sender, and `attach` reuses its handle or its name.
    pub fn is_replaced_by(&self, attach: &Attach) -> bool {
        let has_name = || attach.role == Role::Sender && attach.name == self.name;
        self.is_leaving() && (attach.handle == self.id.slot().handle || has_name())
    }

    pub fn handle_detach(&mut self, closed: bool, channel: &mut Channel, cx: &mut Context) {
        if let State::Detaching(farewell) = &mut self.state {
            farewell.has_client_left = true;
            return;
        }
        self.leaving = Some(Box::new(Leaving { closed, linger: Linger::new(self.waker.clone()) }));
        self.leave_if_finished(channel, cx);
    }

    pub fn leave_if_finished(&mut self, channel: &mut Channel, cx: &mut Context) {
        if cx.is_renewing(self.id.slot()) {
            return;
        }
        let unfinished = self.unfinished();
        if self.leaving.as_mut().is_some_and(|leaving| leaving.linger.is_over(unfinished)) {
            self.leave(channel, cx);
        }
    }

    /// Frees the handle if the client has detached, and returns whether it is free.
    pub fn vacate(&mut self, channel: &mut Channel, cx: &mut Context) -> bool {
        self.leave(channel, cx);
        let State::Detaching(farewell) = &mut self.state else { return false };
        farewell.vacate(channel, cx)
    }

    /// When the client must have answered the broker's `detach`.
    pub fn answer_deadline(&self) -> Option<std::time::Instant> {
        let State::Detaching(farewell) = &self.state else { return None };
        farewell.answer_deadline()
    }

    pub fn is_over(&self) -> bool {
        matches!(&self.state, State::Detaching(farewell) if farewell.is_over())
    }

    /// Detaches a publisher whose failure still waits for earlier outcomes. A client that leaves
    /// would otherwise not learn that its later messages were discarded.
    pub fn report_failure(&mut self, channel: &mut Channel, cx: &mut Context) {
        if let Some(error) = self.publisher_mut().and_then(Publisher::take_failure) {
            self.fail(error, channel, cx);
        }
    }

    pub fn fail(&mut self, error: Error, channel: &mut Channel, cx: &mut Context) {
        let client = &cx.connection.client;
        client.service.link_failed(&error.to_string(), client);
        self.detach(true, Some(error), channel, cx);
    }

    /// Stops the link without a frame. Returns the task that requeues its messages and deletes its
    /// temporary queue, if it needs one.
    pub fn release(&mut self, cx: &mut Context) -> Option<JoinHandle<()>> {
        let client = cx.connection.client.clone();
        let temporary = self.temporary.take();
        self.leaving = None;
        let cleanup = match std::mem::replace(&mut self.state, State::Released) {
            State::Attaching(attaching) => attaching.abandon(client)?,
            State::Consumer(consumer) => {
                let requeue = cx.requeues.begin(consumer.source.queue);
                let node = Node::Source(consumer.into_source(&cx.connection.socket));
                Opened { node, temporary }.close(client).map(|()| drop(requeue)).boxed()
            }
            State::Publisher(_) => nodes::delete_temporary(client, temporary?).boxed(),
            State::Requests(requests) => requests.into_running()?.map(drop).boxed(),
            State::Detaching(farewell) => farewell.into_wait()?,
            State::Responses(_) | State::Released => return None,
        };
        Some(cx.cleanups.spawn(cleanup))
    }

    /// Ends the link now, if the client has asked for that.
    fn leave(&mut self, channel: &mut Channel, cx: &mut Context) {
        let Some(closed) = self.leaving.as_ref().map(|leaving| leaving.closed) else { return };
        self.report_failure(channel, cx);
        self.detach(closed, None, channel, cx);
    }

    fn detach(
        &mut self,
        closed: bool,
        error: Option<Error>,
        channel: &mut Channel,
        cx: &mut Context,
    ) {
        if matches!(self.state, State::Detaching(_)) {
            return;
        }
        if let State::Attaching(attaching) = &self.state {
            channel.send(&attaching.refusal(), cx);
        }
        let handle = self.id.slot().handle;
        if self.consumer().is_some() {
            channel.unsettled.remove_link(handle);
        }
        let has_client_left = self.is_leaving();
        let cleanups = self.release(cx).into_iter().collect();
        let detach = Performative::Detach(Detach { handle, closed, error });
        let mut farewell = Farewell::new(cleanups, detach, self.waker.clone());
        farewell.has_client_left = has_client_left;
        farewell.advance(channel, cx);
        self.state = State::Detaching(farewell);
    }
}
