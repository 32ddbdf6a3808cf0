//! A multiplexed connection to one broker. A reader task dispatches incoming frames, and a writer
//! task batches outgoing frames into one write.

mod connect;
mod handlers;
mod handshake;
mod outbox;
mod reader;
mod renewal;
mod requests;
mod writer;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bellwether_protocol::client::{BrokerFrame, ClientFrame, Deliver, Welcome};
use bellwether_protocol::error::{BrokerAddress, ErrorBody};
use bellwether_protocol::ids::{BrokerId, ConsumerHandle, ProducerHandle};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub(crate) use connect::{ConnectFailure, connect};
pub(crate) use handlers::{ConsumerHandler, ProducerHandler};
pub(crate) use outbox::{FrameSource, Lane};
pub(crate) use requests::Answer;

use crate::config::Config;
use crate::monitor::{Event, Monitor};
use crate::received::Received;
use outbox::Outbox;
use requests::Requests;

/// Runs of this size or more stay in the read buffer, of which they fill at least a quarter.
const SHARED_BYTES_MIN: usize = reader::READ_BYTES / 4;

const CLOSED_BY_CLIENT: &str = "this client closed it";

/// Identifies a connection within this process. Never reused, so that events from a lost connection
/// cannot be attributed to its replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LinkId(u64);

