//! An AMQP channel. It handles its frames strictly in order: while a method waits for another
//! broker or the coordinator, later frames wait in a backlog and the other channels go on.

mod confirms;
mod consume;
mod consumers;
mod deliver;
mod inspect;
mod link;
mod methods;
mod partial_body;
mod publish;
mod routes;
mod shared_prefetch;
mod timeout;
mod transaction;
mod unacked;

use std::collections::VecDeque;
use std::time::Instant;

use bellwether_amqp::{Exception, Frame, Method, ReplyCode};
use bellwether_cluster::relay::Taken;
use bellwether_cluster::stats::ClientMeters;
use bellwether_protocol::error::ErrorBody;
use bytes::Bytes;
use confirms::Confirms;
use consumers::{Consumer, Consumers};
use futures::FutureExt;
use link::LinkChannel;
use publish::Incoming;
use routes::Flushed;
pub(super) use routes::Routes;
use transaction::Transaction;

use super::connection::Context;
use super::failure::Failure;
use bellwether_frontends_common::errors::exception;
use bellwether_frontends_common::outbound::{ChannelId, Receipt};

/// Approximate memory of a frame in the backlog, beyond its payload.
const BACKLOG_FRAME_BYTES: usize = 96;

/// The class and method of `channel.close`, as a method frame begins with them.
const CLOSE_PREFIX: [u8; 4] = [0, 20, 0, 40];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Only `channel.open` is allowed.
    Closed,
    Open,
    /// The broker has raised an exception, and ignores everything until `channel.close-ok`.
    Closing {
        since: Instant,
    },
}

/// What a channel waits for before it handles its next frame.
enum Wait {
    /// Earlier publishes must be committed, so that the method sees them. The method runs at the
    /// deadline anyway, because the publishes may be for an unrelated queue that is unavailable.
    Publishes(Box<Method>, Instant),
    /// The output must have capacity for the message that the method returns.
    Output(Box<Method>),
    /// The publishes of a transaction must be committed.
    Commit,
    /// An operation is running. It ends with [`Channel::complete`].
    Operation,
}

/// The result of an operation.
pub(super) enum Completion {
    /// Send the reply, if there is one.
    Reply(Option<Method>),
    /// The catalog has caught up for a publish. The flag is [`Flushed::is_written`].
    CaughtUp(bool),
    /// A method that has `nowait` has succeeded: its reply, and `nowait`.
    Changed(Method, bool),
    /// A consumer is attached. The flag is `nowait`.
    Consuming(Box<Consumer>, bool),
    /// A consumer's leader sends nothing more: its slot, its tag, and `nowait`.
    Cancelled(unacked::Slot, String, bool),
    /// `basic.get` has finished: the pull consumer, and the message with the count of those left.
    Got { puller: Box<Consumer>, message: Option<(Taken, u64)>, no_ack: bool },
}

/// One channel of a connection.
pub(super) struct Channel {
    id: ChannelId,
    state: State,
    wait: Option<Wait>,
    backlog: VecDeque<Frame>,
    /// The frames at the front of the backlog that arrived before the catalog last began to catch
    /// up. A name that they do not find does not exist.
    caught_up_frames: usize,
    /// The frame being handled was one of those.
    is_caught_up: bool,
    flushed: Flushed,
    /// `channel.close` has arrived. The client discards deliveries from then on.
    close_requested: bool,
    /// The class and method being handled, for exceptions.
    method: (u16, u16),
    /// The queue that an empty queue name refers to.
    last_queue: Option<String>,
    incoming: Incoming,
    confirms: Confirms,
    /// Why a stopped queue refused a publish that gets no confirm.
    stopped_target: Option<Box<Exception>>,
    transaction: Option<Transaction>,
    consumers: Consumers,
    link: Option<Box<LinkChannel>>,
    meters: ClientMeters,
}

impl Channel {
    /// A channel that has not been opened yet.
    pub fn new(id: ChannelId) -> Channel {
        Channel {
            id,
            state: State::Closed,
            wait: None,
            backlog: VecDeque::new(),
            caught_up_frames: 0,
            is_caught_up: false,
            flushed: Flushed::default(),
            close_requested: false,
            method: (0, 0),
            last_queue: None,
            incoming: Incoming::default(),
            confirms: Confirms::default(),
            stopped_target: None,
            transaction: None,
            consumers: Consumers::default(),
            link: None,
            meters: ClientMeters::default(),
        }
    }

    /// Whether the channel has handled every frame that it received.
    pub fn is_idle(&self) -> bool {
        self.wait.is_none() && self.backlog.is_empty()
    }

    pub fn is_closed(&self) -> bool {
        self.state == State::Closed && self.is_idle()
    }

    /// Whether the confirms that wait for an earlier one have reached their limit.
    pub fn is_full(&self) -> bool {
        self.confirms.is_full()
    }

