//! The state shared by a consumer's stream, deliveries, driver and connection: buffered messages,
//! unsettled offsets and pending settles.

mod application;
mod connection;
mod driving;
mod ports;
mod pull;
mod release;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use bellwether_protocol::client::ConsumerTerms;
use bellwether_protocol::error::BrokerAddress;
use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset, QueueId};
use bellwether_protocol::message::Message;
use parking_lot::Mutex;
use parking_lot::MutexGuard;
use tokio::sync::Notify;

use super::delivery::RunMetadata;
use super::pace::Pace;
use super::settles::Settles;
use super::unsettled::UnsettledOffsets;
use crate::cluster::Cluster;
use crate::consumer::Responder;
use crate::error::ConsumeError;
use crate::link::{FrameSource, Lane, Link};
use crate::received::Received;
use release::Releases;

/// A consumer's shared state.
#[derive(Debug)]
pub(crate) struct Inbox {
    /// The prefetch with which each attachment starts.
    prefetch: u32,
    terms: ConsumerTerms,
    /// How long to wait for a settle's confirm.
    timeout: Duration,
    /// Used to reply to deliveries.
    rpc: Option<(Arc<dyn Responder>, Arc<Cluster>)>,
    pub(super) received: Received,
    state: Mutex<State>,
    /// Wakes the driver.
    driver_wakeup: Notify,
    /// Notified when all settles are resolved or the attachment is lost.
    settles_resolved: Notify,
    /// Notified when the attachment changes or messages arrive.
    changed: Notify,
    /// Notified when a buffered request may have expired.
    expiry_suspected: Notify,
}

#[derive(Debug, Default)]
struct State {
    attachment: Option<Attachment>,
    /// The queue id and the epoch of the last completed attach. `None` before the first.
    known: Option<(QueueId, Epoch)>,
    /// The highest epoch of any attachment or delivery. Used to fence deposed leaders.
    highest_epoch: Epoch,
    arrived: VecDeque<Run>,
    /// The number of messages received on this attachment.
    received: u64,
    /// When the consumer took its place among the queue's consumers. A new leader keeps that place.
    placed_at: Option<Instant>,
    /// Whether it has received a message since then, on an earlier attachment.
    was_served: bool,
    /// The number of messages in `arrived`.
    buffered: u64,
    /// The number of messages that the application has been given.
    handed_out: u64,
    /// A broker that exceeds this many unsettled messages is faulty.
    unsettled_max: u32,
    /// Set for a worker whose prefetch follows its handlers.
    pace: Option<Pace>,
    /// The last request that was released because it may have expired.
    expiry_checked: Option<Offset>,
    /// The unsettled offsets held by the application.
    held: UnsettledOffsets,
    settles: Settles,
    /// Whether this inbox is scheduled with the connection's writer.
    queued: bool,
    reader: Option<Waker>,
    /// The error that ends the stream, reported once.
    end: Option<ConsumeError>,
    ended: bool,
    /// The application gets no more messages.
    stopped: bool,
    /// The driver is to detach once the settles are resolved. Implies `stopped`.
    closed: bool,
    /// The queue is deleted with this consumer, so its last settles do not matter.
    owns_queue: bool,
    /// The driver has finished.
    left: bool,
    /// The broker's leader hint.
    hint: Option<BrokerAddress>,
}

#[derive(Debug)]
struct Attachment {
    link: Arc<Link>,
    handle: ConsumerHandle,
    /// `None` until the attach response or the first delivery.
    epoch: Option<Epoch>,
    /// Whether the attach response was processed, which decides which earlier deliveries this
    /// consumer keeps. Until then nothing is handed out or settled.
    claim_resolved: bool,
    releases: Releases,
}

/// Buffered messages with the same exchange and routing key.
struct Run {
    origin: Arc<RunMetadata>,
    next: Offset,
    messages: std::vec::IntoIter<Message>,
    /// When the first of its requests expires, if it has any.
    expires_at: Option<Instant>,
}

