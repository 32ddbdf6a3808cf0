//! `bellwether bench`: end-to-end throughput and latency of one producer and one consumer, with
//! confirms and acks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_client::{
    Client, Consumer, DeclareError, Deduplication, ErrorCode, Message, Producer, QueueOptions,
};
use bytes::{BufMut as _, Bytes, BytesMut};
use clap::Args;
use futures::FutureExt as _;
use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use serde_json::json;
use tokio::sync::Semaphore;

use super::ClientArgs;
use super::confirms::{
    Confirms, Outcomes, histogram, micros, percentiles_json, percentiles_text, rate, rounded,
};
use super::table::{counted, grouped, print_json, print_line, print_warning};
use crate::outcome::Failure;
use crate::progress;
use crate::signals::Signals;
use crate::values::{ByteSize, body_size};

/// Size of the timestamp that prefixes each body: microseconds since the start of the run.
const STAMP_BYTES: usize = 8;
/// Maximum number of deliveries per ack batch.
const ACKS_MAX: usize = 500;

/// With `--keys`, a key stays this long unless newer ones evict it.
const KEY_TTL: Duration = Duration::from_hours(1);

/// Flags of `bench`.
#[derive(Args, Debug)]
pub struct BenchArgs {
    /// Number of messages to publish
    #[arg(long, value_name = "N", default_value_t = 300_000, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Size of each message body
    #[arg(long, value_name = "SIZE", default_value = "1KiB", value_parser = body_size)]
    size: ByteSize,
    /// Maximum number of unconfirmed messages
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=1_000_000))]
    window: usize,
    /// Maximum number of unacknowledged deliveries
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..))]
    prefetch: u32,
    /// Replication factor of the temporary benchmark queue
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: u8,
    /// Give each message a deduplication key, and let the queue remember this many
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    keys: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
}

/// The results of a run.
struct Measurement {
    outcomes: Outcomes,
    end_to_end: Histogram<u64>,
    took: Duration,
}

/// Runs the benchmark on a temporary queue and prints the results.
pub async fn run(args: BenchArgs) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let client = signals.interruptible(args.client.client()).await?;
    let queue = format!("bench-{:08x}", rand::random::<u32>());
    let warning = match declare(&client, &queue, &args).await {
        Err(DeclareError::Refused { code: ErrorCode::AccessRefused, message }) => {
            return Err(Failure::NotDone(format!(
                "{message}. The benchmark needs configure, write and read permission on queues \
                 named bench-…, even for an administrator: `bellwether user permit USER \
                 --configure 'bench-.*' --write 'bench-.*' --read 'bench-.*'`"
            )));
        }
        declared => declared?,
    };
    if let Some(warning) = warning {
        print_warning(&warning);
    }
    // A signal interrupts the measurement, but the queue is still deleted.
    let measured = signals.interruptible(measure(&client, &queue, &args)).await;
    let deleted = client.delete(&queue).await;
    if let (Err(_), Err(error)) = (&measured, &deleted) {
        eprintln!("warning: the benchmark queue {queue} may still exist: {error}");
    }
    let measured = measured?;
    report(&measured, &args)?;
    measured.outcomes.into_result()?;
    Ok(deleted?)
}

/// Declares the queue, and returns the broker's warning.
async fn declare(
    client: &Client,
    queue: &str,
    args: &BenchArgs,
) -> Result<Option<String>, DeclareError> {
    let deduplication =
        args.keys.map(|keys| Deduplication::default().cache_ttl(KEY_TTL).cache_size(keys));
    let options =
        QueueOptions { replicas: args.replicas, deduplication, ..QueueOptions::default() };
    Ok(client.declare_with(queue, options).await?.warning)
}

