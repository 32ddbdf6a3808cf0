//! The first step of the start: opens and checks the journal, and joins the cluster that it belongs
//! to.

use std::sync::Arc;

use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::membership::session::{Contact, Timed};
use bellwether_cluster::metadata::copy::{Counted, MetadataCopy};
use bellwether_coordinator::coordinator::{Connector, Coordinator};
use bellwether_journal::{Journal, JournalConfig, NewerFormat, OpenError, RecoveredLog};
use bellwether_protocol::ids::{ClusterId, StoreId};
use bellwether_queue::CHECKPOINT_VERSION;
use bellwether_telemetry::memory;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::background_tasks::update_journal_metrics;
use super::process::{Process, pool_limits};
use super::standalone::{self, Coordination, StandaloneError, StoreFailure};
use super::{BrokerError, joining, recovery};

/// From this write rate on, the journal reuses dead segments early. Below it, new files cost little,
/// and dead data is of more use to a follower that returns.
const EARLY_REUSE_BYTES_PER_SECOND: u64 = 16 * 1024 * 1024;

pub(super) struct Storage {
    pub journal: Journal,
    pub recovered: Vec<RecoveredLog>,
    pub joined: Joined,
    /// Completes if a standalone broker's metadata store fails.
    pub store_failure: StoreFailure,
}

/// A store that its cluster has accepted.
pub(super) struct Joined {
    pub cluster: ClusterId,
    pub store: StoreId,
    pub connector: Arc<dyn Connector>,
    pub contact: Arc<Contact>,
    /// The first coordinator session.
    pub coordinator: Arc<dyn Coordinator>,
    pub copy: Arc<MetadataCopy>,
}

/// Returns `None` if `shutdown` comes while the broker waits for the coordinator.
pub(super) async fn open(
    process: &Process,
    coordination: Coordination,
    metadata_secret: Option<String>,
    shutdown: &CancellationToken,
) -> Result<Option<Storage>, BrokerError> {
    let config = &process.config;
    let (journal, recovered) = open_journal(config).await?;
    check_checkpoints(&recovered)?;
    let (mut journal, mut recovered, bridges) =
        recovery::check(journal, recovered, config.standalone).await?;
    let copy = joining::open_copy(&journal, metadata_secret).await?;
    let opening = coordination.open(config, (&journal, &recovered[..]), &copy);
    let (connector, mut store_failure) = opening.await?;
    let contact = Arc::new(Contact::default());
    let timed = Timed::new(connector, process.metrics.clone(), contact.clone());
    let connector: Arc<dyn Connector> = Arc::new(timed);
    let connector: Arc<dyn Connector> = Arc::new(Counted { inner: connector, copy: copy.clone() });
    let logs = (&journal, &mut recovered[..]);
    let health = process.health.clone();
    let (coordinator, cluster) = tokio::select! {
        joined = joining::join(config, &connector, logs, copy.clone(), health) => joined?,
        error = &mut store_failure => return Err(error.into()),
        never = joining::keep_beating(&process.live.liveness) => match never {},
        () = shutdown.cancelled() => return Ok(None),
    };
    journal.data_dir().claim(cluster)?;
    recovery::bridge_sole_members(&*coordinator, &mut journal, &mut recovered, bridges).await;
    standalone::finish_move(config, &journal)?;
    watch_journal(process, &journal);

    let store = journal.data_dir().id();
    let took_ms = process.started.elapsed().as_millis() as u64;
    info!(
        broker = config.id.0, %cluster, %store, queues = recovered.len(), took_ms,
        "the journal is open"
    );
    let joined = Joined { cluster, store, connector, contact, coordinator, copy };
    Ok(Some(Storage { journal, recovered, joined, store_failure }))
}

