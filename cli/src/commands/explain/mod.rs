//! `bellwether queue explain`: prints a diagnosis of a queue's health, its replication state and
//! its replicas.

#[cfg(test)]
pub mod fixture;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bellwether_client::Client;
use bellwether_client::admin::{ReplicaDetail, ReplicaRole, TaintNote};
use bellwether_management::operations::{kept, leader_findings};
use serde_json::{Value, json};

pub use bellwether_management::operations::{diagnosis, facts};

use self::facts::{Facts, ReplicaReport, gather};
use super::blocked_moves;
use super::health::{condition_cells, condition_headers};
use super::table::{Table, counted, grouped, listed, print_json, print_line, print_table, table};
use crate::outcome::Failure;
use crate::suggestions::with_flags;
use diagnosis::{Explanation, explain, time};

/// Runs `queue explain`.
pub async fn run(client: &Client, queue: &str, as_json: bool) -> Result<(), Failure> {
    let facts = gather(client, queue, false).await?;
    let mut explanation = explain(&facts);
    if explanation.verdict.has_pending_moves() {
        let name = &facts.condition.queue.name;
        explanation.missing.extend(blocked_moves::of_queue(client, name).await?);
    }
    explanation.missing.extend(dead_letters(client, &facts).await);
    leader_findings::add_to(&mut explanation, client, &facts).await;
    if as_json {
        return print_json(&json(&facts, &explanation));
    }
    print_line(&explanation.sentence)?;
    for line in &explanation.missing {
        print_line(&format!("  - {line}"))?;
    }
    if !explanation.advice.is_empty() {
        print_line("\nWhat to do:")?;
    }
    for line in &explanation.advice {
        print_line(&format!("  - {line}"))?;
    }
    print_line("")?;
    print_state(&facts)?;
    print_line("")?;
    print_replicas(&facts)
}

/// Timeout for fetching the leader's counts. The rest of the diagnosis does not depend on them.
const COUNTS_TIMEOUT: Duration = Duration::from_secs(2);

/// Describes the dead letters that have not yet been forwarded. A brief backlog is normal.
async fn dead_letters(client: &Client, facts: &Facts) -> Option<String> {
    let queue = &facts.condition.queue;
    let exchange = queue.dead_letters.exchange.as_ref()?;
    let described = tokio::time::timeout(COUNTS_TIMEOUT, client.describe(&queue.name)).await;
    let waiting = described.ok()?.ok()?.counts.pending_dead_letters();
    // The leader's findings describe the kept ones.
    let kept = tokio::time::timeout(COUNTS_TIMEOUT, kept::count(client, &queue.name)).await;
    let waiting = waiting.saturating_sub(kept.ok().and_then(Result::ok).unwrap_or(0));
    (waiting > 0).then(|| {
        format!(
            "{} to be forwarded through exchange {exchange:?}. If this persists, check that the \
             exchange exists, that a queue is bound to it with a matching key, and that this \
             queue accepts publishes. Results of pipeline steps count here too if their target \
             was deleted, until it is declared again",
            counted(waiting, "dead letter is waiting", "dead letters are waiting")
        )
    })
}

fn print_state(facts: &Facts) -> Result<(), Failure> {
    let condition = &facts.condition;
    let heard = if condition.fresh { "" } else { " (may be stale)" };
    let mut rows = Table::plain();
    let leader =
        condition.leader.map_or_else(|| "-".to_owned(), |incarnation| incarnation.to_string());
    let mut row = |what: &str, value: String| {
        rows.add_row([what, &value]);
    };
    row("state", format!("version {}{heard}", condition.version));
    row("epoch", condition.queue.epoch.to_string());
    row("leader", leader);
    row("in sync", listed(&condition.queue.in_sync));
    row(
        "replicas",
        format!("{} of {} wanted", listed(&condition.queue.replicas), condition.replicas_wanted),
    );
    row("min-isr", format!("{} of {} wanted", condition.queue.min_isr, condition.min_isr_wanted));
    row("live brokers", listed(condition.live.iter().map(|live| live.life.broker)));
    if let Some(note) = &condition.committed {
        row(
            "last recorded",
            format!(
                "committed up to {} with {} messages at {}",
                note.end,
                grouped(note.enqueued),
                time(note.at_ms)
            ),
        );
    }
    print_table(&rows)
}

/// Prints a table with one row per replica.
pub fn print_replicas(facts: &Facts) -> Result<(), Failure> {
    let mut headers =
        vec!["broker", "replica", "in sync", "last epoch", "log end", "on disk", "committed"];
    headers.extend(condition_headers(&facts.brokers));
    let mut rows = table(&headers);
    for holder in &facts.hosts {
        let counted = facts.condition.isr.iter().find(|member| member.broker == holder.broker);
        let in_sync = match (counted, holder.replica()) {
            (None, _) => "no",
            (Some(member), Some(copy)) if *member != copy.member => "different replica",
            (Some(_), _) => "yes",
        };
        let dash = || "-".to_owned();
        let (what, rest) = match &holder.report {
            ReplicaReport::Down => ("NOT LIVE", [dash(), dash(), dash(), dash()]),
            ReplicaReport::NoResponse(_) => ("SILENT", [dash(), dash(), dash(), dash()]),
            ReplicaReport::NoReplica => ("none", [dash(), dash(), dash(), dash()]),
            ReplicaReport::Replica(copy) => (role(copy), numbers(copy)),
        };
        let cells = [holder.broker.to_string(), what.to_owned(), in_sync.to_owned()].into_iter();
        rows.add_row(cells.chain(rest).chain(condition_cells(&facts.brokers, holder.broker)));
    }
    print_table(&rows)
}

