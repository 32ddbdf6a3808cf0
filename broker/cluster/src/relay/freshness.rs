//! The I/O layer around [`Freshness`]: ticks it, sends its requests, and applies its verdicts (G29).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_protocol::client::{BrokerRole, PeerReport, RelayRequest, Request, Response};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation};
use bellwether_protocol::names::VirtualHost;
use bellwether_routing::freshness::{
    DECLARATION_WAIT_MAX, Effect, Freshness, Observation, SILENT_PEER_WAIT, SessionState, TICK,
};
use bellwether_telemetry::health::{Health, HealthIssue};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::MutexGuard;
use tokio::time::{MissedTickBehavior, timeout};
use tracing::{debug, info, warn};

use super::Relay;
use super::connection::Closure;
use crate::membership::session::Contact;
use crate::metadata::Catalog;
use crate::peers::Probes;

impl Relay {
    /// Runs until it is dropped. Each request has a time limit, which bounds their number.
    pub async fn track_freshness(
        self,
        catalog: Catalog,
        probes: Arc<Probes>,
        contact: Arc<Contact>,
        health: Arc<Health>,
    ) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut requests = FuturesUnordered::new();
        let mut was_resyncing = false;
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    let seen = self.observe(&catalog, &probes, &contact);
                    let effects = self.freshness().tick(now(), seen);
                    requests.extend(effects.into_iter().map(|it| self.perform(it, &catalog)));
                }
                Some(()) = requests.next() => {}
            }
            self.apply_verdict(&catalog, &health);
            let is_resyncing = self.is_resyncing();
            if std::mem::replace(&mut was_resyncing, is_resyncing) != is_resyncing {
                report_resync(is_resyncing, &catalog, &health);
            }
        }
    }

    /// Answers [`RelayRequest::CheckPeer`].
    #[must_use]
    pub fn report_to(&self, peer: BrokerIncarnation, role: BrokerRole) -> PeerReport {
        let is_registered = self.inner.leaders.cluster.other_brokers().contains(&peer);
        self.freshness().report_to(now(), peer, role, is_registered)
    }

    /// The brokers that run without a registration, and send their clients away.
    #[must_use]
    pub fn peers_left_behind(&self) -> Vec<BrokerId> {
        self.freshness().peers_left_behind()
    }

    /// The brokers that have lately shown that they run and keep their clients, registered or not.
    #[must_use]
    pub fn peers_with_clients(&self) -> Vec<BrokerId> {
        self.freshness().peers_with_clients()
    }

    /// Whether this broker keeps its clients while it replaces a session that ended during a gap.
    #[must_use]
    pub fn is_resyncing(&self) -> bool {
        self.freshness().is_resyncing()
    }

    pub(super) fn freshness(&self) -> MutexGuard<'_, Freshness> {
        self.inner.freshness.lock()
    }

    fn observe(&self, catalog: &Catalog, probes: &Probes, contact: &Contact) -> Observation {
        let session = if !catalog.is_connected() {
            SessionState::Disconnected
        } else if catalog.is_up_to_date() && catalog.lists_own_incarnation() {
            SessionState::Current
        } else {
            SessionState::Reading
        };
        Observation {
            peers: self.inner.leaders.cluster.other_brokers(),
            has_heard_peer: probes.take_has_heard_peer(),
            has_coordinator_answered: contact.take_has_answered(),
            has_held_publish: catalog.routing_gate().take_has_held_publish(),
            has_started: catalog.is_complete(),
            incarnation: catalog.incarnation(),
            session,
            session_timeout: catalog.session_timeout(),
        }
    }

    async fn perform(&self, effect: Effect, catalog: &Catalog) {
        let asked_at = now();
        match effect {
            Effect::CatchUp => {
                if catalog.catch_up((asked_at + DECLARATION_WAIT_MAX).into()).await.is_ok() {
                    self.freshness().on_caught_up(asked_at);
                }
            }
            Effect::AskPeer(peer) => {
                let Some(from) = self.freshness().identity() else { return };
                let request = RelayRequest::CheckPeer { from, role: self.freshness().role() };
                let answer = self.call_peer(peer, request, SILENT_PEER_WAIT).await;
                if let Some((peer, Ok(Response::PeerReport(report)))) = answer {
                    self.freshness().on_report(now(), peer, asked_at, report);
                }
            }
            Effect::CatchUpPeer(peer) => {
                let answer = self.call_peer(peer, RelayRequest::CatchUp, DECLARATION_WAIT_MAX);
                if let Some((peer, Ok(_))) = answer.await {
                    self.freshness().on_peer_caught_up(peer, asked_at);
                }
            }
        }
    }

    /// Returns who answered, and the answer. A broker without the coordinator does not learn that a
    /// peer has restarted, so the request goes to whichever incarnation runs now.
    async fn call_peer(
        &self,
        mut peer: BrokerIncarnation,
        request: RelayRequest,
        limit: Duration,
    ) -> Option<(BrokerIncarnation, Result<Response, ErrorBody>)> {
        let call = async {
            let mut has_redialled = false;
            loop {
                let connection = self.inner.connections.to(peer, &VirtualHost::default());
                let answer = connection.call(Request::Relay(request.clone())).await;
                match (answer, connection.closure()) {
                    (answer @ Ok(_), _) | (answer, None) => return Some((peer, answer)),
                    (Err(_), Some(Closure::Replaced(successor))) => peer = successor,
                    // A broker that wakes finds its connections closed. It can dial only until it
                    // learns that its session has ended, which may be before the next tick.
                    (Err(_), Some(Closure::Broken)) if !has_redialled => has_redialled = true,
                    (Err(error), Some(_)) => {
                        debug!(%peer, error = error.message, "a peer gave no answer");
                        return None;
                    }
                }
            }
        };
        timeout(limit, call).await.ok()?
    }

    fn apply_verdict(&self, catalog: &Catalog, health: &Health) {
        let is_left_behind = {
            let freshness = self.freshness();
            catalog.routing_gate().open_until(freshness.routes_until());
            freshness.role() == BrokerRole::LeftBehind
        };
        if !catalog.set_left_behind(is_left_behind) {
            return;
        }
        self.inner.metrics.left_behind.set(u64::from(is_left_behind));
        if is_left_behind {
            warn!(
                "this broker cannot reach the coordinator, and its peers have gone on without it; \
                 closing its client connections"
            );
            health.raise(HealthIssue::LeftBehind);
        } else {
            info!("this broker accepts clients again");
            health.clear(&HealthIssue::LeftBehind);
        }
    }
}

fn report_resync(is_resyncing: bool, catalog: &Catalog, health: &Health) {
    if is_resyncing {
        warn!(
            "this broker's coordinator session ended while it was frozen or cut off; holding \
             publishes until it has registered again and read the metadata"
        );
        health.raise(HealthIssue::Resyncing);
        return;
    }
    health.clear(&HealthIssue::Resyncing);
    if !catalog.is_left_behind() {
        info!("this broker has resynced, and routes publishes again");
    }
}

/// The runtime's time, which tests can pause.
pub(super) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
