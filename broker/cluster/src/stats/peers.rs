//! Asks brokers for their reports. A broker that misses the time limit delays one answer: it is
//! then skipped until it responds to a probe in the background.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bellwether_protocol::client::stats::{ReportRequest, StatsRequest, StatsResponse};
use bellwether_protocol::client::{Request, Response};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, QueueId};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::Statistics;
use crate::metadata::Catalog;
use crate::relay::Relay;

/// How long another broker may take. It is above [`super::LOCAL_TIMEOUT`], so that a broker with a
/// hung shard still reports the rest.
const PEER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The pause between two probes of a silent broker.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The other brokers.
#[derive(Clone)]
pub(super) struct Peers {
    relay: Relay,
    catalog: Catalog,
    /// The live brokers that missed the time limit. Each has one probe running.
    silent: Arc<Mutex<HashSet<BrokerIncarnation>>>,
}

impl Statistics {
    /// Asks one broker, which may be this one. `None` if it is dead or silent.
    pub(super) async fn ask(&self, id: BrokerId, request: StatsRequest) -> Option<StatsResponse> {
        if id != self.sources.catalog.me() {
            return self.peers.ask(self.peers.reporting(id)?, request).await;
        }
        let answer = self.answer_broker(request).await;
        answer.inspect_err(|error| debug!(reason = %error.message, "no local report")).ok()
    }
}

impl Peers {
    pub fn new(relay: Relay, catalog: Catalog) -> Peers {
        Peers { relay, catalog, silent: Arc::default() }
    }

    pub fn relay(&self) -> &Relay {
        &self.relay
    }

    /// The live incarnation of a broker.
    pub fn reporting(&self, id: BrokerId) -> Option<BrokerIncarnation> {
        Some(self.catalog.members().remove(&id)??.incarnation)
    }

    pub async fn ask(
        &self,
        broker: BrokerIncarnation,
        request: StatsRequest,
    ) -> Option<StatsResponse> {
        if self.silent.lock().contains(&broker) {
            return None;
        }
        let answer = timeout(PEER_TIMEOUT, self.relay.ask(broker, Request::Stats(request))).await;
        match answer {
            Ok(Ok(Response::Stats(response))) => return Some(response),
            Ok(Ok(_)) => debug!(broker.id = %broker, "unexpected answer instead of a report"),
            Ok(Err(error)) => debug!(broker.id = %broker, reason = %error.message, "no report"),
            Err(_elapsed) => {
                if self.silent.lock().insert(broker) {
                    tokio::spawn(self.clone().probe(broker));
                }
            }
        }
        None
    }

    /// Runs until the broker answers, is no longer live, or this broker stops.
    async fn probe(self, broker: BrokerIncarnation) {
        debug!(broker.id = %broker, "a broker is silent; its statistics are unknown");
        let cheapest = StatsRequest::Report(ReportRequest::Queue(QueueId(uuid::Uuid::nil())));
        while self.reporting(broker.broker) == Some(broker) {
            let asked = self.relay.ask(broker, Request::Stats(cheapest.clone()));
            match timeout(PEER_TIMEOUT, asked).await {
                // The relay reports a broker that it cannot reach as `NotLeader`.
                Ok(Err(error)) if error.code == ErrorCode::NotLeader => sleep(PROBE_INTERVAL).await,
                Ok(_) => break,
                Err(_elapsed) => {}
            }
        }
        self.silent.lock().remove(&broker);
    }
}
