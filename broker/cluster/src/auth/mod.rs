//! Authentication and authorization: users from the catalog, permission checks, login throttling
//! and the audit log.
//!
//! *Invariant:* access is denied by default. An unreadable user record, an invalid pattern and an
//! incomplete catalog all permit nothing.

mod access;
mod delegation;
mod guest;
mod outside;
mod password;
mod password_cache;
mod refused_name;
mod revalidate;
mod throttle;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub use access::{
    Access, DeliveryGate, GateOwner, ReadCheck, ResourceKind, Rights, names_sparkplug_namespace,
};
pub use bellwether_metadata::users::{
    self, Deletions, Outside, OutsideCredentials, User, Users, VerifiedPassword, being_deleted,
};
use bellwether_protocol::names::UserName;
use bellwether_telemetry::log_rate_limit::SharedLogRateLimiter;
use bellwether_tls::CertificateIdentity;
pub use delegation::Delegation;
pub use guest::remote_guest_refusal;
pub use outside::LoginSource;
pub use password::PasswordError;
use password_cache::PasswordCache;
pub use refused_name::loggable_name;
pub use revalidate::LoginProof;
use throttle::{Decision, Throttle};
use tokio::sync::Semaphore;

/// Concurrent key derivations for PLAIN logins. Each takes tens of milliseconds of CPU, which the
/// shards and the journal also need.
const DERIVATIONS_MAX: usize = 2;

/// How often a login retries while its address has too many attempts in progress.
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// What is known about the source of a connection.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The client's address.
    pub address: Option<IpAddr>,
    /// Whether the connection is safe from eavesdropping (TLS or loopback).
    pub secured: bool,
    pub tls: bool,
    /// The identity in the client certificate that TLS has verified.
    pub certificate: Option<CertificateIdentity>,
    /// The client's and the broker's socket address. Only connections that have them are listed.
    pub sockets: Option<(SocketAddr, SocketAddr)>,
}

impl Origin {
    /// A connection without TLS.
    #[must_use]
    pub fn plain(address: IpAddr) -> Origin {
        let secured = address.is_loopback();
        Origin { address: Some(address), secured, tls: false, certificate: None, sockets: None }
    }

    /// A TLS connection, with the client's certificate if it presented one.
    #[must_use]
    pub fn tls(address: IpAddr, certificate: Option<CertificateIdentity>) -> Origin {
        Origin { address: Some(address), secured: true, tls: true, certificate, sockets: None }
    }
}

/// State shared by all logins on a broker.
#[derive(Debug)]
pub struct Login {
    /// Whether login is required. If it is not, anonymous clients have full access.
    pub required: bool,
    pub outside: Arc<outside::OutsideLogins>,
    throttle: Mutex<Throttle>,
    passwords: PasswordCache,
    /// Apart from `passwords`, so that the two passwords of a user do not evict each other.
    old_passwords: PasswordCache,
    /// The passwords of open connections that no longer match.
    withdrawn: PasswordCache,
    rechecking: tokio::sync::Mutex<()>,
    pub derivations: Arc<Semaphore>,
    /// Rate-limits the log of failed logins, which anyone can trigger.
    pub login_failure_log: SharedLogRateLimiter,
    /// Rate-limits the log of failed TLS handshakes.
    pub handshake_failure_log: SharedLogRateLimiter,
    /// Rate-limits the log of remote logins of loopback-only users.
    loopback_log: SharedLogRateLimiter,
}

impl Login {
    #[must_use]
    pub fn new(required: bool) -> Login {
        let derivations = Arc::new(Semaphore::new(DERIVATIONS_MAX));
        let (login_failure_log, handshake_failure_log) = Default::default();
        Login {
            required,
            outside: Arc::default(),
            throttle: Mutex::default(),
            passwords: PasswordCache::new(),
            old_passwords: PasswordCache::new(),
            withdrawn: PasswordCache::new(),
            rechecking: tokio::sync::Mutex::default(),
            derivations,
            login_failure_log,
            handshake_failure_log,
            loopback_log: SharedLogRateLimiter::default(),
        }
    }

    fn throttle(&self) -> parking_lot::MutexGuard<'_, Throttle> {
        self.throttle.lock()
    }

    /// Waits until the throttle allows an attempt, which counts as in progress until the result is
    /// dropped. Returns `None` if the attempt is refused because of too many failures.
    pub async fn begin_attempt(
        &self,
        address: Option<IpAddr>,
        user: &UserName,
    ) -> Option<Attempt<'_>> {
        loop {
            let turn = self.throttle().begin_attempt(Instant::now(), address, user);
            match turn {
                Decision::Wait(wait) => {
                    let attempt = Attempt { login: self, address };
                    // Even a sleep of zero lasts until the timer's next millisecond.
                    if !wait.is_zero() {
                        tokio::time::sleep(wait).await;
                    }
                    return Some(attempt);
                }
                // The handshake timeout bounds this loop.
                Decision::Busy => tokio::time::sleep(BUSY_RETRY_INTERVAL).await,
                Decision::Refused => return None,
            }
        }
    }

    pub fn record_failure(&self, address: Option<IpAddr>, user: &UserName) {
        self.throttle().record_failure(Instant::now(), address, user);
    }

    pub fn record_success(&self, address: Option<IpAddr>, user: &UserName) {
        self.throttle().record_success(Instant::now(), address, user);
    }
}

/// A login attempt in progress.
#[derive(Debug)]
pub struct Attempt<'a> {
    login: &'a Login,
    address: Option<IpAddr>,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.login.throttle().end_attempt(self.address);
    }
}
