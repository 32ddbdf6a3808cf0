//! Puts a workload on a running cluster, and measures. What was confirmed has to arrive, all of it, or the run does not count.

mod body;
mod consume;
mod cpu;
mod crew;
mod produce;

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::stream::{self, StreamExt, TryStreamExt};
use hdrhistogram::Histogram;

use self::consume::{Arrivals, Consumed, consume};
use self::cpu::Spent;
use self::crew::Crew;
use self::produce::{Pace, Produced, produce};
use crate::result::{Figures, Latency};
use crate::system::{Cluster, Consumer, Queue};
use crate::workload::{Course, Workload};

/// A message without a confirm after so long has failed.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(60);

/// When nothing has arrived for so long, nothing will.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// Queues that are declared, or deleted, at once: one after the other, a thousand take longer than their load.
const QUEUES_AT_ONCE: usize = 16;

/// How often is looked whether everything has arrived.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// How much of a load there is.
#[derive(Clone, Copy, Debug)]
pub struct Amount {
    /// How long a cluster that was just started is used before anything is measured.
    pub warm_up: Duration,
    /// How long producers send.
    pub time: Duration,
    /// How many messages are in before the first comes out, where a workload fills and then drains. Whoever has not taken them after
    /// [`FILL_MAX`] drains what there is.
    pub backlog: u64,
}

/// Bounds what a slow system costs, in time and on the disk.
pub const FILL_MAX: Duration = Duration::from_secs(60);

/// Runs a workload on queues of its own.
pub async fn run<C: Cluster>(cluster: &C, workload: Workload, amount: Amount) -> Result<Figures> {
    match workload.course {
        Course::TopSpeed => {
            let queues = Queues::declare(cluster, workload).await?;
            queues.flow(|begun| Pace::Until(begun + amount.time)).await
        }
        Course::HalfSpeed => {
            // The windows of the first workload, for what is half of its speed.
            let fast =
                Workload { window: Workload::named("1k").map_or(1, |it| it.window), ..workload };
            let queues = Queues::declare(cluster, fast).await?;
            let top = queues.flow(|begun| Pace::Until(begun + amount.time)).await?;
            let per_second = top.messages_per_second / 2.0;
            let queues = Queues::declare(cluster, workload).await?;
            let mut figures =
                queues.flow(|begun| Pace::Rate { per_second, until: begun + amount.time }).await?;
            figures.asked_per_second = Some(per_second);
            Ok(figures)
        }
        Course::FillThenDrain => {
            let queues = Queues::declare(cluster, workload).await?;
            queues.fill_then_drain(amount.backlog).await
        }
    }
}

/// The queues of one run.
struct Queues<'a, C> {
    cluster: &'a C,
    workload: Workload,
    queues: Vec<Queue>,
}

