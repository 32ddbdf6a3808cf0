//! `bellwether publish`: publishes messages from arguments, files or lines of standard input, or
//! generated for testing.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bellwether_client::{
    Client, ExchangeName, HeaderValue, Headers, Message, MessageProperties, Producer, QueueName,
    Receipt, RoutingKey,
};
use bellwether_management::operations::export::{ADDRESS_WARNING, Keeps, producer_into};
use bellwether_protocol::message::PRIORITY_MAX;
use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;
use tokio::io::BufReader;
use tokio::sync::watch;

use super::ClientArgs;
use super::binding_args::headers_of_json;
use super::bodies::{self, Lines};
use super::confirms::{
    Confirms, Outcomes, Target, percentiles_json, percentiles_text, rate, rounded,
};
use super::peeked_input::PeekedInput;
use super::publish_target;
use super::search::export_file::ExportReader;
use super::stream::partitioned;
use super::table::{counted, grouped, print_json, print_line, print_notice, print_warning};
use super::waiting::{self, PublishCounters};
use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;
use crate::values::{ByteSize, DurationArg, body_size, timestamp};

/// How long to wait for the outcome of the first line of standard input before reading on.
const FIRST_OUTCOME_WAIT: Duration = Duration::from_secs(2);
const UNREAD_INPUT_NOTE: &str = "note: any further input was not published";

/// Flags of `publish`.
#[derive(Args, Debug)]
#[command(
    group = clap::ArgGroup::new("where to").args(["queue", "exchange", "stream"]).required(true),
    after_help = "Without MESSAGE, --file, --from-export or --count, each line of standard input \
         is one message.\n\
         A message that matches no binding is dropped, and the command fails unless you pass \
         --allow-unroutable. It stops reading standard input once its target turns out to be \
         missing, forbidden or without a route.\n\
         With --producer, sequence numbers must increase: a message whose number is not above the \
         last one used is treated as a retry, and is confirmed without being stored again.\n\
         --timeout applies to each message from when it enters the window, so a large run can \
         take much longer."
)]
pub struct PublishArgs {
    /// Message bodies
    #[arg(value_name = "MESSAGE", conflicts_with = "count")]
    messages: Vec<String>,
    /// Publish a whole file, unchanged, as one message; - is standard input. Repeatable
    #[arg(long = "file", value_name = "PATH", conflicts_with_all = ["messages", "count"])]
    files: Vec<PathBuf>,
    /// Publish the messages that `queue export` saved, with their headers and properties. With
    /// --exchange, each is routed by its saved key unless --key is given
    #[arg(long, value_name = "PATH", conflicts_with_all = [
        "messages", "files", "count", "raw", "headers", "headers_json", "trace", "ttl", "delay",
        "at", "message_id", "content_type", "deduplication_key", "priority",
    ])]
    from_export: Option<PathBuf>,
    /// Keep the CR of a CRLF line ending, and byte-order marks, in lines from standard input
    #[arg(long)]
    raw: bool,
    /// Publish to this queue through the default exchange
    #[arg(long, value_name = "NAME", conflicts_with = "key")]
    queue: Option<QueueName>,
    /// Publish to this exchange
    #[arg(long, value_name = "NAME")]
    exchange: Option<ExchangeName>,
    /// Publish to the partition of this partitioned stream that --key hashes to
    #[arg(long, value_name = "NAME", requires = "key")]
    stream: Option<ExchangeName>,
    /// Have the broker refuse unroutable messages, instead of confirming and dropping them
    #[arg(long, conflicts_with = "queue")]
    mandatory: bool,
    /// Succeed even if messages match no binding and are dropped
    #[arg(long, conflicts_with_all = ["queue", "stream", "mandatory"])]
    allow_unroutable: bool,
    /// Routing key
    #[arg(long, visible_alias = "routing-key", value_name = "KEY", default_value = "")]
    key: RoutingKey,
    /// Generate N test messages
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Size of each generated message
    #[arg(long, value_name = "SIZE", default_value = "1KiB", value_parser = body_size,
          requires = "count")]
    size: ByteSize,
    /// Maximum number of messages per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Maximum number of unconfirmed messages
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=1_000_000))]
    window: usize,
    /// Add a string header to each message. Repeatable
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    headers: Vec<(String, String)>,
    /// Headers as JSON, for non-string values: {"pages": 3, "signed": true}
    #[arg(long = "headers-json", value_name = "JSON")]
    headers_json: Option<String>,
    /// Content type of each message, such as application/json
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Add a traceparent header and print the trace id; brokers with --otlp-endpoint then trace the
    /// messages
    #[arg(long)]
    trace: bool,
    /// Message TTL: expire each message that is not delivered within this time, such as 30s
    /// [default: unlimited]
    #[arg(long, value_name = "TIME")]
    ttl: Option<DurationArg>,
    /// Schedule the messages: deliver each no earlier than this long after it is stored, such as
    /// 15m. At most ten years
    #[arg(long, value_name = "TIME", conflicts_with = "at")]
    delay: Option<DurationArg>,
    /// Schedule the messages for this time in RFC 3339, such as 2030-01-31T09:00:00+01:00
    #[arg(long, value_name = "TIMESTAMP", value_parser = timestamp)]
    at: Option<SystemTime>,
    /// Message id of each message, by which a scheduled one can be cancelled or released
    #[arg(long, value_name = "ID")]
    message_id: Option<String>,
    /// Key of each message, by which a deduplicating queue or exchange recognizes duplicates
    #[arg(long, value_name = "KEY")]
    deduplication_key: Option<String>,
    /// Message priority, 0 to 9, for queues declared with --max-priority
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=i64::from(PRIORITY_MAX)))]
    priority: u8,
    /// Idempotent producer name: with --next, messages already published under this name are
    /// confirmed but not stored again
    #[arg(long, value_name = "NAME", requires = "next")]
    producer: Option<String>,
    /// Sequence number of the first message for --producer: 1 for a new producer, otherwise above
    /// the last one used
    #[arg(long, value_name = "N", requires = "producer", value_parser = number)]
    next: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

