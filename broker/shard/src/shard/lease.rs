//! Delivery leases, which fence a deposed leader. A leader may write deliveries only while it holds
//! lease grants from all other in-sync replicas.
//!
//! Each leader term has one lease. Its required grants change in place as the ISR changes, and it
//! may be withdrawn and granted again; meanwhile connections hold deliveries back. If each change
//! created a new lease, held deliveries would be dropped and redispatched, and later messages would
//! overtake them (guarantee G5).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use arc_swap::ArcSwap;
use bellwether_protocol::ids::QueueId;
use parking_lot::{RwLock, RwLockWriteGuard};

use bellwether_telemetry::metrics::Metrics;

/// The right to write one queue's deliveries in one leader term. It is valid while it is granted
/// and every other member of the maximal ISR has agreed not to deliver as a successor. Checked
/// immediately before each write.
#[derive(Clone, Default)]
pub struct Lease(Arc<LeaseState>);

#[derive(Default)]
struct LeaseState {
    granted: AtomicBool,
    ended: AtomicBool,
    is_of_follower: bool,
    /// One entry per other ISR member.
    grants: ArcSwap<Vec<Arc<LeaseGrants>>>,
}

impl Lease {
    /// A lease that is always valid, for a queue that no other broker can lead.
    pub(crate) fn permanent() -> Lease {
        let lease = Lease::default();
        lease.grant(Vec::new());
        lease
    }

    /// A follower's lease, which is valid while its leader's read grants are.
    #[must_use]
    pub fn of_follower(grants: Arc<LeaseGrants>) -> Lease {
        let lease = Lease(Arc::new(LeaseState { is_of_follower: true, ..LeaseState::default() }));
        lease.grant(vec![grants]);
        lease
    }

    /// Whether the rest of a started delivery needs the lease too (G3). A follower's readers settle
    /// nothing, so it does not for them.
    #[must_use]
    pub fn covers_started_deliveries(&self) -> bool {
        !self.0.is_of_follower
    }

    /// Whether a delivery may be written at `now`.
    #[must_use]
    pub fn is_valid(&self, now: Instant) -> bool {
        let granted = || self.0.granted.load(Ordering::Acquire);
        // Check `granted` again afterwards: a peer's reader withdraws the lease before it accepts a
        // grant that no longer covers this queue.
        granted() && self.0.grants.load().iter().all(|promise| promise.is_valid(now)) && granted()
    }

    /// Whether the term has ended, so that the lease can never be valid again.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.0.ended.load(Ordering::Acquire)
    }

    /// Whether both are the lease of the same term.
    #[must_use]
    pub fn is_same(&self, other: &Lease) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Withdraws the lease temporarily. Returns whether it was granted.
    pub fn withdraw(&self) -> bool {
        self.0.granted.swap(false, Ordering::AcqRel)
    }

    /// Ends the lease permanently.
    pub fn end(&self) {
        self.0.ended.store(true, Ordering::Release);
        self.0.granted.store(false, Ordering::Release);
    }

    /// Grants the lease unless it has ended. Returns whether it changed to granted.
    fn grant(&self, promises: Vec<Arc<LeaseGrants>>) -> bool {
        self.0.grants.store(Arc::new(promises));
        let grants = !self.has_ended();
        !self.0.granted.swap(grants, Ordering::AcqRel) && grants
    }
}

/// Identifies a peer connection within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ConnectionId(u64);

