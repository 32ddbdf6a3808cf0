//! The upgrade guard. This release runs only beside its own brokers and those of the previous
//! release, and only in a tree that has at least the previous release's format. All code past the
//! registration relies on both: an earlier broker could not read what this one stores or sends.

use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::{Conflict, Coordinator, Write, WriteError};
use bellwether_coordinator::paths;
use bellwether_coordinator::rebuild::RebuildError;
use bellwether_coordinator::records::{
    BrokerRecord, ClusterRecord, FORMAT_PREVIOUS, PREVIOUS_RELEASE,
};
use bellwether_telemetry::health::{Health, HealthIssue};
use bellwether_telemetry::log_rate_limit::LogRateLimiter;
use tracing::{error, info, warn};

use super::registration::RegisterError;

/// How often a waiting broker lists the live brokers.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Why this broker may not join beside a live one.
enum Blocker {
    /// It is older than the previous release.
    TooOld(BrokerRecord),
    /// It runs the previous release, whose upgrade is not finalized. Raising the format would
    /// finalize that upgrade unasked, and end the way back.
    Unfinalized(BrokerRecord),
}

/// Returns once this broker may run beside every live one. It writes nothing.
///
/// # Errors
/// The session has ended.
pub(super) async fn await_recent_peers(
    session: &dyn Coordinator,
    health: &Health,
) -> Result<(), RegisterError> {
    let (mut blocker_log, mut failure_log) = <(LogRateLimiter, LogRateLimiter)>::default();
    loop {
        match find_blocker(session).await {
            Ok(None) => break,
            Ok(Some(blocker)) => {
                health.raise(HealthIssue::PeerTooOld);
                if blocker_log.record(Instant::now()).is_some() {
                    blocker.log();
                }
            }
            Err(RegisterError::Refused(why)) => {
                if let Some(times) = failure_log.record(Instant::now()) {
                    warn!(%why, times, "the live brokers cannot be read yet");
                }
            }
            Err(error) => return Err(error),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    health.clear(&HealthIssue::PeerTooOld);
    Ok(())
}

/// Raises an earlier format to that of the previous release, which is all the migration that such a
/// tree needs. The caller must read the tree again, because another write may have won.
///
/// Call it only after the tree was judged current: an early format is evidence of a rollback.
pub(super) async fn raise_early_format(
    session: &dyn Coordinator,
    health: &Health,
) -> Result<(), RegisterError> {
    // An earlier broker may have started while this one judged the tree or opened its data.
    await_recent_peers(session, health).await?;
    Ok(write_previous_format(session).await?)
}

async fn write_previous_format(session: &dyn Coordinator) -> Result<(), RebuildError> {
    let path = paths::cluster();
    let Some(document) = session.read(&path).await? else { return Ok(()) };
    let record = ClusterRecord::parse(&document.bytes)?;
    let previous = record.format;
    if previous >= FORMAT_PREVIOUS {
        return Ok(());
    }
    let bytes = ClusterRecord { format: FORMAT_PREVIOUS, ..record }.to_bytes();
    match session.write(vec![Write::Set { path, bytes, version: document.version }]).await {
        Ok(_) => info!(previous, format = FORMAT_PREVIOUS, "raised the metadata format"),
        Err(WriteError::Refused { conflict: Conflict::VersionMoved, .. }) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

async fn find_blocker(session: &dyn Coordinator) -> Result<Option<Blocker>, RegisterError> {
    session.sync().await?;
    let directory = paths::live_brokers();
    let names = session.children(&directory).await?;
    let live = Vec::from_iter(names.iter().map(|name| directory.child(name)));
    let documents = session.read_many(&live).await?.into_iter().flatten();
    // Every earlier release writes a record that parses. The catalog reports any other document.
    let records = documents.filter_map(|document| BrokerRecord::parse(&document.bytes).ok());
    let oldest = records.min_by_key(|record| record.feature_level);
    let Some(oldest) = oldest.filter(|record| !record.is_upgraded()) else { return Ok(None) };
    if oldest.is_too_old() {
        return Ok(Some(Blocker::TooOld(oldest)));
    }
    // The checks that follow the guard report a missing or unreadable cluster record.
    let cluster = session.read(&paths::cluster()).await?;
    let cluster = cluster.and_then(|document| ClusterRecord::parse(&document.bytes).ok());
    let is_unfinalized = cluster.is_some_and(|record| record.format < FORMAT_PREVIOUS);
    Ok(is_unfinalized.then_some(Blocker::Unfinalized(oldest)))
}

impl Blocker {
    fn log(&self) {
        match self {
            Blocker::TooOld(peer) => error!(
                peer = %peer.incarnation.broker, peer.version = peer.version,
                "a live broker is older than {PREVIOUS_RELEASE}, and a rolling upgrade works only \
                 from a finalized {PREVIOUS_RELEASE}. This broker waits and changes nothing. Either \
                 upgrade every broker to {PREVIOUS_RELEASE} first, this one too, and finalize that \
                 upgrade, or stop all older brokers and start them with this version"
            ),
            Blocker::Unfinalized(peer) => error!(
                peer = %peer.incarnation.broker, peer.version = peer.version,
                "the upgrade to {PREVIOUS_RELEASE} is not finalized, and a rolling upgrade works only \
                 from a finalized {PREVIOUS_RELEASE}. This broker waits and changes nothing. Either \
                 run `bellwether cluster finalize-upgrade --connect {}`, after which it joins by \
                 itself, or stop all older brokers and start them with this version",
                peer.client_address
            ),
        }
    }
}

#[cfg(test)]
mod tests;