fn number(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(number) if number > 0 => Ok(number),
        _ => Err("sequence numbers start at 1 and must be above the last one used".to_owned()),
    }
}

/// Publishes the messages and prints a summary.
pub async fn run(args: PublishArgs) -> Result<(), Failure> {
    let mut source = Source::of(&args)?;
    let mut signals = Signals::catch()?;
    let client = signals.interruptible(args.client.client()).await?;
    if let Some(queue) = &args.queue {
        let advice = "pass --stream and --key, or name one of its partitions";
        signals.interruptible(partitioned::refuse(&client, queue.as_str(), advice)).await?;
    }
    if matches!(source, Source::Lines(_)) || args.files.iter().any(|path| bodies::is_stdin(path)) {
        signals.interruptible(check_target(&client, &args)).await?;
    }
    let producer = signals.interruptible(producer(&client, &args, &mut source)).await?;
    let template = template(&args)?;
    let bar = progress::bar(&progress::multi_bar(), "confirmed", source.length());
    let started = Instant::now();
    let seen = Arc::new(PublishCounters::default());
    let publishing = Publisher { producer: &producer, template, seen: &seen, bar: &bar };
    let outcomes = tokio::select! {
        outcomes = publishing.all(&mut source, &args, &mut signals) => outcomes,
        never = waiting::report_stalls(&producer, &seen, &bar) => match never {},
    };
    bar.finish_and_clear();
    let (outcomes, ended) = outcomes?;
    // Print the summary after a partial failure too. If nothing was confirmed, the error already
    // says so.
    let failed = ended.is_err() || outcomes.first_failure.is_some();
    if args.client.json || outcomes.confirmed > 0 || !failed {
        report(&outcomes, started.elapsed(), args.client.json)?;
    }
    let Outcomes { duplicates, unrouted, .. } = outcomes;
    outcomes.into_result()?;
    if unrouted > 0 {
        let dropped = counted(unrouted, "message was", "messages were");
        let text = format!("{dropped} dropped because no binding matched");
        if !args.allow_unroutable {
            return Err(Failure::NotDone(format!(
                "{text}; check the routing key and the bindings, or pass --allow-unroutable"
            )));
        }
        print_warning(&text);
    }
    ended?;
    if duplicates > 0 && args.from_export.is_some() {
        return Err(Failure::NotDone(format!(
            "a queue dropped {} because it still has the same deduplication key; keep the file, and \
             publish it again once the queue's cache-ttl has passed",
            counted(duplicates, "duplicate", "duplicates")
        )));
    }
    Ok(())
}

