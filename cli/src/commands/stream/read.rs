//! `bellwether stream read`: writes a stream's messages to standard output. With a cursor, each is
//! acknowledged after it is written.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_client::admin::CursorName;
use bellwether_client::{
    Client, PartitionMessage, PartitionedReader, QueueName, ReadError, Reader, StreamPosition,
};
use bellwether_protocol::stream::StreamFilter;
use clap::Args;
use futures::FutureExt as _;

use crate::commands::browse::as_json;
use crate::commands::sink::{Line, Sink, SinkArgs};
use crate::commands::table::{print_notice, print_warning};
use crate::commands::{ClientArgs, waiting};
use crate::outcome::Failure;
use crate::signals::Signals;

/// Maximum number of messages written together.
const BATCH_MAX: usize = 500;

/// How often a member that is to exit asks how far the other members have come.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Flags of `stream read`.
#[derive(Args, Debug)]
#[command(
    after_help = "Without --count or --follow, the command exits after the last message that existed when it began.\n\
         A cursor moves past a message once a pipe's reader has taken it, or a file has it on disk. \
         Without --follow, the command then fails if the reader takes nothing for as long as --timeout."
)]
pub struct ReadArgs {
    /// Stream name
    name: QueueName,
    /// Where to start, unless the cursor exists: first, last, next, an offset, an interval back
    /// from now (30m, 7D), or a time (2027-01-31T09:00:00Z)
    #[arg(long, value_name = "POSITION", default_value = "first", value_parser = super::position)]
    from: StreamPosition,
    /// Resume from this cursor, and move it past each message that is written. The readers of one
    /// cursor share the partitions of a partitioned stream
    #[arg(long, value_name = "NAME")]
    cursor: Option<CursorName>,
    /// Write only messages whose x-stream-filter-value header has this value; may be repeated
    #[arg(long = "filter", value_name = "VALUE")]
    filters: Vec<String>,
    /// Exit after N messages, waiting for them if necessary
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Keep waiting for new messages
    #[arg(long, conflicts_with = "count")]
    follow: bool,
    #[command(flatten)]
    sink: SinkArgs,
}

pub async fn run(client: &Client, args: &ReadArgs, common: &ClientArgs) -> Result<(), Failure> {
    let sink = match args.cursor {
        Some(_) => Sink::open(&args.sink, (!args.follow).then_some(common.timeout.0))?,
        None => Sink::Unchecked,
    };
    let writer = Writer { sink, json: common.json };
    let mut signals = Signals::catch()?;
    let builder = client.reader(args.name.as_str()).from(args.from);
    let builder = args.cursor.iter().fold(builder, |builder, name| builder.cursor(name.as_str()));
    let mut reader = match super::partitioned::find(client, &args.name).await? {
        Some(_) => {
            if matches!(args.from, StreamPosition::Offset(1..)) {
                print_warning("each partition has offsets of its own, and --from applies to each");
            }
            builder.start_partitioned().await?
        }
        None => waiting::for_the_queue(&args.name, builder.start()).await?.into(),
    };
    if matches!(reader.partitions(), [only] if only.is_standby()) {
        print_notice("the cursor has an active reader; waiting as its standby");
    }
    if let Some(cursor) = args.cursor.as_ref().filter(|_| args.from != StreamPosition::First) {
        print_notice(&format!("note: --from applies only if cursor {cursor} is new"));
    }
    let mut unread = Unread::of(client, &reader, args).await?;
    let read = tokio::select! {
        read = write_all(client, &mut reader, &mut unread, args, writer) => read,
        () = signals.next() => if args.follow { Ok(()) } else { Err(Failure::Interrupted) },
    };
    reader.close().await?;
    read
}

/// The partitions that the command has yet to finish, each with the offset at which it does.
struct Unread(BTreeMap<usize, u64>);

impl Unread {
    async fn of(
        client: &Client,
        reader: &PartitionedReader,
        args: &ReadArgs,
    ) -> Result<Unread, Failure> {
        let mut unread = Unread(BTreeMap::new());
        for (index, partition) in reader.partitions().iter().enumerate() {
            let end = match args.follow || args.count.is_some() {
                true => u64::MAX,
                false => client.describe_stream(partition.stream()).await?.end,
            };
            unread.0.insert(index, end);
            unread.advance(index, partition.start_offset());
        }
        Ok(unread)
    }

    fn advance(&mut self, partition: usize, next: u64) {
        if self.0.get(&partition).is_some_and(|end| next >= *end) {
            self.0.remove(&partition);
        }
    }

    /// Accounts for what other readers of the cursor have finished.
    async fn catch_up(
        &mut self,
        client: &Client,
        partitions: &[Reader],
        cursor: &CursorName,
    ) -> Result<(), Failure> {
        for index in Vec::from_iter(self.0.keys().copied()) {
            let report = client.describe_stream(partitions[index].stream()).await?;
            if let Some(found) = report.cursors.iter().find(|one| one.name == *cursor) {
                self.advance(index, found.offset);
            }
        }
        Ok(())
    }
}

/// Filters here and not in the broker, so that it sees when the reader has passed an end.
async fn write_all(
    client: &Client,
    reader: &mut PartitionedReader,
    unread: &mut Unread,
    args: &ReadArgs,
    mut writer: Writer,
) -> Result<(), Failure> {
    let filter = StreamFilter { values: args.filters.clone(), match_unfiltered: false };
    let mut left = args.count.unwrap_or(u64::MAX);
    let shared_cursor = args.cursor.as_ref().filter(|_| !args.follow && args.count.is_none());
    let mut batch = Vec::new();
    while !unread.0.is_empty() && left > 0 {
        let mut read = reader.next().now_or_never();
        if read.is_none() || batch.len() >= BATCH_MAX {
            writer.write(reader, &mut batch).await?;
        }
        if read.is_none() {
            read = tokio::time::timeout(PROGRESS_INTERVAL, reader.next()).await.ok();
        }
        match read {
            Some(Ok(message)) => {
                unread.advance(message.partition(), message.offset() + 1);
                if filter.selects(message.encoded_headers()) {
                    left -= 1;
                    batch.push(message);
                } else {
                    reader.ack(&message);
                }
            }
            Some(Err(missed @ ReadError::Overtaken { end, .. })) => {
                print_warning(&missed.to_string());
                unread.advance(reader.last_partition(), end);
            }
            Some(Err(error)) => {
                writer.write(reader, &mut batch).await?;
                return Err(Failure::not_done(error));
            }
            None => {
                if let Some(cursor) = shared_cursor {
                    unread.catch_up(client, reader.partitions(), cursor).await?;
                }
            }
        }
    }
    writer.write(reader, &mut batch).await
}

struct Writer {
    sink: Sink,
    json: bool,
}

impl Writer {
    /// Writes and acks the whole batch.
    async fn write(
        &mut self,
        reader: &PartitionedReader,
        batch: &mut Vec<PartitionMessage>,
    ) -> Result<(), Failure> {
        while !batch.is_empty() {
            let taken = self.sink.write(batch, |message| match self.json {
                true => {
                    Line::Json(as_json(reader.partitions()[message.partition()].stream(), message))
                }
                false => Line::Body(message.body()),
            })?;
            batch.drain(..taken).for_each(|message| reader.ack(&message));
            // Lets a signal in between two turns of the sink.
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}
