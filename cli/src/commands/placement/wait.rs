//! Waits until a queue is where `queue move` put it, or until it cannot get there.

use std::time::{Duration, Instant};

use bellwether_client::admin::{MoveDetail, Placement, PlacementChange, QueueCondition};
use bellwether_client::{BrokerId, Client, QueueName, QueueSummary};
use bellwether_management::operations::balance;
use bellwether_management::operations::text::brokers;
use indicatif::ProgressBar;

use crate::commands::blocked_moves;
use crate::commands::waiting::explain_advice;
use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a problem must last before the command gives up. A broker's metadata can lag, and the
/// controller needs a round to choose another destination.
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);

/// Returns the placement once `change` has taken effect.
pub async fn until_placed(
    client: &Client,
    queue: &QueueName,
    change: &PlacementChange,
) -> Result<Placement, Failure> {
    let mut signals = Signals::catch()?;
    let bar = progress::bar(&progress::multi_bar(), "in sync", None);
    let placed = tokio::select! {
        placed = poll(client, queue, change, &bar) => placed,
        () = signals.next() => Err(Failure::NotDone(format!(
            "stopped waiting: the move of queue {queue} continues in the background"
        ))),
    };
    bar.finish_and_clear();
    placed
}

async fn poll(
    client: &Client,
    queue: &QueueName,
    change: &PlacementChange,
    bar: &ProgressBar,
) -> Result<Placement, Failure> {
    let mut lines = progress::Lines::start();
    let mut last_without_problem = Instant::now();
    loop {
        let placement = client.place_queue(queue, PlacementChange::default()).await?;
        let condition = client.queue_condition(queue).await?;
        let awaited = awaited_brokers(change, &placement, &condition.queue);
        let problem = if !is_recorded(change, &placement) {
            Some(cancelled(queue, &placement))
        } else if has_arrived(change, &placement, &condition.queue) {
            return Ok(placement);
        } else if moves_replicas(change) && placement.brokers.len() < placement.replicas.into() {
            no_destination(client, queue).await?
        } else {
            not_live(&awaited, &condition)
        };
        match problem {
            None => last_without_problem = Instant::now(),
            Some(_) if last_without_problem.elapsed() < GIVE_UP_AFTER => {}
            Some(problem) => return Err(Failure::NotDone(problem)),
        }
        let in_sync = placement.brokers.iter().filter(|id| condition.queue.in_sync.contains(id));
        bar.set_length(placement.replicas.into());
        bar.set_position(in_sync.count() as u64);
        lines.print_if_due(bar, || match awaited[..] {
            [] => "waiting for the controller".to_owned(),
            _ => format!("waiting for {}", brokers(&awaited)),
        });
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn moves_replicas(change: &PlacementChange) -> bool {
    change.brokers.is_some() || change.replicas.is_some()
}

/// The brokers that have yet to catch up or to take the lead.
fn awaited_brokers(
    change: &PlacementChange,
    placement: &Placement,
    queue: &QueueSummary,
) -> Vec<BrokerId> {
    let must_catch_up = |id| moves_replicas(change) && !queue.in_sync.contains(&id);
    let must_lead = |id| change.leader == Some(id) && queue.leader != Some(id);
    placement.brokers.iter().copied().filter(|id| must_catch_up(*id) || must_lead(*id)).collect()
}

/// Whether the placement is still what `change` asked for.
fn is_recorded(change: &PlacementChange, placement: &Placement) -> bool {
    change.brokers.as_ref().is_none_or(|wanted| is_same_set(wanted, &placement.brokers))
        && change.leader.is_none_or(|leader| placement.brokers.first() == Some(&leader))
        && change.replicas.is_none_or(|replicas| replicas == placement.replicas)
        && change.pin.is_none_or(|pin| pin == placement.pinned)
}

/// Checks only what `change` names, so that a dead follower does not delay a change of leader.
fn has_arrived(change: &PlacementChange, placement: &Placement, queue: &QueueSummary) -> bool {
    let replicas_arrived = placement.brokers.len() == usize::from(placement.replicas)
        && is_same_set(&placement.brokers, &queue.in_sync)
        && queue.min_isr >= placement.min_isr
        && queue.leader.is_some();
    let leader_arrived = change.leader.is_none() || change.leader == queue.leader;
    leader_arrived && (replicas_arrived || !moves_replicas(change))
}

fn is_same_set(left: &[BrokerId], right: &[BrokerId]) -> bool {
    left.len() == right.len() && left.iter().all(|id| right.contains(id))
}

fn cancelled(queue: &QueueName, placement: &Placement) -> String {
    let by = if placement.pinned { "" } else { " or the balancer (which --pin prevents)" };
    format!(
        "the move of queue {queue} was cancelled, because a destination is down, full or drained, \
         or by another `queue move`{by}. The queue is now assigned to {}; check `bellwether \
         cluster status`",
        brokers(&placement.brokers)
    )
}

/// Says why no broker takes the queue's missing replicas, unless they only wait for their turn.
async fn no_destination(client: &Client, queue: &QueueName) -> Result<Option<String>, Failure> {
    let mut reasons = blocked_moves::of_queue(client, queue).await?;
    // A preview costs the controller a planning round, so look for obstacles first.
    let has_obstacles = balance::query(client).await.is_ok_and(|it| !it.obstacles.is_empty());
    if has_obstacles {
        let report = client.balance_report(true).await?;
        let is_own =
            |one: &MoveDetail| one.queue == *queue && one.virtual_host == *client.virtual_host();
        if !report.more && !report.running.iter().chain(&report.planned).any(is_own) {
            reasons.extend(report.obstacles);
        }
    }
    Ok((!reasons.is_empty()).then(|| {
        format!(
            "no broker can take another replica of queue {queue}. The new number is recorded, and \
             the controller adds the replicas once it can:\n  - {}",
            reasons.join("\n  - ")
        )
    }))
}

fn not_live(awaited: &[BrokerId], condition: &QueueCondition) -> Option<String> {
    let is_live = |id: &BrokerId| condition.live.iter().any(|one| one.life.broker == *id);
    let down: Vec<BrokerId> = awaited.iter().copied().filter(|id| !is_live(id)).collect();
    let queue = &condition.queue.name;
    (!down.is_empty()).then(|| {
        format!(
            "the move of queue {queue} is recorded, but cannot finish with {} down; {}",
            brokers(&down),
            explain_advice(queue)
        )
    })
}
