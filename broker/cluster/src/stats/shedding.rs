//! Shedding: counts the connections of each port, and closes some at an operator's request. Each
//! connection's own task decides whether it can go, so nothing changes between the check and the
//! close. Native clients follow the leaders, and are left alone.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::client::stats::{
    ClientProtocol, ConnectionStats, Page, PortLoad, SHED_COUNT_MAX, ShedOutcome, ShedRequest,
    StatsRequest, StatsResponse,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerId;
use futures::future::join_all;
use tokio::time::timeout;

use super::{Registry, Statistics};
use crate::config::PortProtocol;

/// How long a request goes on making offers, and how long each offer stands. Together they stay
/// below the time for which another broker waits.
const OFFER_TIMEOUT: Duration = Duration::from_millis(500);

const PROTOCOLS: [PortProtocol; 5] = [
    PortProtocol::Amqp,
    PortProtocol::Mqtt,
    PortProtocol::Stomp,
    PortProtocol::Stream,
    PortProtocol::WebSocket,
];

impl Statistics {
    /// The ports of all live brokers.
    pub(super) async fn port_loads(&self) -> Page<PortLoad> {
        let brokers: Vec<BrokerId> = self.sources.catalog.members().into_keys().collect();
        let answers = join_all(brokers.iter().map(|id| self.ask(*id, StatsRequest::PortLoads)));
        let mut rows = Vec::new();
        let mut unanswered = Vec::new();
        for (id, answer) in brokers.iter().zip(answers.await) {
            match answer {
                Some(StatsResponse::PortLoads(page)) => rows.extend(page.items),
                _ => unanswered.push(*id),
            }
        }
        page_of(rows, unanswered)
    }

    /// This broker's ports, including those without connections.
    pub(super) fn own_port_loads(&self) -> Page<PortLoad> {
        let ports = self.sources.listeners.iter().map(|(port, _)| port.as_str());
        let mut counts: BTreeMap<&str, u64> =
            ports.filter(|port| is_sheddable(port)).map(|port| (port, 0)).collect();
        let entries = self.sources.registry.entries(0);
        for port in entries.iter().filter_map(|entry| port_of(&entry.stats)) {
            *counts.entry(port).or_default() += 1;
        }
        let end = entries.last().map_or(0, |newest| newest.id + 1);
        let me = self.sources.catalog.me();
        let rows = counts.into_iter().map(|(port, open)| PortLoad::new(me, port.into(), open, end));
        page_of(rows.collect(), Vec::new())
    }

    /// Passes a client's request to the broker that it names.
    pub(super) async fn shed(&self, request: ShedRequest) -> Result<ShedOutcome, ErrorBody> {
        if request.count > SHED_COUNT_MAX || !is_sheddable(&request.port) {
            let text = format!(
                "a request may close up to {SHED_COUNT_MAX} connections of an AMQP, MQTT, STOMP, \
                 stream or WebSocket port"
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        let broker = request.broker;
        match self.ask(broker, StatsRequest::Shed(request)).await {
            Some(StatsResponse::Shed(outcome)) => Ok(outcome),
            _ => {
                let text = format!("broker {broker} did not report which connections it closed");
                Err(ErrorBody::unknown(ErrorCode::TimedOut, text))
            }
        }
    }
}

/// Closes connections of this broker. One that does not answer in time is spared.
pub(super) async fn shed_own(registry: &Registry, request: &ShedRequest) -> ShedOutcome {
    let started = Instant::now();
    let mut entries = registry.entries(request.from);
    entries.retain(|one| one.id < request.end && port_of(&one.stats) == Some(&request.port));
    let mut rest = entries.as_slice();
    let mut outcome = ShedOutcome::default();
    while outcome.closed < request.count && !rest.is_empty() {
        let wanted = (request.count - outcome.closed) as usize;
        let (batch, later) = rest.split_at(wanted.min(rest.len()));
        rest = later;
        let offers = batch.iter().map(|one| timeout(OFFER_TIMEOUT, one.offer(request.dry_run)));
        for answer in join_all(offers).await {
            match answer {
                Ok(Ok(true)) => outcome.closed += 1,
                Ok(Ok(false)) | Err(_) => outcome.spared += 1,
                Ok(Err(_already_ended)) => {}
            }
        }
        if started.elapsed() >= OFFER_TIMEOUT {
            break;
        }
    }
    outcome.next = rest.first().map(|one| one.id);
    outcome
}

fn page_of(rows: Vec<PortLoad>, unanswered: Vec<BrokerId>) -> Page<PortLoad> {
    let mut page = Page::default();
    page.total = rows.len() as u64;
    page.filtered = page.total;
    page.items = rows;
    page.unanswered = unanswered;
    page
}

fn is_sheddable(port: &str) -> bool {
    PROTOCOLS.iter().any(|one| port == one.listener_name(false) || port == one.listener_name(true))
}

fn port_of(connection: &ConnectionStats) -> Option<&'static str> {
    let protocol = match connection.protocol() {
        _ if connection.websocket => PortProtocol::WebSocket,
        ClientProtocol::Amqp => PortProtocol::Amqp,
        ClientProtocol::Mqtt => PortProtocol::Mqtt,
        ClientProtocol::Stomp => PortProtocol::Stomp,
        ClientProtocol::Stream => PortProtocol::Stream,
        _ => return None,
    };
    Some(protocol.listener_name(connection.tls))
}
