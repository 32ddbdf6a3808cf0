//! Cluster-wide quotas on the number of queues, exchanges and bindings, and each virtual host's
//! `max-queues`, enforced at declaration.
//!
//! There is no central counter: each broker counts in its own cache. Far below the limit,
//! declarations run concurrently. Near the limit, a broker serializes them and catches up with the
//! coordinator before each. When N brokers declare at the same moment, the limit can be exceeded by
//! at most N - 1.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bellwether_protocol::client::{Destination, QuotaKind, QuotaUsage, limit};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::Declarations;
use super::bindings::destination_kind;
use crate::cache::quota_usage::ObjectKind;
use crate::cache::refresh::unavailable;
use crate::cache::tree::Tree;

/// Limits up to this value are always counted exactly, because one burst of declarations could use
/// up their 10% margin.
const EXACT_COUNT_MAX: usize = 1_000;

/// Maximum number of offline brokers named in an error message.
const NAMED_MAX: usize = 5;

/// This broker's in-flight declarations of one kind.
#[derive(Debug)]
struct InFlight {
    count: AtomicUsize,
    /// Serializes declarations near the limit.
    near_limit: Arc<Semaphore>,
}

impl Default for InFlight {
    fn default() -> InFlight {
        InFlight { count: AtomicUsize::new(0), near_limit: Arc::new(Semaphore::new(1)) }
    }
}

/// In-flight declarations of every kind.
#[derive(Debug, Default)]
pub(crate) struct DeclarationsInFlight {
    queues: Arc<InFlight>,
    exchanges: Arc<InFlight>,
    bindings: Arc<InFlight>,
    /// The queues of virtual hosts with `max-queues`.
    by_host: Mutex<HashMap<VirtualHost, Arc<InFlight>>>,
}

impl DeclarationsInFlight {
    fn of_host(&self, host: &VirtualHost) -> Arc<InFlight> {
        let mut by_host = self.by_host.lock();
        by_host.retain(|_, in_flight| Arc::strong_count(in_flight) > 1);
        Arc::clone(by_host.entry(host.clone()).or_default())
    }

    fn of(&self, what: ObjectKind) -> &Arc<InFlight> {
        match what {
            ObjectKind::Queue | ObjectKind::EphemeralQueue => &self.queues,
            ObjectKind::Exchange => &self.exchanges,
            ObjectKind::Binding => &self.bindings,
        }
    }
}

/// Quota reserved for one object. Hold it until the object is in the cache.
#[derive(Debug)]
pub(crate) struct QuotaReservation {
    in_flight: Arc<InFlight>,
    _permit: Option<OwnedSemaphorePermit>,
    /// A queue's reservation within `max-queues`.
    _of_host: Option<Box<QuotaReservation>>,
}

impl QuotaReservation {
    fn new(in_flight: &Arc<InFlight>, permit: Option<OwnedSemaphorePermit>) -> QuotaReservation {
        in_flight.count.fetch_add(1, Ordering::AcqRel);
        QuotaReservation { in_flight: Arc::clone(in_flight), _permit: permit, _of_host: None }
    }
}

