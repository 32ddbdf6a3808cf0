//! `bellwether consume`: writes message bodies to standard output, or passes each to a command, and
//! acks them afterwards (at-least-once).

use std::borrow::Cow;
use std::time::{Duration, Instant};

use bellwether_client::{
    Client, Consumer, ConsumerBuilder, Delivery, ExchangeName, Outcome, QueueName, ReplyError,
    RoutingKey, SettleError, Settled,
};
pub(super) use bellwether_management::operations::text::{header_json, hex};
use clap::Args;
use futures::FutureExt as _;
use indicatif::ProgressBar;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::exec::Worker;
use super::forward::{ForwardArgs, Forwarder};
use super::sink::{Line, Sink, SinkArgs};
use super::{ClientArgs, outage, waiting};
use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;
use crate::values::{ByteSize, DurationArg};

/// Maximum number of messages written and acked together.
const BATCH_MAX: usize = 500;
/// The prefetch without `--prefetch` and `--exec`.
const PREFETCH_DEFAULT: u32 = 500;
/// Maximum number of ack batches awaiting confirmation.
const SETTLES_MAX: usize = 64;
/// Without `--follow` or `--count`, check whether the queue is empty after this long without a
/// delivery.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Flags of `consume`.
#[derive(Args, Debug)]
#[command(
    after_help = "Without --count or --follow, the command exits when the queue has no ready messages.\n\
         With --reply-queue or --exchange, it keeps waiting instead.\n\
         Each message is acknowledged once a pipe's reader has taken it, or a file has it on disk. \
         The other messages stay in the queue.\n\
         Without --follow, the command fails if the queue cannot deliver, or a pipe's reader takes \
         nothing, for as long as --timeout.\n\n\
         Warning: a message that the reader has taken is acknowledged even if the reader dies \
         before processing it. Use --exec to acknowledge only what was processed."
)]
pub struct ConsumeArgs {
    /// Queue to consume from
    #[arg(required_unless_present_any = ["reply_queue", "exchange"])]
    queue: Option<QueueName>,
    /// Consume from a new reply queue, which is deleted on exit; its name is printed to
    /// standard error
    #[arg(long, visible_alias = "exclusive", conflicts_with = "queue")]
    reply_queue: bool,
    /// Subscribe to this exchange through a temporary queue, which is deleted on exit; its name is
    /// printed to standard error once it is bound
    #[arg(long, value_name = "NAME", conflicts_with_all = ["queue", "reply_queue"])]
    exchange: Option<ExchangeName>,
    /// Routing key or topic pattern to bind with; may be repeated [default: the empty key]
    #[arg(long = "key", visible_alias = "routing-key", value_name = "KEY", requires = "exchange",
          conflicts_with_all = ["queue", "reply_queue"])]
    keys: Vec<RoutingKey>,
    /// Send this text as the reply to each message that requests one
    #[arg(long, value_name = "TEXT")]
    reply: Option<String>,
    /// Run this shell command for each message, with the body (or, with --json, the JSON object) on
    /// standard input. Exit code 0 acknowledges the message; any other requeues it after a growing
    /// pause, with the exit code and the last line of standard error as its failure reason. Without
    /// --follow, five failures in a row end the command
    #[arg(long, value_name = "CMD", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    exec: Option<String>,
    /// Kill an --exec command that has run for this long, and requeue its message; 0s for no limit
    /// [default: the queue's consumer timeout, if it has one]
    #[arg(long, value_name = "TIME", requires = "exec")]
    exec_timeout: Option<DurationArg>,
    #[command(flatten)]
    forward: ForwardArgs,
    /// Exit after N messages, waiting for them if necessary
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Keep waiting for new messages
    #[arg(long, conflicts_with = "count")]
    follow: bool,
    /// Maximum number of unacknowledged messages [default: 500, or 1 with --exec, or with
    /// --ack-timeout into a pipe]
    #[arg(long, value_name = "N", conflicts_with = "reply_queue", value_parser = clap::value_parser!(u32).range(1..))]
    prefetch: Option<u32>,
    /// Maximum total size of unacknowledged messages, such as 4MiB
    #[arg(long, value_name = "SIZE", conflicts_with = "reply_queue")]
    prefetch_bytes: Option<ByteSize>,
    /// Consumer priority: consumers with a higher priority are served first while they have
    /// capacity
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        allow_negative_numbers = true,
        conflicts_with = "reply_queue"
    )]
    priority: i16,
    /// Requeue a message that is not written and acknowledged within this time, such as 30s
    /// [default: never]
    #[arg(long, value_name = "TIME", conflicts_with = "reply_queue")]
    ack_timeout: Option<DurationArg>,
    #[command(flatten)]
    sink: SinkArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Consumes until the queue is empty, `--count` is reached, or a signal arrives.