async fn check_target(client: &Client, args: &PublishArgs) -> Result<(), Failure> {
    match (&args.queue, &args.exchange) {
        (Some(queue), _) => publish_target::check_queue(client, queue).await,
        (None, Some(exchange)) => publish_target::check_exchange(client, exchange).await,
        // A partitioned stream is looked up with its producer.
        (None, None) => Ok(()),
    }
}

async fn producer(
    client: &Client,
    args: &PublishArgs,
    source: &mut Source,
) -> Result<Producer, Failure> {
    let mut builder = client.producer();
    builder = match (&args.queue, &args.exchange) {
        (Some(queue), _) => builder.to_queue(queue.as_str()),
        (None, exchange) => {
            let exchange = exchange.as_ref().map_or("", ExchangeName::as_str);
            builder.exchange(exchange).routing_key(args.key.as_str())
        }
    };
    if let Source::Export(export) = source {
        (builder, export.keeps) = match &args.queue {
            Some(queue) => producer_into(client, queue.as_str()).await?,
            None if args.key.as_str().is_empty() => (builder.allow_added_headers(), Keeps::Key),
            None => (builder.allow_added_headers(), Keeps::Nothing),
        };
        if args.queue.is_some() && export.keeps == Keeps::Nothing {
            print_warning(ADDRESS_WARNING);
        }
    }
    if let Some(name) = &args.stream {
        let missing =
            format!("there is no partitioned stream {name}; use --queue for an ordinary one");
        let stream = client.partitioned_stream(name).await?.ok_or(Failure::NotDone(missing))?;
        stream.check_complete().map_err(|error| Failure::NotDone(error.message))?;
        builder = builder.to_queue(stream.partition_for(args.key.as_str()).stream.as_str());
    }
    if let (Some(name), Some(next)) = (&args.producer, args.next) {
        builder = builder.named(name, next);
    }
    if args.mandatory {
        builder = builder.mandatory();
    }
    Ok(builder.window(args.window).start().await?)
}

/// Builds the headers and properties shared by all messages.
fn template(args: &PublishArgs) -> Result<Message, Failure> {
    let mut headers = match &args.headers_json {
        Some(json) => headers_of_json(json)?,
        None => Headers::default(),
    };
    let mut add = |name: String, value| headers.0.insert(name, HeaderValue::Text(value));
    for (name, value) in &args.headers {
        add(name.clone(), value.clone());
    }
    if args.trace {
        let (trace, span) = (rand::random::<u128>().max(1), rand::random::<u64>().max(1));
        eprintln!("trace {trace:032x}");
        add("traceparent".to_owned(), format!("00-{trace:032x}-{span:016x}-01"));
    }
    let mut message = Message::default();
    if args.message_id.is_some() || args.content_type.is_some() {
        // Before the headers, because properties replace `reply-to` and `correlation-id`.
        let mut properties = MessageProperties::default();
        properties.message_id.clone_from(&args.message_id);
        properties.content_type.clone_from(&args.content_type);
        message = message.with_properties(&properties).map_err(Failure::usage)?;
    }
    if !headers.0.is_empty() {
        message = message.with_headers(headers).map_err(Failure::usage)?;
    }
    if let Some(key) = &args.deduplication_key {
        message = message.with_deduplication_key(key).map_err(Failure::usage)?;
    }
    if let Some(DurationArg(delay)) = args.delay {
        message = message.with_delay(delay).map_err(Failure::usage)?;
    }
    if let Some(due) = args.at {
        message = message.with_due_time(due).map_err(Failure::usage)?;
    }
    let message = message.with_priority(args.priority).map_err(Failure::usage)?;
    match args.ttl {
        Some(DurationArg(ttl)) => message.with_ttl(ttl).map_err(Failure::usage),
        None => Ok(message),
    }
}

/// The state shared across one publish run.
struct Publisher<'a> {
    producer: &'a Producer,
    /// Each message is a clone of this one with its own body.
    template: Message,
    seen: &'a Arc<PublishCounters>,
    bar: &'a ProgressBar,
}

