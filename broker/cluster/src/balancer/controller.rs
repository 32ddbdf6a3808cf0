//! The cluster controller: one broker at a time repairs and rebalances the placement of replicas
//! and leaders. Failover does not depend on it; queues elect leaders without a controller.
//!
//! It plans from the metadata cache and changes each replica set with a compare-and-set on the
//! state it planned from. Two controllers, which can briefly coexist after a lost session,
//! therefore do no harm.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_coordinator::balance::{self, Change, Move, Plan, Reason};
use bellwether_coordinator::coordinator::{Conflict, Version, Write, WriteError};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{ControllerRecord, UnknownFields};
use bellwether_protocol::client::{MoveKind, MoveProgress};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, QueueId};
use bellwether_replication::CasOutcome;
use bellwether_shard::shard::ports::QueueStateStore as _;
use futures::future::join_all;
use tokio::sync::watch;
use tracing::{debug, error, info};

use super::{Balancer, State};
use crate::metadata::TombstoneMaintenance;
use crate::metadata::session::IncarnationSession;

/// Interval between polls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between polls during a replica move, so that the next move starts promptly.
const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Replan at this interval even without a change notification. ISR changes and figures send none.
const REPLAN_INTERVAL: Duration = Duration::from_secs(2);
/// How long planning waits for the cache to show the last round's writes.
const CACHE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between removals of what emptied virtual hosts have left in the coordinator.
const SWEEP_INTERVAL: Duration = Duration::from_mins(10);

impl Balancer {
    /// Campaigns for the controller role, and does the controller's work while this broker holds
    /// it. Never returns.
    pub async fn run_controller(
        self: Arc<Self>,
        incarnations: watch::Receiver<Option<IncarnationSession>>,
    ) {
        let catalog = self.catalog();
        let mut controller: Option<Controller<'_>> = None;
        loop {
            let is_moving = self.progress().running > 0;
            tokio::time::sleep(if is_moving { MOVE_POLL_INTERVAL } else { POLL_INTERVAL }).await;
            let session = incarnations.borrow().clone();
            let session = session.filter(|session| session.connected && catalog.is_complete());
            match (session, catalog.placements().controller()) {
                (Some(session), Some(holder)) if holder == session.id => {
                    controller.get_or_insert_with(|| Controller::new(&self)).poll(holder).await;
                }
                (Some(session), None) => campaign(&session).await,
                (Some(_), Some(_)) | (None, _) => {
                    if let Some(controller) = controller.take() {
                        controller.resign().await;
                    }
                }
            }
        }
    }
}

async fn campaign(incarnation: &IncarnationSession) {
    let record = ControllerRecord { incarnation: incarnation.id, unknown: UnknownFields::new() };
    let create =
        Write::Create { path: paths::controller(), bytes: record.to_bytes(), ephemeral: true };
    match incarnation.coordinator.write(vec![create]).await {
        Ok(_) => info!(life = %incarnation.id, "this broker is the controller"),
        Err(WriteError::Refused { conflict: Conflict::Exists, .. }) => {}
        Err(error) => debug!(%error, "failed to campaign for controller"),
    }
}

/// The controller's state between polls.
struct Controller<'a> {
    balancer: &'a Balancer,
    changes: watch::Receiver<u64>,
    planned_at: Option<Instant>,
    /// The states that the last round replaced.
    replaced_states: Vec<(QueueId, Version)>,
    /// When each offline broker was first seen missing. A new controller starts these timers from
    /// zero.
    absent_since: HashMap<BrokerId, Instant>,
    /// Since when replicas have been moving without a pause.
    moving_since: Option<Instant>,
    tombstones: TombstoneMaintenance,
    swept_at: Option<Instant>,
}