impl std::fmt::Debug for Run {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Run({} messages from {})", self.messages.len(), self.next)
    }
}

/// The result of processing an attach response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AttachOutcome {
    /// The consumer is attached, or the attachment has already ended.
    Done,
    /// The epoch is older than one already seen, so the sender is no longer the leader.
    Deposed,
    /// The queue was deleted and redeclared under the same name.
    AnotherQueue,
}

/// What the driver should do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Nothing to do.
    None,
    /// Find the leader again.
    Reattach,
    /// The application closed the consumer.
    Closed,
    /// The stream has ended with an error.
    Ended,
}

impl Inbox {
    pub(super) fn new(
        prefetch: u32,
        terms: ConsumerTerms,
        timeout: Duration,
        rpc: Option<(Arc<dyn Responder>, Arc<Cluster>)>,
        received: Received,
    ) -> Inbox {
        // With an ack timeout, revoked messages free prefetch capacity before the client learns of
        // it, so the client cannot enforce the limit.
        let unsettled_max = if terms.ack_timeout_ms > 0 { u32::MAX } else { prefetch };
        Inbox {
            prefetch,
            terms,
            timeout,
            rpc,
            received,
            state: Mutex::new(State { unsettled_max, ..State::default() }),
            expiry_suspected: Notify::new(),
            driver_wakeup: Notify::new(),
            settles_resolved: Notify::new(),
            changed: Notify::new(),
        }
    }

    pub(super) fn rpc(&self) -> Option<&(Arc<dyn Responder>, Arc<Cluster>)> {
        self.rpc.as_ref()
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Drops the attachment. The next leader decides which unsettled messages this consumer keeps;
    /// the rest are redelivered.
    fn drop_attachment(&self, mut state: MutexGuard<'_, State>, why: &str) {
        let mut wake = Vec::new();
        let attachment = state.forget_attachment(why, &mut wake);
        wake.extend(state.reader.take());
        self.unlock_and_wake(state, wake);
        if let Some(attachment) = attachment {
            attachment.link.forget_consumer(attachment.handle);
        }
        self.settles_resolved.notify_waiters();
        self.driver_wakeup.notify_one();
    }

    fn unlock_and_wake(&self, state: MutexGuard<'_, State>, wake: Vec<Waker>) {
        let quiet = state.settles.is_empty();
        // Unlock first, because woken tasks take the lock immediately.
        drop(state);
        wake.into_iter().for_each(Waker::wake);
        if quiet {
            self.settles_resolved.notify_waiters();
        }
        self.changed.notify_waiters();
    }

    fn schedule_write(self: &Arc<Self>, link: Option<Arc<Link>>) {
        if let Some(link) = link {
            link.ready(Lane::Settles, Arc::clone(self) as Arc<dyn FrameSource>);
        }
    }
}

impl State {
    /// Records the attachment's epoch. Returns `true` if it changed, which ends the attachment.
    fn observe_epoch(&mut self, epoch: Epoch) -> bool {
        self.highest_epoch = self.highest_epoch.max(epoch);
        let known = self.attachment.as_mut().map(|here| here.epoch.get_or_insert(epoch));
        known.is_some_and(|known| *known != epoch)
    }

    fn forget_attachment(&mut self, why: &str, wake: &mut Vec<Waker>) -> Option<Attachment> {
        self.held.next_generation();
        self.settles.on_detached(wake);
        self.arrived.clear();
        self.buffered = 0;
        if self.ended {
            // No claim will be made at another leader.
            self.settles.fail_all(why, wake);
            self.held.clear();
        }
        self.attachment.take()
    }

    /// The connection to schedule a write on, if there are settles to send and none is scheduled.
    fn link_to_schedule(&mut self) -> Option<Arc<Link>> {
        let attachment = self.attachment.as_ref()?;
        if self.queued || !attachment.claim_resolved || !self.settles.has_unsent() {
            return None;
        }
        self.queued = true;
        Some(Arc::clone(&attachment.link))
    }
}