impl Publisher<'_> {
    /// Publishes everything in `source`, and returns the outcomes and the reason that sending
    /// stopped. After a signal or an error it still waits for outstanding confirms, until a second
    /// signal.
    async fn all(
        &self,
        source: &mut Source,
        args: &PublishArgs,
        signals: &mut Signals,
    ) -> Result<(Outcomes, Result<(), Failure>), Failure> {
        let (bar, seen) = (self.bar.clone(), Arc::clone(self.seen));
        let (report_outcome, mut last_outcome) = watch::channel((0, true));
        let mut confirms = Confirms::collect(move |index, is_confirmed| {
            seen.resolved();
            bar.inc(1);
            report_outcome.send_replace((index + 1, is_confirmed));
        });
        let mut sent_count = 0;
        let mut pace = args.rate.map(RateLimiter::of);
        let mut wait = FIRST_OUTCOME_WAIT;
        let ended = loop {
            match signals.interruptible(self.next(source, &mut pace)).await {
                Ok(Some((receipt, sent))) => confirms.track(receipt, sent).await?,
                Ok(None) => break Ok(()),
                Err(failure) => break Err(failure),
            }
            sent_count += 1;
            if source.holds_message() {
                match signals.interruptible(is_stored(&mut last_outcome, sent_count)).await {
                    Ok(true) => (),
                    Ok(false) => {
                        self.bar.suspend(|| print_notice(UNREAD_INPUT_NOTE));
                        break Ok(());
                    }
                    Err(failure) => break Err(failure),
                }
            }
            // All lines have one address, so reading on would only destroy more of them.
            if matches!(source, Source::Lines(_)) {
                match confirms.target(std::mem::take(&mut wait)).await {
                    Target::Untried | Target::Reachable => (),
                    Target::Unrouted if args.allow_unroutable => (),
                    Target::Unrouted | Target::Refusing => {
                        self.bar.suspend(|| print_notice(UNREAD_INPUT_NOTE));
                        break Ok(());
                    }
                }
            }
        };
        let outcomes = tokio::select! {
            outcomes = confirms.finish() => outcomes?,
            () = signals.next(), if matches!(ended, Err(Failure::Interrupted)) => {
                let open = counted(self.seen.open(), "message was", "messages were");
                return Err(Failure::Unknown(format!(
                    "interrupted by a second signal: {open} sent but not confirmed"
                )));
            }
        };
        Ok((outcomes, ended))
    }

    /// Sends the next message once the window has space. Cancelling the future loses no message
    /// that was counted as sent.
    async fn next(
        &self,
        source: &mut Source,
        pace: &mut Option<RateLimiter>,
    ) -> Result<Option<(Receipt, Instant)>, Failure> {
        let Some(message) = source.next(&self.template, pace).await? else { return Ok(None) };
        let sent = Instant::now();
        let receipt = self.producer.send(message).await?;
        self.seen.sent();
        Ok(Some((receipt, sent)))
    }
}

/// Waits for the outcome of message `number`, counted from 1. `last_outcome` has the number of the
/// last message with an outcome, and whether it was confirmed.
async fn is_stored(
    last_outcome: &mut watch::Receiver<(u64, bool)>,
    number: u64,
) -> Result<bool, Failure> {
    match last_outcome.wait_for(|(resolved, _)| *resolved >= number).await {
        Ok(outcome) => Ok(outcome.1),
        Err(_) => Err(Failure::not_done("the confirm collector has stopped")),
    }
}

/// The source of message bodies.
enum Source {
    Arguments(std::vec::IntoIter<String>),
    Files(std::vec::IntoIter<PathBuf>),
    Lines(Lines<BufReader<PeekedInput>>),
    Export(ExportReader),
    Generated { left: u64, body: Bytes },
}

impl Source {
    fn of(args: &PublishArgs) -> Result<Source, Failure> {
        if let Some(path) = &args.from_export {
            return ExportReader::open(path).map(Source::Export);
        }
        Ok(match args.count {
            Some(left) => {
                let bytes = usize::try_from(args.size.0).unwrap_or(usize::MAX);
                // Use letters so that the bodies are printable.
                Source::Generated { left, body: (b'a'..=b'z').cycle().take(bytes).collect() }
            }
            None if !args.messages.is_empty() => {
                bodies::warn_if_dash(&args.messages);
                Source::Arguments(args.messages.clone().into_iter())
            }
            None if !args.files.is_empty() => {
                let readers = args.files.iter().filter(|path| bodies::is_stdin(path)).count();
                bodies::check_stdin_readers(readers, &args.client)?;
                args.files.iter().try_for_each(|path| bodies::check_file(path))?;
                Source::Files(args.files.clone().into_iter())
            }
            None => {
                bodies::check_stdin_readers(1, &args.client)?;
                Source::Lines(Lines::new(BufReader::new(PeekedInput::open()?), args.raw))
            }
        })
    }

