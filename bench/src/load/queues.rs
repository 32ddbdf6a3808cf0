//! The queues of one run: declares them, connects the clients, and checks that every confirmed
//! message arrived.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::stream::{self, StreamExt, TryStreamExt};

use super::consume::{Arrivals, Consumed, consume};
use super::cpu::CpuTime;
use super::hand_offs::HandOffMeter;
use super::histogram;
use super::produce::{Pace, Produced, produce};
use super::task_group::TaskGroup;
use crate::result::{Figures, Latency};
use crate::system::{Cluster, Queue};
use crate::workload::{Course, Exchange, TOPIC_PATTERN, Workload};

/// A run stops waiting for deliveries after this long without one.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// Concurrent declares or deletes. One at a time, a thousand would take longer than their load.
const QUEUES_AT_ONCE: usize = 16;

/// How often a run checks whether every message has arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Bindings are timed in blocks of this many.
const BINDINGS_PER_BLOCK: usize = 500;

/// The queues of one run.
pub struct Queues<'a, C> {
    cluster: &'a C,
    workload: Workload,
    queues: Vec<Queue>,
}

impl<'a, C: Cluster> Queues<'a, C> {
    pub async fn declare(cluster: &'a C, workload: Workload) -> Result<Queues<'a, C>> {
        let run = rand::random::<u32>();
        let queue = |number| Queue {
            name: format!("bench-{run:08x}-{number}"),
            number,
            is_stream: workload.is_stream,
        };
        let queues: Vec<Queue> = (0..workload.queues).map(queue).collect();
        let declaring = queues.iter().map(|queue| async move {
            let declared = cluster.declare(queue).await;
            declared.with_context(|| format!("declaring {}", queue.name))
        });
        run_concurrently(declaring).await?;
        Ok(Queues { cluster, workload, queues })
    }

    pub fn first(&self) -> &Queue {
        &self.queues[0]
    }

    /// Publishes without a consumer, and returns the number of messages.
    pub async fn fill(&self, pace: impl Fn(Instant) -> Pace) -> Result<u64> {
        let (producers, begun) = (self.connect_producers().await?, Instant::now());
        Ok(total(&self.start_producing(producers, pace(begun), begun).all().await?))
    }

    /// Gives each queue one binding that matches every routing key, if there is an exchange.
    pub async fn bind_all_keys(&self) -> Result<()> {
        let Some(exchange) = self.workload.exchange() else { return Ok(()) };
        for queue in &self.queues {
            let bound = self.cluster.bind(queue, exchange, &[TOPIC_PATTERN.to_owned()]).await;
            bound.with_context(|| format!("binding {}", queue.name))?;
        }
        Ok(())
    }

    /// Gives the first queue one topic binding per routing key. Returns the number of bindings and
    /// the seconds that each block took.
    pub async fn bind_each_key(&self) -> Result<(u64, Vec<f64>)> {
        let keys = self.workload.routing_keys(&self.queues);
        let mut seconds = Vec::new();
        for block in keys.chunks(BINDINGS_PER_BLOCK) {
            let begun = Instant::now();
            self.cluster.bind(&self.queues[0], Exchange::Topic, block).await.context("binding")?;
            seconds.push(begun.elapsed().as_secs_f64());
        }
        Ok((keys.len() as u64, seconds))
    }

    /// Runs producers and consumers concurrently.
    pub async fn flow(self, pace: impl Fn(Instant) -> Pace) -> Result<Figures> {
        let producers = self.connect_producers().await?;
        let consumers = self.connect_consumers().await?;
        // With a larger window, many messages share each hand-off.
        let brokers = if self.workload.window == 1 { self.cluster.brokers() } else { &[] };
        let meter = HandOffMeter::start(brokers).await?;
        let processes = self.cluster.processes();
        let before = CpuTime::read(processes)?;
        let begun = Instant::now();
        let arrivals = Arrivals::default();
        let mut consuming = self.start_consuming(consumers, &arrivals, begun);
        let mut producing = self.start_producing(producers, pace(begun), begun);
        let produced = tokio::select! {
            produced = producing.all() => produced?,
            early = consuming.ends_early() => return Err(early),
        };
        let confirmed_per_second = total(&produced) as f64 / begun.elapsed().as_secs_f64();
        let deliveries = self.workload.deliveries(total(&produced));
        let consumed = all_arrived(consuming, &arrivals, deliveries).await?;
        let took = begun.elapsed();
        let spent = CpuTime::read(processes)?.since(before);
        let hand_offs = meter.finish(total(&produced)).await?;
        let figures = self.figures(&produced, &consumed, took, spent)?;
        self.delete().await?;
        Ok(Figures { confirmed_per_second, hand_offs, ..figures })
    }

    /// Runs the producers, and starts the consumers once every message is confirmed.
    pub async fn fill_then_drain(self, pace: impl Fn(Instant) -> Pace) -> Result<Figures> {
        let producers = self.connect_producers().await?;
        let processes = self.cluster.processes();
        let before = CpuTime::read(processes)?;
        let begun = Instant::now();
        let produced = self.start_producing(producers, pace(begun), begun).all().await?;
        let filled = begun.elapsed();
        let consumers = self.connect_consumers().await?;
        let before_drain = CpuTime::read(processes)?;
        let draining = Instant::now();
        let arrivals = Arrivals::default();
        let consuming = self.start_consuming(consumers, &arrivals, begun);
        let consumed = all_arrived(consuming, &arrivals, total(&produced)).await?;
        let drained = draining.elapsed();
        let after = CpuTime::read(processes)?;
        let figures = if self.workload.course == Course::Drain {
            self.figures(&produced, &consumed, drained, after.since(before_drain))?
        } else {
            let sent = total(&produced) as f64;
            Figures {
                in_per_second: Some(sent / filled.as_secs_f64()),
                out_per_second: Some(sent / drained.as_secs_f64()),
                ..self.figures(&produced, &consumed, filled + drained, after.since(before))?
            }
        };
        self.delete().await?;
        Ok(figures)
    }

    async fn connect_producers(&self) -> Result<Vec<C::Producer>> {
        let mut ready = Vec::with_capacity(self.workload.producers);
        for number in 0..self.workload.producers {
            let targets = self.workload.targets(number, &self.queues);
            let producer = self.cluster.producer(number, targets, &self.workload);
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
    ) -> TaskGroup<Produced> {
        let mut tasks = TaskGroup::of("producer");
        for (number, producer) in producers.into_iter().enumerate() {
            tasks.start(produce(producer, number, self.workload, pace, begun));
        }
        tasks
    }

    fn start_consuming(
        &self,
        consumers: Vec<C::Consumer>,
        arrivals: &Arrivals,
        begun: Instant,
    ) -> TaskGroup<Consumed> {
        let mut tasks = TaskGroup::of("consumer");
        for consumer in consumers {
            tasks.start(consume(consumer, self.workload, arrivals.clone(), begun));
        }
        tasks
    }

    /// The run's figures. Fails if a confirmed message is missing from any of its queues.
    fn figures(
        &self,
        produced: &[Produced],
        consumed: &[Consumed],
        took: Duration,
        spent: CpuTime,
    ) -> Result<Figures> {
        let (mut confirms, mut arrivals) = (histogram(), histogram());
        for one in produced {
            confirms.add(&one.confirms)?;
        }
        let (mut missing, mut duplicates) = (0, 0);
        for (queue, one) in consumed.iter().enumerate() {
            arrivals.add(&one.latency)?;
            duplicates += one.tracker.duplicates;
            for (number, producer) in produced.iter().enumerate() {
                let sent = self.workload.share(number, producer.sent, queue);
                missing += one.tracker.missing(number, sent);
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
            confirm_ms: Latency::of(&confirms),
            arrival_ms: Latency::of(&arrivals),
            servers_cpu_us: each(spent.servers),
            load_cpu_us: each(spent.load),
            cores_busy: spent.all().as_secs_f64() / took.as_secs_f64(),
            ..Figures::default()
        })
    }

    pub async fn delete(&self) -> Result<()> {
        let deleting = self.queues.iter().map(|queue| async move {
            let deleted = self.cluster.delete(queue).await;
            deleted.with_context(|| format!("deleting {}", queue.name))
        });
        run_concurrently(deleting).await
    }
}

/// Runs the futures with bounded concurrency, and stops at the first error.
async fn run_concurrently(
    work: impl Iterator<Item = impl Future<Output = Result<()>>>,
) -> Result<()> {
    stream::iter(work).buffer_unordered(QUEUES_AT_ONCE).try_collect().await
}

/// Waits for `messages` deliveries or for [`SILENCE_MAX`] without one, then stops the consumers.
async fn all_arrived(
    mut consuming: TaskGroup<Consumed>,
    arrivals: &Arrivals,
    messages: u64,
) -> Result<Vec<Consumed>> {
    let mut seen = (arrivals.messages.load(Relaxed), Instant::now());
    while seen.0 < messages && seen.1.elapsed() < SILENCE_MAX {
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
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
