//! The balance report for operators: the brokers' usage, the moves under way and the planned ones.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use bellwether_coordinator::balance::{self, ClusterView, Move, Obstacle, Scope};
use bellwether_protocol::client::{
    BalanceReport, BrokerUsage, MoveDetail, MoveKind, PlannedMove, Request, Response,
};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::QueueId;

use super::{Balancer, State};

/// The running moves in a report, and the planned ones: enough to be informative, and quick to
/// compute for tens of thousands of queues.
const MOVES_MAX: usize = 200;
/// How long the controller may take, which includes its wait for a silent broker.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(3);

/// A report before its queues have names.
struct Draft {
    brokers: Vec<BrokerUsage>,
    running: Vec<SizedMove>,
    planned: Vec<SizedMove>,
    obstacles: Vec<Obstacle>,
}

struct SizedMove {
    planned: Move,
    bytes: u64,
    transferred_bytes: u64,
}

impl Balancer {
    /// The controller's report, or this broker's own if the controller does not answer.
    ///
    /// # Errors
    /// The planner failed.
    pub async fn report(&self, preview: bool) -> Result<BalanceReport, ErrorBody> {
        if let Some(controller) = self.catalog().placements().controller()
            && controller.broker != self.catalog().me()
            && self.reporting_brokers().contains(&controller)
            && let Some(Response::Balance(report)) =
                self.ask(controller, Request::Balance { preview }, CONTROLLER_TIMEOUT).await
        {
            return Ok(*report);
        }
        self.local_report(preview).await
    }

    /// The report from this broker's figures. Only the controller's knows the traffic.
    ///
    /// # Errors
    /// The planner failed.
    pub async fn local_report(&self, preview: bool) -> Result<BalanceReport, ErrorBody> {
        let is_controller = self.state.lock().await.short_of_space.is_some();
        // The controller's figures are recent, but a preview must include a broker that just joined.
        if preview || !is_controller {
            self.refresh_figures().await;
        }
        let draft =
            self.with_view(move |view, state, now| draft(view, state, now, preview)).await?;
        let mut report = BalanceReport::default();
        report.brokers = draft.brokers;
        report.running = draft.running.iter().filter_map(|one| self.detail(one)).collect();
        report.planned = draft.planned.iter().filter_map(|one| self.detail(one)).collect();
        if preview {
            let changed: HashSet<QueueId> =
                draft.planned.iter().map(|one| one.planned.queue).collect();
            report
                .planned
                .extend(self.catalog().placements().pending_leader_moves(&changed, MOVES_MAX + 1));
        }
        report.more = report.planned.len() > MOVES_MAX;
        report.planned.truncate(MOVES_MAX);
        report.obstacles = draft.obstacles.into_iter().map(|one| self.describe(one)).collect();
        report.repairs_only = self.config.borrow().balance == Scope::Repairs;
        Ok(report)
    }

    /// The first planned moves without their details, and whether more follow.
    ///
    /// # Errors
    /// The planner failed.
    pub async fn planned_moves(&self) -> Result<(Vec<PlannedMove>, bool), ErrorBody> {
        let report = self.report(true).await?;
        let plain = |MoveDetail { virtual_host, queue, what, from, to, .. }| PlannedMove {
            virtual_host,
            queue,
            what,
            from,
            to,
        };
        Ok((report.planned.into_iter().map(plain).collect(), report.more))
    }

    /// `None` if the queue has been deleted.
    fn detail(&self, sized: &SizedMove) -> Option<MoveDetail> {
        let Move { queue, kind, from, to, reason } = sized.planned;
        let queue = self.catalog().effective_queue(queue)?;
        let mut detail =
            MoveDetail::new(queue.virtual_host.clone(), queue.name.clone(), kind, from, to);
        detail.reason = reason.name().to_owned();
        detail.bytes = sized.bytes;
        detail.transferred_bytes = sized.transferred_bytes;
        Some(detail)
    }

    fn describe(&self, obstacle: Obstacle) -> String {
        let problem = match obstacle {
            Obstacle::NoSpaceForRepair { first, queues } => {
                let name = self.catalog().name_of(first);
                let more =
                    if queues > 1 { format!(" and {} more", queues - 1) } else { String::new() };
                format!("No broker has the disk space for a new replica of queue {name}{more}")
            }
            Obstacle::NoRelief(broker) => format!(
                "Broker {broker} is short of disk space, and racks, pins and the other disks let \
                 none of its replicas move"
            ),
        };
        format!("{problem}: add a broker or disk space.")
    }
}

fn draft(cluster: &ClusterView<'_>, state: &State, now: Duration, preview: bool) -> Draft {
    let mut planned = Vec::new();
    let mut obstacles = state.obstacles.clone();
    if preview {
        let plan = balance::preview(cluster, &state.memory, now, MOVES_MAX + 1);
        planned.extend(plan.changes.into_iter().flat_map(|change| change.moves));
        obstacles = plan.obstacles;
    }
    let mut running = balance::running(cluster, &state.memory, now);
    running.truncate(MOVES_MAX);
    let mut sizes: HashMap<QueueId, u64> =
        running.iter().chain(&planned).map(|one| (one.queue, 0)).collect();
    for view in &cluster.queues {
        if let Some(bytes) = sizes.get_mut(&view.queue) {
            *bytes = view.figures.bytes;
        }
    }
    let sized = |planned: Move| {
        let bytes = match planned.kind {
            MoveKind::Copy => sizes[&planned.queue],
            MoveKind::Leadership => 0,
        };
        let transferred_bytes = state.figures.bytes_on(planned.queue, planned.to).min(bytes);
        SizedMove { planned, bytes, transferred_bytes }
    };
    Draft {
        brokers: state.figures.usages(cluster),
        running: running.into_iter().map(sized).collect(),
        planned: planned.into_iter().map(sized).collect(),
        obstacles,
    }
}
