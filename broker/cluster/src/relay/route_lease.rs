//! Renews this broker's [`RouteLease`] at the coordinator, or else at its peers. They remember
//! which brokers a declaration has skipped.

use std::time::{Duration, Instant};

use bellwether_protocol::client::{RelayRequest, Request};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, BrokerLife};
use futures::future::join_all;
use tokio::time::{sleep, sleep_until, timeout};
use tracing::{debug, info, warn};

use super::Relay;
use super::connection::Closure;
use crate::metadata::{Catalog, RouteLease};

/// How often the coordinator is asked.
const SYNC_INTERVAL: Duration = Duration::from_millis(750);

/// How long one of its answers is waited for.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);

/// The age of the lease at which the peers are asked too.
const ASK_PEERS_AFTER: Duration = Duration::from_secs(1);

/// How long one request to a peer may take.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_millis(400);

/// How long a peer's report is passed on. The peer must get its answer within [`PEER_TIMEOUT`].
const FORWARD_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a deposed ZooKeeper leader is assumed to answer a sync. Its limit is `syncLimit` ticks.
const DEPOSED_LEADER_TIME_MAX: Duration = Duration::from_secs(60);

/// How many syncs after a registration or a hold need a quorum. The peers are asked about the skips
/// since the last such sync, with some slack, so it must be well after the last skip.
const QUORUM_SYNCS: u32 = 3;

/// How long a declaration waits for a quorum before it takes the coordinator for down.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two rounds of requests.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The pause before a skip is reported again.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// After this long, a broker routes although some peers are silent, as it must during an outage.
const GIVE_UP_AFTER: Duration = Duration::from_secs(2);

/// What the peers say, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    NotAhead,
    Silent,
    Ahead,
}

