//! `bellwether consume`: bodies to standard output, each acknowledged after it was written.

use std::io::Write as _;
use std::time::Duration;

use bellwether_client::{
    Client, Consumer, Delivery, HeaderValue, Outcome, QueueName, ReplyError, SettleError, Settled,
};
use clap::Args;
use futures::FutureExt as _;
use indicatif::ProgressBar;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::{ClientArgs, waiting};
use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;
use crate::values::{ByteSize, Span};

/// Messages written and acknowledged together.
const BATCH_MAX: usize = 500;
/// Batches whose acknowledgement is waited for.
const SETTLES_MAX: usize = 64;
/// Without --follow and --count: nothing has come for so long, so ask whether the queue is empty.
const QUIET: Duration = Duration::from_millis(500);

/// Flags of `consume`.
#[derive(Args, Debug)]
#[command(
    after_help = "Without --count and --follow, it ends when no message waits in the queue.\n\
    A message is acknowledged once its body is written; what could not be written goes back to its queue."
)]
pub struct ConsumeArgs {
    /// From this queue
    #[arg(required_unless_present = "exclusive")]
    queue: Option<QueueName>,
    /// From a queue of its own, whose name is written to standard error; it is gone with this command
    #[arg(long, conflicts_with = "queue")]
    exclusive: bool,
    /// Answer each message that asks for a reply with this text
    #[arg(long, value_name = "TEXT")]
    reply: Option<String>,
    /// End after so many messages; wait for them when there are fewer
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Go on waiting for more
    #[arg(long, conflicts_with = "count")]
    follow: bool,
    /// At most so many messages taken and not acknowledged
    #[arg(long, value_name = "N", default_value_t = 500, conflicts_with = "exclusive", value_parser = clap::value_parser!(u32).range(1..))]
    prefetch: u32,
    /// Take no more while those have so many bytes together, such as 4MiB
    #[arg(long, value_name = "SIZE", conflicts_with = "exclusive")]
    prefetch_bytes: Option<ByteSize>,
    /// Leave the messages to consumers of a higher priority while they have room
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        allow_negative_numbers = true,
        conflicts_with = "exclusive"
    )]
    priority: i16,
    /// Give a message back to the queue that could not be written and acknowledged for so long, such as 30s [default: never]
    #[arg(long, value_name = "TIME", conflicts_with = "exclusive")]
    ack_timeout: Option<Span>,
    #[command(flatten)]
    client: ClientArgs,
}

/// Consumes until there is no more, or enough.
pub async fn run(args: ConsumeArgs) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    // For --follow, a signal is the usual end. What was taken and not written goes back.
    let interrupted = || if args.follow { Ok(()) } else { Err(Failure::Interrupted) };
    let client = args.client.client().await?;
    // Not more than asked for, lest messages beyond are taken from other consumers only to be given back.
    let wanted = args
        .count
        .map_or(args.prefetch, |count| args.prefetch.min(u32::try_from(count).unwrap_or(u32::MAX)));
    let consumer = async {
        let Some(queue) = &args.queue else { return own_queue(&client).await };
        let consumer = client.consumer(queue.as_str()).prefetch(wanted).priority(args.priority);
        let consumer = match args.prefetch_bytes {
            Some(size) => consumer.prefetch_bytes(size.0),
            None => consumer,
        };
        let consumer = match args.ack_timeout {
            Some(time) => consumer.ack_timeout(time.0),
            None => consumer,
        };
        Ok(waiting::for_the_queue(queue, consumer.start()).await?)
    };
    let mut consumer = tokio::select! {
        started = consumer => started?,
        () = signals.next() => return interrupted(),
    };
    let queue = QueueName::new(consumer.queue()).map_err(Failure::not_done)?;
    let bar = progress::bar(&progress::board(), "received", args.count);
    let settles = Settles::start();
    let mut writer = Writer { args: &args, queue, taken: 0, bar };
    let consumed = tokio::select! {
        consumed = writer.consume(&client, &mut consumer, &settles) => consumed,
        () = signals.next() => interrupted(),
    };
    writer.bar.finish_and_clear();
    consumer.close().await;
    match (consumed, settles.verdict().await) {
        // That nobody knows of some outweighs why there came no more.
        (_, Err(Failure::Unknown(words))) => Err(Failure::Unknown(words)),
        (consumed, verdict) => consumed.and(verdict),
    }
}

/// A queue that is gone with this command.
async fn own_queue(client: &Client) -> Result<Consumer, Failure> {
    let consumer = client.exclusive().await?;
    eprintln!("queue {}", consumer.queue());
    Ok(consumer)
}

struct Writer<'a> {
    args: &'a ConsumeArgs,
    queue: QueueName,
    taken: u64,
    bar: ProgressBar,
}

