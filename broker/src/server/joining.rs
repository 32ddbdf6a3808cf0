//! The first contact with the coordinator, between the journal's recovery and the shards' start.
//! This is where a broker waits for a rebuild, and where it applies the outcome to its logs.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::membership::session::{
    CopyCheck, LossGuard, RegisterError, SessionError, Starting, connect_and_join,
};
use bellwether_cluster::metadata::copy::{FILE_NAMES, MetadataCopy};
use bellwether_coordinator::coordinator::{Connector, Coordinator};
use bellwether_coordinator::rebuild::report::{LogDetails, LogReport};
use bellwether_journal::{Journal, LogCondition, RecoveredLog};
use bellwether_protocol::ids::{ClusterId, Member};
use bellwether_queue::Queue;
use bellwether_shard::shard::salvage::FORKED_LOG;
use bellwether_telemetry::health::Health;
use tokio::sync::watch;
use tracing::warn;
use uuid::Uuid;
use zeroize::Zeroizing;

use super::BrokerError;
use super::standalone::is_standalone_dir;

const BEAT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn open_copy(
    journal: &Journal,
    secret: Option<String>,
) -> Result<Arc<MetadataCopy>, BrokerError> {
    let (dir, secret) = (journal.data_dir(), Zeroizing::new(secret));
    let me = Member { broker: dir.broker(), store: dir.id() };
    let open =
        move || MetadataCopy::open(dir.disk(), me, secret.as_deref(), dir.cluster().is_none());
    let opened = tokio::task::spawn_blocking(open).await;
    Ok(Arc::new(opened.map_err(|error| BrokerError::Defect(error.to_string()))??))
}

/// Opens the first session once the coordinator holds this broker's cluster. Marks the logs that a
/// rebuild has superseded as unusable.
pub(super) async fn join(
    config: &BrokerConfig,
    connector: &Arc<dyn Connector>,
    (journal, recovered): (&Journal, &mut [RecoveredLog]),
    copy: Arc<MetadataCopy>,
    health: Arc<Health>,
) -> Result<(Arc<dyn Coordinator>, ClusterId), BrokerError> {
    let queues = Vec::from_iter(recovered.iter().map(|log| log.queue));
    let logs = log_reports(journal, recovered);
    let superseded = Arc::new(OnceLock::new());
    let starting = Some(Starting { logs: Box::new(logs), superseded: Arc::clone(&superseded) });
    let guard = LossGuard::new(config.id, health, move || queues.clone())
        .expecting_rebuild(!config.standalone && is_standalone_dir(&config.data))
        .with_copy(CopyCheck { copy, starting });
    let dir = journal.data_dir();
    let joined = connect_and_join(connector, &guard, dir.cluster(), config.cluster).await;
    if let Err(SessionError::Register(RegisterError::LeftOut)) = joined {
        let aside = dir.set_aside(&FILE_NAMES)?;
        warn!(
            directory = %aside.display(),
            "`bellwether cluster rebuild` ran without this broker: its logs were set aside, and it \
             starts again as with a new disk. Delete that directory once you no longer need them"
        );
    }
    for log in recovered {
        if superseded.get().is_some_and(|all| all.contains(&(log.queue.0, log.store.0))) {
            log.condition = LogCondition::Corrupt(FORKED_LOG.to_owned());
        }
    }
    Ok(joined?)
}

/// Keeps a service manager's watchdog from killing a broker that restarted itself in order to wait.
pub(super) async fn keep_beating(beats: &watch::Sender<u64>) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(BEAT_INTERVAL).await;
        beats.send_modify(|beats| *beats += 1);
    }
}

/// Returns the function that reports the logs. It restores every checkpoint, which only a rebuild is
/// worth.
pub(super) fn log_reports(
    journal: &Journal,
    recovered: &[RecoveredLog],
) -> impl Fn() -> BTreeMap<Uuid, LogReport> + Send + Sync + use<> {
    let logs = Vec::from_iter(recovered.iter().map(|log| (log.clone(), log_report(journal, log))));
    move || {
        let mut reports = BTreeMap::new();
        for (log, report) in &logs {
            let is_unreadable =
                log.checkpoint.as_ref().is_some_and(|it| Queue::restore(&it.state).is_err());
            let is_corrupt = report.is_corrupt || is_unreadable;
            reports.insert(log.queue.0, LogReport { is_corrupt, ..report.clone() });
        }
        reports
    }
}

fn log_report(journal: &Journal, log: &RecoveredLog) -> LogReport {
    let epochs = journal.epochs(log.queue);
    let is_corrupt = log.condition != LogCondition::Ok;
    let content_end = journal.content_end(log.queue).filter(|_| !is_corrupt).unwrap_or(log.end);
    let high_watermark = log.checkpoint.as_ref().map_or(0, |it| it.high_watermark.0);
    LogReport {
        store: log.store.0,
        epochs: epochs.starts().iter().map(|(epoch, start)| (epoch.0, start.0)).collect(),
        end: log.end.0,
        is_corrupt,
        details: Some(LogDetails { content_end: content_end.0, high_watermark }),
    }
}