impl LinkId {
    fn next() -> LinkId {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        LinkId(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// A connection after its handshake.
#[derive(Debug)]
pub(crate) struct Link {
    id: LinkId,
    address: String,
    welcome: Welcome,
    routes: Mutex<Routes>,
    outbox: Outbox,
    requests: Requests,
    closed: CancellationToken,
    why: OnceLock<String>,
    received: Received,
    pub(crate) monitor: Arc<Monitor>,
}

/// Maps handles to the recipients of incoming frames. Bounded by the application's producers and
/// consumers.
#[derive(Debug, Default)]
struct Routes {
    producers: HashMap<ProducerHandle, Arc<dyn ProducerHandler>>,
    consumers: HashMap<ConsumerHandle, Arc<dyn ConsumerHandler>>,
    has_consumed: bool,
    last_handle: u32,
}

/// The first handle after `last` that is not in use. Handles wrap around.
fn next_free(last: u32, is_in_use: impl Fn(u32) -> bool) -> u32 {
    let mut handle = last.wrapping_add(1);
    while is_in_use(handle) {
        handle = handle.wrapping_add(1);
    }
    handle
}

impl Link {
    fn new(address: String, welcome: Welcome, config: &Config) -> Link {
        Link {
            id: LinkId::next(),
            address,
            welcome,
            routes: Mutex::default(),
            outbox: Outbox::default(),
            requests: Requests::default(),
            closed: CancellationToken::new(),
            why: OnceLock::new(),
            received: config.received.clone(),
            monitor: Arc::clone(&config.monitor),
        }
    }

    pub(crate) fn id(&self) -> LinkId {
        self.id
    }

    pub(crate) fn broker(&self) -> BrokerId {
        self.welcome.broker
    }

    /// The broker's id and the address used to reach it.
    pub(crate) fn broker_address(&self) -> BrokerAddress {
        BrokerAddress { broker: self.broker(), address: self.address.clone() }
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    /// Resolves when the connection is closed.
    pub(crate) async fn closed(&self) {
        self.closed.cancelled().await;
    }

    /// A human-readable reason why the connection closed.
    pub(crate) fn close_reason(&self) -> String {
        let why = self.why.get().map_or("it was closed", String::as_str);
        format!("the connection to {} was lost: {why}", self.address)
    }

    /// Closes the connection immediately and notifies everything that waits on it.
    pub(crate) fn fail(&self, why: impl Into<String>) {
        let is_first = self.why.set(why.into()).is_ok();
        if is_first {
            tracing::debug!(broker.address = %self.address, why = %self.close_reason(), "connection closed");
        }
        self.closed.cancel();
        if is_first && self.why.get().is_some_and(|why| why != CLOSED_BY_CLIENT) {
            self.monitor.report(Event::Lost { broker: self.broker(), reason: self.close_reason() });
        }
        self.requests.lost();
        // Break the reference cycle: routes hold producers and consumers, which hold this link.
        let routes = std::mem::take(&mut *self.routes.lock());
        for inbox in routes.consumers.values() {
            inbox.on_link_lost(self.id);
        }
        self.outbox.clear();
    }

    /// Closes gracefully: writes all pending frames, then a goodbye.
    pub(crate) fn close(&self) {
        self.outbox.goodbye();
    }

    /// Allocates a producer handle and routes its frames to `pipe`.
    pub(crate) fn register_producer(
        &self,
        pipe: Arc<impl ProducerHandler + 'static>,
    ) -> ProducerHandle {
        let mut routes = self.routes.lock();
        let is_in_use = |handle| routes.producers.contains_key(&ProducerHandle(handle));
        let handle = ProducerHandle(next_free(routes.last_handle, is_in_use));
        routes.last_handle = handle.0;
        routes.producers.insert(handle, pipe);
        handle
    }

    /// Allocates a consumer handle and routes its frames to `inbox`.
    pub(crate) fn register_consumer(
        &self,
        inbox: Arc<impl ConsumerHandler + 'static>,
    ) -> ConsumerHandle {
        let mut routes = self.routes.lock();
        let is_in_use = |handle| routes.consumers.contains_key(&ConsumerHandle(handle));
        let handle = ConsumerHandle(next_free(routes.last_handle, is_in_use));
        routes.last_handle = handle.0;
        routes.consumers.insert(handle, inbox);
        routes.has_consumed = true;
        handle
    }

    pub(crate) fn forget_producer(&self, handle: ProducerHandle) {
        self.routes.lock().producers.remove(&handle);
    }

    pub(crate) fn forget_consumer(&self, handle: ConsumerHandle) {
        self.routes.lock().consumers.remove(&handle);
    }

    /// Schedules the writer to pull frames from `source`. A source must not call this again until
    /// it has been pulled.
    pub(crate) fn ready(&self, lane: Lane, source: Arc<dyn FrameSource>) {
        if !self.is_closed() {
            self.outbox.ready(lane, source);
        }
    }

    /// Dispatches an incoming frame to its recipient. An error closes the connection.
    fn dispatch(&self, frame: BrokerFrame) -> Result<(), String> {
        match frame {
            BrokerFrame::Response { id, response } => {
                self.requests.complete(id, Answer::Response(response));
            }
            BrokerFrame::Failure { id, error } => {
                self.requests.complete(id, Answer::Failure(error))
            }
            BrokerFrame::Confirmed { producer, ranges } => {
                if let Some(pipe) = self.pipe(producer) {
                    pipe.on_confirmed(&ranges);
                }
            }
            BrokerFrame::Duplicates { producer, ranges } => {
                if let Some(pipe) = self.pipe(producer) {
                    pipe.on_duplicates(&ranges);
                }
            }
            BrokerFrame::Routed { producer, range, queues, stamp } => {
                if let Some(pipe) = self.pipe(producer) {
                    pipe.on_routed(self.id, producer, range, (queues, stamp));
                }
            }
            BrokerFrame::PublishFailed { producer, range, error } => {
                if let Some(pipe) = self.pipe(producer) {
                    pipe.on_publish_failed(self.id, producer, range, &error);
                }
            }
            BrokerFrame::PublishCredit { producer, messages, bytes, withheld } => {
                if let Some(pipe) = self.pipe(producer) {
                    pipe.on_credit(self.id, producer, (messages, bytes), withheld);
                }
            }
            BrokerFrame::Deliver(mut deliver) => {
                // A small body that the application keeps must not keep the whole read buffer.
                for run in
                    deliver.runs.iter_mut().filter(|run| run.messages.len() < SHARED_BYTES_MIN)
                {
                    run.messages = run.messages.detached();
                }
                if let Some(inbox) = self.inbox(deliver.consumer) {
                    self.received.add_ids(&deliver);
                    self.count(&deliver);
                    inbox.on_deliver(self.id, deliver)?;
                }
            }
            BrokerFrame::Settled { consumer, up_to } => {
                if let Some(inbox) = self.inbox(consumer) {
                    inbox.on_settled(self.id, consumer, up_to);
                }
            }
            BrokerFrame::SettleFailed { consumer, number, error } => {
                if let Some(inbox) = self.inbox(consumer) {
                    inbox.on_settle_failed(self.id, consumer, number, &error);
                }
            }
            BrokerFrame::TakenBack { consumer, ranges } => {
                if let Some(inbox) = self.inbox(consumer) {
                    inbox.on_revoked(self.id, consumer, &ranges);
                }
            }
            BrokerFrame::ReaderRole { consumer, role } => {
                if let Some(inbox) = self.inbox(consumer) {
                    inbox.on_role(self.id, consumer, role);
                }
            }
            BrokerFrame::ConsumerClosed { consumer, error } => {
                if let Some(inbox) = self.inbox(consumer) {
                    inbox.on_closed_by_broker(self.id, consumer, error);
                    self.forget_consumer(consumer);
                }
            }
            BrokerFrame::Heartbeat => {}
            BrokerFrame::Goodbye(error) => return Err(goodbye(&error)),
            BrokerFrame::Welcome(_) => return Err("a second welcome arrived".to_owned()),
            BrokerFrame::LinkEpochs { .. } => {
                return Err("the broker sent a frame that is meant for another broker".to_owned());
            }
            BrokerFrame::Challenge(_) => {
                return Err("the broker sent a login challenge after its welcome".to_owned());
            }
        }
        Ok(())
    }

    fn count(&self, deliver: &Deliver) {
        let mut counters = self.monitor.counters.lock();
        for run in &deliver.runs {
            let messages = u64::from(run.messages.count());
            counters.received += messages;
            counters.redelivered += if run.redelivered { messages } else { 0 };
        }
    }

    fn pipe(&self, handle: ProducerHandle) -> Option<Arc<dyn ProducerHandler>> {
        self.routes.lock().producers.get(&handle).cloned()
    }

    pub(crate) fn has_consumed(&self) -> bool {
        self.routes.lock().has_consumed
    }

    fn inbox(&self, handle: ConsumerHandle) -> Option<Arc<dyn ConsumerHandler>> {
        self.routes.lock().consumers.get(&handle).cloned()
    }

    /// Sends a frame ahead of settles and publishes.
    fn send(&self, frame: ClientFrame) {
        if !self.is_closed() && !self.outbox.control(frame) {
            self.fail("the broker has stopped reading");
        }
    }
}

fn goodbye(error: &ErrorBody) -> String {
    format!("the broker closed it: {} (code {})", error.message, error.code.number())
}

#[cfg(test)]
mod tests {
    use super::next_free;

    #[test]
    fn handles_wrap_around_and_skip_those_in_use() {
        let is_in_use = |handle| [0, 1, 3].contains(&handle);
        assert_eq!(next_free(u32::MAX - 1, is_in_use), u32::MAX);
        assert_eq!(next_free(u32::MAX, is_in_use), 2);
    }
}
