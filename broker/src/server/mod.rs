//! The broker server: starts every component, wires them together and shuts them down.
//!
//! A broker starts in five steps, each in a module: `storage`, `cluster`, `shards`, `membership` and
//! `frontends`. They share a `process::Process`.

mod announce;
mod background_tasks;
mod client_ports;
mod clock_watch;
mod cluster;
mod degraded;
pub(crate) mod disk_stall;
#[cfg(test)]
pub(crate) mod format_compatibility;
mod frontends;
pub(crate) mod initialize;
mod joining;
mod journal_wakeups;
pub(crate) mod liveness;
mod membership;
mod process;
mod recovery;
mod relay;
mod reload;
mod shards;
mod shutdown;
pub(crate) mod standalone;
mod statistics;
mod storage;
mod unusable_replicas;

use std::sync::Arc;

use bellwether_cluster::config::Listeners;
use bellwether_cluster::config::reload::LiveConfig;
use bellwether_cluster::membership::session::{RegisterError, SessionError};
use bellwether_cluster::monitoring::{Health, HealthIssue};
use bellwether_journal::{NewerFormat, OpenError};
use bellwether_shard::shard::Shards;
use bellwether_telemetry::traces::ExportError;
use initialize::Hooks;
use process::Process;
use shutdown::{drain, record_final_offsets, record_last_set_aside_files, save_copy, shut_down};
use standalone::{Coordination, StandaloneError};
use storage::Storage;
use tokio_util::sync::CancellationToken;

/// Why a broker could not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    #[error(transparent)]
    Store(#[from] OpenError),
    #[error(transparent)]
    Newer(#[from] NewerFormat),
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(transparent)]
    Traces(#[from] ExportError),
    #[error(transparent)]
    Standalone(#[from] StandaloneError),
    #[error("{0}")]
    Initialize(String),
    #[error("{what}: {error}")]
    Io { what: &'static str, error: std::io::Error },
    #[error("a broker task failed: {0}. Please report this bug")]
    Defect(String),
}

impl BrokerError {
    /// Whether the broker stopped only in order to start again, as a new process.
    #[must_use]
    pub fn asks_for_restart(&self) -> bool {
        use RegisterError::{LeftOut, Restart};
        matches!(self, BrokerError::Session(SessionError::Register(Restart | LeftOut)))
    }
}

/// Runs a broker until `shutdown`, then hands over its queues and stops. `metadata_secret` encrypts
/// the password verifiers in its metadata copy.
///
/// # Errors
/// [`BrokerError`] if the broker cannot start or cannot register a new incarnation.
#[inline(never)]
pub fn run(
    live: LiveConfig,
    coordination: Coordination,
    metadata_secret: Option<String>,
    listeners: Listeners,
    hooks: Hooks,
    health: Arc<Health>,
    shutdown: CancellationToken,
) -> futures::future::LocalBoxFuture<'static, Result<(), BrokerError>> {
    // The compiler generates an async function's code in the crate that polls it. Boxing the future
    // keeps the broker's tasks in this crate, where they are compiled once.
    Box::pin(serve(live, coordination, metadata_secret, listeners, hooks, health, shutdown))
}

async fn serve(
    live: LiveConfig,
    coordination: Coordination,
    metadata_secret: Option<String>,
    mut listeners: Listeners,
    hooks: Hooks,
    health: Arc<Health>,
    shutdown: CancellationToken,
) -> Result<(), BrokerError> {
    if hooks.initialize.is_some() {
        health.raise(HealthIssue::Importing);
    }
    let process = Process::start(live, health, &mut listeners);
    let opening = storage::open(&process, coordination, metadata_secret, &shutdown);
    let Some(storage) = opening.await? else { return Ok(()) };
    let Storage { journal, recovered, joined, store_failure } = storage;
    // The lock on the data directory must last until the metadata copy is saved.
    let _data_dir = journal.data_dir();
    let disk = journal.disk();
    let copy = joined.copy.clone();

    let (shards, mailboxes) = Shards::new(process.config.shards);
    let local = cluster::LocalReplicas { shards, journal: &journal, recovered: &recovered };
    let (cluster, senders) = cluster::start(&process, &joined, local, &mut listeners)?;
    let journal_thread = shards::start(&process, &cluster, mailboxes, journal, recovered)?;
    process.spawn_until_stop(background_tasks::reclaim_scarce_space(
        journal_thread.tuner(),
        Arc::clone(&process.metrics),
    ));
    process.spawn_until_stop(background_tasks::track_set_aside_files(
        disk.clone(),
        cluster.declarations.clone(),
        process.metrics.clone(),
    ));
    let connector = joined.connector.clone();
    let mut session_task = membership::start(&process, &cluster, joined, senders);
    let frontends =
        frontends::start(&process, &cluster, listeners, hooks.start_http, disk.clone(), connector);

    let service = frontends.native.clone();
    let initializing = initialize::run(hooks.initialize, service, &process);
    let (session_end, outcome) = tokio::select! {
        () = shutdown.cancelled() => (None, Ok(())),
        ended = &mut session_task => (Some(ended), Ok(())),
        Err(error) = initializing => (None, Err(error)),
        error = store_failure => (None, Err(error.into())),
    };

    // Without a session, the broker has no queues to hand over.
    if session_end.is_none() {
        process.health.raise(HealthIssue::Stopping);
        let timeout = process.live.config.borrow().timing.drain_timeout;
        let timeout = frontends.sessions.prepare_to_stop(timeout).await;
        tokio::join!(
            drain(&cluster.shards, timeout),
            frontends.links.close(timeout),
            frontends.native.stop_notice.announce(timeout / 2),
        );
    }
    frontends.sessions.close_connections().await;
    if session_end.is_none() {
        record_final_offsets(&cluster.shards).await;
        record_last_set_aside_files(disk, &cluster.declarations).await;
    }
    let last_incarnation = cluster.incarnations.borrow().clone();
    process.stop.cancel();
    shut_down(last_incarnation, frontends.serving, &process.tracker, journal_thread).await;
    save_copy(&copy).await;
    outcome?;
    let session_end = match session_end {
        Some(ended) => ended,
        None => session_task.await,
    };
    let session_result = session_end.map_err(|error| BrokerError::Defect(error.to_string()))?;
    Ok(session_result?)
}