impl Drop for QuotaReservation {
    fn drop(&mut self) {
        self.in_flight.count.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Declarations {
    /// The number of declarations refused because a quota was reached.
    #[must_use]
    pub fn refused_by_quota(&self) -> u64 {
        self.state.refused_by_quota.get()
    }

    /// Reserves quota for one more object of this kind.
    ///
    /// # Errors
    /// The quota is reached, or it cannot be checked because the coordinator is unreachable.
    pub(crate) async fn reserve_quota(
        &self,
        what: ObjectKind,
        deadline: Instant,
    ) -> Result<QuotaReservation, ErrorBody> {
        let in_flight = self.state.declarations_in_flight.of(what);
        let usage = || self.catalog.usage_for(what);
        self.reserve(in_flight, usage, |number| self.quota_exceeded(&number), deadline).await
    }

    /// Like [`Declarations::reserve_quota`], for a queue that also counts against `max-queues`.
    pub(crate) async fn reserve_queue(
        &self,
        host: &VirtualHost,
        what: ObjectKind,
        deadline: Instant,
    ) -> Result<QuotaReservation, ErrorBody> {
        if self.catalog.virtual_host_limit(host, limit::QUEUES).is_none() {
            return self.reserve_quota(what, deadline).await;
        }
        let in_flight = self.state.declarations_in_flight.of_host(host);
        let usage = || Vec::from_iter(self.catalog.queues_of(host));
        let refusal = |number: QuotaUsage| {
            self.state.refused_by_quota.increment();
            let text = format!(
                "queue limit in vhost '{host}' ({}) is reached; delete unused queues, or have an \
                 administrator raise max-queues",
                number.most
            );
            ErrorBody::not_done(ErrorCode::LimitReached, text)
        };
        // This comes first, so that a virtual host at its limit does not hold up the others.
        let of_host = self.reserve(&in_flight, usage, refusal, deadline).await?;
        let mut reservation = self.reserve_quota(what, deadline).await?;
        reservation._of_host = Some(Box::new(of_host));
        Ok(reservation)
    }

    async fn reserve(
        &self,
        in_flight: &Arc<InFlight>,
        usage: impl Fn() -> Vec<QuotaUsage>,
        refusal: impl FnOnce(QuotaUsage) -> ErrorBody,
        deadline: Instant,
    ) -> Result<QuotaReservation, ErrorBody> {
        let count = in_flight.count.load(Ordering::Acquire);
        if usage().iter().all(|number| is_far_from_limit(number, count)) {
            return Ok(QuotaReservation::new(in_flight, None));
        }
        let queued =
            tokio::time::timeout_at(deadline, Arc::clone(&in_flight.near_limit).acquire_owned());
        let Ok(Ok(permit)) = queued.await else {
            let text = "too many concurrent declarations; nothing was declared: try again";
            return Err(ErrorBody::not_done(ErrorCode::CoordinatorUnavailable, text));
        };
        if self.catalog.connected().is_none() {
            return Err(unavailable());
        }
        self.catalog.catch_up(deadline).await?;
        for number in usage() {
            if number.used >= number.most {
                return Err(refusal(number));
            }
        }
        Ok(QuotaReservation::new(in_flight, Some(permit)))
    }

    /// Checks that a destination with `bindings` bindings may have one more.
    pub(crate) fn check_binding_quota(
        &self,
        end: &Destination,
        bindings: usize,
    ) -> Result<(), ErrorBody> {
        let most = self.catalog.quotas().bindings_per_queue_max;
        let (used, most) = (bindings as u64, most as u64);
        if used < most {
            return Ok(());
        }
        self.state.refused_by_quota.increment();
        let text = format!(
            "the {} has {used} bindings; bindings-per-queue-max allows {most}. Unbind some, use a \
             fanout exchange, or raise it: `bellwether cluster config set bindings-per-queue-max \
             N`",
            destination_kind(end)
        );
        Err(ErrorBody::not_done(ErrorCode::LimitReached, text))
    }

    fn quota_exceeded(&self, number: &QuotaUsage) -> ErrorBody {
        self.state.refused_by_quota.increment();
        let QuotaUsage { of, used, most } = number;
        let text = match of {
            QuotaKind::DeletedQueues => {
                let tree = self.catalog.tree();
                let mut waited =
                    tree.pending_tombstone_acks().into_iter().map(|(broker, _)| broker);
                let offline = waited.find(|broker| tree.broker_by_id(*broker).is_none());
                format!(
                    "{used} deleted queues still have tombstones because {}; deleted-queues-max \
                     allows {most}. Bring those brokers back, retire the ones that are permanently \
                     gone (`bellwether cluster retire {}`), or raise the limit: \
                     `bellwether cluster config set deleted-queues-max N`",
                    describe_pending_acks(&tree),
                    offline.map_or_else(|| "ID".to_owned(), |broker| broker.to_string())
                )
            }
            of => format!(
                "there are {used} {} in the cluster; {} allows {most}. Delete unused ones, or raise \
                 the limit: `bellwether cluster config set {} N`",
                of.what(),
                of.setting(),
                of.setting()
            ),
        };
        ErrorBody::not_done(ErrorCode::LimitReached, text)
    }
}

/// Whether usage plus this broker's in-flight declarations leaves 10% of the limit for other
/// brokers.
fn is_far_from_limit(number: &QuotaUsage, in_flight: usize) -> bool {
    let most = usize::try_from(number.most).unwrap_or(usize::MAX);
    let used = usize::try_from(number.used).unwrap_or(usize::MAX);
    most > EXACT_COUNT_MAX && used.saturating_add(in_flight) < most / 10 * 9
}

fn describe_pending_acks(tree: &Tree) -> String {
    let waited = tree.pending_tombstone_acks();
    let away = waited.iter().filter(|(broker, _)| tree.broker_by_id(*broker).is_none());
    let mut named: Vec<String> = away.map(|(broker, _)| broker.to_string()).collect();
    match named.len() {
        0 => "live brokers have not dropped them yet".to_owned(),
        1 => format!("the disk of offline broker {} may still hold them", named[0]),
        more => {
            named.truncate(NAMED_MAX);
            let rest = match more - named.len() {
                0 => String::new(),
                rest => format!(" and {rest} more"),
            };
            format!("the disks of offline brokers {}{rest} may still hold them", named.join(", "))
        }
    }
}

#[cfg(test)]
mod tests;
