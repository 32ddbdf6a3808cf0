//! The route lease: until when the cached bindings are known to include every answered declaration.
//!
//! A broker that answers a declaration waits 2 s for each other broker, and then skips it. So what
//! the coordinator or the peers have confirmed holds for less than that. A stalled or disconnected
//! broker cannot renew its lease, and holds publishes instead of confirming them unrouted (G29).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bellwether_shard::shard::input::ShardInput;
use tokio::sync::Notify;

use super::Catalog;

/// It is valid for ever until it is first renewed, because a broker without peers needs none.
#[derive(Debug)]
pub struct RouteLease {
    origin: Instant,
    /// In milliseconds from `origin`. Every publish reads it.
    valid_until_ms: AtomicU64,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug)]
struct State {
    /// The cache has everything that its ZooKeeper server knew to be committed before this.
    synced_at: Instant,
    /// The same for a server that was shown to have a quorum.
    quorum_synced_at: Instant,
    confirmed_at: Instant,
    /// A declaration that was committed by then has been answered without this broker.
    skipped_at: Option<Instant>,
}

impl Catalog {
    /// Tells the shards of every change of the lease, until it is dropped. A renewal goes through
    /// their mailboxes, so that it cannot overtake the definitions that it vouches for.
    pub async fn keep_sending_lease_to_shards(&self) {
        let lease = self.route_lease();
        loop {
            lease.changed.notified().await;
            let until =
                lease.origin + Duration::from_millis(lease.valid_until_ms.load(Ordering::Acquire));
            let send = |shard| self.shards().send(shard, ShardInput::RouteLease { until });
            futures::future::join_all((0..self.shards().shards()).map(send)).await;
        }
    }
}

impl RouteLease {
    /// How long a confirmation holds.
    pub const DURATION: Duration = Duration::from_millis(1_900);

    #[must_use]
    pub fn new(now: Instant) -> RouteLease {
        let state = Mutex::new(State {
            synced_at: now,
            quorum_synced_at: now,
            confirmed_at: now,
            skipped_at: None,
        });
        RouteLease {
            origin: now,
            valid_until_ms: AtomicU64::new(u64::MAX),
            state,
            changed: Notify::new(),
        }
    }

    #[inline]
    #[must_use]
    pub fn is_valid(&self, now: Instant) -> bool {
        self.to_ms(now) < self.valid_until_ms.load(Ordering::Acquire)
    }

    /// Waits until it is valid, or for `limit`.
    pub async fn wait(&self, limit: Duration) {
        const CHECK_INTERVAL: Duration = Duration::from_millis(20);
        let began = Instant::now();
        while !self.is_valid(Instant::now()) && began.elapsed() < limit {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Whether a peer has said that the cache lacks a declaration.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.valid_until_ms.load(Ordering::Acquire) == 0
    }

    #[must_use]
    pub fn synced_at(&self) -> Instant {
        self.lock().synced_at
    }

    #[must_use]
    pub fn quorum_synced_at(&self) -> Instant {
        self.lock().quorum_synced_at
    }

    #[must_use]
    pub fn confirmed_at(&self) -> Instant {
        self.lock().confirmed_at
    }

    /// The cache has caught up with the coordinator, which was asked at `asked_at`.
    pub fn note_synced(&self, asked_at: Instant) {
        self.update(|state| {
            state.synced_at = state.synced_at.max(asked_at);
            state.confirmed_at = state.confirmed_at.max(asked_at);
        });
    }

    /// Like [`RouteLease::note_synced`], for a sync that a deposed ZooKeeper leader cannot answer.
    /// Only such a sync ends a hold.
    pub fn note_synced_with_quorum(&self, asked_at: Instant) {
        self.note_synced(asked_at);
        self.update(|state| state.quorum_synced_at = state.quorum_synced_at.max(asked_at));
    }

    /// No peer is known to have been ahead at `asked_at`.
    pub fn renew(&self, asked_at: Instant) {
        self.update(|state| state.confirmed_at = state.confirmed_at.max(asked_at));
    }

    /// Ends the lease until the cache has what was committed by `at`.
    pub fn note_skipped(&self, at: Instant) {
        self.update(|state| state.skipped_at = state.skipped_at.max(Some(at)));
    }

    /// Every declaration has skipped this broker while it was not registered, which its peers no
    /// longer say once it is.
    pub(super) fn note_new_session(&self, at: Instant) {
        if self.is_in_use() {
            self.note_skipped(at);
        }
    }

    /// The first full read, which began with a sync at `asked_at`, has ended. It includes the
    /// declarations that skipped this broker's predecessor.
    pub(super) fn note_first_read(&self, asked_at: Instant) {
        if self.is_in_use() {
            self.note_synced_with_quorum(asked_at);
        }
    }

    /// A lease that was never renewed must stay valid, as nothing would renew it.
    fn is_in_use(&self) -> bool {
        self.valid_until_ms.load(Ordering::Acquire) != u64::MAX
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        change(&mut state);
        let is_behind = state.skipped_at > Some(state.quorum_synced_at);
        let until_ms = if is_behind { 0 } else { self.to_ms(state.confirmed_at + Self::DURATION) };
        self.valid_until_ms.store(until_ms, Ordering::Release);
        self.changed.notify_one();
    }

    #[inline]
    fn to_ms(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.origin).as_millis() as u64
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_to_a_question_from_before_a_stall_renews_nothing() {
        let start = Instant::now();
        let woke = start + Duration::from_secs(2);
        let lease = RouteLease::new(start);
        lease.note_synced(start);
        assert!(lease.is_valid(start) && !lease.is_valid(woke));
        lease.renew(woke);
        assert!(lease.is_valid(woke));
    }

    #[test]
    fn new_session_ends_the_lease_of_a_broker_with_peers_until_it_has_synced() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let lease = RouteLease::new(start);
        lease.note_new_session(at(1));
        assert!(lease.is_valid(at(1)), "a standalone broker needs no lease");
        lease.renew(at(1));
        lease.note_new_session(at(2));
        lease.renew(at(2));
        assert!(!lease.is_valid(at(2)));
        lease.note_synced_with_quorum(at(3));
        assert!(lease.is_valid(at(3)));
    }

    #[test]
    fn first_read_covers_only_earlier_skips_and_starts_no_lease() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let lease = RouteLease::new(start);
        lease.note_first_read(at(1));
        assert!(lease.is_valid(at(100)), "a standalone broker needs no lease");
        lease.note_skipped(at(2));
        lease.note_first_read(at(1));
        assert!(lease.is_behind());
        lease.note_first_read(at(3));
        assert!(lease.is_valid(at(3)));
    }

    #[test]
    fn only_a_later_sync_with_a_quorum_ends_the_hold_of_a_skipped_broker() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let lease = RouteLease::new(start);
        lease.note_skipped(at(2));
        lease.note_synced_with_quorum(at(1));
        lease.note_synced(at(3));
        lease.renew(at(3));
        assert!(lease.is_behind() && !lease.is_valid(at(3)));
        lease.note_synced_with_quorum(at(3));
        lease.note_skipped(at(2));
        assert!(lease.is_valid(at(3)));
    }
}