impl ConnectionId {
    /// Allocates a new id.
    #[must_use]
    pub fn next() -> ConnectionId {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        ConnectionId(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// The current leases by queue, so that a connection's reader can withdraw one without waiting for
/// the shard.
///
/// The reader of an accepted peer connection calls [`Leases::withdraw`] for each queue in an
/// `Unsubscribe` *before* it reads the next frame. Otherwise a later grant, which no longer covers
/// that queue, would extend its lease until the shard handles the `Unsubscribe`.
#[derive(Default)]
pub struct Leases {
    entries: RwLock<HashMap<QueueId, Entry>>,
    metrics: Arc<Metrics>,
}

/// One queue's lease and the withdrawals that its shard has not handled yet.
#[derive(Default)]
struct Entry {
    lease: Option<Lease>,
    /// One entry per `Unsubscribe` that the shard has not handled. The lease cannot be granted
    /// meanwhile, because it would rely on grants that no longer cover the queue.
    unhandled: Vec<ConnectionId>,
}

impl Leases {
    /// Creates an empty table that counts grants and withdrawals in `metrics`.
    #[must_use]
    pub fn new(metrics: Arc<Metrics>) -> Leases {
        Leases { entries: RwLock::default(), metrics }
    }

    /// Withdraws a lease until it is granted again.
    pub fn suspend(&self, lease: &Lease) {
        if lease.withdraw() {
            self.metrics.leases_withdrawn.increment();
        }
    }

    /// Grants `lease` based on `grants`, unless an `Unsubscribe` is waiting for the shard.
    pub fn grant(&self, queue: QueueId, lease: &Lease, grants: Vec<Arc<LeaseGrants>>) {
        let mut entries = self.entries();
        let entry = entries.entry(queue).or_default();
        if !entry.unhandled.is_empty() {
            self.suspend(lease);
        } else if lease.grant(grants) {
            self.metrics.leases_granted.increment();
        }
        entry.lease = Some(lease.clone());
    }

    /// Withdraws the queue's lease immediately, until the shard calls [`Leases::handled`].
    pub fn withdraw(&self, queue: QueueId, by: ConnectionId) {
        let mut entries = self.entries();
        let entry = entries.entry(queue).or_default();
        entry.unhandled.push(by);
        if let Some(lease) = &entry.lease {
            self.suspend(lease);
        }
    }

    /// Records that the shard is handling the cause of one [`Leases::withdraw`].
    pub fn handled(&self, queue: QueueId, by: ConnectionId) {
        self.update(queue, |entry| {
            if let Some(one) = entry.unhandled.iter().position(|one| *one == by) {
                entry.unhandled.swap_remove(one);
            }
        });
    }

    /// Clears the withdrawals of a closed connection, whose grants have ended too. Other
    /// connections' withdrawals stay, because the peer may already have reconnected.
    pub fn connection_closed(&self, by: ConnectionId) {
        self.entries().retain(|_, entry| {
            entry.unhandled.retain(|one| *one != by);
            entry.lease.is_some() || !entry.unhandled.is_empty()
        });
    }

    /// Removes the lease of a queue that is no longer led here.
    pub fn remove(&self, queue: QueueId) {
        self.update(queue, |entry| entry.lease = None);
    }

    /// Changes an entry and removes it if it becomes empty.
    fn update(&self, queue: QueueId, change: impl FnOnce(&mut Entry)) {
        let mut entries = self.entries();
        if let Some(entry) = entries.get_mut(&queue) {
            change(entry);
            if entry.unhandled.is_empty() && entry.lease.is_none() {
                entries.remove(&queue);
            }
        }
    }

    fn entries(&self) -> RwLockWriteGuard<'_, HashMap<QueueId, Entry>> {
        self.entries.write()
    }
}

/// The lease grants received from one peer on one connection that it dialed.
pub struct LeaseGrants {
    /// The expiry in nanoseconds after `origin`: the time at which the last answered request was
    /// *sent*, plus two thirds of the grant duration. 0 means no grant.
    until: AtomicU64,
    origin: Instant,
}

impl LeaseGrants {
    /// Creates the state with no grant.
    #[must_use]
    pub fn none() -> LeaseGrants {
        LeaseGrants::none_at(Instant::now())
    }

    /// The same by a shard's clock.
    #[must_use]
    pub fn none_at(now: Instant) -> LeaseGrants {
        LeaseGrants { until: AtomicU64::new(0), origin: now }
    }

    /// Extends the grant to `until`, if that is later than the current expiry.
    pub fn extend(&self, until: Instant) {
        let nanos = until.saturating_duration_since(self.origin).as_nanos() as u64;
        self.until.fetch_max(nanos, Ordering::AcqRel);
    }

    /// Ends the grant when its connection closes.
    pub fn end(&self) {
        self.until.store(0, Ordering::Release);
    }

    /// Whether a delivery may be written at `now`.
    #[must_use]
    pub fn is_valid(&self, now: Instant) -> bool {
        let nanos = now.saturating_duration_since(self.origin).as_nanos() as u64;
        nanos < self.until.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use uuid::Uuid;

    use super::*;

    const PEER: ConnectionId = ConnectionId(1);
    const PEER_AGAIN: ConnectionId = ConnectionId(2);
    const QUEUE: QueueId = QueueId(Uuid::from_u128(1));

    #[test]
    fn a_lease_is_withheld_while_an_unsubscribe_waits_for_the_shard() {
        let (leases, lease) = (Leases::default(), Lease::default());
        leases.grant(QUEUE, &lease, Vec::new());
        assert!(lease.is_valid(Instant::now()));
        leases.withdraw(QUEUE, PEER);
        assert!(
            !lease.is_valid(Instant::now()),
            "the connection's reader should withdraw the lease at once"
        );
        leases.grant(QUEUE, &lease, Vec::new());
        assert!(
            !lease.is_valid(Instant::now()),
            "the peer's lease grants should no longer cover the queue"
        );
        leases.handled(QUEUE, PEER);
        leases.grant(QUEUE, &lease, Vec::new());
        assert!(lease.is_valid(Instant::now()));
    }

    /// The follower unsubscribed, resubscribed, and unsubscribed again to campaign. The shard has
    /// handled only the first two. A lease granted now would rest on lease grants that no longer
    /// cover the queue (guarantee G3).
    #[test]
    fn lease_is_withheld_until_every_unsubscribe_of_a_connection_is_handled() {
        let (leases, lease) = (Leases::default(), Lease::default());
        leases.withdraw(QUEUE, PEER);
        leases.withdraw(QUEUE, PEER);
        leases.handled(QUEUE, PEER);
        leases.grant(QUEUE, &lease, Vec::new());
        assert!(!lease.is_valid(Instant::now()));
        leases.handled(QUEUE, PEER);
        leases.grant(QUEUE, &lease, Vec::new());
        assert!(lease.is_valid(Instant::now()));
    }

    #[test]
    fn an_unsubscribe_that_was_lost_with_its_connection_withholds_no_lease() {
        let (leases, lease) = (Leases::default(), Lease::default());
        leases.withdraw(QUEUE, PEER);
        leases.connection_closed(PEER);
        leases.grant(QUEUE, &lease, Vec::new());
        assert!(lease.is_valid(Instant::now()));
    }

    /// A lagging shard learns that the first connection closed after the second has withdrawn the
    /// lease.
    #[test]
    fn closing_a_connection_keeps_the_unsubscribes_of_the_next_one() {
        let (leases, lease) = (Leases::default(), Lease::default());
        leases.withdraw(QUEUE, PEER_AGAIN);
        leases.connection_closed(PEER);
        leases.grant(QUEUE, &lease, Vec::new());
        assert!(!lease.is_valid(Instant::now()));
        leases.handled(QUEUE, PEER_AGAIN);
        leases.grant(QUEUE, &lease, Vec::new());
        assert!(lease.is_valid(Instant::now()));
    }

    #[test]
    fn existing_lease_handles_need_a_new_members_grant_at_once() {
        let (leases, lease) = (Leases::default(), Lease::default());
        let handed_out = lease.clone();
        leases.grant(QUEUE, &lease, Vec::new());
        let joins = Arc::new(LeaseGrants::none());
        leases.grant(QUEUE, &lease, vec![joins.clone()]);
        let now = Instant::now();
        assert!(!handed_out.is_valid(now), "the new member has not granted a lease yet");
        joins.extend(now + Duration::from_secs(1));
        assert!(handed_out.is_valid(now));
    }

    #[test]
    fn a_lease_whose_term_is_over_is_never_granted_again() {
        let (leases, lease) = (Leases::default(), Lease::default());
        lease.end();
        leases.grant(QUEUE, &lease, Vec::new());
        assert!(!lease.is_valid(Instant::now()));
        assert!(lease.has_ended());
    }
}
