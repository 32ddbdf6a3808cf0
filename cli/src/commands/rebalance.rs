//! `bellwether cluster rebalance`: shows the controller's planned replica and leadership moves, or
//! waits for them to finish.

use std::time::{Duration, Instant};

use bellwether_client::{Client, Moved, PlannedMove};
use serde_json::json;

use super::blocked_moves;
use super::table::{counted, print_json, print_line, print_table, table};
use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;

/// How often the remaining moves are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the plan must stay empty to count as balanced. A leadership move follows its replica
/// move after a short gap.
const BALANCED_FOR: Duration = Duration::from_secs(1);

/// Prints the planned moves. Read-only: the controller performs them regardless.
pub async fn show(client: &Client, json: bool) -> Result<(), Failure> {
    let (moves, more) = client.rebalance_plan().await?;
    let status = client.cluster_status().await?;
    let stuck = blocked_moves::lines(&blocked_moves::query(client, None).await?, &status, None);
    if json {
        let moves: Vec<_> = moves.iter().map(as_json).collect();
        return print_json(&json!({ "moves": moves, "more": more, "stuck": stuck }));
    }
    if !stuck.is_empty() {
        print_line("Blocked moves:")?;
        for line in &stuck {
            print_line(&format!("  - {line}"))?;
        }
        if moves.is_empty() {
            return print_line("\nNo other moves are planned");
        }
        print_line("")?;
    }
    if moves.is_empty() {
        return print_line("Replicas and leaderships are spread evenly: no moves are planned");
    }
    let mut rows = table(&["queue", "what", "from", "to"]);
    for planned in &moves {
        let from = planned.from.map_or_else(|| "-".to_owned(), |broker| broker.to_string());
        rows.add_row([name_of(planned), what(planned).to_owned(), from, planned.to.to_string()]);
    }
    print_table(&rows)?;
    let text = summarize_moves(&moves);
    print_line(&match more {
        true => {
            format!("\n{text} and more; the controller moves replicas automatically")
        }
        false => format!("\n{text}; the controller moves replicas automatically"),
    })
}

/// Waits until no moves remain.
pub async fn wait_until_balanced(client: &Client, json: bool) -> Result<(), Failure> {
    let bar = progress::bar(&progress::multi_bar(), "to be moved", None);
    let mut signals = Signals::catch()?;
    let mut even_since = None;
    let mut most = 0;
    let mut told = blocked_moves::BlockedReporter::new(None);
    let mut lines = progress::Lines::start();
    loop {
        let (moves, _) = client.rebalance_plan().await?;
        let status = client.cluster_status().await?;
        let left = moves.len() as u64 + status.queues_under_replicated;
        most = most.max(left);
        bar.set_length(most);
        bar.set_position(most - left);
        if left > 0 {
            even_since = None;
            let moves = counted(left, "move", "moves");
            lines.print_if_due(&bar, || format!("{moves} to go"));
            told.report(client, &status, &moves, &bar).await?;
        } else if even_since.get_or_insert_with(Instant::now).elapsed() >= BALANCED_FOR {
            bar.finish_and_clear();
            let stuck =
                blocked_moves::lines(&blocked_moves::query(client, None).await?, &status, None);
            if !stuck.is_empty() {
                return Err(Failure::NotDone(format!(
                    "the cluster is as balanced as possible, but some moves are blocked:\n  - {}",
                    stuck.join("\n  - ")
                )));
            }
            let text = "replicas and leaderships are spread evenly";
            return match json {
                true => print_json(&json!({ "message": text })),
                false => print_line(text),
            };
        }
        tokio::select! {
            () = signals.next() => {
                bar.finish_and_clear();
                let text = "stopped waiting: the controller continues rebalancing in the background";
                return Err(Failure::NotDone(text.to_owned()));
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

fn summarize_moves(moves: &[PlannedMove]) -> String {
    let count = |what| moves.iter().filter(|planned| planned.what == what).count() as u64;
    let copies = counted(count(Moved::Copy), "replica", "replicas");
    format!("{copies} and {}", counted(count(Moved::Leadership), "leadership", "leaderships"))
}

fn what(planned: &PlannedMove) -> &'static str {
    match (planned.what, planned.from) {
        (Moved::Leadership, _) => "leadership",
        (Moved::Copy, Some(_)) => "copy",
        (Moved::Copy, None) => "missing copy",
    }
}

/// The queue name, prefixed with its virtual host unless that is the default.
fn name_of(planned: &PlannedMove) -> String {
    match planned.virtual_host.as_str() {
        "/" => planned.queue.to_string(),
        host => format!("{host}: {}", planned.queue),
    }
}

fn as_json(planned: &PlannedMove) -> serde_json::Value {
    json!({
        "virtual_host": planned.virtual_host.as_str(),
        "queue": planned.queue.as_str(),
        "what": what(planned),
        "from": planned.from.map(|broker| broker.0),
        "to": planned.to.0,
    })
}
