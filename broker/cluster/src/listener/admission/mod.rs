//! Admission control: limits on total connections, connections per address, pending handshakes and
//! the accept rate. These bound what an unauthenticated client can consume, and are checked before
//! any of its bytes are read.

mod waiting;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_telemetry::memory::{MemoryCharge, Pool};
use bellwether_telemetry::metrics::Metrics;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::{Duration, Instant};

use super::client_address::address_key;
use crate::config::Limits;

/// Approximate memory of a connection before its `Hello`: its task plus the largest frame allowed
/// during the handshake.
const HANDSHAKE_BYTES: u64 = 8 * 1024;

/// Additional memory for a TLS handshake: its state and its inbound and outbound records.
const TLS_HANDSHAKE_BYTES: u64 = 40 * 1024;

/// Memory that TLS holds for the lifetime of a connection: keys and record buffers.
const TLS_BYTES: u64 = 16 * 1024;

/// The burst size of a token bucket is its per-second rate divided by this.
const BURST_DIVISOR: u32 = 4;

/// Admission control for all client connections of a broker.
#[derive(Debug)]
pub struct Admission {
    metrics: Arc<Metrics>,
    /// Whether the client port uses TLS.
    secure: bool,
    present: Mutex<AdmissionState>,
}

#[derive(Debug)]
struct AdmissionState {
    limits: ConnectionLimits,
    total: ConnectionCount,
    /// Holds only addresses with an open connection.
    by_address: HashMap<IpAddr, ConnectionCount>,
    waiters: waiting::Waiters,
}

/// The configured connection and handshake limits.
#[derive(Clone, Copy, Debug)]
struct ConnectionLimits {
    connections: usize,
    per_address: usize,
    handshakes: usize,
    handshakes_per_address: usize,
}

impl ConnectionLimits {
    fn from_limits(limits: &Limits) -> ConnectionLimits {
        let per_address = limits.bounds.connections_per_address_max;
        ConnectionLimits {
            connections: limits.connections_max,
            per_address: if per_address == 0 { usize::MAX } else { per_address },
            handshakes: limits.bounds.handshakes_max,
            handshakes_per_address: limits.bounds.handshakes_per_address_max,
        }
    }

    /// A full broker is reported first, and a limit on the address before the broker's limit on
    /// handshakes.
    fn check(
        &self,
        all: ConnectionCount,
        address: IpAddr,
        count: ConnectionCount,
    ) -> Result<(), ErrorBody> {
        let refuse = |code, text| Err(ErrorBody::not_done(code, text));
        self.check_total(all)?;
        self.check_address(address, count)?;
        if count.handshakes >= self.handshakes_per_address {
            let max = self.handshakes_per_address;
            let text = format!(
                "{max} connections from {address} are still in the handshake, the maximum per \
                 address (handshakes-per-address-max); reconnect shortly"
            );
            return refuse(ErrorCode::TooManyHandshakes, text);
        }
        if all.handshakes >= self.handshakes {
            let max = self.handshakes;
            let text = format!(
                "{max} connections to this broker are still in the handshake, the maximum allowed \
                 (handshakes-max); reconnect shortly"
            );
            return refuse(ErrorCode::TooManyHandshakes, text);
        }
        Ok(())
    }

    fn check_total(&self, all: ConnectionCount) -> Result<(), ErrorBody> {
        let refuse = |code, text| Err(ErrorBody::not_done(code, text));
        if all.connections >= self.connections {
            let max = self.connections;
            let text = format!(
                "this broker has {max} connections, the maximum allowed (connections-max); connect to another broker"
            );
            return refuse(ErrorCode::TooManyConnections, text);
        }
        Ok(())
    }

