//! Overshoot: what a connection may publish into a virtual host that has reached `max-bytes`. A
//! worker publishes before it acks, so without this it could never make room (guarantee G10).
//!
//! *Invariant:* a connection adds at most what it has acked, what it holds and a margin. Requeuing
//! earns nothing, and a reconnect leaves the debt with the virtual host, so the growth is bounded.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};

/// For results that are larger than their jobs.
const MARGIN_BYTES: u64 = 256 * 1024;

/// Closed connections may leave a debt of `max-bytes`, or of this if that is more.
const UNPAID_BYTES_MIN: u64 = 16 * MARGIN_BYTES;

/// The measurements after which all brokers have stopped the ordinary publishers.
const SETTLING_SAMPLES: u32 = 4;

/// Nothing overshoots beyond this many baselines. A dead letter or a topic can multiply a message
/// after its connection has paid for it.
const CEILING_FACTOR: u64 = 3;

/// A worker may announce itself before it consumes, and must not be blocked for that.
const FIRST_GRANT_BYTES: u64 = 4 * 1024;

/// The most that all grants of one broker add during one time at the limit.
const GRANTED_BYTES_MAX: u64 = 16 * MARGIN_BYTES;

/// Covers the socket buffers of a client and its broker, at Linux's defaults.
const FINAL_GRANT_BYTES: u64 = 10 * 1024 * 1024;

/// What a granted message costs at least, because its record takes space too.
const GRANTED_MESSAGE_BYTES_MIN: u64 = 256;

/// A virtual host that has reached `max-bytes`.
#[derive(Clone, Debug)]
pub struct FullHost {
    pub used: u64,
    pub max: u64,
    /// The use that it had without any overshoot.
    baseline: u64,
    samples: u32,
    round: Arc<Round>,
}

/// Debts last for one round. A use near the baseline shows that they are paid, and begins the next.
#[derive(Debug, Default)]
struct Round {
    outage: Arc<Outage>,
    /// The debts of closed connections.
    unpaid: AtomicI64,
}

/// One time at the limit.
#[derive(Debug, Default)]
struct Outage {
    has_overshot: AtomicBool,
    granted: AtomicU64,
}

/// The balance of one connection, or of all links of a virtual host.
#[derive(Debug, Default)]
pub struct Overshoot {
    /// The bytes of its unsettled deliveries.
    held: AtomicU64,
    /// What it may publish without a confirm although it has earned nothing.
    grant: AtomicU64,
    /// The same while its broker stops, whatever other connections were granted.
    final_grant: AtomicU64,
    has_left: AtomicBool,
    is_stopping: AtomicBool,
    balance: Mutex<Balance>,
}

#[derive(Debug, Default)]
struct Balance {
    round: Option<Arc<Round>>,
    /// The published bytes minus the acked ones.
    debt: i64,
    has_acked: bool,
}

impl FullHost {
    /// `before` is the previous measurement, if the virtual host was full then too.
    #[must_use]
    pub fn new(used: u64, max: u64, before: Option<&FullHost>) -> FullHost {
        let Some(before) = before else {
            return FullHost { used, max, baseline: used, samples: 1, round: Arc::default() };
        };
        let outage = &before.round.outage;
        let is_settling = before.samples < SETTLING_SAMPLES || !outage.has_overshot.load(Relaxed);
        let baseline = if is_settling { before.baseline.max(used) } else { before.baseline };
        let round = match used <= before.baseline + MARGIN_BYTES / 2 {
            true => Arc::new(Round { outage: Arc::clone(outage), unpaid: AtomicI64::new(0) }),
            false => Arc::clone(&before.round),
        };
        FullHost { used, max, baseline, samples: before.samples.saturating_add(1), round }
    }
}

impl Overshoot {
    pub fn hold(&self, bytes: u64) {
        self.held.fetch_add(bytes, Relaxed);
    }

    #[must_use]
    pub fn holds_any(&self) -> bool {
        self.held.load(Relaxed) > 0
    }

    /// Undoes [`Overshoot::hold`].
    pub fn release(&self, bytes: u64) {
        self.held.fetch_sub(bytes, Relaxed);
    }

    /// For a connection that knows only its total. Whatever it holds less counts as acked.
    pub fn set_held(&self, host: &FullHost, bytes: u64) {
        let before = self.held.swap(bytes, Relaxed);
        if before > bytes {
            self.note_acked(host, before - bytes);
        }
    }

    pub fn note_acked(&self, host: &FullHost, bytes: u64) {
        let mut balance = self.balance_in(host);
        balance.debt = balance.debt.saturating_sub_unsigned(bytes);
        balance.has_acked = true;
    }

    pub fn note_published(&self, host: &FullHost, bytes: u64) {
        let mut balance = self.balance_in(host);
        balance.debt = balance.debt.saturating_add_unsigned(bytes);
        host.round.outage.has_overshot.store(true, Relaxed);
    }

    /// Whether another message may be published, whatever its size.
    #[must_use]
    pub fn allows_publish(&self, host: &FullHost) -> bool {
        if host.used > CEILING_FACTOR * host.baseline.max(UNPAID_BYTES_MIN) {
            return false;
        }
        let balance = self.balance_in(host);
        // A connection that receives its own messages would otherwise raise its own bound.
        let held = self.held.load(Relaxed).min(host.baseline);
        let unpaid = host.round.unpaid.load(Relaxed).max(0).cast_unsigned();
        let may_borrow = (held > 0 || balance.has_acked) && unpaid < host.max.max(UNPAID_BYTES_MIN);
        balance.debt < 0 || may_borrow && balance.debt.cast_unsigned() < held + MARGIN_BYTES
    }

