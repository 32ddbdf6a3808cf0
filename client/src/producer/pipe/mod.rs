//! The state shared by a producer's handle, driver, receipts and connection: the send window and
//! the current attachment, behind one lock.

mod application;
mod connection;
mod driving;
mod ports;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use bellwether_protocol::client::Withheld;
use bellwether_protocol::error::BrokerAddress;
use bellwether_protocol::ids::{BrokerId, ProducerHandle};
use parking_lot::Mutex;
use tokio::sync::Notify;

pub(super) use application::Offer;

use super::window::{Credit, Window};
use crate::link::{FrameSource, Lane, Link, LinkId};
use crate::monitor::Event;

/// The size of a publish frame without its messages, in bytes: numeric fields and two names of up
/// to 255 bytes.
const FRAME_HEAD_BYTES: u64 = 1024;

/// The stall reason until a broker first grants credit.
const NO_BROKER_REACHED: &str = "no broker was reached yet";

/// The stall reason while a broker has the messages and has not responded. It may be waiting for a
/// leader or for replicas.
const NOT_ANSWERED: &str = "a broker has received the messages and has not answered yet; it may be waiting for the \
     queue to have a leader";

/// A producer's shared state.
#[derive(Debug)]
pub(crate) struct ProducerCore {
    /// Whether transient errors are reported immediately instead of retried.
    fail_fast: bool,
    /// Whether unroutable messages are refused.
    mandatory: bool,
    /// How long after its `send` a message fails.
    deadline: Duration,
    state: Mutex<State>,
    /// Notified when window capacity is freed or a message is resolved.
    progress: Notify,
    /// Wakes the driver.
    news: Notify,
    /// Notified when a message has a deadline before `State::expiry_at`.
    earlier_deadline: Notify,
}

#[derive(Debug)]
struct State {
    window: Window,
    attachment: Option<Attachment>,
    /// Whether this producer is scheduled with the connection's writer.
    queued: bool,
    /// The latest human-readable reason for a stall.
    stall_reason: String,
    /// Counts confirms of the oldest message, and missing-queue failures. Distinguishes a stall
    /// that has ended from one whose messages merely expired or were passed.
    progress_count: u64,
    /// When the driver next looks for expired messages.
    expiry_at: Instant,
    /// Why the producer stopped accepting messages.
    closed: Option<String>,
    /// Senders and flushers that wait for progress.
    waiting: usize,
    /// Whether the broker has forgotten the producer's name, so that it needs a new one.
    forgotten: bool,
    /// A pending redirect to another broker.
    redirect: Option<Redirect>,
}

/// A redirect from a broker that cannot forward messages to their queue's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Redirect {
    pub by: BrokerId,
    /// The broker that it suggested instead.
    pub to: Option<BrokerAddress>,
}

/// The producer's current attachment to a broker.
#[derive(Debug)]
struct Attachment {
    link: Arc<Link>,
    handle: ProducerHandle,
    /// Cumulative credit since the attach, as messages and bytes.
    granted: (u64, u64),
    used: (u64, u64),
    /// The highest sequence number sent.
    sent: u64,
    /// The sequence number at which the messages of the last rewind end.
    resend_end: u64,
    /// Why the broker is withholding credit.
    withheld: Option<Withheld>,
    /// Whether messages wait for room in the virtual host.
    is_host_full: bool,
    flow: Flow,
}

/// The send state of an attachment, from the least restrictive to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Flow {
    /// Messages are being sent.
    Open,
    /// As `Paused`, but sending goes on for the sake of other destinations. The broker refuses the
    /// later messages for the affected queues, as it does those that were in transit.
    Retrying,
    /// A transient error occurred. After a delay, all unresolved messages are resent in order.
    Paused,
    /// As `Paused`, but the resend also waits for all responses. The bindings have changed, so
    /// resending a message that is in flight would store it in both its old and its new queues.
    Draining,
    /// The producer must reattach.
    Over,
}

impl Flow {
    fn is_sending(self) -> bool {
        self <= Flow::Retrying
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        if self.blocked_reason().is_some() {
            self.link.monitor.report(Event::Unblocked { broker: self.link.broker() });
        }
    }
}

impl Attachment {
    fn blocked_reason(&self) -> Option<Withheld> {
        self.withheld.or(self.is_host_full.then_some(Withheld::Memory))
    }

