//! `bellwether demo`: a failover demonstration. Kills a queue's leader under load and checks that
//! every confirmed message is received.

use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_client::{BrokerId, Client, Consumer, Described, ExchangeKind, Producer};
use clap::Args;
use futures::FutureExt as _;
use indicatif::{MultiProgress, ProgressBar};
use serde_json::json;
use tokio::task::JoinHandle;

use super::counters::Count;
use super::tracker::{STAMP_BYTES, Tracker};
use super::{LocalArgs, LocalCluster, OptionalPorts, with_cluster};
use crate::commands::confirms::{Confirms, Outcomes};
use crate::commands::table::{counted, grouped, listed, print_json};
use crate::outcome::Failure;
use crate::progress;
use crate::values::{ByteSize, body_size};

/// Name of the exchange, the queue and the routing key.
const DEMO: &str = "demo";
/// Maximum number of deliveries per ack batch.
const ACKS_MAX: usize = 500;
/// After this long without a delivery, missing messages count as lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Flags of `demo`.
#[derive(Args, Debug)]
pub struct DemoArgs {
    /// Number of brokers, at least 3 so that one can be killed
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=9))]
    brokers: u16,
    /// Number of messages to publish
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(100..=10_000_000))]
    count: u32,
    /// Size of each message body
    #[arg(long, value_name = "SIZE", default_value = "1KiB", value_parser = body_size)]
    size: ByteSize,
    /// Print the result as one JSON object: confirmed, received, lost, duplicates, failover_ms
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    local: LocalArgs,
}

/// Runs the demo. Succeeds only if no message was lost.
pub async fn run(args: DemoArgs) -> Result<(), Failure> {
    let console = Console { bars: progress::multi_bar(), json: args.json };
    console.print(&format!(
        "Starting {} as separate processes{} …",
        counted(u64::from(args.brokers), "broker", "brokers"),
        args.local.beside()
    ))?;
    let began = Instant::now();
    with_cluster(args.brokers, &args.local, OptionalPorts::DISABLED, async |cluster, signals| {
        console.print(&format!("Ready after {:.1} s.", began.elapsed().as_secs_f64()))?;
        signals.interruptible(run_scenario(cluster, &args, &console)).await
    })
    .await
}

/// Prints the demo's commentary to standard output, or to standard error with `--json`.
struct Console {
    bars: MultiProgress,
    json: bool,
}

impl Console {
    fn print(&self, text: &str) -> Result<(), Failure> {
        self.bars.suspend(|| match self.json {
            true => writeln!(std::io::stderr(), "{text}"),
            false => writeln!(std::io::stdout(), "{text}"),
        })?;
        Ok(())
    }
}

async fn run_scenario(
    cluster: &mut LocalCluster,
    args: &DemoArgs,
    console: &Console,
) -> Result<(), Failure> {
    let addresses = cluster.addresses();
    let client = Client::connect(&addresses).await?;
    let first = set_up(&client).await?;
    console.print(&format!(
        "Queue {DEMO}, bound to exchange {DEMO}: replicas on brokers {}, led by broker {}.",
        listed(&first.queue.replicas),
        listed(first.queue.leader),
    ))?;

    let score = Tracker::new(args.count);
    let total = u64::from(args.count);
    let confirmed_bar = progress::bar(&console.bars, "confirmed", Some(total));
    let received_bar = progress::bar(&console.bars, "received", Some(total));
    console.print(&format!(
        "Publishing and consuming {} of {} …",
        counted(total, "message", "messages"),
        args.size
    ))?;
    let consuming = start_consumer(&addresses, &score, received_bar.clone()).await?;
    let producing = start_producer(&addresses, &score, args.size, confirmed_bar.clone()).await?;

    score.half.notified().await;
    kill_the_leader(cluster, &client, &score, console).await?;

    let produced = producing
        .await
        .map_err(|error| Failure::NotDone(format!("the producer failed: {error}")))?;
    let outcomes = produced?;
    let consumed = until_all_arrived(&client, &score, &consuming).await;
    consuming.abort();
    confirmed_bar.finish_and_clear();
    received_bar.finish_and_clear();
    consumed?;
    print_summary(&score, outcomes, console)
}

async fn set_up(client: &Client) -> Result<Described, Failure> {
    client.declare_exchange(DEMO, ExchangeKind::Direct).await?;
    let declared = client.declare(DEMO).await?;
    if let Some(warning) = declared.warning {
        eprintln!("warning: {warning}");
    }
    client.bind(DEMO, DEMO, DEMO).await?;
    Ok(client.describe(DEMO).await?)
}

type Running<T> = JoinHandle<Result<T, Failure>>;

async fn start_consumer(
    addresses: &[String],
    score: &Arc<Tracker>,
    bar: ProgressBar,
) -> Result<Running<()>, Failure> {
    let client = Client::connect(addresses).await?;
    let consumer = client.consumer(DEMO).prefetch(2 * ACKS_MAX as u32).start().await?;
    Ok(tokio::spawn(consume(consumer, Arc::clone(score), bar)))
}