/// What became of a report of skipped brokers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Report {
    Sent,
    /// A skipped broker has not heard it, and may route under a lease that a peer has granted.
    OutlastedByLease,
    /// The coordinator is unreachable.
    Postponed,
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

    /// Records that a declaration from `age` ago was answered without `brokers`, and tells them.
    ///
    /// # Errors
    /// One of them may still route under a lease that this broker has granted.
    pub async fn note_skipped(
        &self,
        catalog: &Catalog,
        brokers: &[BrokerId],
        age: Duration,
    ) -> Result<(), ErrorBody> {
        let skips = &self.inner.skips;
        let now = Instant::now();
        let declared_at = now.checked_sub(age).unwrap_or(now);
        skips.add(brokers, declared_at);
        if brokers.contains(&catalog.me()) {
            catalog.route_lease().note_skipped(declared_at);
            skips.of_this_broker.notify_one();
        }
        self.forward_skip(brokers, age).await;
        if skips.granted_for(|broker| brokers.contains(&broker)).is_zero() {
            return Ok(());
        }
        Err(ErrorBody::not_done(ErrorCode::Stale, "a skipped broker still has a route lease"))
    }

    /// Passes a report on to the skipped brokers, which its sender may not reach. A broker whose
    /// ZooKeeper server answers would not ask. Each gets only its own id, so it forwards nothing.
    pub(super) async fn forward_skip(&self, brokers: &[BrokerId], age: Duration) {
        let tell = |peer: BrokerLife| async move {
            let age_ms = age.as_millis() as u64;
            let request = RelayRequest::NoteSkipped { brokers: vec![peer.broker], age_ms };
            self.ask_peer(peer, &request).await
        };
        let mut skipped = self.inner.leaders.cluster.other_brokers();
        skipped.retain(|peer| brokers.contains(&peer.broker));
        if timeout(FORWARD_TIMEOUT, join_all(skipped.into_iter().map(tell))).await.is_err() {
            debug!(?brokers, "a skipped broker is silent; the report will be repeated");
        }
    }

    /// Grants `broker` a route lease.
    ///
    /// # Errors
    /// A declaration of the last `within` was answered without it.
    pub fn check_not_skipped(&self, broker: BrokerId, within: Duration) -> Result<(), ErrorBody> {
        if self.inner.skips.try_grant(broker, self.is_registered(broker), within) {
            return Ok(());
        }
        let text = format!("a declaration was answered without broker {broker}");
        Err(ErrorBody::not_done(ErrorCode::Stale, text))
    }

    /// Records that a declaration skips the brokers that are not registered, and waits for the end of
    /// their leases. Such a broker may serve without knowing that its session has expired.
    pub async fn skip_unregistered(&self, declared_at: Instant) {
        let skips = &self.inner.skips;
        skips.add_unregistered(declared_at);
        let others = self.inner.leaders.cluster.other_brokers();
        let left = skips.granted_for(|broker| others.iter().all(|other| other.broker != broker));
        if !left.is_zero() {
            sleep(left).await;
        }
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
            self.skip_unregistered(declared_at).await;
        }
        if brokers.is_empty() {
            return true;
        }
        skips.add_unreported(&brokers, declared_at);
        let report = self.send_report(QUORUM_TIMEOUT).await;
        skips.to_report.notify_one();
        if report == Report::OutlastedByLease {
            sleep(RouteLease::DURATION).await;
        }
        report != Report::Postponed
    }

    pub(super) async fn keep_reporting(&self) {
        let skips = &self.inner.skips;
        loop {
            skips.to_report.notified().await;
            while skips.unreported().is_some() {
                sleep(REPORT_INTERVAL).await;
                self.send_report(SYNC_TIMEOUT).await;
            }
        }
    }

    /// Reports the unreported skips, and keeps those whose broker is registered and silent.
    async fn send_report(&self, quorum_timeout: Duration) -> Report {
        let (cluster, skips) = (&self.inner.leaders.cluster, &self.inner.skips);
        let Some((brokers, declared_at)) = skips.unreported() else { return Report::Sent };
        // If the coordinator is down for all, nobody could catch up, and publishes must go on.
        if !cluster.reaches_coordinator(quorum_timeout).await {
            return Report::Postponed;
        }
        skips.add(&brokers, declared_at);
        let age_ms = declared_at.elapsed().as_millis() as u64;
        let request = &RelayRequest::NoteSkipped { brokers: brokers.clone(), age_ms };
        let tell =
            |peer: BrokerLife| async move { (peer.broker, self.ask_peer(peer, request).await) };
        let answers = join_all(cluster.other_brokers().into_iter().map(tell)).await;
        let (silent, told): (Vec<_>, Vec<_>) =
            brokers.iter().partition(|broker| answers.contains(&(**broker, Answer::Silent)));
        skips.remove_reported(&told, declared_at);
        let is_granted = answers.iter().any(|(_, answer)| *answer == Answer::Ahead)
            || !skips.granted_for(|broker| silent.contains(&broker)).is_zero();
        if is_granted && !silent.is_empty() { Report::OutlastedByLease } else { Report::Sent }
    }

    fn is_registered(&self, broker: BrokerId) -> bool {
        self.inner.leaders.cluster.other_brokers().iter().any(|other| other.broker == broker)
    }

    async fn keep_syncing(&self, catalog: &Catalog) {
        let mut last_incarnation = None;
        let mut quorum_syncs_due = 0;
        loop {
            let incarnation = self.inner.leaders.cluster.own_incarnation();
            if incarnation != last_incarnation || catalog.route_lease().is_behind() {
                quorum_syncs_due = QUORUM_SYNCS;
            }
            last_incarnation = incarnation;
            let asked_at = Instant::now();
            let needs_quorum = quorum_syncs_due > 0;
            if !catalog.is_connected() || sync(catalog, asked_at, needs_quorum).await.is_err() {
                sleep(RETRY_DELAY).await;
            } else if !catalog.route_lease().is_behind() {
                quorum_syncs_due = quorum_syncs_due.saturating_sub(1);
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
            let was_loading = !catalog.is_complete();
            match self.ask_peers(catalog).await {
                // The first read may include that declaration. The next round will tell.
                Answer::Ahead if was_loading => {}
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
        let lease = catalog.route_lease();
        let since_sync = lease.synced_at().elapsed() + DEPOSED_LEADER_TIME_MAX;
        let within = since_sync.min(lease.quorum_synced_at().elapsed()) + PEER_TIMEOUT;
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

async fn sync(catalog: &Catalog, asked_at: Instant, needs_quorum: bool) -> Result<(), ErrorBody> {
    let lease = catalog.route_lease();
    let deadline = (asked_at + SYNC_TIMEOUT).into();
    if needs_quorum {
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