pub async fn run(args: ConsumeArgs) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    // With `--follow`, a signal is the normal way to exit. Unwritten messages are released.
    let interrupted = || if args.follow { Ok(()) } else { Err(Failure::Interrupted) };
    let client = args.client.client().await?;
    let sink = match args.queue.is_some() && args.exec.is_none() && args.reply.is_none() {
        true => Sink::open(&args.sink, (!args.follow).then_some(args.client.timeout.0))?,
        // A temporary queue takes its messages with it, and `--exec` writes nothing. With `--reply`
        // the reply handles the request, and must not wait for a reader of the output.
        false => Sink::Unchecked,
    };
    let forwarder = tokio::select! {
        started = Forwarder::start(&client, &args.forward, args.follow) => started?,
        () = signals.next() => return interrupted(),
    };
    let consumer = start_consumer(&client, &args, prefetch(&args, &sink));
    let mut consumer = tokio::select! {
        started = consumer => started?,
        () = signals.next() => return interrupted(),
    };
    let queue = QueueName::new(consumer.queue()).map_err(Failure::not_done)?;
    let bar = match args.exec {
        // The command writes to the same terminal.
        Some(_) => ProgressBar::hidden(),
        None => progress::bar(&progress::multi_bar(), "received", args.count),
    };
    let settles = SettleTracker::start();
    let mut writer =
        Writer { args: &args, queue, received: 0, bar, sink, forwarder, unwritten: Vec::new() };
    let consumed = tokio::select! {
        consumed = writer.consume(&client, &mut consumer, &settles) => consumed,
        () = signals.next() => interrupted(),
    };
    writer.bar.finish_and_clear();
    if !writer.unwritten.is_empty() {
        consumer.stop_and_release(writer.unwritten);
    }
    consumer.close().await;
    let forwarded = writer.forwarder.map_or(Ok(()), Forwarder::finish);
    match (consumed, settles.finish().await.and(forwarded)) {
        // An unknown ack outcome takes precedence over the reason that consuming stopped.
        (_, Err(Failure::Unknown(text))) => Err(Failure::Unknown(text)),
        (consumed, verdict) => consumed.and(verdict),
    }
}

fn prefetch(args: &ConsumeArgs, sink: &Sink) -> u32 {
    // The ack timeout of a prefetched message would run while the reader works on earlier ones.
    let is_one_by_one =
        args.exec.is_some() || args.ack_timeout.is_some() && sink.waits_for_reader();
    args.prefetch.unwrap_or(if is_one_by_one { 1 } else { PREFETCH_DEFAULT })
}

async fn start_consumer(
    client: &Client,
    args: &ConsumeArgs,
    prefetch: u32,
) -> Result<Consumer, Failure> {
    match (&args.queue, &args.exchange) {
        (Some(queue), _) => {
            let consumer = configure(client.consumer(queue.as_str()), args, prefetch);
            outage::attach(client, queue, consumer.start()).await
        }
        (None, Some(exchange)) => subscribe(client, exchange, args, prefetch).await,
        (None, None) => reply_consumer(client).await,
    }
}

fn configure(consumer: ConsumerBuilder, args: &ConsumeArgs, prefetch: u32) -> ConsumerBuilder {
    // Cap the prefetch at `--count`, so that extra messages are not withheld from other consumers
    // and then requeued.
    let wanted =
        args.count.map_or(prefetch, |count| prefetch.min(u32::try_from(count).unwrap_or(u32::MAX)));
    let consumer = consumer.prefetch(wanted).priority(args.priority);
    let consumer = match args.prefetch_bytes {
        Some(size) => consumer.prefetch_bytes(size.0),
        None => consumer,
    };
    match args.ack_timeout {
        Some(time) => consumer.ack_timeout(time.0),
        None => consumer,
    }
}

