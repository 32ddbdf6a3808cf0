//! The standalone mode: a broker that runs the embedded coordinator in its own process.
//!
//! The coordinator's tree is in the subdirectory `standalone`, whose presence is also the data
//! directory's mode. It is created before the journal, and removed once the broker has joined a
//! cluster. If it is lost, the file of the last withdrawal still shows the mode.

mod file;
mod first_user;
pub(super) mod restore;
mod store;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bellwether_cluster::config::BrokerConfig;
use bellwether_cluster::metadata::copy::{MetadataCopy, withdrawals};
use bellwether_coordinator::coordinator::Connector;
use bellwether_coordinator::embedded::{InProcessConnector, WriteLog};
use bellwether_coordinator::rebuild::report::Report;
use bellwether_journal::disk::RealDisk;
use bellwether_journal::{Journal, JournalMetrics, NewerFormat, RecoveredLog};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};
use tracing::{error, info, warn};

pub use self::first_user::FirstUser;
use self::restore::Sources;
use self::store::Store;
use super::joining::log_reports;

const DIRECTORY: &str = "standalone";
const SCRUB_INTERVAL: Duration = Duration::from_mins(1);

/// Where a broker's metadata is.
pub enum Coordination {
    /// In a coordinator that several brokers share.
    Cluster(Arc<dyn Connector>),
    /// In its data directory. The user is created if there is none.
    Standalone(Option<FirstUser>),
}

/// Why a standalone broker's data cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StandaloneError {
    #[error("both metadata files in the subdirectory `standalone` are damaged ({0})")]
    Corrupt(String),
    #[error(
        "both metadata files in the data directory's subdirectory `standalone` are missing or \
         damaged ({0}). Nothing was changed, because {1}"
    )]
    Lost(String, String),
    #[error(
        "the data directory cannot be trusted: {0}. A standalone broker has no other replica: keep \
         the directory, check the disk, and restore a backup into an empty one"
    )]
    Untrusted(String),
    #[error(
        "`bellwether cluster rebuild` has begun to move this data directory into a cluster: start \
         the broker with --standalone=false and that cluster's --zookeeper"
    )]
    Moved,
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    #[error(
        "the metadata in the data directory's subdirectory `standalone` cannot be read or written: \
         {0}. Check the permissions, the disk and its free space, then start the broker again"
    )]
    Io(#[from] io::Error),
}

impl StandaloneError {
    /// The error for a journal that cannot be opened. Its `store.json` could not be restored.
    pub(super) fn damaged(what: String) -> StandaloneError {
        StandaloneError::Untrusted(match what.contains("store.json") {
            true => format!(
                "{what}, and neither the subdirectory `{DIRECTORY}` nor the metadata copy in \
                 metadata-0 and metadata-1 can restore that file"
            ),
            false => what,
        })
    }
}

/// Completes if the metadata can no longer be stored, and the broker must stop (G12).
pub(super) type StoreFailure = BoxFuture<'static, StandaloneError>;

/// Whether `data` is the data directory of a standalone broker.
#[must_use]
pub fn is_standalone_dir(data: &Path) -> bool {
    data.join(DIRECTORY).is_dir()
}

/// Whether a standalone broker has run in `data`, even if its tree is lost. Release 0.1.3 leaves
/// this evidence behind when it moves a directory into a cluster.
#[must_use]
pub fn was_standalone_dir(data: &Path) -> bool {
    is_standalone_dir(data) || data.join(withdrawals::NAME).exists()
}

/// Whether the metadata copy in `data` is that of a standalone broker, or of the only broker of
/// `bellwether dev`.
#[must_use]
pub fn has_standalone_copy(data: &Path) -> bool {
    restore::identity_in_copy(data).is_some()
}

/// Records the mode of a new data directory. Call it before the journal is opened.
pub(super) fn record_mode(config: &BrokerConfig) -> Result<(), StandaloneError> {
    if config.standalone {
        RealDisk::new(&config.data.join(DIRECTORY))?;
    }
    Ok(())
}

