//! What the sessions and links of one connection share, and how each gets its turn.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{self, Poll, Wake, Waker};

use bellwether_amqp10::Error;
use bellwether_amqp10::message::{Importer, METADATA_BYTES_MAX};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

use super::alarm::Alarm;
use super::farewell::Requeues;
use super::management::Request;
use bellwether_frontends_common::Connection;

pub(super) struct Context {
    pub connection: Connection,
    /// The largest frame that the client accepts.
    pub frame_bytes_max: usize,
    pub importer: Importer,
    pub alarm: Alarm,
    /// The bytes of messages whose last frame has not arrived.
    pub partial_bytes: Total,
    /// The bytes of messages and requests that wait for an earlier one of their link.
    pub waiting_bytes: Total,
    /// The links on which the client sends, and those on which it receives.
    pub senders: Total,
    pub receivers: Total,
    /// The tasks that requeue the messages and delete the queues of links that have ended.
    pub cleanups: TaskTracker,
    pub requeues: Requeues,
    /// Management requests with a new token, which only the connection's loop can apply.
    pub renewals: Vec<(Slot, Request)>,
    /// Set when a session or a link finds that the whole connection must close.
    pub failure: Option<Error>,
    /// No `detach` or `end` of the broker must be answered before this.
    pub check_answers_at: Option<std::time::Instant>,
    last_serial: u32,
    touched: BTreeSet<Slot>,
    woken: Arc<Mutex<BTreeSet<Slot>>>,
}

/// Where a link is. The broker uses the same channel and handle as the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    pub channel: u16,
    pub handle: u32,
}

/// Identifies one link, so that a late outcome never reaches a later link in the same slot.
///
/// ```text
/// | serial: 32 | channel: 16 | handle: 16 |
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkId(pub u64);

/// The sum of the [`Share`]s that exist.
#[derive(Default)]
pub(super) struct Total(Arc<AtomicU64>);

pub(super) struct Share {
    total: Arc<AtomicU64>,
    amount: u64,
}

struct SlotWaker {
    slot: Slot,
    woken: Arc<Mutex<BTreeSet<Slot>>>,
    wake_connection: Arc<dyn Fn() + Send + Sync>,
}

impl Context {
    pub fn new(connection: Connection, frame_bytes_max: usize) -> Context {
        Context {
            connection,
            frame_bytes_max,
            importer: Importer::default(),
            alarm: Alarm::default(),
            partial_bytes: Total::default(),
            waiting_bytes: Total::default(),
            senders: Total::default(),
            receivers: Total::default(),
            cleanups: TaskTracker::new(),
            requeues: Requeues::default(),
            renewals: Vec::new(),
            failure: None,
            check_answers_at: None,
            last_serial: 0,
            touched: BTreeSet::new(),
            woken: Arc::default(),
        }
    }

    /// The largest message with all its sections. `message-bytes-max` limits only the body, as on
    /// every protocol, so that the annotations of a delivery do not keep it from being sent again.
    pub fn payload_bytes_max(&self) -> u64 {
        self.connection.config.limits.message_bytes_max + METADATA_BYTES_MAX as u64
    }

    pub fn new_link_id(&mut self, Slot { channel, handle }: Slot) -> LinkId {
        self.last_serial = self.last_serial.wrapping_add(1);
        LinkId(u64::from(self.last_serial) << 32 | u64::from(channel) << 16 | u64::from(handle))
    }

    /// Whether a token from this link waits in `renewals`.
    pub fn is_renewing(&self, link: Slot) -> bool {
        self.renewals.iter().any(|(slot, _)| *slot == link)
    }

    /// Gives the slot a turn before the connection waits again.
    pub fn touch(&mut self, slot: Slot) {
        self.touched.insert(slot);
    }

    /// Like [`Context::touch`], for other tasks.
    pub fn waker(&self, slot: Slot) -> Waker {
        let woken = Arc::clone(&self.woken);
        Arc::new(SlotWaker { slot, woken, wake_connection: self.connection.waker() }).into()
    }

    pub fn touch_woken(&mut self) {
        self.touched.append(&mut self.alarm.take_released(&self.connection));
        self.touched.append(&mut self.woken.lock());
    }

    pub fn next_touched(&mut self) -> Option<Slot> {
        self.touched.pop_first()
    }
}

impl LinkId {
    pub fn slot(self) -> Slot {
        Slot { channel: (self.0 >> 16) as u16, handle: (self.0 as u16).into() }
    }
}

impl Total {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn share(&self, amount: usize) -> Share {
        let mut share = Share { total: Arc::clone(&self.0), amount: 0 };
        share.add(amount);
        share
    }
}

impl Share {
    pub fn add(&mut self, amount: usize) {
        self.amount += amount as u64;
        self.total.fetch_add(amount as u64, Ordering::Relaxed);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.total.fetch_sub(self.amount, Ordering::Relaxed);
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.woken.lock().insert(self.slot);
        (self.wake_connection)();
    }
}

/// Polls the operation, if there is one. Once it has completed, removes it and returns its result.
pub(super) fn take_result<T>(
    operation: &mut Option<BoxFuture<'static, T>>,
    waker: &Waker,
) -> Option<T> {
    let polled = operation.as_mut()?.poll_unpin(&mut task::Context::from_waker(waker));
    let Poll::Ready(result) = polled else { return None };
    *operation = None;
    Some(result)
}
