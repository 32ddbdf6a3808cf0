//! One stage of a pipeline, which passes a backlog from one queue to another: in steps, by publish,
//! confirm and ack, and that way on RabbitMQ. A job counts when a consumer of the target gets it.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bellwether_bench::bellwether::Bellwether;
use bellwether_bench::rabbitmq::RabbitMq;
use bellwether_bench::summary::median;
use bellwether_bench::system::{self, Cluster as _, Consumer, Launch, Queue, System};
use bellwether_client::{Client, Step, Verdict};
use bellwether_integration_tests::amqp::{Confirm, Connection, Endpoint, Event, Publisher, Route};
use bellwether_integration_tests::binary;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bytes::Bytes;
use clap::{Args, value_parser};
use futures::stream::FuturesOrdered;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::degraded::DEFAULT_SESSION_TIMEOUT;

/// The time allowed for one run.
const RUN_TIMEOUT: Duration = Duration::from_mins(5);
/// The publisher's window during the fill, and the prefetch at the target.
const WINDOW: u16 = 1_000;
/// A body begins with the job's number.
const NUMBER_BYTES: usize = 4;

#[derive(Args, Debug)]
pub struct Options {
    /// Jobs in each run on Bellwether
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..))]
    jobs: u32,
    /// Jobs in each run on RabbitMQ; 0 leaves RabbitMQ out
    #[arg(long, default_value_t = 20_000)]
    rabbitmq_jobs: u32,
    /// Bytes in each body
    #[arg(long, default_value_t = 1_024, value_parser = value_parser!(u16).range(4..))]
    size: u16,
    /// The worker's prefetch and concurrency
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Runs of each method. The result is their median
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// A directory of `bench/install.sh` that has RabbitMQ [default: target/peers, installed on
    /// demand]
    #[arg(long, value_name = "DIR")]
    peers: Option<PathBuf>,
}

/// How a worker passes a job on.
#[derive(Clone, Copy, Debug)]
enum Method {
    Steps,
    PublishConfirmAck,
}

/// Fails unless each job arrives once.
pub async fn run(options: &Options, dir: Option<&Path>) -> Result<bool> {
    let (steps, confirms) = on_bellwether(options, dir).await?;
    println!("steps carry {:.2} of publish, confirm and ack", steps / confirms);
    let rabbitmq = match options.rabbitmq_jobs {
        0 => None,
        _ => Some(on_rabbitmq(options).await?),
    };
    if let Some(rabbitmq) = rabbitmq {
        println!("steps carry {:.1} times what RabbitMQ carries", steps / rabbitmq);
    }
    let report = json!({
        "trial": "pipeline",
        "steps_per_second": steps,
        "publish_confirm_ack_per_second": confirms,
        "rabbitmq_per_second": rabbitmq,
    });
    println!("{report}");
    Ok(true)
}

/// The median rates of steps, and of publish, confirm and ack. They take turns on the same queues.
async fn on_bellwether(options: &Options, dir: Option<&Path>) -> Result<(f64, f64)> {
    let mut setup = Setup { folder: dir.map(Path::to_owned), ..Setup::default() };
    setup.options.session_timeout = DEFAULT_SESSION_TIMEOUT;
    let cluster = Cluster::start_with(setup).await?;
    let system = Bellwether::connect(&cluster).await?;
    let [source, target] = queues();
    system.declare(&source).await?;
    system.declare(&target).await?;
    cluster.whole(&[source.name.as_str(), target.name.as_str()]).await?;
    let client = Client::connect(cluster.addresses()).await?;
    let (mut steps, mut confirms) = (Vec::new(), Vec::new());
    for _ in 0..options.runs {
        for (method, rates) in
            [(Method::Steps, &mut steps), (Method::PublishConfirmAck, &mut confirms)]
        {
            let filler = client.producer().to_queue(&source.name).start().await?;
            for number in 0..options.jobs {
                drop(filler.send(body(number, options)).await?);
            }
            filler.close().await?;
            let counter = system.consumer(&target, Some(WINDOW.into())).await?;
            let stage = |stop| native_stage(&client, method, options, stop);
            let rate = measure(stage, counter, options.jobs).await?;
            println!("Bellwether, {method:?}: {rate:.0}/s");
            rates.push(rate);
        }
    }
    Ok((median(steps), median(confirms)))
}

async fn native_stage(
    client: &Client,
    method: Method,
    options: &Options,
    stop: CancellationToken,
) -> Result<()> {
    let [source, target] = queues().map(|queue| queue.name);
    let consumer = client.consumer(&source).prefetch(options.in_flight.into()).start().await?;
    let worker = consumer.worker().concurrency(options.in_flight.into());
    let worker = worker.until(stop.cancelled_owned());
    let summary = match method {
        Method::Steps => {
            let running = worker.run_steps(async |job| {
                Ok(Step::ack().publish_to_queue(&target, job.body().clone()))
            });
            running.await?
        }
        Method::PublishConfirmAck => {
            let producer = client.producer().to_queue(&target).start().await?;
            let running =
                worker.run(async |job| match producer.send_and_confirm(job.body().clone()).await {
                    Ok(()) => Verdict::Ack,
                    Err(_) => Verdict::Requeue,
                });
            running.await?
        }
    };
    ensure!(summary.acked == u64::from(options.jobs), "{summary:?}");
    Ok(())
}