async fn open_journal(config: &BrokerConfig) -> Result<(Journal, Vec<RecoveredLog>), BrokerError> {
    standalone::record_mode(config)?;
    let mut journal = JournalConfig::new(&config.data);
    journal.segment_bytes = config.storage.segment_bytes;
    journal.dead_bytes_max = config.storage.dead_bytes_max;
    journal.early_reuse_bytes_per_second = EARLY_REUSE_BYTES_PER_SECOND;
    journal.prepare_bytes = config.storage.prepare_bytes;
    journal.cache_bytes = pool_limits(config).of(memory::Pool::Cache);
    journal.entry_list_bytes_max = pool_limits(config).total / 32;
    journal.scrub_bytes_per_second = config.storage.scrub_bytes_per_second;
    journal.scrub_period = config.storage.scrub_period;
    journal.disk_low_bytes = config.storage.disk_free_min;
    journal.disk_warn_bytes = config.limits.bounds.disk_free_warn;
    journal.waiting_bytes_max =
        pool_limits(config).of(memory::Pool::Journal).min(config.storage.segment_bytes / 2);
    let (id, is_standalone) = (config.id, config.standalone);
    let open = move || {
        let is_restored = is_standalone && standalone::restore::identity(&journal.dir)?;
        let opened = Journal::open(journal, id)?;
        let damage_found = &opened.0.metrics().damage_found;
        damage_found.fetch_add(is_restored.into(), std::sync::atomic::Ordering::Relaxed);
        Ok(opened)
    };
    tokio::task::spawn_blocking(open)
        .await
        .map_err(|error| BrokerError::Defect(error.to_string()))?
        .map_err(|error| match error {
            OpenError::Damaged { what, .. } if config.standalone => {
                StandaloneError::damaged(what).into()
            }
            OpenError::SyncFailed { what, .. } if config.standalone => {
                StandaloneError::Untrusted(format!("a sync failed ({what})")).into()
            }
            error => error.into(),
        })
}

/// Refuses to start if a checkpoint has a newer format. Treating it as corruption would make a
/// downgraded broker discard its replicas, and downgrading every broker would lose the data (G1).
fn check_checkpoints(recovered: &[RecoveredLog]) -> Result<(), NewerFormat> {
    for log in recovered {
        let checkpoint = log.checkpoint.as_ref();
        let found = checkpoint.and_then(|kept| bellwether_queue::checkpoint_version(&kept.state));
        if let Some(found) = found.filter(|found| *found > CHECKPOINT_VERSION) {
            let what = format!("the checkpoint of queue {}", log.queue);
            return Err(NewerFormat {
                what,
                found: found.into(),
                known: CHECKPOINT_VERSION.into(),
            });
        }
    }
    Ok(())
}

/// Starts the tasks that follow the journal's memory use and counters.
fn watch_journal(process: &Process, journal: &Journal) {
    let Process { config, metrics, tracker, stop, .. } = process;
    let sources = memory::Sources { metrics: metrics.clone(), journal: journal.metrics() };
    tracker.spawn(memory::watch(sources, stop.clone()));
    tracker.spawn(update_journal_metrics(
        journal.metrics(),
        metrics.clone(),
        config.limits.bounds.disk_free_warn,
        stop.clone(),
    ));
}

#[cfg(test)]
mod tests {
    use bellwether_journal::{Checkpoint, LogCondition};
    use bellwether_protocol::ids::{Offset, QueueId};
    use bellwether_queue::Queue;

    use super::*;

    fn recovered(state: Vec<u8>) -> RecoveredLog {
        let (at, high_watermark) = (Offset(0), Offset(0));
        RecoveredLog {
            queue: QueueId(uuid::Uuid::from_u128(7)),
            store: StoreId(uuid::Uuid::from_u128(1)),
            checkpoint: Some(Checkpoint { at, high_watermark, state: state.into() }),
            start: at,
            end: at,
            synced_end: None,
            condition: LogCondition::Ok,
        }
    }

    /// After a downgrade, every broker finds checkpoints that it cannot read. If they treated those
    /// as corruption, all would discard their replicas.
    #[test]
    fn newer_checkpoint_stops_the_broker_and_is_not_treated_as_corruption() {
        let state = Queue::new().checkpoint();
        check_checkpoints(&[recovered(state.clone())]).unwrap();
        let mut later = state;
        later[0] = CHECKPOINT_VERSION + 1;
        let error = check_checkpoints(&[recovered(later)]).unwrap_err().to_string();
        let both = [
            format!("in format {}", CHECKPOINT_VERSION + 1),
            format!("up to {CHECKPOINT_VERSION}"),
        ];
        assert!(both.iter().all(|part| error.contains(part)), "{error}");
        assert!(error.contains("checkpoint of queue"), "{error}");
    }
}