async fn consume(
    mut consumer: Consumer,
    score: Arc<Tracker>,
    bar: ProgressBar,
) -> Result<(), Failure> {
    while let Some(first) = consumer.next().await {
        let mut batch = vec![first?];
        while batch.len() < ACKS_MAX
            && let Some(Some(next)) = consumer.next().now_or_never()
        {
            batch.push(next?);
        }
        for delivery in &batch {
            score.received(delivery.body());
        }
        bar.set_position(score.count().received);
        // The outcome is not needed: a lost ack causes a redelivery, which is counted as a
        // duplicate.
        drop(consumer.ack_all(batch));
    }
    Err(Failure::not_done("the consumer's stream has ended"))
}

async fn start_producer(
    addresses: &[String],
    score: &Arc<Tracker>,
    size: ByteSize,
    bar: ProgressBar,
) -> Result<Running<Outcomes>, Failure> {
    let client = Client::connect(addresses).await?;
    let producer = client.producer().exchange(DEMO).routing_key(DEMO).start().await?;
    let size = usize::try_from(size.0).unwrap_or(usize::MAX);
    Ok(tokio::spawn(produce(producer, Arc::clone(score), size, bar)))
}

async fn produce(
    producer: Producer,
    score: Arc<Tracker>,
    size: usize,
    bar: ProgressBar,
) -> Result<Outcomes, Failure> {
    let filler = vec![b'x'; size.saturating_sub(STAMP_BYTES)];
    let told = Arc::clone(&score);
    let confirms = Confirms::collect(move |number, confirmed| {
        if confirmed {
            told.confirmed(number);
        }
        bar.inc(1);
    });
    for number in 0..u64::from(score.messages) {
        let sent = Instant::now();
        let receipt = producer.send(score.body(number, &filler)).await?;
        confirms.track(receipt, sent).await?;
    }
    confirms.finish().await
}

async fn kill_the_leader(
    cluster: &mut LocalCluster,
    client: &Client,
    score: &Tracker,
    console: &Console,
) -> Result<(), Failure> {
    let before = client.describe(DEMO).await?.queue;
    let Some(leader) = before.leader else {
        return Err(Failure::not_done("the queue has no leader to kill"));
    };
    let pid = cluster.running().find(|(id, ..)| *id == leader.0).map_or(0, |(_, pid, ..)| pid);
    score.seen().killed_at = Some(Instant::now());
    cluster.kill(leader.0).await?;
    console.print(&format!(
        "Half of the messages are confirmed. Killed the leader, broker {leader} (SIGKILL, \
         process {pid})."
    ))?;
    let successor = successor(client, leader).await?;
    // Confirms resume at about the time that the new leader responds.
    let silence = silence(score).await;
    let ms = silence.as_millis();
    console.print(&format!("Broker {successor} is the new leader. Confirms paused for {ms} ms."))
}

/// Waits until a broker other than `killed` leads the queue.
async fn successor(client: &Client, killed: BrokerId) -> Result<BrokerId, Failure> {
    loop {
        match client.describe(DEMO).await?.queue.leader {
            Some(leader) if leader != killed => return Ok(leader),
            _ => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Waits for confirms to resume, then returns the longest gap between them since the kill.
async fn silence(score: &Tracker) -> Duration {
    let deadline = Instant::now() + IDLE_TIMEOUT;
    loop {
        let silence = score.seen().longest_gap;
        let flowing = score
            .seen()
            .last_confirm
            .is_some_and(|last| last.elapsed() < Duration::from_millis(20));
        let all = score.count().confirmed == u64::from(score.messages);
        if (flowing && !silence.is_zero()) || all || Instant::now() > deadline {
            return silence;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until every confirmed message has arrived and the queue is empty, or until `IDLE_TIMEOUT`
/// passes without a delivery.
async fn until_all_arrived(
    client: &Client,
    score: &Tracker,
    consuming: &Running<()>,
) -> Result<(), Failure> {
    // The last delivery may be long past, so measure idle time from no earlier than now.
    let began = Instant::now();
    loop {
        if consuming.is_finished() {
            return Err(Failure::not_done("the consumer stopped before all messages arrived"));
        }
        if score.count().lost == 0 {
            let counts = client.describe(DEMO).await?.counts;
            if counts.ready == 0 && counts.delivered == 0 {
                return Ok(());
            }
        }
        let quiet_since = score.seen().last_arrival.max(began);
        if quiet_since.elapsed() > IDLE_TIMEOUT {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn print_summary(score: &Tracker, outcomes: Outcomes, console: &Console) -> Result<(), Failure> {
    let Count { confirmed, received, lost, duplicates } = score.count();
    let failover_ms = score.seen().longest_gap.as_millis();
    let rows = [
        ("confirmed", confirmed),
        ("received", received),
        ("lost", lost),
        ("duplicates", duplicates),
    ];
    for (what, count) in rows {
        console.print(&format!("{what:>12} {:>12}", grouped(count)))?;
    }
    if duplicates > 0 {
        console.print(
            "(Duplicates are messages whose ack was lost with the leader. They were marked as \
             redelivered.)",
        )?;
    }
    if console.json {
        let failover_ms = u64::try_from(failover_ms).unwrap_or(u64::MAX);
        print_json(&json!({
            "confirmed": confirmed, "received": received, "lost": lost, "duplicates": duplicates, "failover_ms": failover_ms,
        }))?;
    }
    if lost > 0 {
        return Err(Failure::NotDone(format!("{lost} confirmed messages were lost")));
    }
    outcomes.into_result()?;
    console.print("Nothing was lost.")
}
