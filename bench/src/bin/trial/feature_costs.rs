//! Feature costs: the throughput with each feature, relative to a plain queue. The measurements
//! alternate within one run.

use std::time::{Duration, Instant};

use anyhow::Result;
use bellwether_client::{
    Client, DeadLetters, ExchangeKind, ExchangeName, Message, QueueLimits, QueueOptions,
    RetryDelays,
};
use bellwether_integration_tests::cluster::Cluster;
use clap::Args;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const WINDOW: usize = 1_000;
const PREFETCH: u32 = 2_000;
const FANOUT_QUEUES: u32 = 10;
const BINDINGS: u32 = 10_000;
const BINDINGS_PER_QUEUE: u32 = 100;
/// The binding that matches the published messages.
const MEASURED: u32 = 4_711;

#[derive(Debug, Args)]
pub struct Options {
    /// Measurements of each feature
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Seconds per measurement
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    /// Message size in bytes
    #[arg(long, default_value_t = 1_024)]
    size: usize,
}

/// The feature under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Feature {
    Plain,
    Priorities,
    TimeToLive,
    /// The byte limit is tracked but never reached.
    MaximalBytes,
    /// Configured but never triggered.
    RetryDelays,
    /// Configured but never triggered.
    DeadLetters,
    TopicOfManyBindings,
    FanoutToTen,
}

impl Feature {
    const ALL: [Feature; 8] = [
        Feature::Plain,
        Feature::Priorities,
        Feature::TimeToLive,
        Feature::MaximalBytes,
        Feature::RetryDelays,
        Feature::DeadLetters,
        Feature::TopicOfManyBindings,
        Feature::FanoutToTen,
    ];

    fn name(self) -> &'static str {
        match self {
            Feature::Plain => "plain",
            Feature::Priorities => "priorities",
            Feature::TimeToLive => "time to live",
            Feature::MaximalBytes => "max_bytes",
            Feature::RetryDelays => "retry delays, unused",
            Feature::DeadLetters => "dead letters, unused",
            Feature::TopicOfManyBindings => "topic, 10,000 bindings",
            Feature::FanoutToTen => "fanout to 10 queues",
        }
    }

    fn queue(self, index: u32) -> String {
        format!("{self:?}-{index}")
    }

    fn queue_count(self) -> u32 {
        if self == Feature::FanoutToTen { FANOUT_QUEUES } else { 1 }
    }

    fn options(self) -> Result<QueueOptions> {
        let none = QueueLimits::default();
        let retries = RetryDelays {
            first_ms: 1_000,
            factor_percent: 200,
            jitter_percent: 10,
            most_ms: 9_000,
        };
        let limits = match self {
            Feature::Priorities => QueueLimits { max_priority: Some(9), ..none },
            Feature::MaximalBytes => QueueLimits { max_bytes: Some(1 << 40), ..none },
            Feature::RetryDelays => QueueLimits { retries: Some(retries), ..none },
            _ => none,
        };
        let exchange = (self == Feature::DeadLetters).then_some(ExchangeName::new("nowhere")?);
        let dead_letters = DeadLetters { exchange, routing_key: None };
        Ok(QueueOptions { limits, dead_letters, ..QueueOptions::default() })
    }

    async fn declare(self, client: &Client) -> Result<()> {
        for index in 0..self.queue_count() {
            client.declare_with(self.queue(index), self.options()?).await?;
        }
        match self {
            Feature::FanoutToTen => {
                client.declare_exchange("fanout", ExchangeKind::Fanout).await?;
                for index in 0..FANOUT_QUEUES {
                    client.bind("fanout", self.queue(index), "").await?;
                }
            }
            Feature::TopicOfManyBindings => {
                client.declare_exchange("topic", ExchangeKind::Topic).await?;
                // A queue's bindings are one document that every bind rewrites, so putting them all
                // on one queue would overload ZooKeeper.
                for binding in 0..BINDINGS {
                    let queue = match binding {
                        MEASURED => self.queue(0),
                        _ => format!("others-{}", binding / BINDINGS_PER_QUEUE),
                    };
                    if binding % BINDINGS_PER_QUEUE == 0 {
                        client.declare_with(&queue, self.options()?).await?;
                    }
                    client.bind("topic", queue, format!("order.{binding}.*")).await?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The exchange and routing key to publish to.
    fn address(self) -> (&'static str, String) {
        match self {
            Feature::FanoutToTen => ("fanout", String::new()),
            Feature::TopicOfManyBindings => ("topic", format!("order.{MEASURED}.new")),
            _ => ("", self.queue(0)),
        }
    }

    fn message(self, number: u64, size: usize) -> Result<Message> {
        let message = Message::new(vec![b'x'; size]);
        Ok(match self {
            Feature::Priorities => message.with_priority((number % 10) as u8)?,
            Feature::TimeToLive => message.with_ttl(Duration::from_hours(1))?,
            _ => message,
        })
    }

    /// Confirmed messages per second, with consumers running.
    async fn measure(self, cluster: &Cluster, options: &Options) -> Result<f64> {
        let mut consumers = JoinSet::new();
        for index in 0..self.queue_count() {
            let client = cluster.driver().await?.client().clone();
            let mut consumer =
                client.consumer(self.queue(index)).prefetch(PREFETCH).start().await?;
            consumers.spawn(async move {
                while let Some(Ok(delivery)) = consumer.next().await {
                    drop(delivery.ack());
                }
            });
        }
        let (exchange, key) = self.address();
        let client = cluster.driver().await?.client().clone();
        let producer = client.producer().exchange(exchange).routing_key(&key).window(WINDOW);
        let producer = producer.start().await?;
        let (sent, mut receipts) = mpsc::channel::<bellwether_client::Receipt>(WINDOW);
        let confirmed = tokio::spawn(async move {
            let mut confirmed = 0_u64;
            while let Some(receipt) = receipts.recv().await {
                receipt.await?;
                confirmed += 1;
            }
            anyhow::Ok(confirmed)
        });
        let (began, mut number) = (Instant::now(), 0);
        while began.elapsed() < Duration::from_secs(options.seconds) {
            number += 1;
            sent.send(producer.send(self.message(number, options.size)?).await?).await?;
        }
        drop(sent);
        let per_second = confirmed.await?? as f64 / began.elapsed().as_secs_f64();
        producer.close().await?;
        consumers.shutdown().await;
        Ok(per_second)
    }
}

pub async fn run(cluster: Cluster, options: &Options) -> Result<bool> {
    let driver = cluster.driver().await?;
    for feature in Feature::ALL {
        feature.declare(driver.client()).await?;
    }
    let mut figures = Feature::ALL.map(|feature| (feature, Vec::new()));
    for _ in 0..options.rounds {
        for (feature, figures) in &mut figures {
            figures.push(feature.measure(&cluster, options).await?);
        }
    }
    let medians = figures.map(|(feature, mut figures)| {
        figures.sort_by(f64::total_cmp);
        (feature, figures[figures.len() / 2])
    });
    let plain = medians[0].1;
    for (feature, median) in medians {
        let (name, part) = (feature.name(), median / plain);
        println!("{name:24} {median:8.0} messages a second, {part:.2} of plain");
    }
    let parts = medians.map(|(feature, median)| json!({
        "feature": feature.name(), "per_second": median.round(), "part": (median / plain * 100.0).round() / 100.0,
    }));
    println!(
        "{}",
        json!({ "trial": "prices", "size": options.size, "features": parts, "ok": true })
    );
    Ok(true)
}