    /// For a new connection on which a waiting publish would hold up all other requests.
    pub fn grant_first_publishes(&self) {
        self.grant.store(FIRST_GRANT_BYTES, Relaxed);
    }

    /// For a client that has left. The connection's input bounds what remains of its publishes.
    pub fn grant_last_publishes(&self) {
        self.grant.store(u64::MAX, Relaxed);
        self.has_left.store(true, Relaxed);
    }

    /// For a broker that is about to close the connection.
    pub fn grant_before_stop(&self) {
        if !self.is_stopping.swap(true, Relaxed) {
            self.final_grant.store(FINAL_GRANT_BYTES, Relaxed);
        }
    }

    /// Whether publishes that go on waiting will end with the connection.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.has_left.load(Relaxed) || self.is_stopping.load(Relaxed)
    }

    /// Whether a grant covers another message, whatever its size. Grants leave the room below the
    /// ceiling to the workers.
    #[must_use]
    pub fn has_grant(&self, host: &FullHost) -> bool {
        if self.final_grant.load(Relaxed) > 0 {
            return true;
        }
        self.grant.load(Relaxed) > 0
            && host.round.outage.granted.load(Relaxed) < GRANTED_BYTES_MAX
            && host.used < host.baseline + GRANTED_BYTES_MAX
    }

    pub fn use_grant(&self, host: &FullHost, bytes: u64) {
        self.final_grant.store(self.final_grant.load(Relaxed).saturating_sub(bytes), Relaxed);
        let cost = bytes.max(GRANTED_MESSAGE_BYTES_MIN);
        self.grant.store(self.grant.load(Relaxed).saturating_sub(cost), Relaxed);
        host.round.outage.granted.fetch_add(cost, Relaxed);
    }

    fn balance_in(&self, host: &FullHost) -> MutexGuard<'_, Balance> {
        let mut balance = self.balance.lock();
        match &balance.round {
            Some(round) if Arc::ptr_eq(round, &host.round) => return balance,
            Some(round) if Arc::ptr_eq(&round.outage, &host.round.outage) => {
                balance.debt = balance.debt.min(0);
            }
            Some(_) | None => *balance = Balance::default(),
        }
        balance.round = Some(Arc::clone(&host.round));
        balance
    }
}

impl Drop for Overshoot {
    fn drop(&mut self) {
        let balance = self.balance.get_mut();
        if let Some(round) = &balance.round {
            round.unpaid.fetch_add(balance.debt, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: u64 = 1024;
    const MAX: u64 = 1024 * JOB;

    /// Takes a job and publishes its copy, until that is not allowed or 100,000 are done.
    fn work(worker: &Overshoot, host: &FullHost, settle: impl Fn()) -> u64 {
        let works = |_: &u64| {
            worker.hold(JOB);
            let is_allowed = worker.allows_publish(host);
            if is_allowed {
                worker.note_published(host, JOB);
                settle();
            }
            is_allowed
        };
        (0..100_000).take_while(works).count() as u64
    }

    #[test]
    fn worker_that_acks_goes_on_and_a_mere_publisher_does_not() {
        let host = FullHost::new(100 * MAX, MAX, None);
        let worker = Overshoot::default();
        assert!(!worker.allows_publish(&host));
        let ack = || {
            worker.release(JOB);
            worker.note_acked(&host, JOB);
        };
        assert_eq!(work(&worker, &host, ack), 100_000);
    }

    #[test]
    fn requeuing_and_reconnecting_are_bounded_until_the_use_falls() {
        let host = FullHost::new(2 * MAX, MAX, None);
        let connect = |host: &FullHost| {
            let worker = Overshoot::default();
            work(&worker, host, || worker.release(JOB)) * JOB
        };
        assert_eq!(connect(&host), JOB + MARGIN_BYTES);
        assert!((0..100).map(|_| connect(&host)).sum::<u64>() <= UNPAID_BYTES_MIN);
        assert_eq!(connect(&FullHost::new(3 * MAX, MAX, Some(&host))), 0);
        assert_eq!(connect(&FullHost::new(2 * MAX, MAX, Some(&host))), JOB + MARGIN_BYTES);
    }

    #[test]
    fn worker_that_holds_its_own_messages_is_bounded() {
        let host = FullHost::new(MAX, MAX, None);
        assert_eq!(work(&Overshoot::default(), &host, || ()) * JOB, MAX + MARGIN_BYTES);
    }

    #[test]
    fn messages_that_multiply_later_stop_at_the_ceiling() {
        let mut host = FullHost::new(10 * MAX, MAX, None);
        let worker = Overshoot::default();
        worker.note_acked(&host, 2 * JOB);
        worker.note_published(&host, JOB);
        while worker.allows_publish(&host) && host.used < 100 * MAX {
            host = FullHost::new(host.used + MAX, MAX, Some(&host));
        }
        assert_eq!(host.used, CEILING_FACTOR * host.baseline + MAX);
    }

    #[test]
    fn grants_are_bounded_for_one_connection_and_for_all() {
        let host = FullHost::new(MAX, MAX, None);
        let publish_all = |grant: fn(&Overshoot)| {
            let publisher = Overshoot::default();
            grant(&publisher);
            let mut bytes = 0;
            while publisher.has_grant(&host) {
                publisher.use_grant(&host, JOB);
                bytes += JOB;
            }
            bytes
        };
        assert_eq!(publish_all(Overshoot::grant_first_publishes), FIRST_GRANT_BYTES);
        let rest = GRANTED_BYTES_MAX - FIRST_GRANT_BYTES;
        assert_eq!(publish_all(Overshoot::grant_last_publishes), rest);
        assert_eq!(publish_all(Overshoot::grant_first_publishes), 0);
        assert_eq!(publish_all(Overshoot::grant_before_stop), FINAL_GRANT_BYTES);
    }
}
