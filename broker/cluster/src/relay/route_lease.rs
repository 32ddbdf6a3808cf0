//! Renews this broker's [`RouteLease`](crate::metadata::RouteLease) at the coordinator, or else at
//! its peers. They remember which brokers a declaration has skipped.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bellwether_protocol::client::{RelayRequest, Request};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerLife};
use futures::future::join_all;
use tokio::sync::Notify;
use tokio::time::{sleep, sleep_until, timeout};
use tracing::{info, warn};

use super::Relay;
use super::connection::Closure;
use crate::metadata::Catalog;

/// How often the coordinator is asked.
const SYNC_INTERVAL: Duration = Duration::from_millis(750);

/// How long one of its answers is waited for.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);

/// The age of the lease at which the peers are asked too.
const ASK_PEERS_AFTER: Duration = Duration::from_secs(1);

/// How long one request to a peer may take.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_millis(400);

/// How long a declaration waits for a quorum before it takes the coordinator for down.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two rounds of requests.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The pause before a skip is reported again.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// After this long, a broker routes although some peers are silent, as it must during an outage.
const GIVE_UP_AFTER: Duration = Duration::from_secs(2);

/// When declarations were answered without other brokers.
#[derive(Default)]
pub(super) struct Skips {
    times: Mutex<SkipTimes>,
    /// Notified when this broker learns that it was skipped.
    of_this_broker: Notify,
    /// Notified when a skip may be unreported.
    to_report: Notify,
}

#[derive(Default)]
struct SkipTimes {
    /// One entry for each broker id that the cluster has had.
    of_registered: HashMap<BrokerId, Instant>,
    /// Every declaration skips the brokers that are not registered.
    of_unregistered: Option<Instant>,
    /// The skips by this broker's declarations that the skipped brokers have not heard of.
    unreported: HashMap<BrokerId, Instant>,
}

/// What the peers say, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    NotAhead,
    Silent,
    Ahead,
}

impl Relay {
    /// Runs until it is dropped.
    pub async fn keep_route_lease(self, catalog: Catalog) {
        // From here on it expires, even if the broker stalls before its first sync.
        catalog.route_lease().renew(Instant::now());
        tokio::join!(
            self.keep_syncing(&catalog),
            self.keep_asking_peers(&catalog),
            self.keep_reporting(),
            catalog.keep_sending_lease_to_shards()
        );
    }

    /// Records that a declaration from `age` ago was answered without `brokers`.
    pub fn note_skipped(&self, catalog: &Catalog, brokers: &[BrokerId], age: Duration) {
        let now = Instant::now();
        let declared_at = now.checked_sub(age).unwrap_or(now);
        self.inner.skips.add(brokers, declared_at);
        if brokers.contains(&catalog.me()) {
            catalog.route_lease().note_skipped(declared_at);
            self.inner.skips.of_this_broker.notify_one();
        }
    }

    /// # Errors
    /// A declaration of the last `within` was answered without `broker`.
    pub fn check_not_skipped(&self, broker: BrokerId, within: Duration) -> Result<(), ErrorBody> {
        let others = self.inner.leaders.cluster.other_brokers();
        let is_registered = others.iter().any(|other| other.broker == broker);
        let skips = self.inner.skips.lock();
        let of_unregistered = skips.of_unregistered.filter(|_| !is_registered);
        let latest = skips.of_registered.get(&broker).copied().max(of_unregistered);
        if latest.is_some_and(|at| at.elapsed() <= within) {
            let text = format!("a declaration was answered without broker {broker}");
            return Err(ErrorBody::not_done(ErrorCode::Stale, text));
        }
        Ok(())
    }

    /// Tells all brokers who has not confirmed a declaration, before that is answered. A report
    /// that fails is repeated in the background. Returns `false` if it waits for the coordinator.
    pub(super) async fn report_skipped(
        &self,
        brokers: Vec<BrokerId>,
        declared_at: Instant,
    ) -> bool {
        let cluster = &self.inner.leaders.cluster;
        let skips = &self.inner.skips;
        if !cluster.may_be_stale() || cluster.reaches_coordinator(QUORUM_TIMEOUT).await {
            let mut times = skips.lock();
            times.of_unregistered = times.of_unregistered.max(Some(declared_at));
        }
        if brokers.is_empty() {
            return true;
        }
        raise(&mut skips.lock().unreported, &brokers, declared_at);
        let is_sent = self.send_report(QUORUM_TIMEOUT).await;
        skips.to_report.notify_one();
        is_sent
    }

    pub(super) async fn keep_reporting(&self) {
        let skips = &self.inner.skips;
        loop {
            skips.to_report.notified().await;
            while !skips.lock().unreported.is_empty() {
                sleep(REPORT_INTERVAL).await;
                self.send_report(SYNC_TIMEOUT).await;
            }
        }
    }

