//! The cluster controller: one broker at a time repairs and rebalances replica placement and
//! spreads leaderships evenly. Failover does not depend on it; queues elect leaders without a
//! controller.
//!
//! It plans from the metadata cache and changes each replica set with a compare-and-set on the
//! state it planned from. Two controllers, which can briefly coexist after a lost session,
//! therefore do no harm.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_coordinator::balance::{Change, ChangeReason};
use bellwether_coordinator::coordinator::{Conflict, Write, WriteError};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::{ControllerRecord, UnknownFields};
use bellwether_protocol::ids::{BrokerId, QueueId};
use bellwether_replication::CasOutcome;
use bellwether_shard::shard::ports::QueueStateStore as _;
use bellwether_shard::telemetry::metrics::Metrics;
use futures::future::join_all;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::config::BrokerConfig;
use crate::metadata::session::IncarnationSession;
use crate::metadata::{Catalog, Declarations, MoveRound, ReplacedStores};

/// Interval between polls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between polls during a replica move, so that the next move starts promptly.
const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Replan at this interval, in polls, even without a change notification. ISR changes send none.
const REPLAN_EVERY_POLLS: u32 = 5;
/// Maximum concurrent replica moves. They share each sender's `snapshot-bytes-per-second`, so more
/// of them help only small replicas, whose moves consist of round trips.
const MOVES_MAX: usize = 16;
/// How long a move whose new replica does not join the ISR counts toward [`MOVES_MAX`].
const MOVE_TIMEOUT: Duration = Duration::from_secs(600);

