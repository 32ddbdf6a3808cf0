//! `bellwether stream`: declares, describes and deletes streams, and manages their cursors.

pub mod partitioned;
mod read;

use bellwether_client::admin::CursorName;
use bellwether_client::{Client, QueueName, QueueOptions, StreamOptions, StreamPosition};
use bellwether_management::operations::streams::{position_at, to_json};
use bellwether_protocol::partitions::PARTITIONS_MAX;
use clap::{Args, Subcommand};
use serde_json::json;

use super::deduplication::DeduplicationArgs;
use super::search::{self, SearchArgs, export};
use super::table::{
    counted, grouped, print_json, print_line, print_notice, print_table, print_warning, table,
};
use super::{ClientArgs, vhost, waiting};
use crate::outcome::Failure;
use crate::values::{ByteSize, DurationArg, timestamp};

/// Flags of `stream`.
#[derive(Args, Debug)]
pub struct StreamArgs {
    #[command(subcommand)]
    command: StreamCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum StreamCommand {
    /// Create a stream; succeeds if it exists with the same retention. `policy set --streams` changes that
    Declare(DeclareArgs),
    /// Show the offsets that a stream retains, and each cursor with its lag
    Describe {
        /// Stream name
        name: QueueName,
    },
    /// List the streams. With --json, only the partitioned ones; `queue list --json` has the others
    List,
    /// Delete a stream and its messages, or a partitioned stream with all partitions
    Delete {
        /// Stream name
        name: QueueName,
    },
    /// Write a stream's messages to standard output, from a position or a cursor
    Read(read::ReadArgs),
    /// Find messages by id, header, routing key or body text
    Search(SearchArgs),
    /// Save matching messages to a file that `publish --from-export` can send again
    Export(export::ExportArgs),
    /// Create or move a cursor that has no reader
    ResetCursor {
        /// Stream name
        name: QueueName,
        /// Cursor name
        cursor: CursorName,
        /// first, last, next, an offset, an interval back from now (30m, 7D), or a time
        /// (2027-01-31T09:00:00Z)
        #[arg(long, value_name = "POSITION", value_parser = position)]
        to: StreamPosition,
    },
    /// Delete a cursor that has no reader
    DeleteCursor {
        /// Stream name
        name: QueueName,
        /// Cursor name
        cursor: CursorName,
    },
}

#[derive(Args, Debug)]
struct DeclareArgs {
    /// Stream name
    #[arg(value_parser = super::new_name::parse::<QueueName>)]
    name: QueueName,
    /// Divide the stream into NAME-0, NAME-1 and so on, 1 to 256; the other flags apply to each
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(PARTITIONS_MAX)))]
    partitions: Option<u16>,
    /// Remove messages that are older than this, such as 7d [default: never]
    #[arg(long, value_name = "TIME")]
    max_age: Option<DurationArg>,
    /// Remove the oldest messages beyond this size, such as 20GiB [default: no limit]
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<ByteSize>,
    /// Replication factor, 1 to 7; each replica is on a different broker
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: u8,
    #[command(flatten)]
    deduplication: DeduplicationArgs,
}

pub async fn run(args: StreamArgs) -> Result<(), Failure> {
    let (client, json) = (args.client.client().await?, args.client.json);
    let (value, text) = match args.command {
        StreamCommand::Read(read) => return read::run(&client, &read, &args.client).await,
        StreamCommand::Search(args) => return Box::pin(search::run(&client, &args, json)).await,
        StreamCommand::Export(args) => return Box::pin(export::run(&client, &args, json)).await,
        StreamCommand::Describe { name } => return describe(&client, &name, json).await,
        StreamCommand::Declare(DeclareArgs {
            name,
            partitions,
            max_age,
            max_bytes,
            replicas,
            deduplication,
        }) => {
            check_declaration(&client, &name, (partitions.is_some(), replicas)).await?;
            let mut options = StreamOptions::default().replicas(replicas);
            if let Some(age) = max_age {
                options = options.max_age(age.0);
            }
            if let Some(bytes) = max_bytes {
                options = options.max_bytes(bytes.0);
            }
            if let Some(keys) = deduplication.for_queues()? {
                options = options.deduplication(keys);
            }
            match partitions {
                Some(count) => client.declare_partitioned_stream(&name, count, options).await?,
                None => client.declare_stream(&name, options).await?,
            }
            (json!({ "stream": name.as_str() }), format!("stream {name} is declared"))
        }
        StreamCommand::List => {
            vhost::check_exists(&client).await?;
            return partitioned::list(&client, json).await;
        }
        StreamCommand::Delete { name } => {
            delete(&client, &name).await?;
            (
                json!({ "stream": name.as_str(), "deleted": true }),
                format!("stream {name} is deleted"),
            )
        }
        StreamCommand::ResetCursor { name, cursor, to } => {
            if let Some(stream) = partitioned::find(&client, &name).await? {
                return partitioned::reset_cursor(&client, stream, (&cursor, to), json).await;
            }
            note_cursor_change(&client, &name, (&cursor, to)).await?;
            let offset = client.reset_cursor(&name, &cursor, to).await?;
            let value =
                json!({ "stream": name.as_str(), "cursor": cursor.as_str(), "offset": offset });
            (value, format!("cursor {cursor} of stream {name} is at offset {offset}"))
        }
        StreamCommand::DeleteCursor { name, cursor } => {
            let existed = match partitioned::find(&client, &name).await? {
                Some(stream) => partitioned::delete_cursor(&client, stream, &cursor).await?,
                None => client.delete_cursor(&name, &cursor).await?,
            };
            if !existed {
                return Err(Failure::not_done(format!("stream {name} has no cursor {cursor}")));
            }
            let value = json!({ "stream": name.as_str(), "cursor": cursor.as_str() });
            (value, format!("cursor {cursor} of stream {name} is deleted"))
        }
    };
    if json { print_json(&value) } else { print_line(&text) }
}

