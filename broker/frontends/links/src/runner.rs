//! One link on this broker: its task and its status.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use bellwether_cluster::metadata::ParameterChange;
use bellwether_cluster::stats::RateMeter;
use bellwether_protocol::client::Component;
use bellwether_protocol::client::stats::{LinkActivity, LinkState, LinkStats};
use bellwether_shovel::{Backlog, Ended, Monitor, State};
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, info, warn, warn_span};

use super::host::{Context, LinkHost};
use super::plan::{self, Planned};

/// The pause before a finished shovel tries again to delete its parameter.
const DELETE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Another broker chooses part of a reason's text.
const REASON_CHARS_MAX: usize = 1_000;

pub(super) struct Runner {
    shared: Arc<Shared>,
    task: JoinHandle<()>,
    meter: RateMeter,
}

struct Shared {
    planned: Planned,
    monitor: Monitor,
    stop: CancellationToken,
    clean_up: Mutex<Option<Backlog>>,
}

impl Runner {
    pub fn start(planned: Planned, context: Arc<Context>) -> Runner {
        let virtual_host = planned.row.virtual_host.clone();
        let span = warn_span!("link", name = planned.row.to_string(), %virtual_host);
        let host = LinkHost {
            memory: Mutex::new(context.memory.open_account()),
            is_confined: planned.is_confined,
            context,
            virtual_host,
            owner: planned.owner.clone(),
            name: planned.row.name.clone(),
            revision: planned.revision,
            runner: AtomicU64::new(rand::random()),
        };
        let shared = Arc::new(Shared {
            planned,
            monitor: Monitor::default(),
            stop: CancellationToken::new(),
            clean_up: Mutex::default(),
        });
        let task = Arc::clone(&shared).run(host).boxed();
        Runner { shared, task: tokio::spawn(task.instrument(span)), meter: RateMeter::default() }
    }

    pub fn planned(&self) -> &Planned {
        &self.shared.planned
    }

    /// Asks the link to stop. With `clean_up`, it then deletes what it has created at its source.
    pub fn stop(&self, clean_up: Option<Backlog>) {
        *self.shared.clean_up.lock() = clean_up;
        self.shared.stop.cancel();
    }

    pub fn is_stopping(&self) -> bool {
        self.shared.stop.is_cancelled()
    }

    pub fn has_ended(&self) -> bool {
        self.task.is_finished()
    }

    /// The present status. Its rate is right if this is called about once a second.
    pub fn sample(&mut self) -> LinkStats {
        let status = self.shared.monitor.status();
        let now = Instant::now();
        let counted = self.meter.read(now).total;
        self.meter.add(now, status.forwarded.saturating_sub(counted));
        let mut row = self.planned().row.clone();
        let (state, reason) = match (&self.planned().link, &status.state) {
            (Err(reason), _) | (_, State::Failed(reason)) => (LinkState::Down, Some(reason)),
            (_, State::Blocked(reason)) => (LinkState::Blocked, Some(reason)),
            (_, State::Starting) => (LinkState::Starting, None),
            (_, State::Running) => (LinkState::Running, None),
        };
        row.state = state;
        row.reason = reason.map(|reason| reason.chars().take(REASON_CHARS_MAX).collect());
        if !status.source_uri.is_empty() {
            row.source.uri = status.source_uri;
        }
        if !status.target_uri.is_empty() {
            row.target.uri = status.target_uri;
        }
        let activity = row.activity.insert(LinkActivity::default());
        activity.state_ms = status.since.elapsed().map_or(0, |it| it.as_millis() as u64);
        activity.forwarded = status.forwarded;
        activity.rate = self.meter.read(now).rate;
        activity.pending = status.pending;
        activity.backlog = status.backlog;
        activity.possible_duplicates = status.possible_duplicates;
        activity.unroutable = status.unroutable;
        activity.exactly_once = status.exactly_once;
        row
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    /// Returns only once it is stopped, so that the supervisor does not start a finished link again.
    async fn run(self: Arc<Self>, host: LinkHost) {
        let link = match &self.planned.link {
            Ok(link) => link,
            Err(reason) => {
                warn!(reason, "a link may not run");
                self.stop.cancelled().await;
                let clean_up = *self.clean_up.lock();
                if let Some((link, backlog)) = self.planned.stopped_local.as_ref().zip(clean_up) {
                    bellwether_shovel::clean_up(link, &host, backlog).await;
                }
                return;
            }
        };
        for uri in plan::uris(link) {
            let parameters = uri.ineffective_parameters();
            if !parameters.is_empty() {
                warn!(%uri, ?parameters, "these parameters of a link's URI have no effect");
            }
        }
        let ended = bellwether_shovel::run(link, &host, &self.monitor, &self.stop).await;
        match ended {
            Ended::Finished => self.delete_parameter(&host).await,
            Ended::Stopped => {}
        }
        self.stop.cancelled().await;
        let clean_up = *self.clean_up.lock();
        if let Some(backlog) = clean_up {
            let backlog = match backlog {
                // Nobody has asked for the messages beyond a finished shovel's count.
                _ if ended == Ended::Finished => Backlog::Delete,
                Backlog::Keep if self.monitor.status().has_returned_messages => {
                    Backlog::KeepReturned
                }
                other => other,
            };
            bellwether_shovel::clean_up(link, &host, backlog).await;
        }
    }

    /// Goes on after a stop, because the next runner would need both ends in order to finish.
    async fn delete_parameter(&self, LinkHost { context, virtual_host, .. }: &LinkHost) {
        let Planned { row: link, revision, .. } = &self.planned;
        let key = (Component::Shovel, link.name.as_str());
        let dry_run = false;
        loop {
            let change = ParameterChange::Delete { revision: Some(*revision) };
            match context.declarations.change_parameter(virtual_host, key, change, dry_run).await {
                Ok(_) => return info!("a shovel has finished and is deleted"),
                Err(error) => {
                    warn!(reason = error.message, "cannot delete a finished shovel")
                }
            }
            tokio::time::sleep(DELETE_RETRY_DELAY).await;
        }
    }
}