async fn on_rabbitmq(options: &Options) -> Result<f64> {
    let programs = options.peers.clone().unwrap_or_else(|| binary::target_folder().join("peers"));
    if options.peers.is_none() {
        system::install("rabbitmq", &programs)?;
    }
    let system = RabbitMq::start_with(Launch::new(System::RabbitMq, &programs), "").await?;
    let [source, target] = queues();
    system.declare(&source).await?;
    system.declare(&target).await?;
    let leaders = &system.servers.endpoints;
    let mut rates = Vec::new();
    for _ in 0..options.runs {
        let filler = Publisher::open(&leaders[source.number], WINDOW.into()).await?;
        let route = Route::to_queue(&source.name);
        for number in 0..options.rabbitmq_jobs {
            drop(filler.send(&route, body(number, options)).await?);
        }
        filler.close().await?;
        let counter = system.consumer(&target, Some(WINDOW.into())).await?;
        let stage = |stop| amqp_stage(leaders, options, stop);
        let rate = measure(stage, counter, options.rabbitmq_jobs).await?;
        println!("RabbitMQ {}, quorum queues: {rate:.0}/s", system.version);
        rates.push(rate);
    }
    Ok(median(rates))
}

/// Talks to each queue's leader, and acks all jobs that are confirmed together at once.
async fn amqp_stage(
    leaders: &[Endpoint],
    options: &Options,
    stop: CancellationToken,
) -> Result<()> {
    let [source, target] = queues();
    let publisher = Publisher::open(&leaders[target.number], options.in_flight.into()).await?;
    let route = Route::to_queue(&target.name);
    let mut connection = Connection::open(&leaders[source.number]).await?;
    connection.consume(&source.name, options.in_flight).await?;
    let mut unconfirmed = FuturesOrdered::new();
    while !(stop.is_cancelled() && unconfirmed.is_empty()) {
        tokio::select! {
            event = connection.event() => {
                let Event::Message(job) = event? else { bail!("the consumer was cancelled") };
                let tag = job.tag();
                let confirm = publisher.send(&route, job.body).await?;
                unconfirmed.push_back(confirm.map(move |confirm| (tag, confirm)));
            }
            Some(first) = unconfirmed.next() => {
                let (mut next, mut last_tag) = (Some(first), 0);
                while let Some((tag, confirm)) = next {
                    ensure!(confirm == Confirm::Ack, "a publish ended with {confirm:?}");
                    last_tag = tag;
                    next = unconfirmed.next().now_or_never().flatten();
                }
                connection.ack_up_to(last_tag);
            }
            () = stop.cancelled(), if !stop.is_cancelled() => {}
        }
    }
    publisher.close().await?;
    connection.close_with_channel().await
}

/// Runs the stage until `counter` has received all jobs, and returns the jobs per second.
async fn measure<F: Future<Output = Result<()>>>(
    stage: impl FnOnce(CancellationToken) -> F,
    mut counter: impl Consumer,
    jobs: u32,
) -> Result<f64> {
    let stop = CancellationToken::new();
    let begun = Instant::now();
    let counting = async {
        count_arrivals(&mut counter, jobs).await?;
        stop.cancel();
        anyhow::Ok(begun.elapsed())
    };
    let running = async { tokio::try_join!(stage(stop.clone()), counting) };
    let ended = tokio::time::timeout(RUN_TIMEOUT, running).await;
    let ((), took) = ended.context("not all jobs arrived")??;
    counter.close().await?;
    Ok(f64::from(jobs) / took.as_secs_f64())
}

async fn count_arrivals(counter: &mut impl Consumer, jobs: u32) -> Result<()> {
    let mut has_arrived = vec![false; jobs as usize];
    let mut missing = jobs;
    let mut bodies = Vec::new();
    while missing > 0 {
        counter.take(WINDOW.into(), &mut bodies).await?;
        for body in bodies.drain(..) {
            let number = body.first_chunk::<NUMBER_BYTES>().context("a body is too short")?;
            let number = u32::from_be_bytes(*number);
            let seen = has_arrived.get_mut(number as usize).context("an unknown job arrived")?;
            ensure!(!std::mem::replace(seen, true), "job {number} arrived twice");
            missing -= 1;
        }
        counter.acknowledge().await?;
    }
    Ok(())
}

fn queues() -> [Queue; 2] {
    [("jobs", 0), ("results", 1)].map(|(name, number)| Queue {
        name: name.to_owned(),
        number,
        is_stream: false,
    })
}

fn body(number: u32, options: &Options) -> Bytes {
    let mut body = vec![b'x'; options.size.into()];
    body[..NUMBER_BYTES].copy_from_slice(&number.to_be_bytes());
    body.into()
}