async fn measure(client: &Client, queue: &str, args: &BenchArgs) -> Result<Measurement, Failure> {
    // Use separate clients, as two applications would, so that they share no connection.
    let consuming = args.client.client().await?;
    let consumer = consuming.consumer(queue).prefetch(args.prefetch).start().await?;
    let producer = client.producer().to_queue(queue).window(args.window).start().await?;
    let bar = progress::bar(&progress::multi_bar(), "received", Some(args.count));
    let size = usize::try_from(args.size.0).unwrap_or(usize::MAX);
    let began = Instant::now();
    let producing =
        tokio::spawn(produce(producer, args.count, args.window, size, args.keys.is_some(), began));
    let consumed = tokio::spawn(consume(consumer, args.count, began, bar.clone()));
    let outcomes = joined(producing.await)?;
    let end_to_end = match outcomes.first_failure {
        // A publish failed, so the consumer would wait forever.
        Some(_) => {
            consumed.abort();
            histogram()
        }
        None => joined(consumed.await)?,
    };
    bar.finish_and_clear();
    Ok(Measurement { outcomes, end_to_end, took: began.elapsed() })
}

fn joined<T>(ended: Result<Result<T, Failure>, tokio::task::JoinError>) -> Result<T, Failure> {
    ended.unwrap_or_else(|error| Err(Failure::NotDone(format!("a benchmark task failed: {error}"))))
}

async fn produce(
    producer: Producer,
    count: u64,
    window: usize,
    size: usize,
    has_keys: bool,
    began: Instant,
) -> Result<Outcomes, Failure> {
    // Take the timestamp only once the window has space, so that latency excludes the wait for it.
    let room = Arc::new(Semaphore::new(window));
    let confirmed = Arc::clone(&room);
    let confirms = Confirms::collect(move |_, _| confirmed.add_permits(1));
    let filler = Bytes::from(vec![b'x'; size.saturating_sub(STAMP_BYTES)]);
    for number in 0..count {
        if let Ok(taken) = room.acquire().await {
            taken.forget();
        }
        let sent = Instant::now();
        let mut body = BytesMut::with_capacity(STAMP_BYTES + filler.len());
        body.put_u64(micros(sent - began));
        body.put_slice(&filler);
        let mut message = Message::new(body.freeze());
        if has_keys {
            message =
                message.with_deduplication_key(number.to_string()).expect("a number fits a header");
        }
        confirms.track(producer.send(message).await?, sent).await?;
    }
    confirms.finish().await
}

/// Consumes and acks `count` messages. Returns when the last ack is confirmed.
async fn consume(
    mut consumer: Consumer,
    count: u64,
    began: Instant,
    bar: ProgressBar,
) -> Result<Histogram<u64>, Failure> {
    let mut latency = histogram();
    let mut taken = 0;
    while taken < count {
        let Some(first) = consumer.next().await else { break };
        let mut batch = vec![first?];
        while batch.len() < ACKS_MAX
            && let Some(Some(next)) = consumer.next().now_or_never()
        {
            batch.push(next?);
        }
        let now = micros(began.elapsed());
        for delivery in &batch {
            let stamp = delivery
                .body()
                .first_chunk()
                .map_or(now, |stamp: &[u8; STAMP_BYTES]| u64::from_be_bytes(*stamp));
            latency.saturating_record(now.saturating_sub(stamp).max(1));
        }
        taken += batch.len() as u64;
        bar.inc(batch.len() as u64);
        let settled = consumer.ack_all(batch);
        if taken >= count {
            settled.await?;
        }
    }
    Ok(latency)
}

fn report(measured: &Measurement, args: &BenchArgs) -> Result<(), Failure> {
    let Measurement { outcomes, end_to_end, took } = measured;
    let per_second = rate(outcomes.confirmed, *took);
    if args.client.json {
        return print_json(&json!({
            "messages": outcomes.confirmed,
            "size": args.size.0,
            "window": args.window,
            "replicas": args.replicas,
            "seconds": rounded(took.as_secs_f64()),
            "messages_per_second": rounded(per_second),
            "confirm_ms": percentiles_json(&outcomes.latency),
            "end_to_end_ms": percentiles_json(end_to_end),
            "longest_gap_ms": rounded(outcomes.longest_gap.as_secs_f64() * 1000.0),
        }));
    }
    print_line(&format!(
        "{} of {} confirmed, received and acknowledged in {:.2} s: {} a second",
        counted(outcomes.confirmed, "message", "messages"),
        args.size,
        took.as_secs_f64(),
        grouped(per_second.round() as u64),
    ))?;
    print_line(&format!("confirmed after {}", percentiles_text(&outcomes.latency)))?;
    print_line(&format!("received after  {}", percentiles_text(end_to_end)))
}
