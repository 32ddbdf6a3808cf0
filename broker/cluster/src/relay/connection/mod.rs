//! A relay connection: the native protocol to one broker, shared by all requests and
//! subscriptions of one virtual host. It accepts work while it is still connecting, and sends it in
//! the order of submission. A closed connection never reopens; [`RelayConnections`] replaces it.

mod allowance;
mod socket;
mod table;

use std::sync::Arc;

use bellwether_protocol::client::{ConsumerHistory, RelayAttach, RelayRequest, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{BrokerIncarnation, ConsumerHandle, RequestId};
use bellwether_protocol::stream::ReadTerms;
use bellwether_shard::shard::input::Closing;
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
pub(super) use table::{REDIAL_DELAY, RelayConnections};
use tokio::sync::{Notify, oneshot};

use super::retry;
use super::state::{Event, Output};

/// Maximum queued items before a connection refuses calls and consumers. An attached consumer adds
/// at most two more.
const QUEUED_MAX: usize = 128 * 1024;

/// A consumer as its connection sees it. Neither method may block, because all consumers share the
/// connection.
pub(super) trait RelayConsumer: Send + Sync {
    fn handle_event(&self, event: Event);

    /// Appends what the consumer has to send. Called once after each [`RelayConnection::schedule`].
    fn poll_output(&self, output: &mut Vec<Output>);
}

/// Why a connection closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Closure {
    /// The broker refused the connection, so it is not running.
    Refused,
    /// A later incarnation has answered, which this broker has yet to read about.
    Replaced(BrokerIncarnation),
    /// The connection or the handshake failed in another way. Nothing was sent.
    Unreachable,
    /// The connection had been established.
    Broken,
}

#[derive(Default)]
pub(super) struct RelayConnection {
    state: Mutex<State>,
    /// Wakes the writer.
    queued: Notify,
}

#[derive(Default)]
struct State {
    queue: Vec<Item>,
    pending: FxHashMap<RequestId, Pending>,
    consumers: FxHashMap<ConsumerHandle, Arc<dyn RelayConsumer>>,
    last_request: u64,
    last_handle: u32,
    closed: Option<(Closure, ErrorBody)>,
}

/// Work for the writer.
enum Item {
    /// Sent only if it is still pending, so that an abandoned purge or delete does not run late.
    Request(RequestId, Box<Request>),
    /// The consumer has output. The writer collects it as late as possible, so that settles merge
    /// while the socket is busy.
    Poll(ConsumerHandle, Arc<dyn RelayConsumer>),
    /// It has no recipient, because it may never be answered.
    Allowance(Box<RelayRequest>),
}

/// The recipient of a request's answer.
enum Pending {
    Call(oneshot::Sender<Result<Response, ErrorBody>>),
    /// The reader passes the answer on itself, which keeps it ahead of the first delivery.
    Attach(ConsumerHandle),
    Regulate {
        consumer: ConsumerHandle,
        cancels: bool,
    },
    Drain(ConsumerHandle),
    Requeue(ConsumerHandle),
    /// The answer is irrelevant: it fails only if the consumer is already gone.
    Detach,
}

/// Forgets a call when its future is dropped.
struct CallGuard<'a> {
    connection: &'a RelayConnection,
    id: RequestId,
}

impl RelayConnection {
    /// Sends a request and waits for its answer, or until the connection closes.
    pub async fn call(&self, request: Request) -> Result<Response, ErrorBody> {
        let (reply, answer) = oneshot::channel();
        let id = self.admit()?.enqueue(request, Pending::Call(reply));
        let _guard = CallGuard { connection: self, id };
        self.queued.notify_one();
        answer.await.unwrap_or_else(|_dropped| Err(retry::shutting_down()))
    }

    /// Registers a consumer under a new handle. The caller must [`RelayConnection::detach`] it.
    pub fn register(&self, consumer: Arc<dyn RelayConsumer>) -> Result<ConsumerHandle, ErrorBody> {
        let mut state = self.admit()?;
        loop {
            state.last_handle = state.last_handle.wrapping_add(1);
            let handle = ConsumerHandle(state.last_handle);
            if let std::collections::hash_map::Entry::Vacant(free) = state.consumers.entry(handle) {
                free.insert(consumer);
                return Ok(handle);
            }
        }
    }

