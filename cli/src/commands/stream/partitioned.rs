//! The `stream` commands for a partitioned stream, which treat all its partitions as one.

use bellwether_client::{Client, CursorName, PartitionedStream, QueueName, StreamPosition};
use bellwether_management::operations::partitions::{Overview, outline};
use serde_json::{Value, json};

use crate::commands::table::{
    counted, grouped, print_json, print_line, print_table, print_warning, table,
};
use crate::outcome::Failure;

/// It uses the listing, because looking up an ordinary stream's name would wait for the coordinator.
pub async fn find(client: &Client, name: &QueueName) -> Result<Option<PartitionedStream>, Failure> {
    let all = client.partitioned_streams().await?;
    Ok(all.into_iter().find(|stream| stream.name.as_str() == name.as_str()))
}

pub async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let all = client.partitioned_streams().await?;
    if json {
        return print_json(&all.iter().map(outline).collect::<Value>());
    }
    if all.is_empty() {
        return print_line("there are no partitioned streams; `queue list` shows ordinary ones");
    }
    let mut rows = table(&["stream", "partitions", "missing"]);
    for one in &all {
        rows.add_row([
            one.name.to_string(),
            one.partitions.len().to_string(),
            one.missing.to_string(),
        ]);
    }
    print_table(&rows)
}

pub async fn describe(
    client: &Client,
    stream: PartitionedStream,
    json: bool,
) -> Result<(), Failure> {
    if let Err(error) = stream.check_complete() {
        print_warning(&error.message);
    }
    let overview = Overview::gather(client, stream).await;
    if json {
        let mut value = overview.to_json();
        value["stream"] = overview.stream.name.as_str().into();
        print_json(&value)?;
    } else {
        print_overview(&overview)?;
    }
    check_answered(&overview)
}

pub async fn reset_cursor(
    client: &Client,
    stream: PartitionedStream,
    (cursor, to): (&CursorName, StreamPosition),
    json: bool,
) -> Result<(), Failure> {
    if matches!(to, StreamPosition::Offset(1..)) {
        return Err(Failure::usage("each partition has offsets of its own; name one partition"));
    }
    let stream = without_readers(client, stream, cursor).await?;
    let mut offsets = Vec::new();
    for partition in &stream.partitions {
        offsets.push(client.reset_cursor(&partition.stream, cursor, to).await?);
    }
    let name = stream.name.as_str();
    match json {
        true => {
            print_json(&json!({ "stream": name, "cursor": cursor.as_str(), "offsets": offsets }))
        }
        false => print_line(&format!("cursor {cursor} of stream {name} is at offsets {offsets:?}")),
    }
}

/// Returns whether any partition had the cursor.
pub async fn delete_cursor(
    client: &Client,
    stream: PartitionedStream,
    cursor: &CursorName,
) -> Result<bool, Failure> {
    let mut existed = false;
    for partition in without_readers(client, stream, cursor).await?.partitions {
        existed |= client.delete_cursor(&partition.stream, cursor).await?;
    }
    Ok(existed)
}

/// Checks every partition before the first is changed.
async fn without_readers(
    client: &Client,
    stream: PartitionedStream,
    cursor: &CursorName,
) -> Result<PartitionedStream, Failure> {
    let overview = Overview::gather(client, stream).await;
    check_answered(&overview)?;
    if overview.groups().get(cursor).is_some_and(|group| group.members > 0) {
        return Err(Failure::not_done(format!("cursor {cursor} has readers; stop them first")));
    }
    Ok(overview.stream)
}

fn check_answered(overview: &Overview) -> Result<(), Failure> {
    for (partition, report) in overview.stream.partitions.iter().zip(&overview.reports) {
        if let Err(why) = report {
            return Err(Failure::not_done(format!("partition {}: {why}", partition.stream)));
        }
    }
    Ok(())
}

fn print_overview(overview: &Overview) -> Result<(), Failure> {
    print_line(&format!(
        "stream {} has {}, which retain {} in {}",
        overview.stream.name,
        counted(overview.reports.len() as u64, "partition", "partitions"),
        counted(overview.messages(), "message", "messages"),
        counted(overview.bytes(), "byte", "bytes"),
    ))?;
    let mut rows = table(&["partition", "routing key", "messages", "bytes"]);
    for (partition, report) in overview.stream.partitions.iter().zip(&overview.reports) {
        let [messages, bytes] = match report {
            Ok(report) => [report.end - report.first, report.bytes].map(grouped),
            Err(_) => ["?", "?"].map(str::to_owned),
        };
        rows.add_row([partition.stream.to_string(), partition.key.to_string(), messages, bytes]);
    }
    print_table(&rows)?;
    let groups = overview.groups();
    let mut rows = table(&["group", "lag", "members"]);
    for (name, totals) in &groups {
        rows.add_row([name.to_string(), grouped(totals.lag), totals.members.to_string()]);
    }
    if groups.is_empty() { Ok(()) } else { print_table(&rows) }
}