async fn delete(client: &Client, name: &QueueName) -> Result<(), Failure> {
    if partitioned::find(client, name).await?.is_some() {
        return Ok(client.delete_partitioned_stream(name).await?);
    }
    // This fails for a queue that is not a stream.
    waiting::for_the_queue(name, client.describe_stream(name)).await?;
    partitioned::warn_if_partition(client, name).await?;
    Ok(client.delete_with(name, false, false).await?)
}

/// Refuses a stream that would hide a namesake of the other kind, and warns of replicas that the
/// declaration will not change.
async fn check_declaration(
    client: &Client,
    name: &QueueName,
    (is_partitioned, replicas): (bool, u8),
) -> Result<(), Failure> {
    vhost::note_if_new(client).await?;
    let existing = client.queues().await?.into_iter().find(|queue| queue.name == *name);
    if !is_partitioned {
        partitioned::refuse(client, name.as_str(), "pass --partitions, or choose another name")
            .await?;
        // The cluster's `default-replicas` may stand for the default.
        let is_default = replicas == QueueOptions::default().replicas;
        let differs = |has: &usize| match is_default {
            true => *has < usize::from(replicas),
            false => *has != usize::from(replicas),
        };
        if let Some(has) = existing.map(|it| it.replicas.len()).filter(differs) {
            let has = counted(has as u64, "replica", "replicas");
            print_warning(&format!(
                "{name} exists with {has}; `bellwether queue move` changes that"
            ));
        }
    } else if existing.is_some() && partitioned::find(client, name).await?.is_none() {
        let why =
            format!("a queue or stream without partitions is named {name}; choose another name");
        return Err(Failure::NotDone(why));
    }
    Ok(())
}

/// Says where a cursor was, or that it is new, and warns of an offset beyond the stream's end.
async fn note_cursor_change(
    client: &Client,
    stream: &QueueName,
    (cursor, to): (&CursorName, StreamPosition),
) -> Result<(), Failure> {
    let report = waiting::for_the_queue(stream, client.describe_stream(stream)).await?;
    print_notice(&match report.cursors.iter().find(|one| one.name == *cursor) {
        Some(old) => format!("note: cursor {cursor} of {stream} was at offset {}", old.offset),
        None => format!("note: {stream} has no cursor {cursor} yet, so this creates it"),
    });
    if matches!(to, StreamPosition::Offset(offset) if offset > report.end) {
        let end = report.end;
        print_warning(&format!(
            "the next message gets offset {end}, so readers will skip messages"
        ));
    }
    Ok(())
}

async fn describe(client: &Client, name: &QueueName, json: bool) -> Result<(), Failure> {
    if let Some(stream) = partitioned::find(client, name).await? {
        return partitioned::describe(client, stream, json).await;
    }
    let report = waiting::for_the_queue(name, client.describe_stream(name)).await?;
    if json {
        let mut value = to_json(&report);
        value["stream"] = name.as_str().into();
        return print_json(&value);
    }
    print_line(&format!(
        "stream {name} retains {} from offset {} on, in {}, and has {}",
        counted(report.end - report.first, "message", "messages"),
        report.first,
        counted(report.bytes, "byte", "bytes"),
        counted(report.readers.into(), "reader", "readers"),
    ))?;
    let mut rows = table(&["cursor", "offset", "lag", "readers"]);
    for one in &report.cursors {
        rows.add_row([
            one.name.to_string(),
            one.offset.to_string(),
            grouped(one.lag),
            one.readers.to_string(),
        ]);
    }
    if report.cursors.is_empty() { Ok(()) } else { print_table(&rows) }
}

fn position(text: &str) -> Result<StreamPosition, String> {
    match text.contains(':') {
        true => timestamp(text).map(position_at),
        false => text.parse().map_err(|error| format!("{error}")),
    }
}
