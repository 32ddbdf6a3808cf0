//! `bellwether cluster limits`: the quotas on queues, exchanges and bindings.

use bellwether_client::Client;
use bellwether_client::admin::QuotaUsage;
use serde_json::json;

use super::table::{grouped, print_json, print_table, table};
use crate::outcome::Failure;

/// Prints each quota with its current usage.
pub async fn show(client: &Client, json: bool) -> Result<(), Failure> {
    let numbers = client.count_objects().await?;
    if json {
        let rows: Vec<_> = numbers
            .iter()
            .map(|number| {
                json!({ "setting": number.of.setting(), "used": number.used, "most": number.most })
            })
            .collect();
        return print_json(&json!({ "limits": rows }));
    }
    let mut rows = table(&["what", "used", "limit", "setting"]);
    for QuotaUsage { of, used, most } in numbers {
        rows.add_row([of.what().to_owned(), grouped(used), grouped(most), of.setting().to_owned()]);
    }
    print_table(&rows)
}
