//! `bellwether queue failures`: counts a queue's messages by their failure reasons.

use bellwether_client::{Client, QueueName};
use bellwether_management::operations::failure_reasons::{GROUPS_MAX, Group, Groups};
use clap::Args;
use serde_json::json;

use super::FilterArgs;
use super::scan::Scan;
use crate::commands::stream::partitioned::{self, NAME_A_PARTITION};
use crate::commands::table::{
    counted, grouped, print_json, print_line, print_notice, print_table, table,
};
use crate::outcome::Failure;

/// Flags of `queue failures`.
#[derive(Args, Debug)]
pub struct FailuresArgs {
    /// Queue name, usually that of a dead-letter queue
    name: QueueName,
    #[command(flatten)]
    filter: FilterArgs,
}

/// Prints the groups, also those that were counted before a signal or an error.
pub async fn run(client: &Client, args: &FailuresArgs, json: bool) -> Result<(), Failure> {
    let name = &args.name;
    partitioned::refuse(client, name.as_str(), NAME_A_PARTITION).await?;
    let mut scan = Scan::start(client, name, args.filter.search_to_read(client, name)?).await?;
    let mut groups = Groups::default();
    let ended = loop {
        match scan.next_page(u64::MAX).await {
            Ok(Some(page)) => page.matches.iter().for_each(|message| groups.add(message)),
            Err(failure) if scan.scanned == 0 => return Err(failure),
            other => break other.map(drop),
        }
    };
    let scanned = scan.scanned;
    drop(scan);
    let (ungrouped, groups) = (groups.ungrouped, groups.into_sorted());
    let messages = |count| counted(count, "message", "messages");
    if json {
        print_json(&json!({
            "queue": name.as_str(), "groups": groups, "ungrouped": ungrouped, "scanned": scanned,
        }))?;
    } else if groups.is_empty() {
        print_line(&format!("no match among {}", messages(scanned)))?;
    } else {
        print_groups(&groups)?;
    }
    if ungrouped > 0 {
        print_notice(&format!(
            "the reasons of {} are missing, because only {GROUPS_MAX} reasons are listed; narrow \
             the count with --failure-contains",
            messages(ungrouped)
        ));
    }
    if ended.is_err() {
        print_notice(&format!("the count stopped early, after {}", messages(scanned)));
    }
    ended
}

fn print_groups(groups: &[Group]) -> Result<(), Failure> {
    let mut rows = table(&["messages", "dead-lettered as", "failure reason"]);
    for group in groups {
        let deaths = group.dead_lettered.iter().map(|(why, n)| format!("{why} ({})", grouped(*n)));
        rows.add_row([
            grouped(group.messages),
            Vec::from_iter(deaths).join(", "),
            group.failure_reason.clone().unwrap_or_else(|| "(none)".to_owned()),
        ]);
    }
    print_table(&rows)
}