    /// Handles a frame, or queues it. An error closes the connection.
    pub fn receive(&mut self, frame: Frame, cx: &mut Context) -> Result<(), Failure> {
        self.close_requested |= self.state == State::Open
            && matches!(&frame, Frame::Method { payload, .. } if payload.starts_with(&CLOSE_PREFIX));
        if self.state == State::Open {
            self.note_arrival(&frame, cx);
        }
        if !self.is_idle() {
            self.backlog.push_back(detach(frame, cx));
            return Ok(());
        }
        self.is_caught_up = false;
        self.handle(frame, cx)
    }

    fn handle(&mut self, frame: Frame, cx: &mut Context) -> Result<(), Failure> {
        let handled = match (self.state, frame) {
            (State::Open, frame) => self.handle_open(frame, cx),
            (_, Frame::Method { payload, .. }) => self.handle_closed(payload, cx),
            (State::Closing { .. }, _) => Ok(()),
            (State::Closed, _) => Err(not_open()),
        };
        handled.or_else(|exception| self.fail(exception, cx))
    }

    fn handle_closed(&mut self, payload: Bytes, cx: &mut Context) -> Result<(), Exception> {
        let method = Method::decode(payload)?;
        self.method = method.id();
        match (self.state, method) {
            (State::Closed, Method::ChannelOpen) => {
                self.state = State::Open;
                cx.send(self.id, &Method::ChannelOpenOk);
            }
            (_, Method::ChannelCloseOk) => self.state = State::Closed,
            // Both sides closed the channel at once.
            (State::Closing { .. }, Method::ChannelClose { .. }) => {
                cx.send(self.id, &Method::ChannelCloseOk)
            }
            (State::Closing { .. }, _) => {}
            (State::Closed | State::Open, _) => return Err(not_open()),
        }
        Ok(())
    }

    /// Continues after a timer, a confirm or a delivery. An error closes the connection.
    pub fn advance(&mut self, cx: &mut Context) -> Result<(), Failure> {
        self.confirms.flush(cx.now, |confirm| cx.send(self.id, &confirm));
        self.check_stopped_target().or_else(|exception| self.fail(exception, cx))?;
        self.check_transaction(cx).or_else(|exception| self.fail(exception, cx))?;
        self.end_wait(cx).or_else(|exception| self.fail(exception, cx))?;
        while self.wait.is_none()
            && let Some(frame) = self.backlog.pop_front()
        {
            cx.backlog_bytes -= payload_of(&frame).len() + BACKLOG_FRAME_BYTES;
            self.is_caught_up = self.caught_up_frames > 0;
            self.caught_up_frames = self.caught_up_frames.saturating_sub(1);
            self.handle(frame, cx)?;
        }
        self.check_content_deadline(cx).or_else(|exception| self.fail(exception, cx))?;
        self.check_timeouts(cx).or_else(|exception| self.fail(exception, cx))?;
        self.confirms.flush(cx.now, |confirm| cx.send(self.id, &confirm));
        if matches!(self.wait, Some(Wait::Output(_))) {
            cx.wake_when_drained(self.id);
        }
        self.consumers.shared.expire_reservation(cx.now);
        if let Some(link) = &mut self.link {
            link.wake_at = None;
        }
        self.deliver(cx);
        self.consumers.send_settles();
        self.consumers.share_prefetch(cx.now);
        Ok(())
    }

    fn end_wait(&mut self, cx: &mut Context) -> Result<(), Exception> {
        let finished = self.confirms.all_finished();
        let is_over = |wait: &mut Wait| match wait {
            Wait::Publishes(_, deadline) => finished || *deadline <= cx.now,
            Wait::Output(_) => !cx.is_output_full(),
            Wait::Commit => finished,
            Wait::Operation => false,
        };
        match self.wait.take_if(is_over) {
            Some(Wait::Publishes(method, _) | Wait::Output(method)) => self.execute(*method, cx),
            Some(Wait::Commit) => self.finish_commit(cx),
            Some(Wait::Operation) | None => Ok(()),
        }
    }

    /// When [`Channel::advance`] is next due.
    pub fn wake_at(&self) -> Option<Instant> {
        let barrier = match self.wait {
            Some(Wait::Publishes(_, deadline)) => Some(deadline),
            Some(Wait::Output(_) | Wait::Commit | Wait::Operation) | None => None,
        };
        let publishing = [barrier, self.confirms.wake_at(), self.incoming.deadline()];
        let link = self.link.as_ref().and_then(|link| link.wake_at);
        let consuming = [link, self.consumers.shared.wake_at, self.consumers.timeout_check_at];
        publishing.into_iter().chain(consuming).flatten().min()
    }

    /// Records the outcome of publishes.
    pub fn finish(&mut self, receipt: &Receipt, stored: bool) {
        if receipt.channel == self.id {
            self.confirms.finish(receipt, stored);
            if let Some(transaction) = &mut self.transaction {
                transaction.has_failed |= !stored;
            }
        }
    }

    /// Notes that a stopped queue has refused publishes. The channel's next advance reports that.
    pub fn note_stopped_target(&mut self, receipt: &Receipt, refusal: &ErrorBody) {
        if receipt.channel == self.id && receipt.tags.is_empty() {
            self.stopped_target.get_or_insert_with(|| Box::new(exception(refusal.clone())));
        }
    }