    /// Records why the producer is blocked, and reports each transition.
    fn set_blocked(&mut self, withheld: Option<Withheld>, is_host_full: bool) {
        let before = self.blocked_reason();
        (self.withheld, self.is_host_full) = (withheld, is_host_full);
        let address = self.link.address();
        match (before, self.blocked_reason()) {
            (None, Some(why)) => {
                self.link
                    .monitor
                    .report(Event::Blocked { broker: self.link.broker(), reason: why });
                tracing::warn!(
                    broker.address = address,
                    ?why,
                    is_host_full,
                    "the broker is withholding publish credit; messages are waiting"
                );
            }
            (Some(_), None) => {
                self.link.monitor.report(Event::Unblocked { broker: self.link.broker() });
                tracing::info!(
                    broker.address = address,
                    "the broker resumed granting publish credit"
                );
            }
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    /// The credit available for the next frame.
    fn remaining_credit(&self) -> Credit {
        let frame = u64::from(self.link.welcome().frame_bytes_max);
        Credit {
            messages: self.granted.0.saturating_sub(self.used.0),
            bytes: self.granted.1.saturating_sub(self.used.1),
            frame_bytes: frame.saturating_sub(FRAME_HEAD_BYTES),
        }
    }
}

/// What the driver should do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Nothing to do.
    None,
    /// Resend after a delay.
    Resend,
    /// Attach again.
    Reattach,
    /// The producer is closed and every message is resolved.
    Finished,
}

impl ProducerCore {
    pub(super) fn new(
        window: Window,
        deadline: Duration,
        fail_fast: bool,
        mandatory: bool,
    ) -> ProducerCore {
        let state = State {
            window,
            attachment: None,
            queued: false,
            stall_reason: NO_BROKER_REACHED.to_owned(),
            progress_count: 0,
            expiry_at: Instant::now(),
            closed: None,
            waiting: 0,
            forgotten: false,
            redirect: None,
        };
        ProducerCore {
            fail_fast,
            mandatory,
            deadline,
            earlier_deadline: Notify::new(),
            state: Mutex::new(state),
            progress: Notify::new(),
            news: Notify::new(),
        }
    }

    /// The last known reason why messages are unconfirmed, or `None` if there are none.
    pub(super) fn stall_reason(&self) -> Option<String> {
        let state = self.state.lock();
        (!state.window.is_empty()).then(|| state.stall_reason.clone())
    }

    /// See `State::progress_count`.
    pub(super) fn progress_count(&self) -> u64 {
        self.state.lock().progress_count
    }

    /// Why the attached broker makes the producer wait.
    pub(super) fn withheld(&self) -> Option<Withheld> {
        self.state.lock().attachment.as_ref()?.blocked_reason()
    }

    fn unlock_and_wake(&self, mut state: parking_lot::MutexGuard<'_, State>, wake: Vec<Waker>) {
        if state.window.is_empty() {
            state.set_host_full(false);
        }
        let waiting = state.waiting > 0;
        let finished = state.closed.is_some() && state.window.is_empty();
        // Unlock first, because woken tasks take the lock immediately.
        drop(state);
        wake.into_iter().for_each(Waker::wake);
        if waiting {
            self.progress.notify_waiters();
        }
        if finished {
            self.news.notify_one();
        }
    }

    fn schedule_write(self: &Arc<Self>, link: Option<Arc<Link>>) {
        if let Some(link) = link {
            link.ready(Lane::Publishes, Arc::clone(self) as Arc<dyn FrameSource>);
        }
    }
}

impl State {
    /// The connection to schedule a write on, if there are messages to send and none is scheduled.
    fn link_to_schedule(&mut self) -> Option<Arc<Link>> {
        let attachment = self.attachment.as_ref()?;
        let left = attachment.remaining_credit();
        let open = attachment.flow.is_sending() && left.messages > 0 && left.bytes > 0;
        if self.queued || !open || !self.window.has_unsent() {
            return None;
        }
        self.queued = true;
        Some(Arc::clone(&attachment.link))
    }

    fn attached_to(&mut self, link: LinkId, handle: ProducerHandle) -> Option<&mut Attachment> {
        self.attachment
            .as_mut()
            .filter(|attachment| attachment.link.id() == link && attachment.handle == handle)
    }

    fn is_attached(&mut self, link: LinkId, handle: ProducerHandle) -> bool {
        self.attached_to(link, handle).is_some()
    }

    fn set_host_full(&mut self, is_full: bool) {
        if let Some(attachment) = &mut self.attachment {
            attachment.set_blocked(attachment.withheld, is_full);
        }
    }

    /// Sets the flow state, unless the current one is more restrictive.
    fn set_flow(&mut self, flow: Flow) {
        if let Some(attachment) = &mut self.attachment {
            attachment.flow = attachment.flow.max(flow);
        }
    }

    fn detach(&mut self) -> Option<Attachment> {
        let gone = self.attachment.take()?;
        gone.link.forget_producer(gone.handle);
        self.window.detached();
        Some(gone)
    }
}
