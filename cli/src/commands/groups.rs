//! `bellwether queue groups`: the number of a queue's groups, the longest ones, and those that wait
//! for a retry.

use bellwether_client::admin::Group;
use bellwether_client::{Client, QueueName};
use bellwether_management::operations::groups::to_json;
use bellwether_management::operations::text::{hex, time};
use clap::Args;

use super::table::{counted, grouped, print_json, print_line, print_table, table};
use super::waiting;
use crate::escape::escaped;
use crate::outcome::Failure;

/// Flags of `queue groups`.
#[derive(Args, Debug)]
pub struct GroupsArgs {
    /// Queue name
    name: QueueName,
    /// Maximum number of groups in each list, up to 1,000
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
}

pub async fn run(client: &Client, args: &GroupsArgs, json: bool) -> Result<(), Failure> {
    let queue = &args.name;
    let groups = waiting::for_the_queue(queue, client.groups(queue, args.limit)).await?;
    if json {
        let mut value = to_json(&groups);
        value["queue"] = queue.as_str().into();
        return print_json(&value);
    }
    print_line(&format!(
        "queue {queue} has {} by {}, {} blocked by a retry",
        counted(groups.count, "group", "groups"),
        escaped(&groups.group_by),
        grouped(groups.retrying_count)
    ))?;
    print_groups("Longest", &groups.longest)?;
    print_groups("Blocked by a retry", &groups.retrying)
}

fn print_groups(title: &str, groups: &[Group]) -> Result<(), Failure> {
    if groups.is_empty() {
        return Ok(());
    }
    let mut rows = table(&["key", "messages", "head offset", "retry at"]);
    for group in groups {
        let retry_at = group.retry_at_ms.map_or_else(|| "-".to_owned(), time);
        rows.add_row([key_text(group), grouped(group.messages), group.head.to_string(), retry_at]);
    }
    print_line(&format!("\n{title}:"))?;
    print_table(&rows)
}

fn key_text(group: &Group) -> String {
    let Some(key) = &group.key else { return "?".to_owned() };
    std::str::from_utf8(key).map_or_else(|_| format!("0x{}", hex(key)), str::to_owned)
}