/// Consumes from a new ephemeral queue that is bound to `exchange`.
async fn subscribe(
    client: &Client,
    exchange: &ExchangeName,
    args: &ConsumeArgs,
    prefetch: u32,
) -> Result<Consumer, Failure> {
    let queue = client.ephemeral_queue().await?;
    let keys = args.keys.iter().map(RoutingKey::as_str);
    for key in keys.chain(args.keys.is_empty().then_some("")) {
        queue.bind(exchange.as_str(), key).await?;
    }
    let consumer = configure(queue.consumer(), args, prefetch).start().await?;
    eprintln!("queue {}", queue.name());
    Ok(consumer)
}

/// Consumes from a new reply queue, which is deleted when this command exits.
async fn reply_consumer(client: &Client) -> Result<Consumer, Failure> {
    let consumer = client.reply_queue().await?;
    eprintln!("queue {}", consumer.queue());
    Ok(consumer)
}

struct Writer<'a> {
    args: &'a ConsumeArgs,
    queue: QueueName,
    received: u64,
    bar: ProgressBar,
    sink: Sink,
    forwarder: Option<Forwarder<'a>>,
    /// The deliveries that the sink has yet to take. They are released at the end.
    unwritten: Vec<Delivery>,
}

impl Writer<'_> {
    async fn consume(
        &mut self,
        client: &Client,
        consumer: &mut Consumer,
        settles: &SettleTracker,
    ) -> Result<(), Failure> {
        let args = self.args;
        let limit = consumer.handler_limit(args.exec_timeout.map(|time| time.0));
        let mut worker = args.exec.as_deref().map(|exec| Worker::new(exec, args.follow, limit));
        if let Some(worker) = worker.as_mut().filter(|_| self.forwarder.is_some()) {
            worker.capture_output();
        }
        while self.left() > 0 {
            let batch = if let Some(worker) = &mut worker {
                let Some(mut batch) = self.batch(client, consumer).await? else { return Ok(()) };
                let processed = worker.process(&batch[0], &self.input(&batch[0])).await;
                let Ok(Some(output)) = processed else {
                    settles.track(consumer.requeue_all(batch)).await;
                    processed?;
                    continue;
                };
                if let Some(forwarder) = &mut self.forwarder {
                    self.received += u64::from(forwarder.forward(batch.remove(0), output).await?);
                    continue;
                }
                batch
            } else {
                // Lets a signal in between two turns of the sink.
                tokio::task::yield_now().await;
                if self.unwritten.is_empty() {
                    let Some(batch) = self.batch(client, consumer).await? else { return Ok(()) };
                    self.unwritten = batch;
                }
                self.write()?
            };
            if batch.is_empty() {
                continue;
            }
            self.received += batch.len() as u64;
            self.bar.inc(batch.len() as u64);
            let (done, again) = self.reply(batch).await;
            settles.track(consumer.ack_all(done)).await;
            if !again.is_empty() {
                settles.track(consumer.requeue_all(again)).await;
            }
        }
        Ok(())
    }

    /// Replies to the deliveries that request it. Returns those to ack, and those to requeue
    /// because a retry may succeed. A failed reply is only a warning, since the requester may be
    /// gone.
    async fn reply(&self, batch: Vec<Delivery>) -> (Vec<Delivery>, Vec<Delivery>) {
        let Some(text) = &self.args.reply else { return (batch, Vec::new()) };
        let (mut done, mut again) = (Vec::new(), Vec::new());
        for delivery in batch {
            match delivery.reply(text.clone()).await {
                Ok(()) | Err(ReplyError::NotAsked) => done.push(delivery),
                Err(error) => {
                    self.bar.suspend(|| eprintln!("warning: a reply was not accepted: {error}"));
                    let place = if error.is_worth_retrying() { &mut again } else { &mut done };
                    place.push(delivery);
                }
            }
        }
        (done, again)
    }

    fn left(&self) -> u64 {
        self.args.count.map_or(u64::MAX, |count| count.saturating_sub(self.received))
    }

    /// Waits for one delivery and adds those already buffered. Returns `None` when there are no
    /// more.
    async fn batch(
        &self,
        client: &Client,
        consumer: &mut Consumer,
    ) -> Result<Option<Vec<Delivery>>, Failure> {
        let Some(first) = self.first(client, consumer).await? else { return Ok(None) };
        let most = usize::try_from(self.left()).unwrap_or(usize::MAX).min(BATCH_MAX);
        let mut batch = vec![first];
        while batch.len() < most && self.args.exec.is_none() {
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
        // A queue that this command created starts empty, so that is no reason to exit.
        if self.args.queue.is_none() {
            return Ok(consumer.next().await.transpose()?);
        }
        let exits_when_empty = !self.args.follow && self.args.count.is_none();
        let timeout = (!self.args.follow).then_some(self.args.client.timeout.0);
        tokio::select! {
            biased;
            next = consumer.next() => Ok(next.transpose()?),
            failure = outage::watch(client, &self.queue, timeout, &self.bar) => Err(failure),
            empty = self.until_empty(client), if exits_when_empty => empty.map(|()| None),
        }
    }

    /// Returns once the queue has nothing more to deliver.
    async fn until_empty(&self, client: &Client) -> Result<(), Failure> {
        let mut notice_at = Some(Instant::now() + waiting::FIRST_NOTICE_AFTER);
        loop {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            let counts = client.describe(&self.queue).await?.counts;
            let is_due = notice_at.take_if(|at| *at <= Instant::now()).is_some();
            // During an outage, messages can be assigned to this consumer but held back.
            if (counts.ready == 0 && counts.delivered > 0 || is_due)
                && outage::cause(client, &self.queue).await.is_some()
            {
                continue;
            }
            if counts.ready == 0 {
                return Ok(());
            }
            if is_due {
                let queue = &self.queue;
                self.bar.suspend(|| {
                    eprintln!(
                        "Waiting: queue {queue} has ready messages, but they are reserved for \
                         another consumer or wait for a retry delay."
                    );
                });
            }
        }
    }

    /// The standard input of the `--exec` command.
    fn input<'d>(&self, delivery: &'d Delivery) -> Cow<'d, [u8]> {
        match self.args.client.json {
            true => Cow::Owned(format!("{}\n", as_json(&self.queue, delivery)).into_bytes()),
            false => Cow::Borrowed(&delivery.body()[..]),
        }
    }

    fn write(&mut self) -> Result<Vec<Delivery>, Failure> {
        let Writer { args, queue, bar, sink, unwritten, .. } = self;
        bar.suspend(|| write_front(sink, queue, unwritten, args.client.json))
    }
}

