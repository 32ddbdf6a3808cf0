//! The `stream` commands for a partitioned stream, which treat all its partitions as one.

use std::collections::BTreeMap;

use bellwether_client::admin::CursorName;
use bellwether_client::{Client, PartitionedStream, QueueName, StreamPosition};
use bellwether_management::operations::listings;
use bellwether_management::operations::partitions::{Overview, outline};
use bellwether_management::operations::text::some_of;
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_shard::names::QueueKind;
use serde_json::{Value, json};

use crate::commands::table::{
    counted, grouped, print_json, print_line, print_notice, print_table, print_warning, table,
};
use crate::outcome::Failure;

/// It uses the listing, because looking up an ordinary stream's name would wait for the coordinator.
pub async fn find(client: &Client, name: &QueueName) -> Result<Option<PartitionedStream>, Failure> {
    let all = client.partitioned_streams().await?;
    Ok(all.into_iter().find(|stream| stream.name.as_str() == name.as_str()))
}

/// The partitions of the partitioned stream `name`, unless there is none or a queue has that name.
pub async fn partitions(client: &Client, name: &str) -> Result<Option<Vec<QueueName>>, Failure> {
    let all = listings::partitioned_streams(client).await?;
    let Some(stream) = all.into_iter().find(|stream| stream.name.as_str() == name) else {
        return Ok(None);
    };
    if client.queues().await?.iter().any(|queue| queue.name.as_str() == name) {
        return Ok(None);
    }
    Ok(Some(stream.partitions.into_iter().map(|partition| partition.stream).collect()))
}

/// The queues that `name` stands for: a partitioned stream's partitions, or else itself.
pub async fn expand(client: &Client, name: &QueueName) -> Result<Vec<QueueName>, Failure> {
    Ok(partitions(client, name.as_str()).await?.unwrap_or_else(|| vec![name.clone()]))
}

/// Refuses the name of a partitioned stream where only one queue or partition will do.
pub async fn refuse(client: &Client, name: &str, advice: &str) -> Result<(), Failure> {
    let Some(names) = partitions(client, name).await? else { return Ok(()) };
    let first: Vec<String> = names.iter().take(3).map(ToString::to_string).collect();
    let names = some_of(&first, names.len() as u64);
    Err(Failure::NotDone(format!("{name} is a partitioned stream; {advice}{names}")))
}

/// The advice of most callers of [`refuse`].
pub const NAME_A_PARTITION: &str = "name one of its partitions";

/// Warns if `name` is a partition, so that deleting it leaves its stream incomplete.
pub async fn warn_if_partition(client: &Client, name: &QueueName) -> Result<(), Failure> {
    for stream in listings::partitioned_streams(client).await? {
        if stream.partitions.iter().any(|partition| partition.stream == *name) {
            print_warning(&format!(
                "{name} is a partition, so stream {} will lack it",
                stream.name
            ));
        }
    }
    Ok(())
}

/// The regular expression for the partitions, if `pattern` is the name of a partitioned stream.
pub async fn partition_pattern(client: &Client, pattern: &str) -> Result<Option<String>, Failure> {
    let Some(names) = partitions(client, pattern).await? else { return Ok(None) };
    let prefix = format!("{pattern}-");
    let suffixes: Option<Vec<String>> =
        names.iter().map(|name| name.as_str().strip_prefix(&prefix).map(regex::escape)).collect();
    // Only the partitions may match, and not a queue with a similar name.
    let expanded = match suffixes {
        Some(suffixes) => format!("{}-({})", regex::escape(pattern), suffixes.join("|")),
        None => names.iter().map(|name| regex::escape(name.as_str())).collect::<Vec<_>>().join("|"),
    };
    print_notice(&format!("{pattern} is a partitioned stream, so the pattern is '{expanded}'"));
    Ok(Some(expanded))
}

pub async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let all = client.partitioned_streams().await?;
    if json {
        return print_json(&all.iter().map(outline).collect::<Value>());
    }
    let mut rows: BTreeMap<String, [String; 2]> = BTreeMap::new();
    for queue in client.queues().await? {
        if QueueKind::of(queue.id).is_stream() && !is_topic_log_id(queue.id) {
            rows.insert(queue.name.to_string(), ["-", "-"].map(str::to_owned));
        }
    }
    for one in &all {
        one.partitions.iter().for_each(|partition| drop(rows.remove(partition.stream.as_str())));
        rows.insert(
            one.name.to_string(),
            [one.partitions.len().to_string(), one.missing.to_string()],
        );
    }
    if rows.is_empty() {
        return print_line("there are no streams");
    }
    let mut shown = table(&["stream", "partitions", "missing"]);
    for (name, [partitions, missing]) in rows {
        shown.add_row([name, partitions, missing]);
    }
    print_table(&shown)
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
    if let Some(first) = stream.partitions.first() {
        super::note_cursor_change(client, &first.stream, (cursor, to)).await?;
    }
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
