//! Scaling: the order in which brokers are retired, pods stop and volume claims are deleted. Pod 0
//! runs broker 1.
//!
//! *Invariants:* a pod stops, and its claim is deleted, only after its broker is retired and holds
//! no replica (G1). [`Claims::retired_above`] is lowered before any retirement, so that a later run
//! can finish or undo an interrupted one. A run in which no broker arrives or departs does not need
//! the cluster, because its upgrade may be the repair.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_client::BrokerId;

use crate::commands::table::print_notice;
use crate::outcome::Failure;

/// The brokers' volume claims.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims {
    pub uids: BTreeMap<BrokerId, String>,
    /// Earlier runs may have retired the brokers with higher ids. Any other retirement is the
    /// operator's, and stays.
    pub retired_above: Option<u32>,
}

/// The release's objects in Kubernetes.
pub(super) trait Release {
    /// The size of the StatefulSet, if it exists.
    async fn replicas(&self) -> Result<Option<u32>, Failure>;
    async fn set_replicas(&self, replicas: u32) -> Result<(), Failure>;
    async fn claims(&self) -> Result<Claims, Failure>;
    async fn set_retired_above(&self, id: u32) -> Result<(), Failure>;
    /// Returns once the claim is gone, so that the next run starts with a new one.
    async fn delete_claim(&self, broker: BrokerId, uid: &str) -> Result<(), Failure>;
}

/// The cluster of brokers.
pub(super) trait Brokers {
    async fn connect(&self) -> Result<(), Failure>;
    /// Returns whether the cluster knows the broker. Its pod may never have started.
    async fn retire(&self, broker: BrokerId) -> Result<bool, Failure>;
    async fn reinstate(&self, broker: BrokerId) -> Result<(), Failure>;
    /// Describes the replicas that no remaining broker can take.
    async fn obstacles(&self, broker: BrokerId) -> Result<Vec<String>, Failure>;
    async fn wait_until_empty(&self, broker: BrokerId) -> Result<(), Failure>;
}

/// Brings the release to `wanted` brokers.
pub(super) async fn run(
    release: &impl Release,
    brokers: &impl Brokers,
    wanted: u32,
) -> Result<(), Failure> {
    // Argo CD also runs the job before the installation.
    let Some(current) = release.replicas().await? else {
        print_notice("The StatefulSet does not exist yet.");
        return Ok(());
    };
    let claims = release.claims().await?;
    let arriving = arriving(&claims, current, wanted);
    let departing = departing(&claims, current, wanted);
    for broker in &arriving {
        brokers.reinstate(*broker).await?;
    }
    if !arriving.is_empty() || !departing.is_empty() {
        // A mark that a broken cluster cannot act on would hold up its repair.
        brokers.connect().await?;
        release.set_retired_above(wanted).await?;
    }
    let retired = retire(brokers, &departing, wanted).await?;
    for broker in &retired {
        print_notice(&format!("Emptying broker {broker}."));
        brokers.wait_until_empty(*broker).await?;
    }
    if current != wanted {
        expect_replicas(release, &[current, wanted]).await?;
        release.set_replicas(wanted).await?;
    }
    for (broker, uid) in claims.uids.iter().filter(|(broker, _)| retired.contains(broker)) {
        // An operator may have undone the retirement meanwhile.
        if brokers.retire(*broker).await? {
            brokers.wait_until_empty(*broker).await?;
            expect_replicas(release, &[wanted]).await?;
            release.delete_claim(*broker, uid).await?;
            print_notice(&format!("The claim of broker {broker} is deleted."));
        }
    }
    print_notice(&format!("The StatefulSet has the size {wanted}."));
    Ok(())
}

/// The wanted brokers that an earlier run may have retired.
fn arriving(claims: &Claims, current: u32, wanted: u32) -> Vec<BrokerId> {
    let is_marked = |id: u32| claims.retired_above.is_some_and(|last| id > last);
    // The mark is lost with the claim that carries it.
    let is_new = |id: u32| {
        id > current && !claims.uids.is_empty() && !claims.uids.contains_key(&BrokerId(id))
    };
    (2..=wanted).filter(|id| is_marked(*id) || is_new(*id)).map(BrokerId).collect()
}

/// The unwanted brokers that have a pod or a claim.
fn departing(claims: &Claims, current: u32, wanted: u32) -> BTreeSet<BrokerId> {
    let existing = (1..=current).map(BrokerId).chain(claims.uids.keys().copied());
    existing.filter(|broker| broker.0 > wanted).collect()
}

/// Retires all of `departing` or none, without waiting, so that no replica moves to a broker that
/// is leaving too. Returns those that the cluster knows.
async fn retire(
    brokers: &impl Brokers,
    departing: &BTreeSet<BrokerId>,
    wanted: u32,
) -> Result<Vec<BrokerId>, Failure> {
    let mut retired = Vec::new();
    for &broker in departing {
        if !brokers.retire(broker).await? {
            print_notice(&format!(
                "The cluster does not know broker {broker} or what its volume holds, so its claim \
                 is kept."
            ));
            continue;
        }
        retired.push(broker);
        let obstacles = brokers.obstacles(broker).await?;
        if !obstacles.is_empty() {
            for broker in departing {
                brokers.reinstate(*broker).await?;
            }
            return Err(Failure::NotDone(format!(
                "the queues cannot move to {wanted} brokers, so no broker is removed: {}",
                obstacles.join(" ")
            )));
        }
    }
    Ok(retired)
}

/// A job can outlive an upgrade that timed out, and must then leave a newer size alone.
async fn expect_replicas(release: &impl Release, expected: &[u32]) -> Result<(), Failure> {
    match release.replicas().await? {
        Some(replicas) if expected.contains(&replicas) => Ok(()),
        _ => {
            Err(Failure::not_done("the StatefulSet was resized meanwhile, so its claims are kept"))
        }
    }
}