    /// Without confirms, only closing the channel can report that a publish met a stopped queue.
    fn check_stopped_target(&mut self) -> Result<(), Exception> {
        // A running operation must complete on the channel that started it.
        let is_busy = matches!(self.wait, Some(Wait::Operation));
        match self.stopped_target.take_if(|_| !is_busy) {
            Some(error) if self.state == State::Open => Err(*error),
            Some(_) | None => Ok(()),
        }
    }

    /// Runs an operation. The channel handles nothing else until it completes.
    fn start(
        &mut self,
        cx: &mut Context,
        operation: impl Future<Output = Result<Completion, Exception>> + Send + 'static,
    ) {
        let number = self.id.number;
        self.wait = Some(Wait::Operation);
        cx.operations.push(operation.map(move |result| (number, result)).boxed());
    }

    /// Handles `frame` again once `ready` has completed.
    fn retry_after(
        &mut self,
        frame: Frame,
        cx: &mut Context,
        ready: impl Future<Output = Result<(), Exception>> + Send + 'static,
    ) {
        self.backlog.push_front(detach(frame, cx));
        self.caught_up_frames += usize::from(self.is_caught_up);
        self.start(cx, ready.map(|ready| ready.map(|()| Completion::Reply(None))));
    }

    /// Handles `frame` again once `catch_up` has loaded the names that the catalog lacks. It first
    /// flushes the owners of `flushed`, and returns whether that succeeded.
    fn retry_caught_up(
        &mut self,
        (frame, flushed): (Frame, Flushed),
        cx: &mut Context,
        catch_up: impl Future<Output = Result<bool, Exception>> + Send + 'static,
    ) {
        self.backlog.push_front(detach(frame, cx));
        self.caught_up_frames = self.backlog.len();
        self.flushed = flushed;
        self.start(cx, catch_up.map(|is_written| is_written.map(Completion::CaughtUp)));
    }

    /// Handles the result of the running operation. An error closes the connection.
    pub fn complete(
        &mut self,
        result: Result<Completion, Exception>,
        cx: &mut Context,
    ) -> Result<(), Failure> {
        self.wait = None;
        match result {
            Ok(Completion::Reply(None)) => {}
            Ok(Completion::Reply(Some(reply))) => cx.send(self.id, &reply),
            Ok(Completion::CaughtUp(is_written)) => self.flushed.is_written = is_written,
            Ok(Completion::Changed(reply, nowait)) => self.finish_change(&reply, nowait, cx),
            Ok(Completion::Consuming(consumer, nowait)) => self.add_consumer(*consumer, nowait, cx),
            Ok(Completion::Cancelled(slot, tag, nowait)) => {
                self.finish_cancel(slot, tag, nowait, cx)
            }
            Ok(Completion::Got { puller, message, no_ack }) => {
                self.finish_get(*puller, message, no_ack, cx)
            }
            Err(exception) => return self.fail(exception, cx),
        }
        Ok(())
    }

    /// Since when the channel has waited for the client's `channel.close-ok`.
    pub fn closing_since(&self) -> Option<Instant> {
        match self.state {
            State::Closing { since } => Some(since),
            State::Closed | State::Open => None,
        }
    }

    /// Closes the channel for a channel exception, and passes on a connection exception.
    fn fail(&mut self, exception: Exception, cx: &mut Context) -> Result<(), Failure> {
        let failure = Failure { exception, method: self.method };
        if failure.exception.code.closes_connection() {
            // The frames behind the failed one must not take effect while the connection closes.
            self.state = State::Closing { since: cx.now };
            return Err(failure);
        }
        cx.client.service.channel_failed(&failure.exception, &cx.client);
        self.close(State::Closing { since: cx.now }, failure.channel_close(), cx);
        Ok(())
    }

    /// Requeues what the channel holds, and then sends `last`.
    fn close(&mut self, state: State, last: Method, cx: &mut Context) {
        self.incoming.release_acks();
        let release = self.release(cx);
        let id = cx.new_channel_id(self.id.number);
        *self = Channel { state, backlog: std::mem::take(&mut self.backlog), ..Channel::new(id) };
        self.start(cx, release.map(|()| Ok(Completion::Reply(Some(last)))));
    }
}

fn not_open() -> Exception {
    Exception::new(ReplyCode::ChannelError, "expected 'channel.open'")
}

fn payload_of(frame: &Frame) -> &[u8] {
    match frame {
        Frame::Method { payload, .. }
        | Frame::Header { payload, .. }
        | Frame::Body { payload, .. } => payload,
        Frame::Heartbeat => &[],
    }
}

/// Counts a frame for the backlog, and copies it so that it does not keep the read buffer alive.
fn detach(mut frame: Frame, cx: &mut Context) -> Frame {
    cx.backlog_bytes += payload_of(&frame).len() + BACKLOG_FRAME_BYTES;
    if let Frame::Method { payload, .. }
    | Frame::Header { payload, .. }
    | Frame::Body { payload, .. } = &mut frame
    {
        *payload = Bytes::copy_from_slice(payload);
    }
    frame
}