/// Writes from the front of `unwritten`, and removes and returns what is safe to ack.
pub(super) fn write_front(
    sink: &mut Sink,
    queue: &QueueName,
    unwritten: &mut Vec<Delivery>,
    json: bool,
) -> Result<Vec<Delivery>, Failure> {
    let taken = sink.write(unwritten, |delivery| match json {
        true => Line::Json(as_json(queue, delivery)),
        false => Line::Body(delivery.body()),
    })?;
    Ok(unwritten.drain(..taken).collect())
}

fn as_json(queue: &QueueName, delivery: &Delivery) -> Value {
    let mut value = json!({
        "queue": queue.as_str(),
        "offset": delivery.offset(),
        "epoch": delivery.epoch(),
        "redelivered": delivery.redelivered(),
        "returns": delivery.requeue_count(),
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
    super::body::add_to_json(&mut value, delivery.body(), || delivery.decode());
    value
}

/// Awaits ack outcomes in the background while more messages are written.
struct SettleTracker {
    open: mpsc::Sender<Settled>,
    counting: JoinHandle<Result<(), SettleError>>,
}

impl SettleTracker {
    fn start() -> SettleTracker {
        let (open, mut coming) = mpsc::channel::<Settled>(SETTLES_MAX);
        let counting = tokio::spawn(async move {
            let mut unknown = Ok(());
            while let Some(settled) = coming.recv().await {
                match settled.await {
                    Ok(()) => (),
                    // The messages will be redelivered, so this is only a warning.
                    Err(error) if error.outcome() == Outcome::NotDone => {
                        eprintln!("warning: {error}")
                    }
                    Err(error) => unknown = unknown.and(Err(error)),
                }
            }
            unknown
        });
        SettleTracker { open, counting }
    }

    async fn track(&self, settled: Settled) {
        // Cannot fail: the receiving task runs until this sender is dropped.
        let _taken = self.open.send(settled).await;
    }

    async fn finish(self) -> Result<(), Failure> {
        drop(self.open);
        let counted = self.counting.await.map_err(|error| Failure::NotDone(error.to_string()))?;
        counted.map_err(|error| {
            Failure::Unknown(format!(
                "some messages were written but may not have been acknowledged: {error}"
            ))
        })
    }
}