    /// Attaches a registered consumer, which receives the result as an event.
    pub fn attach(
        &self,
        attach: RelayAttach,
        history: Option<ConsumerHistory>,
        read: Option<Box<ReadTerms>>,
        link_id: Option<u64>,
    ) {
        let pending = Pending::Attach(attach.consumer);
        let request = match (read, history, link_id) {
            (Some(terms), ..) => RelayRequest::Read(attach, terms),
            (None, history, Some(id)) => RelayRequest::AttachLink(attach, history, id),
            (None, Some(history), None) => RelayRequest::Reattach(attach, history),
            (None, None, None) => RelayRequest::Attach(attach),
        };
        self.submit(Request::Relay(request), pending);
    }

    /// Unregisters a consumer. Its leader requeues what it holds, and counts that only for the
    /// delivered messages if `closing` names them.
    pub fn detach(&self, consumer: ConsumerHandle, closing: Option<Closing>) {
        let removed = self.state().consumers.remove(&consumer);
        if removed.is_some() {
            let request = match closing {
                Some(Closing { delivered, is_shutdown: false }) => {
                    Request::Relay(RelayRequest::Close { consumer, delivered })
                }
                Some(Closing { delivered, is_shutdown: true }) => {
                    Request::Relay(RelayRequest::CloseForShutdown { consumer, delivered })
                }
                None => Request::DetachConsumer { consumer },
            };
            self.submit(request, Pending::Detach);
        }
    }

    /// Has the writer poll this consumer before it sends any later request.
    pub fn schedule(&self, handle: ConsumerHandle) {
        let mut state = self.state();
        let Some(consumer) = state.consumers.get(&handle).cloned() else { return };
        state.queue.push(Item::Poll(handle, consumer));
        drop(state);
        self.queued.notify_one();
    }

    /// Why the connection closed, if it has.
    pub fn closure(&self) -> Option<Closure> {
        self.state().closed.as_ref().map(|(closure, _)| *closure)
    }

    /// Queues a consumer's request. On a closed connection, the consumer has been told already.
    fn submit(&self, request: Request, pending: Pending) {
        let mut state = self.state();
        if state.closed.is_none() {
            state.enqueue(request, pending);
            drop(state);
            self.queued.notify_one();
        }
    }

    fn send_allowance(&self, request: RelayRequest) {
        self.state().queue.push(Item::Allowance(Box::new(request)));
        self.queued.notify_one();
    }

    /// Locks the state if the connection accepts new work.
    fn admit(&self) -> Result<MutexGuard<'_, State>, ErrorBody> {
        let state = self.state();
        if let Some((_, error)) = &state.closed {
            return Err(ErrorBody { outcome: Outcome::NotDone, ..error.clone() });
        }
        if state.queue.len() >= QUEUED_MAX {
            let text = format!("{QUEUED_MAX} requests are waiting to be sent to another broker");
            return Err(ErrorBody::not_done(ErrorCode::ConnectionLimit, text));
        }
        Ok(state)
    }

    /// Fails every open request and consumer with `error`.
    fn close(&self, closure: Closure, error: &ErrorBody) {
        let closed = State { closed: Some((closure, error.clone())), ..State::default() };
        let open = std::mem::replace(&mut *self.state(), closed);
        for pending in open.pending.into_values() {
            if let Pending::Call(reply) = pending {
                let _caller_gone = reply.send(Err(error.clone()));
            }
        }
        for consumer in open.consumers.into_values() {
            consumer.handle_event(Event::Lost(error.clone()));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn enqueue(&mut self, request: Request, pending: Pending) -> RequestId {
        let id = self.expect_answer(pending);
        self.queue.push(Item::Request(id, Box::new(request)));
        id
    }

    fn expect_answer(&mut self, pending: Pending) -> RequestId {
        self.last_request += 1;
        let id = RequestId(self.last_request);
        self.pending.insert(id, pending);
        id
    }

    /// Takes the queued items, without the abandoned calls.
    fn take_queue(&mut self) -> Vec<Item> {
        let mut items = std::mem::take(&mut self.queue);
        items.retain(|item| match item {
            Item::Request(id, _) => self.pending.contains_key(id),
            Item::Poll(..) | Item::Allowance(_) => true,
        });
        items
    }

    fn is_unused(&self) -> bool {
        self.pending.is_empty() && self.consumers.is_empty()
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.connection.state().pending.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Idle;

    impl RelayConsumer for Idle {
        fn handle_event(&self, _: Event) {}

        fn poll_output(&self, _: &mut Vec<Output>) {}
    }

    #[test]
    fn handles_wrap_around_and_skip_those_in_use() {
        let connection = RelayConnection::default();
        let register = || connection.register(Arc::new(Idle)).unwrap().0;
        assert_eq!(register(), 1);
        connection.admit().unwrap().last_handle = u32::MAX - 1;
        assert_eq!([register(), register(), register()], [u32::MAX, 0, 2]);
    }
}