impl Coordination {
    /// Starts a standalone broker's coordinator, or prepares its move into a cluster. `journal`
    /// holds the data directory's lock.
    pub(super) async fn open(
        self,
        config: &BrokerConfig,
        (journal, recovered): (&Journal, &[RecoveredLog]),
        copy: &Arc<MetadataCopy>,
    ) -> Result<(Arc<dyn Connector>, StoreFailure), StandaloneError> {
        let (dir, is_new) = (config.data.join(DIRECTORY), journal.data_dir().cluster().is_none());
        // A standalone broker is of the first generation, and a rebuild fences that (G2).
        let is_fenced = copy.position().is_some_and(|position| position.fenced_below > 1);
        match self {
            Coordination::Standalone(_) if is_fenced => Err(StandaloneError::Moved),
            Coordination::Standalone(user) => {
                let (metrics, timeout) = (journal.metrics(), config.timing.session_timeout);
                let report = report(journal, recovered, copy).await;
                let (data, copy) = (journal.data_dir().disk(), Arc::clone(copy));
                let started = spawn_blocking(move || {
                    let last_withdrawal = withdrawals::last_stamp(&*data);
                    let sources = Sources { report, last_withdrawal };
                    let started = start(&dir, is_new, sources, user, metrics, timeout)?;
                    if let Err(error) = copy.guard_withdrawals(&*data) {
                        warn!(
                            %error,
                            "until the next start, the metadata copy may lag behind deletions and \
                             users' changes"
                        );
                    }
                    Ok(started)
                });
                started.await.map_err(io::Error::from)?
            }
            Coordination::Cluster(connector) => {
                if dir.is_dir() && !is_new && !is_fenced {
                    prepare_move(dir, copy).await?;
                }
                Ok((connector, std::future::pending().boxed()))
            }
        }
    }
}

/// Makes the data directory of a broker that has joined a cluster a cluster's for good.
pub(super) fn finish_move(config: &BrokerConfig, journal: &Journal) -> Result<(), StandaloneError> {
    if !config.standalone && was_standalone_dir(&config.data) {
        let stamp = std::fs::remove_file(config.data.join(withdrawals::NAME));
        for removed in [stamp, std::fs::remove_dir_all(config.data.join(DIRECTORY))] {
            match removed {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
                Ok(()) | Err(_) => {}
            }
        }
        journal.data_dir().disk().sync_dir()?;
        info!("this broker is no longer standalone: its data directory belongs to the cluster");
    }
    Ok(())
}

async fn report(journal: &Journal, recovered: &[RecoveredLog], copy: &MetadataCopy) -> Report {
    let me = copy.member();
    let logs = log_reports(journal, recovered)();
    Report { broker: me.broker.0, store: me.store.0, copy: copy.decrypted().await, logs }
}

fn start(
    dir: &Path,
    is_new: bool,
    sources: Sources,
    user: Option<FirstUser>,
    metrics: Arc<JournalMetrics>,
    session_timeout: Duration,
) -> Result<(Arc<dyn Connector>, StoreFailure), StandaloneError> {
    let disk = Arc::new(RealDisk::new(dir)?);
    let mut loaded = restore::load_tree(&*disk, is_new, sources)?;
    metrics.damage_found.fetch_add(loaded.is_damaged.into(), Relaxed);
    if let Some(user) = user {
        user.add_to(&mut loaded.documents);
    }
    let (connector, log) = InProcessConnector::with_log(loaded.documents.clone(), session_timeout);
    let saving = tokio::spawn(keep_saving(Store::open(disk, loaded)?, log, metrics));
    let failure = async {
        match saving.await.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(()) => std::future::pending().await,
            Err(error) => StandaloneError::Io(error),
        }
    };
    Ok((Arc::new(connector), failure.boxed()))
}

/// Stores the coordinator's writes and scrubs the files, until the coordinator is gone.
async fn keep_saving(
    mut store: Store,
    mut log: WriteLog,
    metrics: Arc<JournalMetrics>,
) -> io::Result<()> {
    let mut scrub_at = Instant::now() + SCRUB_INTERVAL;
    loop {
        if let Ok(taken) = timeout_at(scrub_at, log.take()).await {
            let Some(edits) = taken else { return Ok(()) };
            store = spawn_blocking(move || store.save(edits).map(|()| store)).await??;
            log.confirm();
        }
        if Instant::now() >= scrub_at {
            let found;
            (found, store) = spawn_blocking(move || store.scrub().map(|it| (it, store))).await??;
            metrics.damage_found.fetch_add(found.into(), Relaxed);
            scrub_at = Instant::now() + SCRUB_INTERVAL;
        }
    }
}

/// Brings the metadata copy up to date for the rebuild. After a crash it lacks the last writes.
async fn prepare_move(dir: PathBuf, copy: &MetadataCopy) -> Result<(), StandaloneError> {
    info!("this broker was standalone: `bellwether cluster rebuild` moves it onto ZooKeeper");
    let loading = spawn_blocking(move || store::load(&RealDisk::new(&dir)?, false));
    match loading.await.map_err(io::Error::from)? {
        Err(StandaloneError::Corrupt(what)) => {
            error!(
                what,
                "both metadata files are damaged: the rebuild uses the metadata copy, which after \
                 a crash may lack the changes of the last second"
            );
            Ok(())
        }
        loaded => Ok(copy.replace(&loaded?.documents).await?),
    }
}