impl<'a, C: Cluster> Queues<'a, C> {
    async fn declare(cluster: &'a C, workload: Workload) -> Result<Queues<'a, C>> {
        let run = rand::random::<u32>();
        let queue = |number| Queue { name: format!("bench-{run:08x}-{number}"), number };
        let queues: Vec<Queue> = (0..workload.queues).map(queue).collect();
        let declaring = queues.iter().map(|queue| async move {
            let declared = cluster.declare(queue).await;
            declared.with_context(|| format!("declaring {}", queue.name))
        });
        several(declaring).await?;
        Ok(Queues { cluster, workload, queues })
    }

    /// Producers and consumers at once.
    async fn flow(self, pace: impl Fn(Instant) -> Pace) -> Result<Figures> {
        let producers = self.connect_producers().await?;
        let consumers = self.connect_consumers().await?;
        let processes = self.cluster.processes();
        let before = Spent::by(processes)?;
        let begun = Instant::now();
        let arrivals = Arrivals::default();
        let mut consuming = start_consuming(consumers, &arrivals, begun);
        let mut producing = self.start_producing(producers, pace(begun), begun);
        let produced = tokio::select! {
            produced = producing.all() => produced?,
            early = consuming.ends_early() => return Err(early),
        };
        let consumed = all_arrived(consuming, &arrivals, total(&produced)).await?;
        let took = begun.elapsed();
        let spent = Spent::by(processes)?.since(before);
        let figures = self.figures(&produced, &consumed, took, spent)?;
        self.delete().await?;
        Ok(figures)
    }

    /// Producers, and when all is confirmed, consumers.
    async fn fill_then_drain(self, messages: u64) -> Result<Figures> {
        let producers = self.connect_producers().await?;
        let processes = self.cluster.processes();
        let before = Spent::by(processes)?;
        let begun = Instant::now();
        let each = messages.div_ceil(self.workload.producers as u64);
        let pace = Pace::Count { messages: each, until: begun + FILL_MAX };
        let produced = self.start_producing(producers, pace, begun).all().await?;
        let filled = begun.elapsed();
        let consumers = self.connect_consumers().await?;
        let draining = Instant::now();
        let arrivals = Arrivals::default();
        let consuming = start_consuming(consumers, &arrivals, begun);
        let consumed = all_arrived(consuming, &arrivals, total(&produced)).await?;
        let drained = draining.elapsed();
        let spent = Spent::by(processes)?.since(before);
        let mut figures = self.figures(&produced, &consumed, filled + drained, spent)?;
        let sent = total(&produced) as f64;
        figures.in_per_second = Some(sent / filled.as_secs_f64());
        figures.out_per_second = Some(sent / drained.as_secs_f64());
        self.delete().await?;
        Ok(figures)
    }

    async fn connect_producers(&self) -> Result<Vec<C::Producer>> {
        let mut ready = Vec::with_capacity(self.workload.producers);
        for number in 0..self.workload.producers {
            let producer = self.cluster.producer(number, &self.queues, self.workload.window);
            let producer = producer.await.with_context(|| format!("connecting producer {number}"));
            ready.push(producer?);
        }
        Ok(ready)
    }

    async fn connect_consumers(&self) -> Result<Vec<C::Consumer>> {
        let mut ready = Vec::with_capacity(self.queues.len());
        for queue in &self.queues {
            let consumer = self.cluster.consumer(queue, self.workload.prefetch).await;
            ready.push(
                consumer.with_context(|| format!("connecting the consumer of {}", queue.name))?,
            );
        }
        Ok(ready)
    }

    fn start_producing(
        &self,
        producers: Vec<C::Producer>,
        pace: Pace,
        begun: Instant,
    ) -> Crew<Produced> {
        let mut crew = Crew::of("producer");
        for (number, producer) in producers.into_iter().enumerate() {
            crew.start(produce(producer, number, self.workload, pace, begun));
        }
        crew
    }

    /// What it came to, if everything has arrived.
    fn figures(
        &self,
        produced: &[Produced],
        consumed: &[Consumed],
        took: Duration,
        spent: Spent,
    ) -> Result<Figures> {
        let (mut confirms, mut arrivals) = (histogram(), histogram());
        for one in produced {
            confirms.add(&one.confirms)?;
        }
        let (mut missing, mut duplicates) = (0, 0);
        for (queue, one) in consumed.iter().enumerate() {
            arrivals.add(&one.latency)?;
            duplicates += one.tally.duplicates;
            for (number, producer) in produced.iter().enumerate() {
                let sent = self.workload.share(number, producer.sent, queue);
                missing += one.tally.missing(number, sent);
            }
        }
        let messages = total(produced);
        ensure!(missing == 0, "{missing} of {messages} messages were confirmed and never arrived");
        let each = |spent: Duration| spent.as_secs_f64() * 1e6 / messages.max(1) as f64;
        Ok(Figures {
            messages,
            duplicates,
            seconds: took.as_secs_f64(),
            messages_per_second: messages as f64 / took.as_secs_f64(),
            asked_per_second: None,
            in_per_second: None,
            out_per_second: None,
            confirm_ms: Latency::of(&confirms),
            arrival_ms: Latency::of(&arrivals),
            servers_cpu_us: each(spent.servers),
            load_cpu_us: each(spent.load),
            cores_busy: spent.all().as_secs_f64() / took.as_secs_f64(),
        })
    }

    async fn delete(&self) -> Result<()> {
        let deleting = self.queues.iter().map(|queue| async move {
            let deleted = self.cluster.delete(queue).await;
            deleted.with_context(|| format!("deleting {}", queue.name))
        });
        several(deleting).await
    }
}

/// Does all of it, some at once. The first that fails fails all.
async fn several(work: impl Iterator<Item = impl Future<Output = Result<()>>>) -> Result<()> {
    stream::iter(work).buffer_unordered(QUEUES_AT_ONCE).try_collect().await
}

fn start_consuming<C: Consumer>(
    consumers: Vec<C>,
    arrivals: &Arrivals,
    begun: Instant,
) -> Crew<Consumed> {
    let mut crew = Crew::of("consumer");
    for consumer in consumers {
        crew.start(consume(consumer, arrivals.clone(), begun));
    }
    crew
}

/// Waits until so many messages have arrived, or nothing more does.
async fn all_arrived(
    mut consuming: Crew<Consumed>,
    arrivals: &Arrivals,
    messages: u64,
) -> Result<Vec<Consumed>> {
    let mut seen = (arrivals.messages.load(Relaxed), Instant::now());
    while seen.0 < messages && seen.1.elapsed() < SILENCE_MAX {
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            early = consuming.ends_early() => return Err(early),
        }
        let arrived = arrivals.messages.load(Relaxed);
        if arrived > seen.0 {
            seen = (arrived, Instant::now());
        }
    }
    arrivals.over.cancel();
    consuming.all().await
}

fn total(produced: &[Produced]) -> u64 {
    produced.iter().map(|one| one.sent).sum()
}

/// For latencies of any length, to three digits. It grows with them: a thousand that had room for an hour from the start would be 200 MB to
/// fill with zeros while the clock runs.
fn histogram() -> Histogram<u64> {
    Histogram::new(3).expect("the precision is below 6")
}

/// `took` in microseconds, at least one.
fn micros(took: Duration) -> u64 {
    u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1)
}
