//! What a client shows of itself: its state, its events and its counters.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};

use bellwether_protocol::client::Withheld;
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::QueueName;
use futures::stream::{BoxStream, Stream, StreamExt, unfold};
use parking_lot::Mutex;
use tokio::sync::broadcast::{self, error::RecvError};

use crate::Client;

/// How far a listener may fall behind.
const EVENTS_MAX: usize = 256;
/// The most queues whose leaders are remembered.
const LEADERS_MAX: usize = 4_096;

/// Whether a client can work now. Returned by [`Client::state`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionState {
    /// It is connected to at least one broker. A queue may still be full or lack a leader.
    Connected,
    /// It is connected, but a broker makes one of its producers wait.
    Blocked,
    /// It has no connection. Operations wait for one, until their deadline.
    Reconnecting,
    /// [`Client::close`] has finished.
    Closed,
}

/// A change that a client has seen. Returned by [`Events`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A connection was opened. A client has one to each broker that it needs.
    #[non_exhaustive]
    Connected {
        /// The broker.
        broker: BrokerId,
    },
    /// A connection was lost. Its producers and consumers move to another by themselves.
    #[non_exhaustive]
    Lost {
        /// The broker.
        broker: BrokerId,
        /// What happened.
        reason: String,
    },
    /// A broker makes a producer wait.
    #[non_exhaustive]
    Blocked {
        /// The broker.
        broker: BrokerId,
        /// What it lacks.
        reason: Withheld,
    },
    /// That producer no longer waits for that broker.
    #[non_exhaustive]
    Unblocked {
        /// The broker.
        broker: BrokerId,
    },
    /// A consumer has found a new leader. A producer need not notice one, because any broker
    /// forwards its messages.
    #[non_exhaustive]
    LeaderChanged {
        /// The queue.
        queue: QueueName,
        /// Its new leader.
        leader: BrokerId,
    },
    /// The listener fell more than 256 events behind.
    #[non_exhaustive]
    Missed {
        /// The number of events that it has missed.
        events: u64,
    },
}

/// A client's totals since it connected. Returned by [`Client::counters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Counters {
    /// Messages that its producers have accepted. A resend does not count again.
    pub sent: u64,
    /// Those of them that were confirmed.
    pub confirmed: u64,
    /// Those that have failed or were cancelled, or whose outcome is unknown.
    pub failed: u64,
    /// Messages that have arrived for its consumers and readers, including prefetched ones.
    pub received: u64,
    /// Those of them that were marked as redelivered.
    pub redelivered: u64,
    /// The number of [`Event::Connected`].
    pub connections_opened: u64,
    /// The number of [`Event::Lost`].
    pub connections_lost: u64,
    /// The number of [`Event::LeaderChanged`].
    pub leader_changes: u64,
}

/// A [`Stream`] of a client's events, which ends when the client is closed or dropped.
#[must_use = "events are seen only by calling `next`"]
pub struct Events(BoxStream<'static, Event>);

/// # Health and counters
impl Client {
    /// The present state, for a health check. It never waits. An idle client connects only on
    /// demand, so this call also starts a reconnect in the background.
    #[must_use]
    pub fn state(&self) -> ConnectionState {
        self.cluster.state()
    }

    /// The events from now on. A slow listener never holds the client up: it gets
    /// [`Event::Missed`].
    pub fn events(&self) -> Events {
        let monitor = &self.cluster.config.monitor;
        let receiver =
            monitor.events.get_or_init(|| broadcast::Sender::new(EVENTS_MAX)).subscribe();
        let events = unfold((receiver, self.cluster.closing()), async |(mut receiver, closing)| {
            let received = tokio::select! {
                biased;
                received = receiver.recv() => received,
                () = closing.cancelled() => return None,
            };
            let event = match received {
                Ok(event) => event,
                Err(RecvError::Lagged(events)) => Event::Missed { events },
                Err(RecvError::Closed) => return None,
            };
            Some((event, (receiver, closing)))
        });
        Events(events.fuse().boxed())
    }

    /// A snapshot of the counters of this client and all its clones.
    #[must_use]
    pub fn counters(&self) -> Counters {
        let monitor = &self.cluster.config.monitor;
        let counters = *monitor.counters.lock();
        Counters { sent: monitor.sent.load(Relaxed), ..counters }
    }
}

impl Events {
    /// Waits for the next event. Cancel safe.
    pub async fn next(&mut self) -> Option<Event> {
        self.0.next().await
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Event>> {
        self.0.poll_next_unpin(context)
    }
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Events")
    }
}

/// Where the parts of a client report.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    /// It changes with each message, and the others with each batch.
    sent: AtomicU64,
    pub(crate) counters: Mutex<Counters>,
    blocked_producers: AtomicU64,
    leaders: Mutex<HashMap<QueueName, BrokerId>>,
    events: OnceLock<broadcast::Sender<Event>>,
}

impl Monitor {
    pub(crate) fn count_sent(&self) {
        self.sent.fetch_add(1, Relaxed);
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked_producers.load(Relaxed) > 0
    }

    pub(crate) fn note_leader(&self, queue: &QueueName, leader: BrokerId) {
        let mut leaders = self.leaders.lock();
        if leaders.len() >= LEADERS_MAX {
            leaders.clear();
        }
        if leaders.insert(queue.clone(), leader).is_some_and(|former| former != leader) {
            self.report(Event::LeaderChanged { queue: queue.clone(), leader });
        }
    }

    pub(crate) fn report(&self, event: Event) {
        match event {
            Event::Connected { .. } => self.counters.lock().connections_opened += 1,
            Event::Lost { .. } => self.counters.lock().connections_lost += 1,
            Event::LeaderChanged { .. } => self.counters.lock().leader_changes += 1,
            Event::Blocked { .. } => drop(self.blocked_producers.fetch_add(1, Relaxed)),
            Event::Unblocked { .. } => drop(self.blocked_producers.fetch_sub(1, Relaxed)),
            Event::Missed { .. } => {}
        }
        if let Some(listeners) = self.events.get() {
            let _all_have_left = listeners.send(event);
        }
    }
}