fn numbers(copy: &ReplicaDetail) -> [String; 4] {
    let epoch = copy.last_epoch.map_or_else(|| "-".to_owned(), |epoch| epoch.to_string());
    [epoch, copy.log_end.to_string(), copy.durable.to_string(), copy.high_watermark.to_string()]
}

fn role(copy: &ReplicaDetail) -> &'static str {
    match copy.role {
        ReplicaRole::Waits => "waits",
        ReplicaRole::Follows => "follows",
        ReplicaRole::Stands => "stands",
        ReplicaRole::Leads => "leads, not serving",
        ReplicaRole::Serves if copy.starved => "leads, refusing",
        ReplicaRole::Serves => "leads",
        ReplicaRole::Fetches => "fetches",
        ReplicaRole::Stopped => "STOPPED",
    }
}

fn json(facts: &Facts, explanation: &Explanation) -> Value {
    let condition = &facts.condition;
    let racks = facts.brokers.registered.critical_racks.iter();
    let runnable =
        |lines: &[String]| -> Value { lines.iter().map(|line| with_flags(line)).collect() };
    json!({
        "queue": condition.queue.name.as_str(),
        "id": condition.queue.id.to_string(),
        "verdict": explanation.verdict.as_str(),
        "sentence": explanation.sentence,
        "missing": runnable(&explanation.missing),
        "advice": runnable(&explanation.advice),
        "state": {
            "fresh": condition.fresh,
            "version": condition.version,
            "epoch": condition.queue.epoch.0,
            "leader": condition.leader.map(|incarnation| incarnation.to_string()),
            "isr": condition.isr.iter().map(|member| json!({ "broker": member.broker.0, "store": member.store.to_string() })).collect::<Vec<_>>(),
            "replicas": condition.queue.replicas.iter().map(|broker| broker.0).collect::<Vec<_>>(),
            "replicas_wanted": condition.replicas_wanted,
            "min_isr": condition.queue.min_isr,
            "min_isr_wanted": condition.min_isr_wanted,
            "resigned": condition.resigned.as_ref().map(|resigned| json!({ "by": resigned.by.to_string(), "why": resigned.why })),
            "committed": condition.committed.map(|note| json!({ "end": note.end.0, "enqueued": note.enqueued, "settled": note.settled, "at_ms": note.at_ms, "epoch": note.term.map(|(epoch, _)| epoch.0), "epoch_start": note.term.map(|(_, start)| start.0) })),
            "tainted": condition.taint.as_ref().map(|taint| json!({
                "epoch": taint.epoch.0, "by": taint.by.to_string(), "at_ms": taint.at_ms, "end": taint.end.0,
                "lost": taint.lost, "more": taint.more, "cleared": cleared_json(taint),
            })),
        },
        "critical_racks": racks.map(|(rack, _)| rack.as_str()).collect::<Vec<_>>(),
        "live": condition.live.iter().map(|live| live.life.broker.0).collect::<Vec<_>>(),
        "copies": facts.hosts.iter().map(|holder| replica_json(facts, holder)).collect::<Vec<_>>(),
    })
}

/// Who cleared the taint of an unclean leader election, and when.
pub fn cleared_json(taint: &TaintNote) -> Value {
    let cleared = taint.cleared.as_ref();
    cleared.map(|cleared| json!({ "at_ms": cleared.at_ms, "by": cleared.by })).into()
}

/// One broker and the status of its replica, as JSON.
pub fn replica_json(facts: &Facts, holder: &facts::ReplicaHost) -> Value {
    let what = match &holder.report {
        ReplicaReport::Down => "not live",
        ReplicaReport::NoResponse(_) => "silent",
        ReplicaReport::NoReplica => "none",
        ReplicaReport::Replica(copy) => role(copy),
    };
    let mut value = json!({ "broker": holder.broker.0, "copy": what });
    if let ReplicaReport::NoResponse(why) = &holder.report {
        value["why"] = why.as_str().into();
    }
    if let Some(copy) = holder.replica() {
        value["in_sync"] = facts.in_sync(copy.member).into();
        value["store"] = copy.member.store.to_string().into();
        value["why"] = copy.why.clone().into();
        value["last_epoch"] = copy.last_epoch.map(|epoch| epoch.0).into();
        value["log_end"] = copy.log_end.0.into();
        value["durable"] = copy.durable.0.into();
        value["high_watermark"] = copy.high_watermark.0.into();
        value["heard_committed"] = copy.heard_committed.0.into();
        value["enqueued"] = copy.enqueued.into();
        value["counted"] = copy.counted.into();
    }
    facts.brokers.annotate(holder.broker, value)
}
