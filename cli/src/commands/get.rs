//! `bellwether get`: pulls up to `--count` messages from a queue, without prefetching, and writes
//! them to standard output.

use std::time::{Duration, Instant};

use bellwether_client::{Client, QueueName};
use bellwether_shard::names::shell_quote::quote_for_shell;
use clap::Args;

use super::consume::write_front;
use super::sink::{Sink, SinkArgs};
use super::table::{counted, print_notice};
use super::{ClientArgs, outage};
use crate::outcome::Failure;
use crate::signals::Signals;
use crate::values::DurationArg;

/// Maximum number of messages pulled, written and settled together.
const BATCH_MAX: u32 = 500;

/// Flags of `get`.
#[derive(Args, Debug)]
#[command(
    after_help = "Only the requested messages are fetched. Each is acknowledged once a pipe's \
         reader has taken it, or a file has it on disk. The command fails if the reader takes \
         nothing for as long as --timeout. With --requeue each message goes back to its position \
         instead, which does not count toward the delivery limit.\n\
         To view messages without consuming them, use `bellwether queue browse`."
)]
pub struct GetArgs {
    /// Queue to get messages from
    queue: QueueName,
    /// Maximum number of messages
    #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// How long to wait for the first message if the queue is empty
    #[arg(long, value_name = "TIME", default_value = "0s")]
    wait: DurationArg,
    /// Acknowledge the messages, which removes them permanently (the default)
    #[arg(long, conflicts_with = "requeue")]
    ack: bool,
    /// Put the messages back after all of them are written, without counting a delivery
    #[arg(long)]
    requeue: bool,
    /// Reject the messages: they go to the queue's dead-letter exchange, or are dropped if it has
    /// none
    #[arg(long, conflicts_with_all = ["ack", "requeue"])]
    reject: bool,
    #[command(flatten)]
    sink: SinkArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Pulls the available messages, up to `--count`.
pub async fn run(args: GetArgs) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let client = args.client.client().await?;
    let puller = client.consumer(args.queue.as_str()).puller();
    let mut puller = signals.interruptible(outage::attach(&client, &args.queue, puller)).await?;
    let until = Instant::now() + args.wait.0;
    let mut sink = match args.requeue {
        true => Sink::Unchecked,
        false => Sink::open(&args.sink, Some(args.client.timeout.0))?,
    };
    let (mut taken, mut unwritten, mut looked_at) = (0, Vec::new(), Vec::new());
    let got = signals
        .interruptible(async {
            while taken < args.count {
                // `--wait` applies only to the first message.
                let wait = match taken {
                    0 => until.saturating_duration_since(Instant::now()),
                    _ => Duration::ZERO,
                };
                let batch = puller.get((args.count - taken).min(BATCH_MAX), wait);
                unwritten = outage::explained(&client, &args.queue, batch).await?;
                if unwritten.is_empty() {
                    break;
                }
                taken += u32::try_from(unwritten.len()).unwrap_or(u32::MAX);
                while !unwritten.is_empty() {
                    let written =
                        write_front(&mut sink, &args.queue, &mut unwritten, args.client.json)?;
                    match args.requeue {
                        // Lets a signal in while the reader takes nothing.
                        _ if written.is_empty() => tokio::task::yield_now().await,
                        // Release at the end, or the next pull would return the same messages.
                        true => looked_at.extend(written),
                        false if args.reject => puller.reject_all(written).await?,
                        false => puller.ack_all(written).await?,
                    }
                }
            }
            Ok(())
        })
        .await;
    puller.stop_and_release(looked_at.into_iter().chain(unwritten));
    puller.close().await;
    got?;
    if taken == 0 {
        print_notice(&signals.interruptible(explain_empty_result(&client, &args.queue)).await?);
    }
    Ok(())
}

/// Explains an empty result, which does not always mean an empty queue. Fails if the queue has
/// messages that it cannot deliver.
async fn explain_empty_result(client: &Client, queue: &QueueName) -> Result<String, Failure> {
    let ready = client.describe(queue).await.map(|described| described.counts.ready);
    if ready != Ok(0)
        && let Some(cause) = outage::cause(client, queue).await
    {
        return Err(Failure::NotDone(cause));
    }
    Ok(match ready {
        Ok(0) => format!("no ready messages in queue {queue}"),
        Ok(ready) => format!(
            "nothing was delivered, though {} in queue {queue} (reserved for a single active \
             consumer, scheduled, waiting for a retry delay or for its group, or only just \
             published). See `bellwether queue browse {}`",
            counted(ready, "message is ready", "messages are ready"),
            quote_for_shell(queue.as_str())
        ),
        Err(error) => format!(
            "nothing was delivered from queue {queue}, and its message count is unavailable: \
             {error}"
        ),
    })
}
