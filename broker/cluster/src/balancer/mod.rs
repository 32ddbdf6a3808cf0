//! The balancer: the I/O around the planner of `bellwether_coordinator::balance`. The controller
//! polls every broker for its load, plans, and writes the new replica sets. Other brokers pass
//! operators' questions on to it.
//!
//! ```text
//! shards ──▶ gather ──▶ figures ──┐                 ┌─▶ controller ──▶ coordinator
//!                                 ├─▶ the planner ──┤
//!                       catalog ──┘                 └─▶ report ──▶ operators
//! ```
//!
//! *Invariant:* sizes and traffic travel on relay connections, and cause no coordinator write.

mod controller;
mod figures;
mod gather;
mod placing;
mod report;
mod smoothed;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_coordinator::balance::{ClusterView, Memory, Obstacle};
use bellwether_protocol::client::MoveProgress;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::BrokerId;
use bellwether_shard::publish::ShardPort;
use bellwether_telemetry::metrics::Metrics;
use tokio::sync::{Mutex, watch};

use self::figures::Figures;
use crate::config::BrokerConfig;
use crate::metadata::{Catalog, Declarations};
use crate::relay::Relay;

/// This broker's part in balancing. [`Balancer::run_controller`] must be running.
pub struct Balancer {
    declarations: Declarations,
    shards: Arc<dyn ShardPort>,
    relay: Relay,
    metrics: Arc<Metrics>,
    config: watch::Receiver<Arc<BrokerConfig>>,
    /// The planner's time counts from here.
    started: Instant,
    /// When the figures were last gathered. Held while they are.
    gathered: Mutex<Option<Instant>>,
    state: Arc<Mutex<State>>,
    progress: watch::Sender<MoveProgress>,
}

/// What plans and reports are made from.
#[derive(Default)]
struct State {
    figures: Figures,
    memory: Memory,
    /// The brokers that have been offline for longer than `replace-after`.
    given_up: BTreeSet<BrokerId>,
    /// From the controller's last round.
    obstacles: Vec<Obstacle>,
    /// Likewise. `None` on other brokers.
    short_of_space: Option<Vec<BrokerId>>,
}

impl Balancer {
    #[must_use]
    pub fn new(
        declarations: Declarations,
        shards: Arc<dyn ShardPort>,
        relay: Relay,
        metrics: Arc<Metrics>,
        config: watch::Receiver<Arc<BrokerConfig>>,
    ) -> Arc<Balancer> {
        Arc::new(Balancer {
            declarations,
            shards,
            relay,
            metrics,
            config,
            started: Instant::now(),
            gathered: Mutex::default(),
            state: Arc::default(),
            progress: watch::Sender::default(),
        })
    }

    /// The replica moves since this broker last had none in progress as controller.
    #[must_use]
    pub fn progress(&self) -> MoveProgress {
        *self.progress.borrow()
    }

    fn catalog(&self) -> &Catalog {
        self.declarations.catalog()
    }

    /// Calls `work` with the current view and the planner's time. It iterates over all queues, so
    /// it gets a thread of its own. The catalog is locked meanwhile, so `work` must not use it.
    async fn with_view<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ClusterView<'_>, &mut State, Duration) -> T + Send + 'static,
    ) -> Result<T, ErrorBody> {
        let mut state = Arc::clone(&self.state).lock_owned().await;
        let catalog = self.catalog().clone();
        let scope = self.config.borrow().balance;
        let now = self.started.elapsed();
        let done = tokio::task::spawn_blocking(move || {
            catalog.placements().with_cluster_view(&state.given_up.clone(), scope, |mut cluster| {
                state.figures.fill_in(&mut cluster);
                work(&cluster, &mut state, now)
            })
        });
        done.await.map_err(|error| {
            ErrorBody::not_done(ErrorCode::Internal, format!("planning failed: {error}"))
        })
    }
}
