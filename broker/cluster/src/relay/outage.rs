//! Outages: finds out whether the coordinator is down for all brokers, or only for this one.
//!
//! A probe takes 2 s, and its verdict holds for less. An application may redeclare before every
//! publish, so probes overlap in the background for as long as the verdict is in demand.

use std::time::Duration;

use bellwether_protocol::client::{Binding, RelayRequest, Request};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, MissedTickBehavior};

use super::Relay;

/// How long a broker has to show that it reaches the coordinator.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a broker has to say whether it knows a queue.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(400);

/// How long the peers' word that the coordinator is down is reused. A client's deletion through
/// a peer waits longer than this for a broker that cannot read it. An auto-delete does not.
const OUTAGE_VERDICT_TTL: Duration = Duration::from_secs(1);

/// The time between the starts of two probes in the background.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// How long they go on after the last check.
const DEMAND_TTL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Outage(Mutex<State>);

#[derive(Default)]
struct State {
    /// When the peers last showed that the coordinator is down for all.
    seen_at: Option<Instant>,
    asked_at: Option<Instant>,
    is_probing: bool,
}

impl Outage {
    /// Whether a recent probe has shown an outage.
    fn ask(&self) -> bool {
        let mut state = self.lock();
        state.asked_at = Some(Instant::now());
        state.seen_at.is_some_and(|at| at.elapsed() < OUTAGE_VERDICT_TTL)
    }

    fn is_in_demand(&self) -> bool {
        self.lock().asked_at.is_some_and(|at| at.elapsed() < DEMAND_TTL)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Relay {
    /// Checks that a broker without the coordinator may answer an unchanged redeclare from its
    /// cache. It may if the coordinator is down for the other brokers too. Otherwise they may have
    /// deleted the object meanwhile, and the answer would be false (guarantee G11).
    ///
    /// # Errors
    /// Another broker reaches the coordinator, or no other broker can be asked.
    pub async fn check_coordinator_is_down(&self) -> Result<(), ErrorBody> {
        let outage = &self.inner.outage;
        if outage.ask() {
            return Ok(());
        }
        if !self.probe_for_outage().await {
            let text = "this broker is cut off from the coordinator, so its metadata may be out of \
                        date; use another broker";
            return Err(ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text));
        }
        if !std::mem::replace(&mut outage.lock().is_probing, true) {
            tokio::spawn(self.clone().keep_probing_for_outage());
        }
        Ok(())
    }

    /// Whether another broker knows the queue that `key` names. An outage can begin before every
    /// broker has read the last declaration.
    pub async fn peer_knows_queue(&self, host: &VirtualHost, key: &RoutingKey) -> bool {
        let Ok(queue) = QueueName::new(key) else { return false };
        let binding = Box::new(Binding::of_queue(ExchangeName::default(), queue, key.clone()));
        let request = &Request::Relay(RelayRequest::CheckBinding(binding));
        let knows = |peer: BrokerIncarnation| async move {
            let connection = self.inner.connections.to(peer, host);
            let answer = tokio::time::timeout(LOOKUP_TIMEOUT, connection.call(request.clone()));
            matches!(answer.await, Ok(Ok(_)))
        };
        let others = self.inner.leaders.cluster.other_brokers();
        join_all(others.into_iter().map(knows)).await.contains(&true)
    }

    async fn keep_probing_for_outage(self) {
        let mut probes = FuturesUnordered::new();
        let mut starts = tokio::time::interval(PROBE_INTERVAL);
        starts.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.inner.outage.is_in_demand() {
            tokio::select! {
                biased;
                () = self.inner.shutdown.cancelled() => break,
                Some(is_down) = probes.next() => match is_down {
                    true => {}
                    false => break,
                },
                _ = starts.tick() => probes.push(self.probe_for_outage()),
            }
        }
        self.inner.outage.lock().is_probing = false;
    }

    /// Asks the peers, and records whether the coordinator is down for all.
    async fn probe_for_outage(&self) -> bool {
        let probe = |broker: BrokerIncarnation| async move {
            let connection = self.inner.connections.to(broker, &VirtualHost::default());
            let call = connection.call(Request::Relay(RelayRequest::CatchUp));
            let caught_up = matches!(tokio::time::timeout(PROBE_TIMEOUT, call).await, Ok(Ok(_)));
            (caught_up, connection.closure().is_none())
        };
        let others = self.inner.leaders.cluster.other_brokers();
        let mut probes: FuturesUnordered<_> = others.into_iter().map(probe).collect();
        let mut is_down = probes.is_empty();
        while let Some((caught_up, is_connected)) = probes.next().await {
            is_down = !caught_up && (is_down || is_connected);
            if caught_up {
                break;
            }
        }
        self.inner.outage.lock().seen_at = is_down.then(Instant::now);
        is_down
    }
}
