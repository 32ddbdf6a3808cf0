//! State loss: the coordinator is empty, or was filled anew, although brokers hold data of a cluster.
//!
//! Queues declared in such a tree would vanish with their confirmed messages when the old state is
//! restored (G1). A broker with data therefore does not register. It announces itself under
//! `/brokers/waiting` until an operator restores the state, [rebuilds](crate::rebuild) it or calls
//! [`accept`].

use std::collections::BTreeMap;

use bellwether_protocol::ids::{BrokerId, ClusterId, QueueId};
use bytes::Bytes;

use crate::coordinator::{Conflict, Coordinator, Path, ReadError, Write, WriteError};
use crate::paths;
use crate::records::{ClusterRecord, FORMAT, UnknownFields};

/// Maximum number of a broker's queues that are looked up in the tree.
const QUEUES_CHECKED_MAX: usize = 256;

/// The evidence that a tree has lost its cluster's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateLoss {
    #[error("it holds no cluster")]
    Empty,
    /// The cluster record was created again, by a broker without data that is configured with the
    /// cluster id or by an older version. Or the backup is older than this broker.
    #[error("it knows neither this broker nor any of its queues")]
    Forgotten,
    #[error("it is older than this broker's copy, or the cluster has moved away from it")]
    Outdated,
    #[error("it is marked as outdated")]
    Marked,
    #[error("it holds another cluster with the same id")]
    Replaced,
    #[error(
        "this broker has used an outdated tree since; if the other brokers are serving, start this \
         one with an empty data directory"
    )]
    Diverged,
    #[error("it has moved on while this broker ran on another copy of it")]
    Stray,
}

/// Why a tree cannot be accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcceptError {
    #[error(
        "no broker is waiting for lost state here, so nothing was changed: check the chroot, and \
         start the brokers first"
    )]
    NobodyWaits,
    #[error(
        "brokers of clusters {0} and {1} use this chroot, so nothing was changed: give each cluster \
         its own"
    )]
    SeveralClusters(ClusterId, ClusterId),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// The brokers that wait for an operator's decision, and their cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    pub cluster: ClusterId,
    pub brokers: Vec<BrokerId>,
}

/// Checks the tree against what `broker` knows: that it belongs to `cluster`, which had these
/// durable `queues`. The tree of another cluster is not a loss; joining it fails.
///
/// # Errors
/// The coordinator did not answer.
pub async fn detect(
    session: &dyn Coordinator,
    cluster: ClusterId,
    broker: BrokerId,
    queues: &[QueueId],
) -> Result<Option<StateLoss>, ReadError> {
    let Some(document) = session.read(&paths::cluster()).await? else {
        return Ok(Some(StateLoss::Empty));
    };
    let is_ours = ClusterRecord::parse(&document.bytes).is_ok_and(|found| found.cluster == cluster);
    if !is_ours || queues.is_empty() {
        return Ok(None);
    }
    // A retired broker has no store record, even after its retirement is cancelled.
    let of_broker = vec![
        paths::store(broker),
        paths::drained(broker),
        paths::reinstated(broker),
        paths::loss_accepted(),
    ];
    let queues = queues.iter().take(QUEUES_CHECKED_MAX);
    let of_queues = queues.flat_map(|id| [paths::queue(*id), paths::deleted(*id)]).collect();
    for traces in [of_broker, of_queues] {
        if session.read_many(&traces).await?.iter().any(Option::is_some) {
            return Ok(None);
        }
    }
    Ok(Some(StateLoss::Forgotten))
}

/// Announces that `broker` waits, until [`withdraw`] or the end of the session. Does nothing while
/// an earlier session's announcement exists, so call it repeatedly.
///
/// # Errors
/// The coordinator did not answer, or refused the write.
pub async fn announce(
    session: &dyn Coordinator,
    cluster: ClusterId,
    broker: BrokerId,
) -> Result<(), WriteError> {
    let path = paths::waiting(broker);
    // If the read fails, the write reports why.
    if matches!(session.read(&path).await, Ok(Some(_))) {
        return Ok(());
    }
    session.make_parents(&paths::all_waiting()).await?;
    let create = Write::Create { path, bytes: new_record(cluster), ephemeral: true };
    tolerate(Conflict::Exists, session.write(vec![create]).await)
}

/// Removes the announcement of `broker`.
///
/// # Errors
/// The coordinator did not answer, or refused the write.
pub async fn withdraw(session: &dyn Coordinator, broker: BrokerId) -> Result<(), WriteError> {
    let delete = Write::Delete { path: paths::waiting(broker), version: None };
    tolerate(Conflict::Missing, session.write(vec![delete]).await)
}

/// The brokers that have announced themselves.
///
/// # Errors
/// There are none, they belong to different clusters, or the coordinator did not answer.
pub async fn waiting(session: &dyn Coordinator) -> Result<Waiting, AcceptError> {
    session.sync().await?;
    let names = session.children(&paths::all_waiting()).await?;
    let brokers: Vec<BrokerId> = names.iter().flat_map(|name| name.parse()).map(BrokerId).collect();
    let all: Vec<Path> = brokers.iter().map(|broker| paths::waiting(*broker)).collect();
    let mut clusters = BTreeMap::new();
    for (broker, document) in brokers.into_iter().zip(session.read_many(&all).await?) {
        let Some(document) = document else { continue };
        let record = ClusterRecord::parse(&document.bytes)
            .map_err(|error| ReadError::Denied(format!("{}: {error}", paths::waiting(broker))))?;
        clusters.insert(broker, record.cluster);
    }
    let cluster = *clusters.values().next().ok_or(AcceptError::NobodyWaits)?;
    match clusters.values().find(|other| **other != cluster) {
        Some(other) => Err(AcceptError::SeveralClusters(cluster, *other)),
        None => Ok(Waiting { cluster, brokers: clusters.into_keys().collect() }),
    }
}

/// Gives up the lost state, so that the brokers of `cluster` join this tree, now or later. The
/// decision is stored in the tree, so it does not cover the next loss. Idempotent.
///
/// # Errors
/// The coordinator did not answer, or refused a write.
pub async fn accept(session: &dyn Coordinator, cluster: ClusterId) -> Result<(), WriteError> {
    // The ISRs of an outdated tree may name replicas that lack confirmed messages (G1).
    let mark = session.read(&paths::outdated()).await;
    if mark.map_err(|error| WriteError::Invalid(error.to_string()))?.is_some() {
        let why = "this tree is outdated, not empty: run `bellwether cluster rebuild`";
        return Err(WriteError::Invalid(why.to_owned()));
    }
    // The cluster record comes last: until it exists, the brokers keep waiting and the call can be
    // repeated.
    for (path, bytes) in
        [(paths::loss_accepted(), Bytes::new()), (paths::cluster(), new_record(cluster))]
    {
        let create = Write::Create { path, bytes, ephemeral: false };
        tolerate(Conflict::Exists, session.write(vec![create]).await)?;
    }
    Ok(())
}

/// The lost format is unknown, and the brokers may hold logs that need the newest one.
fn new_record(cluster: ClusterId) -> Bytes {
    ClusterRecord { cluster, format: FORMAT, unknown: UnknownFields::new() }.to_bytes()
}

/// Treats a refusal for `harmless` as success.
pub(crate) fn tolerate<T>(
    harmless: Conflict,
    outcome: Result<T, WriteError>,
) -> Result<(), WriteError> {
    match outcome {
        Ok(_) => Ok(()),
        Err(WriteError::Refused { conflict, .. }) if conflict == harmless => Ok(()),
        Err(error) => Err(error),
    }
}
