//! Opens connections in background tasks, at most one attempt per address. An attempt continues
//! even if its caller times out and tries another broker.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bellwether_protocol::error::ErrorCode;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tokio::task::AbortHandle;

use super::Cluster;
use crate::link::{ConnectFailure, Link, connect};
use crate::monitor::Event;

/// The time limit for connecting, and again for completing the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of a connection attempt, shared by all its waiters.
pub(super) type DialResult = Result<Arc<Link>, Arc<ConnectFailure>>;

/// Connection attempts in progress, at most one per address.
#[derive(Debug, Default)]
pub(super) struct PendingDials(HashMap<String, Attempt>);

#[derive(Debug)]
struct Attempt {
    task: AbortHandle,
    dialed: Shared<BoxFuture<'static, DialResult>>,
}

impl Cluster {
    /// Returns the existing connection to `address`, or joins or starts an attempt.
    pub(super) fn dial(&self, address: &str) -> Shared<BoxFuture<'static, DialResult>> {
        if let Some(link) = self.live_at(address) {
            return std::future::ready(Ok(link)).boxed().shared();
        }
        self.dial_anew(address)
    }

    /// Joins or starts an attempt, even if `address` has a connection.
    pub(super) fn dial_anew(&self, address: &str) -> Shared<BoxFuture<'static, DialResult>> {
        if let Some(refusal) = self.refusals.lock().recent(address, Instant::now()) {
            return std::future::ready(Err(Arc::new(refusal))).boxed().shared();
        }
        let mut dialing = self.dialing.lock();
        dialing.0.retain(|_, attempt| !attempt.task.is_finished());
        if let Some(attempt) = dialing.0.get(address) {
            return attempt.dialed.clone();
        }
        let (me, owned) = (Weak::clone(&self.me), address.to_owned());
        let (config, closing) = (self.config.clone(), self.closing.clone());
        let attempt = tokio::spawn(async move {
            let connected = tokio::select! {
                connected = connect(&owned, &config, HANDSHAKE_TIMEOUT, &closing) => connected,
                () = closing.cancelled() => Err(unreached(&owned, "the client was closed")),
            };
            match (me.upgrade(), connected) {
                (Some(cluster), connected) => cluster.on_dial_result(&owned, connected),
                (None, _) => Err(Arc::new(unreached(&owned, "the client was dropped"))),
            }
        });
        let (task, owned) = (attempt.abort_handle(), address.to_owned());
        let dialed = async move {
            attempt
                .await
                .unwrap_or_else(|error| Err(Arc::new(unreached(&owned, &error.to_string()))))
        };
        let dialed = dialed.boxed().shared();
        dialing.0.insert(address.to_owned(), Attempt { task, dialed: dialed.clone() });
        dialed
    }

    fn on_dial_result(
        &self,
        address: &str,
        connected: Result<Arc<Link>, ConnectFailure>,
    ) -> DialResult {
        match connected {
            Ok(link) => {
                self.refusals.lock().record_login();
                Ok(self.register_link(link))
            }
            Err(failure) => {
                tracing::debug!(broker.address = address, %failure, "could not connect");
                self.addresses.lock().suspect(address, Instant::now());
                Err(Arc::new(match failure {
                    ConnectFailure::Refused { error, .. }
                        if error.code == ErrorCode::LoginRefused && self.config.has_password() =>
                    {
                        self.refusals.lock().record(address, error, Instant::now())
                    }
                    other => other,
                }))
            }
        }
    }

    fn live_at(&self, address: &str) -> Option<Arc<Link>> {
        let links = self.links.lock();
        links.values().find(|link| link.address() == address && !link.is_closed()).cloned()
    }

    /// Registers a new connection. An existing connection to the same broker under another address
    /// is kept instead.
    fn register_link(&self, link: Arc<Link>) -> Arc<Link> {
        {
            let brokers = link.welcome().brokers.iter();
            let brokers: Vec<_> = brokers.map(|broker| self.config.address_of(broker)).collect();
            let mut addresses = self.addresses.lock();
            addresses.refresh(&brokers);
            addresses.clear_suspect(link.address());
        }
        let mut links = self.links.lock();
        match links.get(&link.broker()) {
            Some(older) if !older.is_closed() => {
                link.close();
                Arc::clone(older)
            }
            _ => {
                links.insert(link.broker(), Arc::clone(&link));
                self.config.monitor.report(Event::Connected { broker: link.broker() });
                link
            }
        }
    }
}

pub(super) fn unreached(address: &str, why: &str) -> ConnectFailure {
    ConnectFailure::Unreached { address: address.to_owned(), why: why.to_owned() }
}