/// Campaigns for the controller role, and does the controller's work while this broker holds it.
pub async fn run(
    config: watch::Receiver<Arc<BrokerConfig>>,
    declarations: Declarations,
    metrics: Arc<Metrics>,
    incarnations: watch::Receiver<Option<IncarnationSession>>,
    stop: CancellationToken,
) {
    let catalog = declarations.catalog();
    let mut changes = catalog.changes();
    let mut state = Controller::new(&metrics);
    let mut polls = 0_u32;
    loop {
        declarations.set_move_round(state.round);
        tokio::select! {
            () = tokio::time::sleep(state.poll_interval()) => {}
            () = stop.cancelled() => return,
        }
        let incarnation = incarnations.borrow().clone().filter(|incarnation| incarnation.connected);
        let Some(incarnation) = incarnation.filter(|_| catalog.is_complete()) else {
            state = Controller::new(&metrics);
            continue;
        };
        match catalog.controller() {
            Some(controller) if controller == incarnation.id => metrics.controller.set(1),
            Some(_) => {
                state = Controller::new(&metrics);
                continue;
            }
            None => {
                campaign(&incarnation).await;
                continue;
            }
        }
        polls = polls.wrapping_add(1);
        let changed = changes.has_changed().unwrap_or(false);
        changes.mark_unchanged();
        // Planning iterates over all queues, so skip it unless there may be work.
        if state.poll_moves_finished(catalog) || changed || polls.is_multiple_of(REPLAN_EVERY_POLLS)
        {
            let replace_after = config.borrow().timing.replace_after;
            state.reconcile(&declarations, &incarnation, replace_after).await;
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

/// Whether a move that has run for `took` has finished or timed out, which is logged.
fn is_move_over(catalog: &Catalog, queue: QueueId, took: Duration) -> bool {
    match catalog.is_fully_replicated(queue) {
        Some(false) if took < MOVE_TIMEOUT => return false,
        Some(false) => {
            let command = catalog.queue_command("describe", queue);
            warn!(queue = catalog.name_of(queue), queue.id = %queue, took_s = took.as_secs(), "a new replica is still not in sync; continuing with other moves. `{command}` shows the missing replica");
        }
        Some(true) => {
            info!(queue = catalog.name_of(queue), queue.id = %queue, took_ms = took.as_millis() as u64, "replica move finished")
        }
        None => {}
    }
    true
}

/// The controller's state between polls.
#[derive(Default)]
struct Controller {
    /// When each offline broker was first seen missing. A new controller starts these timers from
    /// zero.
    absent_since: HashMap<BrokerId, Instant>,
    /// The replica moves in progress, and when each started.
    moves: HashMap<QueueId, Instant>,
    round: Option<MoveRound>,
    /// Replaced stores that tombstones still list.
    replaced: ReplacedStores,
    metrics: Arc<Metrics>,
}

impl Controller {
    /// The state of a broker that is not the controller. Resets the controller gauges.
    fn new(metrics: &Arc<Metrics>) -> Controller {
        metrics.controller.set(0);
        metrics.controller_copying.set(0);
        Controller { metrics: metrics.clone(), ..Controller::default() }
    }

    /// The delay until the next poll.
    fn poll_interval(&self) -> Duration {
        if self.moves.is_empty() { POLL_INTERVAL } else { MOVE_POLL_INTERVAL }
    }

    async fn reconcile(
        &mut self,
        declarations: &Declarations,
        incarnation: &IncarnationSession,
        replace_after: Option<Duration>,
    ) {
        let catalog = declarations.catalog();
        let now = Instant::now();
        self.track_absent(catalog, now);
        // Replace brokers only while a majority is live. Otherwise the fault is probably elsewhere,
        // and the remaining brokers could not hold everything.
        let may_replace = catalog.live_broker_count() > self.absent_since.len();
        let given_up = |broker: BrokerId| {
            let since = self.absent_since.get(&broker);
            let gone_for = since.map(|since| now.saturating_duration_since(*since));
            may_replace && gone_for.zip(replace_after).is_some_and(|(gone, after)| gone >= after)
        };
        let is_moving = |queue| self.moves.contains_key(&queue);
        let plan = catalog.balance(given_up, MOVES_MAX - self.moves.len(), is_moving);
        let is_idle = self.moves.is_empty() && plan.is_empty();
        let unplanned = if is_idle { 0 } else { catalog.replica_moves_left(given_up) };
        self.metrics.controller_planning.observe(now.elapsed());
        let running_before = self.moves.len() as u64;
        // Concurrent changes share coordinator writes.
        let writes = plan.into_iter().map(|Change { queue, version, state, why }| async move {
            (queue, why, declarations.cas(incarnation.id, queue, version, state).await)
        });
        for (queue, why, outcome) in join_all(writes).await {
            self.record_change(catalog, queue, why, outcome, now);
        }
        let running = self.moves.len() as u64;
        let begun = running - running_before;
        let (since, started) = self.round.map_or((now, 0), |round| (round.since, round.started));
        let (started, waiting) = (started + begun, unplanned.saturating_sub(begun));
        self.round = (running > 0).then_some(MoveRound { since, started, running, waiting });
        declarations.delete_unbound_exchanges().await;
        if let Err(error) = declarations.maintain_tombstones(&mut self.replaced, now).await {
            debug!(%error, "tombstone maintenance failed; will retry");
        }
    }

    fn track_absent(&mut self, catalog: &Catalog, now: Instant) {
        let absent = catalog.absent();
        self.absent_since.retain(|broker, _| absent.contains(broker));
        for broker in absent {
            self.absent_since.entry(broker).or_insert(now);
        }
    }

    /// Whether any replica move has just finished or timed out.
    fn poll_moves_finished(&mut self, catalog: &Catalog) -> bool {
        let before = self.moves.len();
        self.moves.retain(|queue, since| !is_move_over(catalog, *queue, since.elapsed()));
        self.metrics.controller_copying.set(self.moves.len() as u64);
        self.moves.len() < before
    }

    fn record_change(
        &mut self,
        catalog: &Catalog,
        queue: QueueId,
        why: ChangeReason,
        outcome: CasOutcome,
        now: Instant,
    ) {
        let name = catalog.name_of(queue);
        if !matches!(outcome, CasOutcome::Done { .. }) {
            // The next round plans again from the current state.
            self.metrics.controller_refused.increment();
            debug!(queue.id = %queue, ?why, ?outcome, "a planned change was not applied");
            return;
        }
        self.count(&why);
        match why {
            ChangeReason::ReplaceReplica { from, to }
            | ChangeReason::BalanceReplicas { from, to }
            | ChangeReason::SpreadRacks { from, to } => {
                info!(queue = name, queue.id = %queue, from = from.0, to = to.0, "moving a replica");
                self.moves.insert(queue, now);
            }
            ChangeReason::AddReplica { to } => {
                info!(queue = name, queue.id = %queue, to = to.0, "adding a missing replica");
                self.moves.insert(queue, now);
            }
            ChangeReason::MoveLeader { from, to } => {
                debug!(queue.id = %queue, from = from.0, to = to.0, "changed a queue's preferred leader");
            }
            ChangeReason::RaiseMinIsr { to } => {
                info!(queue = name, queue.id = %queue, min_isr = to, "raised a queue's min_isr now that it has all its replicas");
            }
        }
    }

    fn count(&self, why: &ChangeReason) {
        let metrics = &self.metrics;
        let (counter, copies) = match why {
            ChangeReason::ReplaceReplica { .. } => (&metrics.controller_replaces, true),
            ChangeReason::BalanceReplicas { .. } => (&metrics.controller_evens_copies, true),
            ChangeReason::SpreadRacks { .. } => (&metrics.controller_spreads_racks, true),
            ChangeReason::AddReplica { .. } => (&metrics.controller_adds, true),
            ChangeReason::MoveLeader { .. } => (&metrics.controller_leads, false),
            ChangeReason::RaiseMinIsr { .. } => (&metrics.controller_raises_min_isr, false),
        };
        counter.increment();
        if copies {
            metrics.controller_copying.add(1);
        }
    }
}
