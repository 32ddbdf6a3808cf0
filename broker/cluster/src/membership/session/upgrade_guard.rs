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

/// Returns once no live broker is older than the previous release. It writes nothing.
///
/// # Errors
/// The session has ended.
pub(super) async fn await_recent_peers(
    session: &dyn Coordinator,
    health: &Health,
) -> Result<(), RegisterError> {
    let (mut old_log, mut failure_log) = <(LogRateLimiter, LogRateLimiter)>::default();
    loop {
        match find_too_old(session).await {
            Ok(None) => break,
            Ok(Some(old)) => {
                health.raise(HealthIssue::PeerTooOld);
                if old_log.record(Instant::now()).is_some() {
                    error!(
                        peer = %old.incarnation.broker, peer.version = old.version,
                        "a live broker is older than {PREVIOUS_RELEASE}, and a rolling upgrade works \
                         only from {PREVIOUS_RELEASE}. This broker waits and changes nothing. Either \
                         upgrade every broker to {PREVIOUS_RELEASE} first, this one too, or stop all \
                         older brokers and start them with this version"
                    );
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
pub(super) async fn raise_early_format(session: &dyn Coordinator) -> Result<(), RebuildError> {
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

async fn find_too_old(session: &dyn Coordinator) -> Result<Option<BrokerRecord>, RegisterError> {
    session.sync().await?;
    let directory = paths::live_brokers();
    let names = session.children(&directory).await?;
    let live = Vec::from_iter(names.iter().map(|name| directory.child(name)));
    let documents = session.read_many(&live).await?.into_iter().flatten();
    // Every earlier release writes a record that parses. The catalog reports any other document.
    let mut records = documents.filter_map(|document| BrokerRecord::parse(&document.bytes).ok());
    Ok(records.find(BrokerRecord::is_too_old))
}

#[cfg(test)]
mod tests;
