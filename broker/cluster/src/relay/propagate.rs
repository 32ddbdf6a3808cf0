//! Makes a declaration visible on every broker before it is answered, so that a publish through any
//! of them is routed by it.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bellwether_protocol::client::{RelayRequest, Request};
use bellwether_protocol::ids::BrokerLife;
use bellwether_protocol::names::VirtualHost;
use futures::future::join_all;

use super::Relay;
use super::connection::{Closure, REDIAL_DELAY};

/// How long a silent broker may delay a declaration.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Attempts per broker without a pause. A connection can break while its broker is healthy.
const ATTEMPTS_MAX: u32 = 3;

/// The longest pause between later attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How far this broker's registration has been propagated.
#[derive(Default)]
pub(super) struct Announcement {
    /// The last incarnation that the other brokers have read.
    incarnation: Option<BrokerLife>,
    /// When an attempt last failed. The callers that waited for it make none of their own.
    failed_at: Option<tokio::time::Instant>,
}

impl Relay {
    /// Waits until every other live broker has loaded all committed declarations. Skips a broker
    /// that is dead or stays silent for 2 s, which then loses its route lease.
    pub async fn propagate(&self) {
        self.propagate_up_to(u64::MAX).await;
    }

    /// Like [`Relay::propagate`], for what this broker had loaded at the routing version `version`.
    /// It returns at once if an earlier call has covered that.
    pub async fn propagate_up_to(&self, version: u64) {
        let propagated = &self.inner.propagated_version;
        if propagated.load(Ordering::Acquire) >= version {
            return;
        }
        let loaded = self.inner.leaders.cluster.definitions_version();
        if self.propagate_with(&RelayRequest::CatchUp).await {
            propagated.fetch_max(loaded, Ordering::AcqRel);
        }
    }

    /// Propagates this broker's registration, once for each incarnation. A broker that lacked it
    /// would take this broker's reply queues for deleted, and drop their replies.
    pub async fn propagate_registration(&self) {
        let asked_at = tokio::time::Instant::now();
        let mut announced = self.inner.announced.lock().await;
        let cluster = &self.inner.leaders.cluster;
        let incarnation = cluster.own_incarnation();
        // Nobody could read the registration during an outage.
        let is_outage = cluster.may_be_stale() || announced.failed_at > Some(asked_at);
        if announced.incarnation == incarnation || is_outage {
            return;
        }
        if self.propagate_with(&RelayRequest::CatchUp).await {
            announced.incarnation = incarnation;
        } else {
            announced.failed_at = Some(tokio::time::Instant::now());
        }
    }

    /// Like [`Relay::propagate`], with a request that may load less and cost less. Returns `false`
    /// if a skipped broker could not be reported, because the coordinator is unreachable.
    pub async fn propagate_with(&self, request: &RelayRequest) -> bool {
        let declared_at = Instant::now();
        let catch_up = |broker: BrokerLife| async move {
            let done = tokio::time::timeout(CATCH_UP_TIMEOUT, self.catch_up(broker, request)).await;
            let silent = |_| Err(format!("no answer in {} s", CATCH_UP_TIMEOUT.as_secs()));
            let reason = done.unwrap_or_else(silent).err()?;
            Some((broker.broker, format!("broker {}: {reason}", broker.broker)))
        };
        let others = self.inner.leaders.cluster.other_brokers();
        let results = join_all(others.into_iter().map(catch_up)).await;
        let (skipped, missed): (_, Vec<String>) = results.into_iter().flatten().unzip();
        let is_reported = self.report_skipped(skipped, declared_at).await;
        if !missed.is_empty()
            && !self.inner.shutdown.is_cancelled()
            && let Some(declarations) = self.inner.missed_declarations.record()
        {
            tracing::warn!(
                declarations,
                missed = missed.join("; "),
                "not all brokers confirmed a declaration; they hold publishes until they load it"
            );
        }
        is_reported
    }

    /// Asks one broker to catch up. The error is the reason why it may not have.
    async fn catch_up(&self, broker: BrokerLife, request: &RelayRequest) -> Result<(), String> {
        let mut attempts = 0;
        loop {
            // The request covers all virtual hosts, so any connection will do.
            let connection = self.inner.connections.to(broker, &VirtualHost::default());
            let Err(error) = connection.call(Request::Relay(request.clone())).await else {
                return Ok(());
            };
            attempts += 1;
            match connection.closure() {
                Some(Closure::Broken) if attempts < ATTEMPTS_MAX => {}
                Some(Closure::Refused) if !self.inner.connections.may_be_running(broker) => {
                    return Err(error.message);
                }
                // The broker may be alive, so it is not skipped before its route lease has ended.
                Some(Closure::Refused | Closure::Unreachable | Closure::Broken) => {
                    tokio::time::sleep(RETRY_DELAY.min(REDIAL_DELAY * 2 * attempts)).await;
                }
                Some(Closure::Replaced) | None => return Err(error.message),
            }
        }
    }
}
