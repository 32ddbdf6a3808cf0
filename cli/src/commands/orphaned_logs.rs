//! `bellwether cluster drop-orphaned-logs`: deletes the logs of queues that the coordinator does not
//! know. No broker does so by itself, because nothing proves that those queues were deleted.

use bellwether_client::Client;
use bellwether_management::operations::text::size;
use bellwether_protocol::client::{LEFTOVERS_LISTED_MAX, LeftoversRequest};
use serde_json::json;

use super::ClientArgs;
use super::set_aside::holders;
use super::table::{counted, print_json, print_line, print_table, table};
use crate::outcome::Failure;

pub async fn run(client: &Client, args: &ClientArgs, is_confirmed: bool) -> Result<(), Failure> {
    let mut logs = Vec::new();
    for holder in holders(client, args, None).await? {
        let mut orphans = holder.leftovers.orphans;
        loop {
            logs.extend(orphans.iter().map(|(id, bytes)| (holder.broker, *id, *bytes)));
            if !is_confirmed {
                break;
            }
            for (id, _) in &orphans {
                holder.requests.give_up(LeftoversRequest::DropOrphan(*id)).await?;
            }
            if orphans.len() < LEFTOVERS_LISTED_MAX {
                break;
            }
            orphans = holder.requests.list(None).await?.orphans;
        }
    }
    if args.json {
        let logs = logs.iter().map(|(broker, id, bytes)| {
            json!({ "broker": broker.0, "id": id.to_string(), "bytes": bytes })
        });
        return print_json(&json!({ "dropped": is_confirmed, "logs": logs.collect::<Vec<_>>() }));
    }
    if logs.is_empty() {
        return print_line("No live broker has an orphaned log.");
    }
    let mut rows = table(&["broker", "queue id", "size"]);
    for (broker, id, bytes) in &logs {
        rows.add_row([broker.to_string(), id.to_string(), size(*bytes)]);
    }
    print_table(&rows)?;
    let count = counted(logs.len() as u64, "log", "logs");
    if is_confirmed {
        return print_line(&format!("\nDropped {count}."));
    }
    print_line(&format!("\nNothing was changed. Pass --yes to drop {count} for good."))
}
