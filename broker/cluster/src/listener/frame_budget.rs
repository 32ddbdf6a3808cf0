//! The frame budget: memory for partially received large frames, shared by all connections. A frame
//! reserves its full length before it is read, so two frames cannot deadlock. Waiters are notified
//! when their reservation is granted, and holders get a shorter timeout while others wait.
//!
//! *Invariant:* reserved plus free bytes equal the total, and the first waiter's frame does not
//! fit.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{oneshot, watch};

/// Frames above this size are long. They must leave a tenth of the budget free and queue behind
/// short frames, so that a few slow, long frames cannot block everyone else.
const LONG_BYTES: u64 = 1024 * 1024;

/// Long frames must leave the total divided by this free.
const SHORT_FRAME_SHARE_DIVISOR: u64 = 10;

/// A handle to the shared frame budget.
#[derive(Clone, Debug)]
pub struct FrameBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    rooms: Mutex<BudgetState>,
    /// Whether any frame is waiting.
    contended: watch::Sender<bool>,
}

#[derive(Debug)]
struct BudgetState {
    total: u64,
    free: u64,
    tickets: u64,
    /// Short frames first, then in arrival order.
    waiting: BTreeMap<QueuePosition, Waiter>,
}

/// Whether the frame is long, and its ticket number.
type QueuePosition = (bool, u64);

#[derive(Debug)]
struct Waiter {
    bytes: u64,
    notify: oneshot::Sender<()>,
}

/// Memory reserved for one frame, released on drop.
#[derive(Debug)]
pub struct Reservation {
    budget: FrameBudget,
    pub bytes: u64,
    contended: watch::Receiver<bool>,
}

/// A position in the queue for a reservation.
#[derive(Debug)]
pub struct PendingReservation {
    budget: FrameBudget,
    position: QueuePosition,
    bytes: u64,
    granted: oneshot::Receiver<()>,
    /// The granted bytes now belong to a `Reservation`.
    claimed: bool,
}

impl FrameBudget {
    pub fn new(bytes: u64) -> FrameBudget {
        let rooms = BudgetState { total: bytes, free: bytes, tickets: 0, waiting: BTreeMap::new() };
        let (contended, _) = watch::channel(false);
        FrameBudget(Arc::new(Shared { rooms: Mutex::new(rooms), contended }))
    }

    fn rooms(&self) -> MutexGuard<'_, BudgetState> {
        self.0.rooms.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves `bytes`, or queues for them. A frame larger than the usable budget reserves all of
    /// it.
    pub fn reserve(&self, bytes: u64) -> Result<Reservation, PendingReservation> {
        let mut rooms = self.rooms();
        let bytes = bytes.min(rooms.usable_by(bytes));
        // A new frame never overtakes a waiter of the same or higher priority.
        let behind = rooms.waiting.keys().next().is_some_and(|(long, _)| !long || is_long(bytes));
        if !behind && rooms.try_reserve(bytes) {
            drop(rooms);
            return Ok(self.grant(bytes));
        }
        let (notify, granted) = oneshot::channel();
        rooms.tickets += 1;
        let position = (is_long(bytes), rooms.tickets);
        rooms.waiting.insert(position, Waiter { bytes, notify });
        self.publish_contention(&rooms);
        Err(PendingReservation { budget: self.clone(), position, bytes, granted, claimed: false })
    }

    /// Reserves the whole budget, to simulate other clients.
    #[cfg(any(test, feature = "test-support"))]
    pub fn reserve_all(&self) -> Reservation {
        self.reserve_all_but(0)
    }

    /// Reserves all but `bytes`.
    #[cfg(any(test, feature = "test-support"))]
    pub fn reserve_all_but(&self, bytes: u64) -> Reservation {
        let free = std::mem::replace(&mut self.rooms().free, bytes);
        self.grant(free - bytes)
    }

    #[cfg(any(test, feature = "test-support"))]
    pub fn free(&self) -> u64 {
        self.rooms().free
    }

    fn grant(&self, bytes: u64) -> Reservation {
        Reservation { budget: self.clone(), bytes, contended: self.0.contended.subscribe() }
    }

    fn release(&self, bytes: u64) {
        let mut rooms = self.rooms();
        rooms.free += bytes;
        rooms.grant_to_waiters();
        self.publish_contention(&rooms);
    }

    fn publish_contention(&self, rooms: &BudgetState) {
        let now = !rooms.waiting.is_empty();
        self.0.contended.send_if_modified(|wanted| std::mem::replace(wanted, now) != now);
    }
}

