//! The inbox budget: the bound on the messages that wait for one client connection, over all of its
//! subscriptions. Each has a byte window, but a client may have thousands, and a message may be
//! larger than a window. When the budget is used up, every window is closed.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use bellwether_protocol::deduplication::may_have_marks;
use bellwether_protocol::ids::{OffsetRange, QueueId};
use bellwether_telemetry::metrics::Metrics;
use bellwether_telemetry::overshoot::Overshoot;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::Shared;
use super::ack_order::AckOrder;
use super::marks::{ConnectionMarks, DeliveryRef};
use super::received::Received;

/// The waiting bytes at which a connection's windows close. They open again at half of it.
const BUDGET_BYTES: u64 = 8 * 1024 * 1024;

/// The budget while the outbox memory pool is full.
const BUDGET_BYTES_LOW_MEMORY: u64 = 128 * 1024;

/// Shared by the subscriptions of one client connection.
#[derive(Default)]
pub struct InboxBudget {
    state: Mutex<State>,
    received: Mutex<Received>,
    pub(super) marks: ConnectionMarks,
    pub(super) ack_order: AckOrder,
    /// What the connection may publish into a full virtual host.
    pub overshoot: Arc<Overshoot>,
    has_consumed: AtomicBool,
    is_exhausted: AtomicBool,
    /// Whether the owner calls [`InboxBudget::caught_up`].
    has_output: AtomicBool,
    is_writing_large: AtomicBool,
    is_shed: AtomicBool,
    is_revoked: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The bytes in all inboxes. Updates from two tasks may arrive in either order.
    bytes: i64,
    /// The part of `bytes` that the connection left when it last caught up, because a queue has no
    /// leader or a channel is at its prefetch. It must not hold up the other subscriptions.
    blocked_bytes: i64,
    members: VecDeque<Weak<Shared>>,
}

impl InboxBudget {
    /// Tells that the connection has taken every message that it can deliver.
    pub fn caught_up(&self) {
        let mut state = self.lock();
        state.blocked_bytes = state.bytes;
        self.set_exhausted(state, false);
        if self.awaits_output() {
            self.is_shed.store(false, Ordering::Release);
            self.is_writing_large.store(false, Ordering::Release);
            update_members(self.lock());
        }
    }

    /// Promises a call of [`InboxBudget::caught_up`] whenever the connection's output has drained.
    pub fn follow_output(&self) {
        self.has_output.store(true, Ordering::Release);
    }

    /// Keeps further messages in their queues until the connection has written a large one. Not
    /// every queue could take them back if the client then read nothing.
    pub(super) fn write_large(&self) {
        if self.has_output.load(Ordering::Acquire) {
            self.is_writing_large.store(true, Ordering::Release);
        }
    }

    /// Whether the windows are closed until the connection has caught up.
    pub(super) fn awaits_output(&self) -> bool {
        self.is_shed() || self.is_writing_large.load(Ordering::Acquire)
    }

    /// Closes every window, and returns the waiting messages to their queues, until the connection
    /// has [caught up](InboxBudget::caught_up). Only the connection's task calls this.
    pub fn shed(&self) {
        if !self.is_shed.swap(true, Ordering::AcqRel) {
            update_members(self.lock());
        }
    }

    pub(super) fn is_shed(&self) -> bool {
        self.is_shed.load(Ordering::Acquire)
    }

    /// The bytes in all inboxes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.lock().bytes.max(0).cast_unsigned()
    }

    /// Closes every window for good, and discards what has arrived or still arrives. Closing the
    /// subscriptions would free it too, but needs connections that may be waiting for this memory.
    pub fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Release);
        update_members(self.lock());
    }

    /// Whether [`InboxBudget::revoke`] was called. The connection must then close.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Acquire)
    }

    /// The messages of `queue` that the connection has removed without knowing of the commit.
    #[must_use]
    pub fn leaving(&self, queue: QueueId) -> Vec<OffsetRange> {
        let members = self.members();
        let of_queue = members.iter().filter(|member| member.queue == queue);
        of_queue.flat_map(|member| member.read_keyed(|state, keyed| keyed.leaving(state))).collect()
    }

    /// Records a delivery that came through no subscription of the connection. Unless `checks_ids`,
    /// only its time and its marks are kept.
    pub fn note_delivery(&self, headers: &Bytes, checks_ids: bool, metrics: &Arc<Metrics>) {
        if may_have_marks(headers) {
            self.marks.add(headers, &DeliveryRef::default(), metrics);
        }
        match checks_ids {
            true => self.received().add_one(headers, metrics),
            false => self.received().note_unrecorded(Instant::now()),
        }
    }

    /// Whether the connection may have received the id of a message with these headers.
    /// `checked_since` tells since when a queue of its virtual host is known to check ids.
    pub fn may_have_received(
        &self,
        headers: &Bytes,
        checked_since: impl FnOnce() -> Option<Instant>,
    ) -> bool {
        self.received().may_include(headers, checked_since)
    }

    /// The headers of a publish with the marks that the connection has received for its keys, if it
    /// lacks any.
    #[must_use]
    pub fn recall_marks(&self, headers: Option<&[u8]>) -> Option<Bytes> {
        self.marks.recall(headers?)
    }

    pub(super) fn received(&self) -> MutexGuard<'_, Received> {
        self.received.lock()
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.is_exhausted.load(Ordering::Acquire)
    }

    pub(super) fn members(&self) -> Vec<Arc<Shared>> {
        self.lock().members.iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn has_consumed(&self) -> bool {
        self.has_consumed.load(Ordering::Acquire)
    }

    pub(super) fn add_member(&self, member: &Arc<Shared>) {
        self.has_consumed.store(true, Ordering::Release);
        let members = &mut self.lock().members;
        if members.len() == members.capacity() {
            members.retain(|other| other.strong_count() > 0);
        }
        members.push_back(Arc::downgrade(member));
    }

    /// Records that an inbox has changed from `before` to `after` bytes.
    pub(super) fn record(&self, before: u64, after: u64, is_memory_low: bool) {
        let budget = if is_memory_low { BUDGET_BYTES_LOW_MEMORY } else { BUDGET_BYTES };
        let mut state = self.lock();
        state.bytes += after.cast_signed() - before.cast_signed();
        state.blocked_bytes = state.blocked_bytes.min(state.bytes);
        let waiting = (state.bytes - state.blocked_bytes.max(0)).max(0).cast_unsigned();
        let is_exhausted = waiting >= if self.is_exhausted() { budget / 2 } else { budget };
        self.set_exhausted(state, is_exhausted);
    }

    fn set_exhausted(&self, mut state: MutexGuard<'_, State>, is_exhausted: bool) {
        if self.is_exhausted.swap(is_exhausted, Ordering::AcqRel) == is_exhausted {
            return;
        }
        // The first windows to open may use up the budget, so each subscription has its turn.
        if !is_exhausted && !state.members.is_empty() {
            state.members.rotate_left(1);
        }
        update_members(state);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn update_members(state: MutexGuard<'_, State>) {
    let members: Vec<Arc<Shared>> = state.members.iter().filter_map(Weak::upgrade).collect();
    drop(state);
    for member in members {
        member.update(|_| ());
    }
}
