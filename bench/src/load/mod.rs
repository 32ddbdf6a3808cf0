//! The load generator: runs a workload on a cluster. A run fails unless every confirmed message
//! arrives.

mod body;
mod consume;
pub mod cpu;
pub mod hand_offs;
mod probe;
mod produce;
mod queues;
mod round_trips;
pub mod task_group;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;

use self::produce::Pace;
use self::queues::Queues;
use crate::result::Figures;
use crate::system::Cluster;
use crate::workload::{Course, ONE_KIB, Workload};

/// A message fails if it has no confirm after this long.
const CONFIRMED_WITHIN: Duration = Duration::from_mins(1);

/// The longest time for publishing a fixed number of messages. It bounds the cost of slow systems.
const PUBLISH_MAX: Duration = Duration::from_secs(20);

/// The number of messages in the short drain that estimates a system's drain rate.
const PROBE_MESSAGES: u64 = 1000;

/// A window's round trip over 1,024 queues takes 0.4 s, so a short sample would hold only a few.
const TIME_PER_QUEUE_MIN: Duration = Duration::from_millis(6);

/// The size of a load.
#[derive(Clone, Copy, Debug)]
pub struct Amount {
    /// How long a new cluster is loaded before it counts as warm.
    pub warm_up: Duration,
    /// How long producers send.
    pub time: Duration,
    /// The number of messages with which [`Course::FillThenDrain`] fills its queue.
    pub backlog: u64,
}

/// Loads a new cluster until it is warm.
pub async fn warm_up<C: Cluster>(cluster: &C, amount: Amount) -> Result<()> {
    let warmed = flow(cluster, ONE_KIB, |begun| Pace::Until(begun + amount.warm_up)).await;
    warmed.map(drop).context("warming up")
}

/// Runs a workload on its own queues. [`Course::ColdStart`] needs a new cluster, and warms it up.
pub async fn run<C: Cluster>(cluster: &C, workload: Workload, amount: Amount) -> Result<Figures> {
    let time = amount.time.max(TIME_PER_QUEUE_MIN * workload.queues as u32);
    let top_speed = |begun| Pace::Until(begun + time);
    match workload.course {
        Course::TopSpeed => flow(cluster, workload, top_speed).await,
        Course::HalfSpeed => {
            let top = flow(cluster, Workload { window: ONE_KIB.window, ..workload }, top_speed);
            let per_second = top.await?.messages_per_second / 2.0;
            let pace = |begun| Pace::Rate { per_second, until: begun + amount.time };
            let figures = flow(cluster, workload, pace).await?;
            Ok(Figures { asked_per_second: Some(per_second), ..figures })
        }
        Course::FillThenDrain => fill_then_drain(cluster, workload, amount.backlog).await,
        Course::Drain => {
            // Drain rates differ too much between systems for one backlog size to suit them all.
            let probe = fill_then_drain(cluster, workload, PROBE_MESSAGES).await?;
            let messages = (probe.messages_per_second * amount.time.as_secs_f64()) as u64;
            fill_then_drain(cluster, workload, messages.max(PROBE_MESSAGES)).await
        }
        Course::ColdStart { bytes, idle } => {
            tokio::time::sleep(idle).await;
            let cold = flow(cluster, workload, count((bytes / workload.payload) as u64)).await?;
            warm_up(cluster, amount).await?;
            let warm = flow(cluster, workload, count(cold.messages)).await?;
            Ok(Figures { warm_per_second: Some(warm.messages_per_second), ..cold })
        }
        Course::Probe { beside } => probe::run(cluster, workload, beside, amount.time).await,
        Course::Rpc => round_trips::rpc(cluster, workload, amount.time).await,
        Course::Poll => round_trips::poll(cluster, workload, amount.time).await,
        Course::Bind => {
            let queues = Queues::declare(cluster, workload).await?;
            let (keys, bind_seconds) = queues.bind_each_key().await?;
            Ok(Figures { bind_seconds, ..queues.flow(count(keys)).await? })
        }
    }
}

async fn flow<C: Cluster>(
    cluster: &C,
    workload: Workload,
    pace: impl Fn(Instant) -> Pace,
) -> Result<Figures> {
    let queues = Queues::declare(cluster, workload).await?;
    queues.bind_all_keys().await?;
    queues.flow(pace).await
}

async fn fill_then_drain<C: Cluster>(
    cluster: &C,
    workload: Workload,
    messages: u64,
) -> Result<Figures> {
    let each = messages.div_ceil(workload.producers as u64);
    Queues::declare(cluster, workload).await?.fill_then_drain(count(each)).await
}

/// The pace at which each producer sends `messages`.
fn count(messages: u64) -> impl Fn(Instant) -> Pace {
    move |begun| Pace::Count { messages, until: begun + PUBLISH_MAX }
}

/// A latency histogram with three significant digits. It grows on demand, because preallocating a
/// thousand of them would zero 200 MB during the measurement.
fn histogram() -> Histogram<u64> {
    Histogram::new(3).expect("the precision is below 6")
}

/// `took` in microseconds, at least one.
fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1)
}