    fn check_address(&self, address: IpAddr, count: ConnectionCount) -> Result<(), ErrorBody> {
        let refuse = |code, text| Err(ErrorBody::not_done(code, text));
        if count.connections >= self.per_address {
            let max = self.per_address;
            let text = format!(
                "{address} has {max} connections to this broker, the maximum per address \
                 (connections-per-address-max); share connections, or connect to another broker"
            );
            return refuse(ErrorCode::TooManyConnections, text);
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct ConnectionCount {
    connections: usize,
    /// The connections that have not been given a handshake slot yet.
    waiting: usize,
    handshakes: usize,
}

impl Admission {
    /// Starts with no connections.
    #[must_use]
    pub fn new(limits: &Limits, metrics: Arc<Metrics>, secure: bool) -> Arc<Admission> {
        let max = ConnectionLimits::from_limits(limits);
        let present = AdmissionState {
            limits: max,
            total: ConnectionCount::default(),
            by_address: HashMap::new(),
            waiters: waiting::Waiters::default(),
        };
        Arc::new(Admission { metrics, secure, present: Mutex::new(present) })
    }

    /// Applies new limits to future connections. Open connections are unaffected.
    pub fn reconfigure(&self, limits: &Limits) {
        let mut present = self.present();
        present.limits = ConnectionLimits::from_limits(limits);
        self.grant_slots(&mut present);
    }

    /// Whether `connections-max` is reached.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let present = self.present();
        present.total.connections >= present.limits.connections
    }

    fn present(&self) -> MutexGuard<'_, AdmissionState> {
        self.present.lock()
    }

    /// Admits a connection from `from`. The connection is counted until the permit is dropped.
    ///
    /// # Errors
    /// An error for the client that names the limit that was reached.
    pub fn admit(self: &Arc<Admission>, from: IpAddr) -> Result<ConnectionPermit, ErrorBody> {
        let (address, secure) = (address_key(from), self.secure);
        let handshake_bytes = handshake_bytes(secure);
        let mut present = self.present();
        let checked = present.limits.check(present.total, address, present.count_of(address));
        if let Err(refusal) = checked.and_then(|()| self.check_memory(handshake_bytes)) {
            self.metrics.client_connections_refused.increment();
            return Err(refusal);
        }
        present.total.add();
        present.by_address.entry(address).or_default().add();
        drop(present);
        let held = MemoryCharge::new(&self.metrics, Pool::Handshakes, handshake_bytes);
        let tls = secure.then(|| MemoryCharge::new(&self.metrics, Pool::Connections, TLS_BYTES));
        Ok(ConnectionPermit {
            admission: Arc::clone(self),
            address: Some(address),
            is_waiting: false,
            slot: None,
            handshake: Some(held),
            _tls: tls,
        })
    }

    /// Checks that the handshake pool has capacity for one more connection.
    fn check_memory(&self, handshake_bytes: u64) -> Result<(), ErrorBody> {
        let memory = &self.metrics.memory;
        let held = memory.held(Pool::Handshakes).get();
        match memory.limit_of(Pool::Handshakes) {
            Some(max) if held + handshake_bytes > max => {
                let text = format!(
                    "the {max} bytes of memory for pending handshakes are exhausted (memory-limit); reconnect shortly"
                );
                Err(ErrorBody::not_done(ErrorCode::TooManyHandshakes, text))
            }
            _ => Ok(()),
        }
    }

    fn update_counts(&self, address: Option<IpAddr>, change: impl Fn(&mut ConnectionCount)) {
        let mut present = self.present();
        change(&mut present.total);
        let Some(address) = address else { return };
        if let Some(for_address) = present.by_address.get_mut(&address) {
            change(for_address);
            // Remove unused entries so that the map is bounded by the number of open connections.
            if for_address.connections == 0 {
                present.by_address.remove(&address);
            }
        }
        self.grant_slots(&mut present);
    }
}

fn handshake_bytes(secure: bool) -> u64 {
    HANDSHAKE_BYTES + if secure { TLS_HANDSHAKE_BYTES } else { 0 }
}

impl AdmissionState {
    fn count_of(&self, address: IpAddr) -> ConnectionCount {
        self.by_address.get(&address).copied().unwrap_or_default()
    }
}

impl ConnectionCount {
    fn add(&mut self) {
        self.connections += 1;
        self.handshakes += 1;
    }
}

/// A permit for one connection, released on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    admission: Arc<Admission>,
    /// `None` while the client's address is unknown.
    address: Option<IpAddr>,
    is_waiting: bool,
    /// Where a waiting connection receives its handshake slot.
    slot: Option<oneshot::Receiver<MemoryCharge>>,
    /// Held until the handshake completes.
    handshake: Option<MemoryCharge>,
    _tls: Option<MemoryCharge>,
}

impl ConnectionPermit {
    /// Marks the handshake as complete and frees its slot for another connection.
    pub fn finish_handshake(&mut self) {
        if self.handshake.take().is_some() {
            self.admission.update_counts(self.address, |count| count.handshakes -= 1);
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.stop_waiting();
        self.finish_handshake();
        self.admission.update_counts(self.address, |count| count.connections -= 1);
    }
}

/// A token-bucket rate limiter, used for accepts and lookups.
#[derive(Debug)]
pub struct TokenBucket {
    per_second: u32,
    tokens: f64,
    refilled_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket. A rate of 0 means unlimited.
    #[must_use]
    pub fn new(per_second: u32) -> TokenBucket {
        TokenBucket {
            per_second,
            tokens: f64::from(burst(per_second)),
            refilled_at: Instant::now(),
        }
    }

    /// Takes a token. Returns the time to wait until, or `None` if the token was available at once.
    pub fn acquire(&mut self) -> Option<Instant> {
        if self.per_second == 0 {
            return None;
        }
        let now = Instant::now();
        let rate = f64::from(self.per_second);
        let since = now.saturating_duration_since(self.refilled_at).as_secs_f64();
        self.refilled_at = now;
        self.tokens = (self.tokens + since * rate).min(f64::from(burst(self.per_second))) - 1.0;
        (self.tokens < 0.0).then(|| now + Duration::from_secs_f64(-self.tokens / rate))
    }

