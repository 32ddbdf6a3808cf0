//! The output of `migrate`: the plan of a dry run, the summary and the exit code.

use bellwether_migrate::{Plan, QueuePlan, QueueProgress, QueueState};
use serde_json::{Value, json};

use super::streams::Tracking;
use crate::commands::table::{
    counted, grouped, print_json, print_line, print_table, print_warning, table,
};
use crate::outcome::Failure;

/// Sums over all queues.
pub struct Totals {
    pub moved: u64,
    pub waiting: u64,
    redelivered: u64,
    unconfirmed: u64,
}

impl Totals {
    pub fn of(queues: &[QueueProgress]) -> Totals {
        let sum = |count: fn(&QueueProgress) -> u64| queues.iter().map(count).sum();
        Totals {
            moved: sum(|queue| queue.moved),
            waiting: sum(|queue| queue.waiting),
            redelivered: sum(|queue| queue.redelivered),
            unconfirmed: sum(|queue| queue.unconfirmed),
        }
    }
}

pub fn warn_about_consumers(plan: &Plan) {
    for queue in plan.queues.iter().filter(|queue| queue.consumers > 0 && queue.stream.is_none()) {
        print_warning(&format!(
            "queue {} has {} at the source; what they take is not moved",
            queue.source,
            counted(queue.consumers.into(), "other consumer", "other consumers")
        ));
    }
}

pub fn print_plan(plan: &Plan, stays_behind: &[&str], as_json: bool) -> Result<(), Failure> {
    let waiting: u64 = plan.queues.iter().map(|queue| queue.waiting).sum();
    if as_json {
        let queue = |QueuePlan { source, target, waiting, consumers, .. }: &QueuePlan| {
            let (source, target) = (source.as_str(), target.as_str());
            json!({ "source": source, "target": target, "waiting": waiting, "consumers": consumers })
        };
        let queues: Vec<Value> = plan.queues.iter().map(queue).collect();
        return print_json(&json!({
            "dry_run": true, "waiting": waiting, "queues": queues, "skipped": skipped_json(plan),
            "tracking": tracking_json(plan, &[]), "stays_behind": stays_behind,
        }));
    }
    let mut rows = table(&["queue", "waiting", "consumers"]);
    for queue in &plan.queues {
        rows.add_row([label(queue), grouped(queue.waiting), queue.consumers.to_string()]);
    }
    print_table(&rows)?;
    print_skipped(plan)?;
    print_streams(plan, &[], stays_behind)?;
    print_line(&format!("{} would be moved.", messages_in_queues(waiting, plan)))
}

pub fn print_summary(
    (plan, stays_behind): (&Plan, &[&str]),
    queues: &[QueueProgress],
    window: u16,
    as_json: bool,
) -> Result<(), Failure> {
    let Totals { moved, waiting, redelivered, unconfirmed } = Totals::of(queues);
    if as_json {
        let rows: Vec<Value> = plan.queues.iter().zip(queues).map(queue_json).collect();
        return print_json(&json!({
            "dry_run": false, "moved": moved, "waiting": waiting, "redelivered": redelivered,
            "unconfirmed": unconfirmed, "window": window, "queues": rows,
            "skipped": skipped_json(plan), "tracking": tracking_json(plan, queues),
            "stays_behind": stays_behind,
        }));
    }
    let mut rows = table(&["queue", "moved", "redelivered", "waiting", "state"]);
    for (queue, QueueProgress { moved, redelivered, waiting, state, .. }) in
        plan.queues.iter().zip(queues)
    {
        let [moved, redelivered, waiting] = [*moved, *redelivered, *waiting].map(grouped);
        rows.add_row([&label(queue), &moved, &redelivered, &waiting, state_name(state)]);
    }
    print_table(&rows)?;
    print_skipped(plan)?;
    print_streams(plan, queues, stays_behind)?;
    let duplicates = match redelivered {
        0 if plan.queues.iter().any(|queue| queue.session.is_some()) => {
            "Only an MQTT session can have got duplicates, and only if a broker stopped.".to_owned()
        }
        0 => "None was redelivered by the source, so this run added no duplicates.".to_owned(),
        count => format!("The source redelivered {}, which may be duplicates.", grouped(count)),
    };
    print_line(&format!("Moved {}. {duplicates}", messages_in_queues(moved, plan)))
}

/// The command's result. Following ends by a signal, which is then no failure.
pub fn outcome(queues: &[QueueProgress], follow: bool) -> Result<(), Failure> {
    let failed = queues.iter().filter(|queue| matches!(queue.state, QueueState::Failed(_))).count();
    let is_finished = follow || queues.iter().all(|queue| queue.state == QueueState::Done);
    match Totals::of(queues).unconfirmed {
        0 if failed == 0 && is_finished => Ok(()),
        0 if failed == 0 => Err(Failure::Interrupted),
        0 => Err(Failure::NotDone(format!(
            "{} stopped; the remaining messages are at the source",
            counted(failed as u64, "queue", "queues")
        ))),
        count => Err(Failure::Unknown(format!(
            "Bellwether has not confirmed {}. The source still has them, so the next run may \
             store them a second time",
            counted(count, "message", "messages")
        ))),
    }
}

fn queue_json((queue, progress): (&QueuePlan, &QueueProgress)) -> Value {
    let QueueProgress { moved, bytes, redelivered, waiting, unconfirmed, state, .. } = progress;
    let error = match state {
        QueueState::Failed(why) => Some(why),
        QueueState::Unfinished | QueueState::Done => None,
    };
    json!({
        "source": queue.source.as_str(), "target": queue.target.as_str(), "moved": moved,
        "bytes": bytes, "redelivered": redelivered, "waiting": waiting, "unconfirmed": unconfirmed,
        "state": state_name(state), "error": error,
    })
}

fn skipped_json(plan: &Plan) -> Vec<Value> {
    plan.skipped
        .iter()
        .map(|(name, why)| json!({ "queue": name.as_str(), "reason": why }))
        .collect()
}

fn print_skipped(plan: &Plan) -> Result<(), Failure> {
    plan.skipped.iter().try_for_each(|(name, why)| print_line(&format!("Skipped {name}: {why}.")))
}

fn tracking_json(plan: &Plan, queues: &[QueueProgress]) -> Vec<Value> {
    Tracking::all(plan, queues).iter().map(Tracking::json).collect()
}

fn print_streams(plan: &Plan, queues: &[QueueProgress], stays: &[&str]) -> Result<(), Failure> {
    Tracking::all(plan, queues).iter().try_for_each(|one| print_line(&one.line()))?;
    if !stays.is_empty() {
        print_line("Of the streams, these stay behind:")?;
    }
    stays.iter().try_for_each(|line| print_line(&format!("  - {line}")))
}

fn messages_in_queues(messages: u64, plan: &Plan) -> String {
    let queues = counted(plan.queues.len() as u64, "queue", "queues");
    format!("{} from {queues}", counted(messages, "message", "messages"))
}

fn label(QueuePlan { source, target, .. }: &QueuePlan) -> String {
    if source == target { source.to_string() } else { format!("{source} -> {target}") }
}

fn state_name(state: &QueueState) -> &'static str {
    match state {
        QueueState::Unfinished => "interrupted",
        QueueState::Done => "done",
        QueueState::Failed(_) => "failed",
    }
}
