//! Skipping: keeping a QoS 0 message that nobody wants out of the topic log, which saves its syncs.
//!
//! A broker may do that only if it knows every acknowledged subscription (G20), and a frozen or
//! partitioned one cannot tell that it lacks one. So it skips under a lease:
//!
//! - It appends an announcement. Once it has applied that, it knows all earlier subscriptions, and
//!   may skip until [`LEASE`] after it *submitted* the announcement.
//! - A later subscription is acknowledged only once that broker has applied it, or [`LEASE_HONOURED`]
//!   after the subscriber's broker *applied* the announcement.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerId;
use bellwether_topics::{Command, Content};
use parking_lot::Mutex;

use super::hub::Hub;

const LEASE: Duration = Duration::from_millis(900);

/// Longer than [`LEASE`], because clocks may run at slightly different rates.
pub(super) const LEASE_HONOURED: Duration = Duration::from_secs(1);

/// A lease is renewed once less than this is left.
const RENEWAL_LEAD: Duration = Duration::from_millis(200);

/// An announcement costs as much as a message, so it pays only if messages are at most this far apart.
const MESSAGE_GAP_MAX: Duration = Duration::from_millis(350);

/// This hub's lease, and what it knows of the other brokers' leases.
#[derive(Default)]
pub(super) struct Skipping {
    own: Mutex<Lease>,
    others: Mutex<BTreeMap<BrokerId, Other>>,
}

#[derive(Default)]
struct Lease {
    until: Option<Instant>,
    is_renewing: bool,
    /// When the last unwanted message arrived.
    last_message: Option<Instant>,
}

#[derive(Default)]
struct Other {
    skips_until: Option<Instant>,
    /// It has applied the records below this offset.
    applied: u64,
}

/// Whether a message that has just arrived may be kept out of the log.
pub(super) fn may_skip(hub: &Arc<Hub>, content: &Content) -> bool {
    // The lease is read first, so the state is at least as new as its announcement.
    let now = Instant::now();
    let has_lease = hub.skipping.own.lock().is_valid(now);
    // A hub that closes forgets its subscriptions, but first closes its commands.
    if !is_unwanted(hub, content) || hub.commands.is_closed() {
        return false;
    }
    let must_renew = hub.skipping.own.lock().count_message(now);
    if must_renew {
        tokio::spawn(renew(Arc::clone(hub)));
    }
    has_lease
}

/// `false` also while the hub has not applied all that it has received.
fn is_unwanted(hub: &Hub, content: &Content) -> bool {
    let Some(received) = hub.received_end() else { return false };
    let Some(machine) = hub.machine_within(Duration::ZERO) else { return false };
    machine.offset() >= received && !machine.wants(content)
}

async fn renew(hub: Arc<Hub>) {
    let submitted_at = Instant::now();
    let is_announced = hub.commands.ask(&Command::Ping(hub.node)).await.is_ok();
    hub.skipping.own.lock().end_renewal(is_announced.then_some(submitted_at));
}

impl Skipping {
    /// Notes that `broker` may have announced a lease just before `now`.
    pub fn note_announcement(&self, broker: BrokerId, now: Instant) {
        self.others.lock().entry(broker).or_default().skips_until = Some(now + LEASE_HONOURED);
    }

    /// Notes that `broker` has applied the records below `offset`.
    pub fn note_applied(&self, broker: BrokerId, offset: u64) {
        let mut others = self.others.lock();
        let other = others.entry(broker).or_default();
        other.applied = other.applied.max(offset);
    }

    /// The brokers that may skip a message for a subscription below `offset`.
    pub fn brokers_unaware_of(&self, offset: u64, now: Instant) -> Vec<BrokerId> {
        let is_unaware =
            |other: &Other| other.applied < offset && other.skips_until.is_some_and(|at| now < at);
        let others = self.others.lock();
        others.iter().filter(|(_, other)| is_unaware(other)).map(|(broker, _)| *broker).collect()
    }
}

impl Lease {
    fn is_valid(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }

    /// Counts an unwanted message, and returns whether the caller must renew the lease.
    fn count_message(&mut self, now: Instant) -> bool {
        let previous = self.last_message.replace(now);
        let is_frequent = previous.is_some_and(|at| now <= at + MESSAGE_GAP_MAX);
        let must_renew = is_frequent && !self.is_renewing && !self.is_valid(now + RENEWAL_LEAD);
        self.is_renewing |= must_renew;
        must_renew
    }

    /// `submitted_at` is `None` if the log has no announcement.
    fn end_renewal(&mut self, submitted_at: Option<Instant>) {
        self.is_renewing = false;
        self.until = self.until.max(submitted_at.map(|at| at + LEASE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: BrokerId = BrokerId(2);

    #[test]
    fn lease_counts_from_the_submission_and_is_renewed_only_for_frequent_messages() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let mut lease = Lease::default();
        let renewals = [0, 1_000, 1_100, 1_200].map(|ms| lease.count_message(at(ms)));
        assert_eq!(renewals, [false, false, true, false]);
        assert!(!lease.is_valid(at(1_200)), "the announcement has not been applied");
        lease.end_renewal(Some(at(1_100)));
        assert_eq!(
            [1_500, 1_700, 1_850].map(|ms| lease.count_message(at(ms))),
            [false, false, true]
        );
        lease.end_renewal(None);
        assert_eq!([1_999, 2_000].map(|ms| lease.is_valid(at(ms))), [true, false]);
    }

    #[test]
    fn subscription_waits_until_a_skipping_broker_has_it_or_its_lease_has_ended() {
        let now = Instant::now();
        let skipping = Skipping::default();
        skipping.note_applied(OTHER, 5);
        assert_eq!(skipping.brokers_unaware_of(6, now), []);
        skipping.note_announcement(OTHER, now);
        assert_eq!(skipping.brokers_unaware_of(5, now), []);
        assert_eq!(skipping.brokers_unaware_of(6, now + LEASE), [OTHER]);
        assert_eq!(skipping.brokers_unaware_of(6, now + LEASE_HONOURED), []);
    }
}