impl Writer<'_> {
    async fn consume(
        &mut self,
        client: &Client,
        consumer: &mut Consumer,
        settles: &Settles,
    ) -> Result<(), Failure> {
        while self.left() > 0 {
            let Some(batch) = self.batch(client, consumer).await? else { return Ok(()) };
            self.taken += batch.len() as u64;
            self.write(&batch)?;
            self.bar.inc(batch.len() as u64);
            let (done, again) = self.reply(batch).await;
            settles.expect(consumer.ack_all(done)).await;
            if !again.is_empty() {
                settles.expect(consumer.return_all(again)).await;
            }
        }
        Ok(())
    }

    /// Answers those that ask for it, and tells them from those for which that may work later. Whoever asked may be gone: that is said, and no failure.
    async fn reply(&self, batch: Vec<Delivery>) -> (Vec<Delivery>, Vec<Delivery>) {
        let Some(text) = &self.args.reply else { return (batch, Vec::new()) };
        let (mut done, mut again) = (Vec::new(), Vec::new());
        for delivery in batch {
            match delivery.reply(text.clone()).await {
                Ok(()) | Err(ReplyError::NotAsked) => done.push(delivery),
                Err(error) => {
                    self.bar.suspend(|| eprintln!("warning: a reply was not taken: {error}"));
                    let place = if error.is_worth_retrying() { &mut again } else { &mut done };
                    place.push(delivery);
                }
            }
        }
        (done, again)
    }

    fn left(&self) -> u64 {
        self.args.count.map_or(u64::MAX, |count| count.saturating_sub(self.taken))
    }

    /// What is there now, at least one; `None` when there is no more.
    async fn batch(
        &self,
        client: &Client,
        consumer: &mut Consumer,
    ) -> Result<Option<Vec<Delivery>>, Failure> {
        let Some(first) = self.first(client, consumer).await? else { return Ok(None) };
        let most = usize::try_from(self.left()).unwrap_or(usize::MAX).min(BATCH_MAX);
        let mut batch = vec![first];
        while batch.len() < most {
            match consumer.next().now_or_never() {
                Some(Some(next)) => batch.push(next?),
                Some(None) | None => break,
            }
        }
        Ok(Some(batch))
    }

    async fn first(
        &self,
        client: &Client,
        consumer: &mut Consumer,
    ) -> Result<Option<Delivery>, Failure> {
        // Of a queue of its own nobody tells how much waits.
        let patient = self.args.follow || self.args.count.is_some() || self.args.exclusive;
        loop {
            let next = consumer.next();
            if patient {
                return Ok(next.await.transpose()?);
            }
            match tokio::time::timeout(QUIET, next).await {
                Ok(next) => return Ok(next.transpose()?),
                Err(_) if client.describe(&self.queue).await?.counts.ready == 0 => {
                    return Ok(None);
                }
                // More is on its way, perhaps from a new leader.
                Err(_) => (),
            }
        }
    }

    fn write(&self, batch: &[Delivery]) -> Result<(), Failure> {
        self.bar.suspend(|| write_bodies(&self.queue, batch, self.args.client.json))
    }
}

/// Written and flushed, so that nothing is acknowledged that the reader cannot have.
pub(super) fn write_bodies(
    queue: &QueueName,
    batch: &[Delivery],
    json: bool,
) -> Result<(), Failure> {
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    for delivery in batch {
        if json {
            serde_json::to_writer(&mut out, &as_json(queue, delivery))
                .map_err(std::io::Error::from)?;
        } else {
            out.write_all(delivery.body())?;
        }
        out.write_all(b"\n")?;
    }
    Ok(out.flush()?)
}

fn as_json(queue: &QueueName, delivery: &Delivery) -> Value {
    let mut value = json!({
        "queue": queue.as_str(),
        "offset": delivery.offset(),
        "epoch": delivery.epoch(),
        "redelivered": delivery.redelivered(),
        "returns": delivery.returns(),
        "time_ms": delivery.time_ms(),
        "exchange": delivery.exchange(),
        "routing_key": delivery.routing_key(),
    });
    if let Ok(headers) = delivery.headers()
        && !headers.0.is_empty()
    {
        value["headers"] =
            headers.0.iter().map(|(name, header)| (name.clone(), header_json(header))).collect();
    }
    // A body that is no text would come out changed.
    match std::str::from_utf8(delivery.body()) {
        Ok(text) => value["body"] = json!(text),
        Err(_) => value["body_hex"] = json!(hex(delivery.body())),
    }
    value
}

pub(super) fn header_json(header: &HeaderValue) -> Value {
    match header {
        HeaderValue::Nil => Value::Null,
        HeaderValue::Bool(truth) => json!(truth),
        HeaderValue::UInt(number) => json!(number),
        HeaderValue::Int(number) => json!(number),
        HeaderValue::Float(number) => json!(number),
        HeaderValue::Text(text) => json!(text),
        HeaderValue::Binary(bytes) => json!({ "hex": hex(bytes) }),
        HeaderValue::List(values) => values.iter().map(header_json).collect(),
        HeaderValue::Map(values) => {
            values.iter().map(|(name, value)| (name.clone(), header_json(value))).collect()
        }
    }
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Waits for the outcomes of acknowledgements while further messages are written.
struct Settles {
    open: mpsc::Sender<Settled>,
    counting: JoinHandle<Result<(), SettleError>>,
}

impl Settles {
    fn start() -> Settles {
        let (open, mut coming) = mpsc::channel::<Settled>(SETTLES_MAX);
        let counting = tokio::spawn(async move {
            let mut unknown = Ok(());
            while let Some(settled) = coming.recv().await {
                match settled.await {
                    Ok(()) => (),
                    // They come again, to this consumer or another: said, and no failure.
                    Err(error) if error.outcome() == Outcome::NotDone => {
                        eprintln!("warning: {error}")
                    }
                    Err(error) => unknown = unknown.and(Err(error)),
                }
            }
            unknown
        });
        Settles { open, counting }
    }

    async fn expect(&self, settled: Settled) {
        // The task ends only when this sender is gone.
        let _taken = self.open.send(settled).await;
    }

    async fn verdict(self) -> Result<(), Failure> {
        drop(self.open);
        let counted = self.counting.await.map_err(|error| Failure::NotDone(error.to_string()))?;
        counted.map_err(|error| {
            Failure::Unknown(format!(
                "some messages were written, but perhaps not acknowledged: {error}"
            ))
        })
    }
}