impl BudgetState {
    /// The share of the total budget that a frame of this size may use.
    fn usable_by(&self, bytes: u64) -> u64 {
        if is_long(bytes) {
            self.total - self.total / SHORT_FRAME_SHARE_DIVISOR
        } else {
            self.total
        }
    }

    fn try_reserve(&mut self, bytes: u64) -> bool {
        let kept = self.total - self.usable_by(bytes);
        let fits = self.free >= bytes + kept;
        if fits {
            self.free -= bytes;
        }
        fits
    }

    /// Grants reservations in strict queue order: a short frame that does not fit also blocks the
    /// long ones.
    fn grant_to_waiters(&mut self) {
        while let Some((place, bytes)) =
            self.waiting.first_key_value().map(|(place, waiter)| (*place, waiter.bytes))
        {
            if !self.try_reserve(bytes) {
                return;
            }
            // A cancelled waiter removes its own entry under the same lock.
            let told = self.waiting.remove(&place).map(|waiter| waiter.notify.send(()));
            if told.is_none_or(|told| told.is_err()) {
                self.free += bytes;
            }
        }
    }
}

impl Reservation {
    /// Whether other frames are waiting for the budget.
    pub fn is_contended(&self) -> bool {
        *self.contended.borrow()
    }

    /// Waits until contention starts or ends.
    pub async fn contention_changed(&mut self) {
        if self.contended.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

impl PendingReservation {
    /// Waits for the reservation. Cancel-safe.
    pub async fn wait(&mut self) -> Reservation {
        if (&mut self.granted).await.is_err() {
            // The sender is dropped unused only when this value itself is dropped.
            std::future::pending::<()>().await;
        }
        self.claimed = true;
        self.budget.grant(self.bytes)
    }
}

impl Drop for PendingReservation {
    fn drop(&mut self) {
        if self.claimed {
            return;
        }
        let mut rooms = self.budget.rooms();
        let waited = rooms.waiting.remove(&self.position).is_some();
        if !waited {
            // The reservation was granted but never claimed.
            rooms.free += self.bytes;
        }
        rooms.grant_to_waiters();
        self.budget.publish_contention(&rooms);
    }
}

fn is_long(bytes: u64) -> bool {
    bytes > LONG_BYTES
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const MIB: u64 = 1024 * 1024;

    #[test]
    fn two_maximum_size_frames_leave_budget_for_short_ones() {
        let budget = FrameBudget::new(36 * MIB);
        let longest = 16 * MIB + 65_536;
        let _held = [budget.reserve(longest).unwrap(), budget.reserve(longest).unwrap()];
        let mut third = budget.reserve(longest).unwrap_err();
        let short =
            budget.reserve(MIB).expect("a tenth of the budget is reserved for short frames");
        assert!(third.wait().now_or_never().is_none() && short.is_contended());
    }

    #[test]
    fn waiters_are_served_in_order_except_that_short_frames_bypass_long_ones() {
        let budget = FrameBudget::new(10 * MIB);
        let all = budget.reserve(9 * MIB).unwrap();
        let most_of_the_rest = budget.reserve(MIB - 4096).unwrap();
        let _a_little = budget.reserve(4096).unwrap();
        let mut long = budget.reserve(2 * MIB).unwrap_err();
        let mut short = budget.reserve(MIB).unwrap_err();
        let mut tiny = budget.reserve(2048).unwrap_err();
        drop(most_of_the_rest);
        assert!(short.wait().now_or_never().is_none(), "too little budget is free for this frame");
        assert!(
            tiny.wait().now_or_never().is_none(),
            "it must not overtake an earlier short frame"
        );
        drop(all);
        assert_eq!(short.wait().now_or_never().unwrap().bytes, MIB);
        assert!(tiny.wait().now_or_never().is_some() && long.wait().now_or_never().is_some());
    }

    #[test]
    fn dropped_waiter_releases_its_queue_position_or_its_reservation() {
        let budget = FrameBudget::new(4 * MIB);
        let held = budget.reserve(MIB).unwrap();
        let more = budget.reserve(3 * MIB - 410 * 1024).unwrap();
        let gone = budget.reserve(2 * MIB).unwrap_err();
        let unheard = budget.reserve(MIB).unwrap_err();
        assert!(held.is_contended());
        drop(gone);
        drop(more);
        // This waiter was granted a reservation, and is dropped before it receives it.
        drop(unheard);
        assert!(!held.is_contended());
        drop(held);
        assert_eq!(budget.free(), 4 * MIB);
    }

    #[test]
    fn frame_larger_than_the_budget_still_gets_a_reservation() {
        let budget = FrameBudget::new(4 * MIB);
        assert!(budget.reserve(16 * MIB).is_ok());
        assert_eq!(budget.free(), 4 * MIB);
    }
}