    /// Whether the last message leaves its source queue once the next one is read.
    fn holds_message(&self) -> bool {
        matches!(self, Source::Lines(lines) if lines.input().get_ref().holds_message())
    }

    fn length(&self) -> Option<u64> {
        match self {
            Source::Arguments(messages) => Some(messages.len() as u64),
            Source::Files(paths) => Some(paths.len() as u64),
            Source::Lines(_) => None,
            Source::Export(export) => Some(export.messages),
            Source::Generated { left, .. } => Some(*left),
        }
    }

    /// Returns the next message, subject to the rate limit. Cancelling the future can lose a
    /// partly read line or file, but nothing else.
    async fn next(
        &mut self,
        template: &Message,
        pace: &mut Option<RateLimiter>,
    ) -> Result<Option<Message>, Failure> {
        if let Some(pace) = pace {
            pace.wait().await;
        }
        let body = match self {
            Source::Export(export) => return Ok(export.next_message()?),
            Source::Arguments(messages) => Ok(messages.next().map(Bytes::from)),
            Source::Generated { left: 0, .. } => Ok(None),
            Source::Generated { left, body } => {
                *left -= 1;
                Ok(Some(body.clone()))
            }
            Source::Files(paths) => match paths.next() {
                Some(path) => bodies::read_file(&path).await.map(Some),
                None => Ok(None),
            },
            Source::Lines(lines) => lines.next().await,
        };
        Ok(body?.map(|body| template.clone().with_body(body)))
    }
}

/// Spaces messages evenly at `per_second`.
struct RateLimiter {
    began: Instant,
    released: u64,
    per_second: u64,
}

impl RateLimiter {
    fn of(per_second: u64) -> RateLimiter {
        RateLimiter { began: Instant::now(), released: 0, per_second }
    }

    async fn wait(&mut self) {
        let early = self.next_due().saturating_sub(self.began.elapsed());
        // Timers have millisecond resolution, so higher rates are sent in small bursts.
        if early >= Duration::from_millis(1) {
            tokio::time::sleep(early).await;
        }
    }

    /// When the next message is due, relative to `began`.
    fn next_due(&mut self) -> Duration {
        let due = Duration::from_secs(1).mul_f64(self.released as f64 / self.per_second as f64);
        self.released += 1;
        due
    }
}

fn report(outcomes: &Outcomes, took: Duration, json: bool) -> Result<(), Failure> {
    let per_second = rate(outcomes.confirmed, took);
    if json {
        return print_json(&json!({
            "confirmed": outcomes.confirmed,
            "not_done": outcomes.not_done,
            "unknown": outcomes.unknown,
            "queues": outcomes.queues,
            "unrouted": outcomes.unrouted,
            "duplicates": outcomes.duplicates,
            "seconds": rounded(took.as_secs_f64()),
            "messages_per_second": rounded(per_second),
            "confirm_ms": percentiles_json(&outcomes.latency),
            "longest_gap_ms": rounded(outcomes.longest_gap.as_secs_f64() * 1000.0),
        }));
    }
    print_line(&format!(
        "{} confirmed in {}: {} a second",
        counted(outcomes.confirmed, "message", "messages"),
        DurationArg(Duration::from_millis(u64::try_from(took.as_millis()).unwrap_or(u64::MAX))),
        grouped(per_second.round() as u64),
    ))?;
    if outcomes.confirmed > 0 {
        print_line(&format!("confirmed after {}", percentiles_text(&outcomes.latency)))?;
    }
    if outcomes.duplicates > 0 {
        let dropped = counted(
            outcomes.duplicates,
            "was dropped as a duplicate",
            "were dropped as duplicates",
        );
        print_line(&format!("of these, {dropped}"))?;
    }
    if let Some(queues @ 2..) = outcomes.queues {
        print_line(&format!("routed to {queues} queues"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_needs_a_name() {
        assert_eq!(header("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(header("=b").is_err() && header("a").is_err());
    }

    #[test]
    fn the_first_message_has_the_number_one() {
        assert_eq!(number("1"), Ok(1));
        assert!(number("0").unwrap_err().contains("start at 1") && number("-1").is_err());
    }

    #[test]
    fn the_rate_limiter_spaces_messages_evenly() {
        let mut pace = RateLimiter::of(200);
        let due: Vec<u128> = (0..4).map(|_| pace.next_due().as_millis()).collect();
        assert_eq!(due, [0, 5, 10, 15]);
    }
}