impl<'a> Controller<'a> {
    fn new(balancer: &'a Balancer) -> Controller<'a> {
        balancer.metrics.controller.set(1);
        Controller {
            balancer,
            changes: balancer.catalog().changes(),
            planned_at: None,
            replaced_states: Vec::new(),
            absent_since: HashMap::new(),
            moving_since: None,
            swept_at: None,
            tombstones: TombstoneMaintenance::new(balancer.catalog().clone()),
        }
    }

    async fn resign(self) {
        let Balancer { metrics, progress, state, .. } = self.balancer;
        metrics.controller.set(0);
        metrics.controller_copying.set(0);
        progress.send_replace(MoveProgress::default());
        *state.lock().await = State::default();
    }

    async fn poll(&mut self, me: BrokerIncarnation) {
        self.balancer.refresh_figures().await;
        if !self.is_round_due().await {
            return;
        }
        let now = Instant::now();
        self.planned_at = Some(now);
        self.changes.mark_unchanged();
        match self.plan(now).await {
            Ok(plan) => self.execute(me, &plan).await,
            Err(failure) => error!(reason = %failure.message, "the controller skips a round"),
        }
        self.balancer.declarations.delete_unbound_exchanges().await;
        if let Err(error) = self.tombstones.run_batch(now).await {
            debug!(%error, "tombstone maintenance failed; will retry");
        }
        if self.swept_at.is_none_or(|at| at.elapsed() >= SWEEP_INTERVAL) {
            self.swept_at = Some(Instant::now());
            if let Err(error) = self.balancer.declarations.sweep_empty_hosts().await {
                debug!(%error, "the sweep of empty virtual hosts failed; will retry");
            }
        }
    }

    /// Planning iterates over all queues, so it is skipped unless there may be work.
    async fn is_round_due(&self) -> bool {
        let Some(elapsed) = self.planned_at.map(|at| at.elapsed()) else { return true };
        let catalog = self.balancer.catalog();
        let is_cached = |(queue, old): &(QueueId, Version)| {
            catalog.placements().state_version(*queue) == Some(*old)
        };
        if elapsed < CACHE_TIMEOUT && self.replaced_states.iter().any(is_cached) {
            return false;
        }
        let has_arrived = |one: &Move| catalog.placements().is_in_sync(one.queue, one.to);
        elapsed >= REPLAN_INTERVAL
            || !self.replaced_states.is_empty()
            || self.changes.has_changed().unwrap_or(false)
            || self.balancer.state.lock().await.memory.running().any(has_arrived)
    }

    async fn plan(&mut self, now: Instant) -> Result<Plan, ErrorBody> {
        self.balancer.state.lock().await.given_up = self.given_up(now);
        let planning = self.balancer.with_view(|cluster, state, now| {
            let plan = balance::plan(cluster, &mut state.memory, now);
            state.obstacles.clone_from(&plan.obstacles);
            state.short_of_space = Some(plan.short_of_space.clone());
            plan
        });
        let plan = planning.await?;
        self.balancer.metrics.controller_planning.observe(now.elapsed());
        Ok(plan)
    }

    /// The brokers that have been offline for `replace-after`.
    fn given_up(&mut self, now: Instant) -> BTreeSet<BrokerId> {
        let catalog = self.balancer.catalog();
        let since = |broker| (broker, self.absent_since.get(&broker).copied().unwrap_or(now));
        self.absent_since = catalog.placements().absent().into_iter().map(since).collect();
        // Replace brokers only while a majority is live. Otherwise the fault is probably elsewhere,
        // and the remaining brokers could not hold everything.
        let may_replace = catalog.live_broker_count() > self.absent_since.len();
        let replace_after = self.balancer.config.borrow().timing.replace_after;
        let Some(after) = replace_after.filter(|_| may_replace) else { return BTreeSet::new() };
        let overdue = self.absent_since.iter().filter(|(_, since)| now - **since >= after);
        overdue.map(|(broker, _)| *broker).collect()
    }

    async fn execute(&mut self, me: BrokerIncarnation, plan: &Plan) {
        let balancer = self.balancer;
        for (Move { queue, .. }, took) in &plan.finished {
            let name = balancer.catalog().name_of(*queue);
            info!(queue = name, queue.id = %queue, took_ms = took.as_millis() as u64, "replica move finished");
        }
        // Concurrent changes share coordinator writes.
        let mut writes = Vec::new();
        for Change { queue, version, state, .. } in &plan.changes {
            writes.push(balancer.declarations.cas(me, *queue, *version, state.clone()));
        }
        let outcomes = join_all(writes).await;
        let mut state = balancer.state.lock().await;
        self.replaced_states.clear();
        for (change, outcome) in plan.changes.iter().zip(outcomes) {
            if let CasOutcome::Done { .. } = outcome {
                state.memory.record(change, balancer.started.elapsed());
                self.replaced_states.push((change.queue, change.version));
                self.log_and_count(change);
            } else {
                // The next round plans again from the current state.
                balancer.metrics.controller_refused.increment();
                debug!(queue.id = %change.queue, ?outcome, "a planned change was not applied");
            }
        }
        self.publish_progress(plan, state.memory.running().count() as u64);
    }

    fn publish_progress(&mut self, plan: &Plan, running: u64) {
        let since = self.moving_since.unwrap_or_else(Instant::now);
        self.moving_since = (running > 0).then_some(since);
        let done = self.balancer.progress().done + plan.finished.len() as u64;
        self.balancer.progress.send_replace(match running {
            0 => MoveProgress::default(),
            _ => MoveProgress::new(done, running, plan.unplanned, since.elapsed()),
        });
        self.balancer.metrics.controller_copying.set(running);
    }

    fn log_and_count(&self, change: &Change) {
        let metrics = &self.balancer.metrics;
        let name = self.balancer.catalog().name_of(change.queue);
        if change.moves.is_empty() {
            metrics.controller_raises_min_isr.increment();
            info!(
                queue = name, queue.id = %change.queue, min_isr = change.state.min_isr,
                "changed a queue's min_isr to fit its replicas"
            );
        }
        for &Move { queue, kind, from, to, reason } in &change.moves {
            let Some(from) = from else {
                metrics.controller_adds.increment();
                info!(queue = name, queue.id = %queue, to = to.0, "adding a missing replica");
                continue;
            };
            if kind == MoveKind::Leadership {
                metrics.controller_leads.increment();
                debug!(
                    queue.id = %queue, from = from.0, to = to.0, reason = reason.name(),
                    "changed a queue's preferred leader"
                );
                continue;
            }
            let counter = match reason {
                Reason::Repair | Reason::Drain | Reason::Pin | Reason::Requested => {
                    &metrics.controller_replaces
                }
                Reason::Cancelled => &metrics.controller_cancels,
                Reason::Racks => &metrics.controller_spreads_racks,
                Reason::Space => &metrics.controller_frees_space,
                Reason::Load => &metrics.controller_evens_load,
                Reason::Counts => &metrics.controller_evens_copies,
            };
            counter.increment();
            info!(
                queue = name, queue.id = %queue, from = from.0, to = to.0, reason = reason.name(),
                "moving a replica"
            );
        }
    }
}
