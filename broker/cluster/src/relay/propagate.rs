//! Makes a declaration visible on every broker before it is answered, so that a publish through any
//! of them is routed by it. `bellwether_routing::freshness` decides how long it waits (G29).

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::pin::pin;
use std::time::Duration;

use bellwether_protocol::client::{DocumentVersion, RelayRequest, Request};
use bellwether_protocol::ids::{BrokerIncarnation, QueueId};
use bellwether_protocol::names::VirtualHost;
use bellwether_routing::freshness::Declaration;
use futures::future::join_all;
use parking_lot::MutexGuard;
use tokio::time::{sleep, timeout};

use super::Relay;
use super::connection::{Closure, REDIAL_DELAY};
use super::freshness::now;

/// How often a declaration checks whether it should still wait for a broker.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Attempts per broker without a pause. A connection can break while its broker is healthy.
const PROMPT_ATTEMPTS: u32 = 3;

/// The longest pause between later attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The number of objects that [`Relay::propagate_once`] remembers before it forgets them all.
const PROPAGATED_MAX: usize = 65_536;

impl Relay {
    /// Waits until every other live broker has loaded all committed declarations, or is skipped.
    pub async fn propagate(&self) {
        self.propagate_with(&RelayRequest::CatchUp).await;
    }

    /// Like [`Relay::propagate`], with a request that may load less and cost less.
    pub async fn propagate_with(&self, request: &RelayRequest) {
        self.await_peers(request, Declaration { began: now(), is_repeat: false }).await;
    }

    /// Like [`Relay::propagate`], for an object that existed already. An application may redeclare
    /// it before every publish, so only the first call for these versions waits.
    pub async fn propagate_once(&self, documents: Vec<DocumentVersion>) {
        let key = self.propagated().hasher().hash_one(&documents);
        if self.propagated().contains(&key) {
            return;
        }
        self.propagate_and_remember(documents, true).await;
    }

    /// Like [`Relay::propagate_with`], for a new object. Its redeclares then need not wait.
    pub async fn propagate_new(&self, documents: Vec<DocumentVersion>) {
        self.propagate_and_remember(documents, false).await;
    }

    async fn propagate_and_remember(&self, documents: Vec<DocumentVersion>, is_repeat: bool) {
        let key = self.propagated().hasher().hash_one(&documents);
        let declaration = Declaration { began: now(), is_repeat };
        self.await_peers(&RelayRequest::CatchUpOn(documents), declaration).await;
        let mut propagated = self.propagated();
        if propagated.len() >= PROPAGATED_MAX {
            propagated.clear();
        }
        propagated.insert(key);
    }

    /// Waits until `peer` has applied a topic log below `end`, or is dead. Returns whether it has.
    /// The caller limits the time.
    pub async fn await_topic_log(&self, peer: BrokerIncarnation, queue: QueueId, end: u64) -> bool {
        self.ask_to_load(peer, &RelayRequest::CatchUpOnLog { queue, end }).await.is_ok()
    }

    fn propagated(&self) -> MutexGuard<'_, HashSet<u64>> {
        self.inner.propagated.lock()
    }

    async fn await_peers(&self, request: &RelayRequest, declaration: Declaration) {
        let wait = |peer: BrokerIncarnation| async move {
            let reason = self.await_peer(peer, request, declaration).await.err()?;
            Some(format!("broker {}: {reason}", peer.broker))
        };
        let registered = self.inner.leaders.cluster.other_brokers();
        let others = self.freshness().peers_to_await(registered);
        let missed =
            Vec::from_iter(join_all(others.into_iter().map(wait)).await.into_iter().flatten());
        if !missed.is_empty()
            && !self.inner.shutdown.is_cancelled()
            && let Some(declarations) = self.inner.missed_declarations.record()
        {
            tracing::warn!(
                declarations,
                missed = missed.join("; "),
                "not all brokers confirmed a declaration; they may route without it until they load it"
            );
        }
    }

    /// The error is the reason why `peer` was skipped.
    async fn await_peer(
        &self,
        peer: BrokerIncarnation,
        request: &RelayRequest,
        declaration: Declaration,
    ) -> Result<(), String> {
        let mut loaded = pin!(self.ask_to_load(peer, request));
        while self.freshness().waits_for(now(), peer, declaration) {
            if let Ok(answer) = timeout(CHECK_INTERVAL, &mut loaded).await {
                return answer.inspect_err(|_| self.freshness().on_peer_dead(now(), peer));
            }
        }
        Err(format!("not loaded after {:.1?}", now() - declaration.began))
    }

    /// Repeats `request` until it succeeds. The error says why `peer` is taken for dead.
    async fn ask_to_load(
        &self,
        peer: BrokerIncarnation,
        request: &RelayRequest,
    ) -> Result<(), String> {
        let mut attempts = 0;
        loop {
            // The request covers all virtual hosts, so any connection will do.
            let connection = self.inner.connections.to(peer, &VirtualHost::default());
            let Err(error) = connection.call(Request::Relay(request.clone())).await else {
                return Ok(());
            };
            attempts += 1;
            match connection.closure() {
                Some(Closure::Replaced(_)) => return Err(error.message),
                _ if self.inner.shutdown.is_cancelled() => return Err(error.message),
                Some(Closure::Refused) if !self.inner.connections.may_be_running(peer) => {
                    return Err(error.message);
                }
                Some(Closure::Broken) if attempts < PROMPT_ATTEMPTS => {}
                Some(Closure::Refused | Closure::Unreachable | Closure::Broken) | None => {
                    sleep(RETRY_DELAY.min(REDIAL_DELAY * 2 * attempts)).await;
                }
            }
        }
    }
}
