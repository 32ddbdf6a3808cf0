//! `bellwether cluster rebalance`: shows the controller's running and planned moves, or waits for
//! them to finish.

use std::time::{Duration, Instant};

use bellwether_client::Client;
use bellwether_client::admin::{BalanceReport, BrokerStatus, ClusterStatus, MoveKind};
use bellwether_management::operations::balance::move_json;
use bellwether_management::operations::text::size;
use indicatif::ProgressBar;
use serde_json::{Value, json};

use super::table::{counted, print_json, print_line, print_table};
use super::{balance_tables, blocked_moves};
use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;

/// How often the remaining moves are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the plan must stay empty to count as balanced. A leadership move follows its replica
/// move after a short gap.
const BALANCED_FOR: Duration = Duration::from_secs(1);

/// Prints the moves. Read-only: the controller performs them regardless.
pub async fn show(client: &Client, json: bool) -> Result<(), Failure> {
    let report = client.balance_report(true).await?;
    let status = client.cluster_status().await?;
    let stuck = blocked_moves::lines(&blocked_moves::query(client, None).await?, &status, None);
    if json {
        return print_json(&json!({
            "moves": report.planned.iter().map(move_json).collect::<Value>(),
            "more": report.more,
            "stuck": stuck,
            "running": report.running.iter().map(move_json).collect::<Value>(),
            "obstacles": report.obstacles,
            "repairs_only": report.repairs_only,
        }));
    }
    if report.repairs_only {
        print_line(&format!("{}\n", balance_tables::REPAIRS_ONLY))?;
    }
    let blocked = [stuck, report.obstacles.clone()].concat();
    if !blocked.is_empty() {
        print_line(&format!("Blocked moves:\n  - {}\n", blocked.join("\n  - ")))?;
    }
    if !report.running.is_empty() {
        print_line("Moves under way:")?;
        print_table(&balance_tables::running(&report.running))?;
        print_line("")?;
    }
    if !report.planned.is_empty() {
        print_line("Planned moves:")?;
        print_table(&balance_tables::planned(&report.planned))?;
        let summary = summarize_plan(&report);
        print_line(&format!("\n{summary}; the controller moves replicas automatically"))
    } else if blocked.is_empty() && report.running.is_empty() {
        print_line(&format!("No moves are planned: {}", why_settled(&report, &status)))
    } else {
        print_line("No other moves are planned")
    }
}

/// Waits until no moves remain, and fails if some are blocked.
pub async fn wait_until_balanced(client: &Client, json: bool) -> Result<(), Failure> {
    let bar = progress::bar(&progress::multi_bar(), "to be moved", None);
    let mut signals = Signals::catch()?;
    let settled = tokio::select! {
        settled = wait_until_settled(client, &bar) => settled,
        () = signals.next() => Err(Failure::not_done(
            "stopped waiting: the controller continues rebalancing in the background",
        )),
    };
    bar.finish_and_clear();
    let (report, status) = settled?;
    let stuck = blocked_moves::lines(&blocked_moves::query(client, None).await?, &status, None);
    let blocked = [stuck, report.obstacles.clone()].concat();
    if !blocked.is_empty() {
        return Err(Failure::NotDone(format!(
            "the cluster is as balanced as possible, but some moves are blocked:\n  - {}",
            blocked.join("\n  - ")
        )));
    }
    let text = why_settled(&report, &status);
    if json { print_json(&json!({ "message": text })) } else { print_line(text) }
}

async fn wait_until_settled(
    client: &Client,
    bar: &ProgressBar,
) -> Result<(BalanceReport, ClusterStatus), Failure> {
    let mut settled_since = None;
    let mut most = 0;
    let mut reporter = blocked_moves::BlockedReporter::new(None);
    let mut lines = progress::Lines::start();
    loop {
        let report = client.balance_report(true).await?;
        let status = client.cluster_status().await?;
        let left = moves_left(&report, status.queues_under_replicated);
        most = most.max(left);
        bar.set_length(most);
        bar.set_position(most - left);
        if left > 0 {
            settled_since = None;
            let moves = counted(left, "move", "moves");
            lines.print_if_due(bar, || format!("{moves} to go"));
            reporter.report(client, &status, &moves, bar).await?;
        } else if settled_since.get_or_insert_with(Instant::now).elapsed() >= BALANCED_FOR {
            return Ok((report, status));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The number of moves worth waiting for. A running repair also counts as an under-replicated queue,
/// and such a queue stays so if an obstacle prevents its repair.
fn moves_left(report: &BalanceReport, under_replicated: u64) -> u64 {
    let catching_up = if report.obstacles.is_empty() { under_replicated } else { 0 };
    report.planned.len() as u64 + catching_up.max(report.running.len() as u64)
}

/// Why nothing moves, given that nothing is blocked.
fn why_settled(report: &BalanceReport, status: &ClusterStatus) -> &'static str {
    let is_even = |count: fn(&BrokerStatus) -> u64| {
        let counts = status.brokers.iter().filter(|broker| broker.drain.is_none()).map(count);
        counts.clone().max().zip(counts.min()).is_some_and(|(max, min)| max - min <= 1)
    };
    if report.repairs_only {
        "no repair is due, and the setting `balance` allows only repairs"
    } else if is_even(|broker| broker.copies) && is_even(|broker| broker.leads) {
        "replicas and leaderships are spread evenly"
    } else {
        "the brokers' counts differ, but no move is worthwhile given their disks, load, racks and \
         pinned queues"
    }
}

fn summarize_plan(report: &BalanceReport) -> String {
    let moves = &report.planned;
    let count = |what| moves.iter().filter(|one| one.what == what).count() as u64;
    let replicas = counted(count(MoveKind::Copy), "replica", "replicas");
    let bytes = size(moves.iter().map(|one| one.bytes).sum());
    let leaderships = counted(count(MoveKind::Leadership), "leadership", "leaderships");
    let more = if report.more { " and more" } else { "" };
    format!("{replicas} ({bytes}) and {leaderships}{more}")
}

#[cfg(test)]
mod tests {
    use bellwether_client::admin::MoveDetail;
    use bellwether_client::{BrokerId, QueueName, VirtualHost};

    use super::*;

    #[test]
    fn an_obstacle_ends_the_wait_for_repairs_but_not_for_running_moves() {
        let mut report = BalanceReport::default();
        assert_eq!(moves_left(&report, 2), 2);
        report.obstacles.push("No broker has room.".to_owned());
        assert_eq!(moves_left(&report, 2), 0);
        let host = VirtualHost::new("/").unwrap();
        let queue = QueueName::new("orders").unwrap();
        report.running.push(MoveDetail::new(host, queue, MoveKind::Copy, None, BrokerId(4)));
        assert_eq!(moves_left(&report, 2), 1);
    }
}
