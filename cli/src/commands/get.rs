//! `bellwether get`: so many messages of a queue to standard output, and no more taken than were asked for.

use std::time::{Duration, Instant};

use bellwether_client::{Client, QueueName};
use clap::Args;

use super::consume::write_bodies;
use super::table::counted;
use super::{ClientArgs, waiting};
use crate::outcome::Failure;
use crate::signals::Signals;
use crate::values::Span;

/// Messages taken, written and settled together.
const BATCH_MAX: u32 = 500;

/// Flags of `get`.
#[derive(Args, Debug)]
#[command(
    after_help = "Nothing is taken that was not asked for. A message is acknowledged once its body is written, unless --requeue is given: then it goes back to its\n\
    place, which counts as a return. To look without taking, see `bellwether queue browse`."
)]
pub struct GetArgs {
    /// From this queue
    queue: QueueName,
    /// At most so many messages
    #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// How long to wait for the first, when there is none
    #[arg(long, value_name = "TIME", default_value = "0s")]
    wait: Span,
    /// Acknowledge them: they are gone for good. So it is when nothing is said
    #[arg(long, conflicts_with = "requeue")]
    ack: bool,
    /// Give them back when all are written
    #[arg(long)]
    requeue: bool,
    /// Reject them: they go to the queue's dead-letter exchange, or are gone where it has none
    #[arg(long, conflicts_with_all = ["ack", "requeue"])]
    reject: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// Takes what is there, up to the number that was asked for.
pub async fn run(args: GetArgs) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let client = args.client.client().await?;
    let puller = waiting::for_the_queue(&args.queue, client.consumer(args.queue.as_str()).puller());
    let mut puller = signals.unless(async { Ok(puller.await?) }).await?;
    let until = Instant::now() + args.wait.0;
    let (mut taken, mut to_return) = (0, Vec::new());
    let got = signals
        .unless(async {
            while taken < args.count {
                // Only the first is waited for.
                let wait = match taken {
                    0 => until.saturating_duration_since(Instant::now()),
                    _ => Duration::ZERO,
                };
                let batch = puller.get((args.count - taken).min(BATCH_MAX), wait).await?;
                if batch.is_empty() {
                    break;
                }
                taken += u32::try_from(batch.len()).unwrap_or(u32::MAX);
                write_bodies(&args.queue, &batch, args.client.json)?;
                match args.requeue {
                    // Given back at once they would come again.
                    true => to_return.extend(batch),
                    false if args.reject => puller.reject_all(batch).await?,
                    false => puller.ack_all(batch).await?,
                }
            }
            Ok(())
        })
        .await;
    let returned = match to_return.is_empty() {
        true => Ok(()),
        false => puller.return_all(to_return).await,
    };
    puller.close().await;
    got?;
    returned?;
    if taken == 0 {
        eprintln!("{}", signals.unless(async { Ok(why_none(&client, &args.queue).await) }).await?);
    }
    Ok(())
}

/// That nothing was handed out does not say that nothing is there.
async fn why_none(client: &Client, queue: &QueueName) -> String {
    match client.describe(queue).await.map(|described| described.counts.ready) {
        Ok(0) => format!("nothing waits in queue {queue}"),
        Ok(ready) => format!(
            "nothing was handed out, though {} in queue {queue}: for its single active consumer, for a retry delay, or since just now. `bellwether queue browse` shows what is there",
            counted(ready, "message waits", "messages wait")
        ),
        Err(error) => format!(
            "nothing was handed out by queue {queue}; what waits there is not known: {error}"
        ),
    }
}
