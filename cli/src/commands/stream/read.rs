//! `bellwether stream read`: writes a stream's messages to standard output. With a cursor, each is
//! acknowledged after it is written.

use bellwether_client::{
    Client, CursorName, QueueName, ReadError, Reader, StreamMessage, StreamPosition,
};
use bellwether_protocol::stream::StreamFilter;
use clap::Args;
use futures::FutureExt as _;

use crate::commands::browse::as_json;
use crate::commands::output::Output;
use crate::commands::table::{print_notice, print_warning};
use crate::commands::waiting;
use crate::outcome::Failure;
use crate::signals::Signals;

/// Maximum number of messages written together.
const BATCH_MAX: usize = 500;

/// Flags of `stream read`.
#[derive(Args, Debug)]
#[command(
    after_help = "Without --count or --follow, the command exits after the last message that existed when it began."
)]
pub struct ReadArgs {
    /// Stream name
    name: QueueName,
    /// Where to start, unless the cursor exists: first, last, next, an offset, an interval back
    /// from now (30m, 7D), or a time (2027-01-31T09:00:00Z)
    #[arg(long, value_name = "POSITION", default_value = "first", value_parser = super::position)]
    from: StreamPosition,
    /// Resume from this cursor, and move it past each message that is written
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
}

pub async fn run(client: &Client, args: &ReadArgs, json: bool) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let builder = client.reader(args.name.as_str()).from(args.from);
    let builder = args.cursor.iter().fold(builder, |builder, name| builder.cursor(name.as_str()));
    let mut reader = waiting::for_the_queue(&args.name, builder.start()).await?;
    if reader.is_standby() {
        print_notice("the cursor has an active reader; waiting as its standby");
    }
    let end = match args.follow || args.count.is_some() {
        true => u64::MAX,
        false => client.describe_stream(&args.name).await?.end,
    };
    let read = tokio::select! {
        read = write_until(&mut reader, end, args, json) => read,
        () = signals.next() => if args.follow { Ok(()) } else { Err(Failure::Interrupted) },
    };
    reader.close().await?;
    read
}

/// Filters here and not in the broker, so that it sees when the reader has passed `end`.
async fn write_until(
    reader: &mut Reader,
    end: u64,
    args: &ReadArgs,
    json: bool,
) -> Result<(), Failure> {
    let filter = StreamFilter { values: args.filters.clone(), match_unfiltered: false };
    let (mut next, mut left) = (reader.start_offset(), args.count.unwrap_or(u64::MAX));
    let mut batch = Vec::new();
    while next < end && left > 0 {
        let read = match reader.next().now_or_never() {
            Some(read) if batch.len() < BATCH_MAX => read,
            ready => {
                write(reader, &mut batch, &args.name, json)?;
                match ready {
                    Some(read) => read,
                    None => reader.next().await,
                }
            }
        };
        match read {
            Ok(message) => {
                next = message.offset() + 1;
                if filter.selects(message.encoded_headers()) {
                    left -= 1;
                    batch.push(message);
                } else {
                    reader.ack(&message);
                }
            }
            Err(missed @ ReadError::Overtaken { end, .. }) => {
                print_warning(&missed.to_string());
                next = next.max(end);
            }
            Err(error) => {
                write(reader, &mut batch, &args.name, json)?;
                return Err(Failure::not_done(error));
            }
        }
    }
    write(reader, &mut batch, &args.name, json)
}

fn write(
    reader: &Reader,
    batch: &mut Vec<StreamMessage>,
    stream: &QueueName,
    json: bool,
) -> Result<(), Failure> {
    let mut out = Output::lock();
    for message in batch.iter() {
        match json {
            true => out.json(&as_json(stream, message))?,
            false => out.body(message.body())?,
        }
    }
    out.finish()?;
    batch.drain(..).for_each(|message| reader.ack(&message));
    Ok(())
}