    /// Reports the unreported skips, and keeps those whose broker is registered and silent. Returns
    /// `false` if the coordinator is unreachable.
    async fn send_report(&self, quorum_timeout: Duration) -> bool {
        let (cluster, skips) = (&self.inner.leaders.cluster, &self.inner.skips);
        let Some((brokers, declared_at)) = skips.unreported() else { return true };
        // If the coordinator is down for all, nobody could catch up, and publishes must go on.
        if !cluster.reaches_coordinator(quorum_timeout).await {
            return false;
        }
        skips.add(&brokers, declared_at);
        let age_ms = declared_at.elapsed().as_millis() as u64;
        let request = &RelayRequest::NoteSkipped { brokers: brokers.clone(), age_ms };
        let tell = |peer: BrokerLife| async move {
            (self.ask_peer(peer, request).await == Answer::Silent).then_some(peer.broker)
        };
        let silent = join_all(cluster.other_brokers().into_iter().map(tell)).await;
        skips.lock().unreported.retain(|broker, at| {
            let is_in_report = brokers.contains(broker) && *at <= declared_at;
            !is_in_report || silent.contains(&Some(*broker))
        });
        true
    }

    async fn keep_syncing(&self, catalog: &Catalog) {
        loop {
            let asked_at = Instant::now();
            if !catalog.is_connected() || sync(catalog, asked_at).await.is_err() {
                sleep(RETRY_DELAY).await;
            } else if !catalog.route_lease().is_behind() {
                tokio::select! {
                    () = sleep_until((asked_at + SYNC_INTERVAL).into()) => {}
                    () = self.inner.skips.of_this_broker.notified() => {}
                }
            }
        }
    }

    async fn keep_asking_peers(&self, catalog: &Catalog) {
        let lease = catalog.route_lease();
        let mut silent_since = None;
        let mut last_round = Instant::now();
        loop {
            sleep(RETRY_DELAY).await;
            while lease.confirmed_at().elapsed() < ASK_PEERS_AFTER {
                sleep_until((lease.confirmed_at() + ASK_PEERS_AFTER).into()).await;
            }
            if lease.is_behind() {
                wait_until_caught_up(catalog).await;
                continue;
            }
            let asked_at = Instant::now();
            // The peers get their whole time again after a stall, or after a time in contact.
            if asked_at > last_round + GIVE_UP_AFTER || lease.synced_at() > last_round {
                silent_since = None;
            }
            last_round = asked_at;
            match self.ask_peers(catalog).await {
                Answer::Ahead => lease.note_skipped(asked_at),
                Answer::NotAhead => {
                    silent_since = None;
                    lease.renew(asked_at);
                }
                Answer::Silent => {
                    let waited = asked_at - *silent_since.get_or_insert(asked_at) + PEER_TIMEOUT;
                    if waited + RETRY_DELAY >= GIVE_UP_AFTER {
                        lease.renew(asked_at);
                    }
                }
            }
        }
    }

    async fn ask_peers(&self, catalog: &Catalog) -> Answer {
        let within = catalog.route_lease().synced_at().elapsed() + PEER_TIMEOUT;
        let request = RelayRequest::CheckSkipped {
            broker: catalog.me(),
            within_ms: within.as_millis() as u64,
        };
        let others = self.inner.leaders.cluster.other_brokers();
        let answers = join_all(others.into_iter().map(|peer| self.ask_peer(peer, &request))).await;
        answers.into_iter().max().unwrap_or(Answer::NotAhead)
    }

    async fn ask_peer(&self, peer: BrokerLife, request: &RelayRequest) -> Answer {
        let connection = self.inner.connections.to(peer, &Default::default());
        match timeout(PEER_TIMEOUT, connection.call(Request::Relay(request.clone()))).await {
            Ok(Ok(_)) => Answer::NotAhead,
            Ok(Err(error)) if error.code == ErrorCode::Stale => Answer::Ahead,
            Ok(Err(_)) => match connection.closure() {
                // It is dead, or too old to know the request.
                Some(Closure::Refused) | None => Answer::NotAhead,
                // It has registered since the last read, and its predecessor's skips are forgotten.
                Some(Closure::Replaced) => Answer::Ahead,
                Some(Closure::Unreachable | Closure::Broken) => Answer::Silent,
            },
            Err(_) => Answer::Silent,
        }
    }
}

async fn sync(catalog: &Catalog, asked_at: Instant) -> Result<(), ErrorBody> {
    let lease = catalog.route_lease();
    let deadline = (asked_at + SYNC_TIMEOUT).into();
    if lease.is_behind() {
        catalog.catch_up_with_quorum(deadline).await?;
        lease.note_synced_with_quorum(asked_at);
    } else {
        catalog.catch_up(deadline).await?;
        lease.note_synced(asked_at);
    }
    Ok(())
}

async fn wait_until_caught_up(catalog: &Catalog) {
    warn!("holding publishes until this broker has read the latest declarations from ZooKeeper");
    while catalog.route_lease().is_behind() {
        sleep(RETRY_DELAY).await;
    }
    info!("this broker has read the latest declarations, and routes publishes again");
}

/// Raises the time of each of `brokers` to `at`.
fn raise(times: &mut HashMap<BrokerId, Instant>, brokers: &[BrokerId], at: Instant) {
    for broker in brokers {
        let latest = times.entry(*broker).or_insert(at);
        *latest = at.max(*latest);
    }
}

impl Skips {
    fn add(&self, brokers: &[BrokerId], declared_at: Instant) {
        raise(&mut self.lock().of_registered, brokers, declared_at);
    }

    /// The brokers that have yet to hear of a skip, and the time of the latest skip.
    fn unreported(&self) -> Option<(Vec<BrokerId>, Instant)> {
        let unreported = &self.lock().unreported;
        Some((unreported.keys().copied().collect(), *unreported.values().max()?))
    }

    fn lock(&self) -> MutexGuard<'_, SkipTimes> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