    /// Charges `more` extra tokens for an operation that turned out to be expensive.
    pub fn charge(&mut self, more: usize) {
        self.tokens -= more as f64;
    }
}

fn burst(per_second: u32) -> u32 {
    per_second.div_ceil(BURST_DIVISOR)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Bounds;

    pub(super) const A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    pub(super) const B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    pub(super) fn admission(connections_max: usize, bounds: Bounds) -> Arc<Admission> {
        Admission::new(
            &Limits { connections_max, bounds, ..Limits::default() },
            Arc::default(),
            false,
        )
    }

    fn refused(admission: &Arc<Admission>, from: IpAddr) -> ErrorBody {
        admission.admit(from).expect_err("a connection over the limit must be refused")
    }

    #[test]
    fn a_broker_is_full_while_it_has_the_maximum_of_connections() {
        let admission = admission(1, Bounds::default());
        let only = admission.admit(A).unwrap();
        assert!(admission.is_full());
        drop(only);
        assert!(!admission.is_full());
    }

    #[test]
    fn per_address_handshake_limit_leaves_slots_for_other_addresses() {
        let bounds =
            Bounds { handshakes_max: 3, handshakes_per_address_max: 2, ..Bounds::default() };
        let admission = admission(10, bounds);
        let mut first = admission.admit(A).unwrap();
        let _second = admission.admit(A).unwrap();
        let error = refused(&admission, A);
        assert_eq!(error.code, ErrorCode::TooManyHandshakes);
        assert!(error.message.contains("2 connections from 10.0.0.1"), "{}", error.message);
        let _third = admission.admit(B).unwrap();
        assert!(refused(&admission, B).message.contains("handshakes-max"));
        // A finished handshake frees its slot.
        first.finish_handshake();
        let _fourth = admission.admit(B).unwrap();
        assert_eq!(admission.metrics.memory.held(Pool::Handshakes).get(), 3 * HANDSHAKE_BYTES);
        assert_eq!(admission.metrics.client_connections_refused.get(), 2);
    }

    #[test]
    fn connection_limits_apply_and_closed_connections_leave_no_state() {
        let bounds = Bounds { connections_per_address_max: 2, ..Bounds::default() };
        let admission = admission(3, bounds);
        let mut held = vec![admission.admit(A).unwrap(), admission.admit(A).unwrap()];
        held.iter_mut().for_each(ConnectionPermit::finish_handshake);
        let error = refused(&admission, A);
        assert_eq!(error.code, ErrorCode::TooManyConnections);
        assert!(error.message.contains("connections-per-address-max"), "{}", error.message);
        held.push(admission.admit(B).unwrap());
        assert!(refused(&admission, B).message.contains("has 3 connections"));
        held.clear();
        assert!(admission.present().by_address.is_empty());
        assert_eq!(admission.metrics.memory.total(), 0);
        admission.admit(A).unwrap();
    }

    #[test]
    fn tls_handshake_is_charged_more_memory_and_a_full_pool_refuses_connections() {
        let metrics: Arc<Metrics> = Arc::default();
        metrics.memory.set_limits(bellwether_telemetry::memory::PoolLimits::split(
            96 << 20,
            1 << 20,
            1 << 20,
        ));
        let max = metrics.memory.limit_of(Pool::Handshakes).unwrap();
        let limits = Limits { connections_max: 10_000, ..Limits::default() };
        let limits = Limits {
            bounds: Bounds {
                handshakes_max: 5_000,
                handshakes_per_address_max: 5_000,
                ..limits.bounds
            },
            ..limits
        };
        let admission = Admission::new(&limits, Arc::clone(&metrics), true);
        let mut admitted: Vec<ConnectionPermit> = Vec::new();
        let refusal = loop {
            match admission.admit(A) {
                Ok(one) => admitted.push(one),
                Err(refusal) => break refusal,
            }
        };
        assert_eq!(refusal.code, ErrorCode::TooManyHandshakes);
        assert!(refusal.message.contains("memory-limit"), "{}", refusal.message);
        assert_eq!(admitted.len() as u64, max / (HANDSHAKE_BYTES + TLS_HANDSHAKE_BYTES));
        // A finished handshake frees its handshake memory, but its TLS buffers stay charged.
        admitted[0].finish_handshake();
        let _next = admission.admit(B).unwrap();
        let connections = metrics.memory.held(Pool::Connections).get();
        assert_eq!(connections, (admitted.len() as u64 + 1) * TLS_BYTES);
        drop(admitted);
        assert_eq!(metrics.memory.held(Pool::Connections).get(), TLS_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn token_bucket_allows_a_burst_and_then_its_rate() {
        let mut pace = TokenBucket::new(100);
        for _ in 0..25 {
            assert_eq!(pace.acquire(), None);
        }
        let began = Instant::now();
        for _ in 0..50 {
            if let Some(at) = pace.acquire() {
                tokio::time::sleep_until(at).await;
            }
        }
        let took = began.elapsed();
        assert!(
            took >= Duration::from_millis(490) && took < Duration::from_millis(600),
            "{took:?}"
        );
        let mut free = TokenBucket::new(0);
        assert!((0..10_000).all(|_| free.acquire().is_none()));
    }
}
