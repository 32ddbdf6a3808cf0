//! The reconnect storm: kills and restarts one of two brokers, and measures how long its many
//! clients take to recover and the latency of a client of the other broker.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bellwether_client::{Client, Producer, QueueOptions};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use tokio::task::JoinSet;

use super::latency::Probe;

/// The number of queues over which the clients are spread.
const QUEUES: usize = 20;

/// The most concurrent connection attempts during setup.
const AT_ONCE: usize = 50;

/// How long the broker is down.
const AWAY: Duration = Duration::from_secs(2);

/// The timeout for a client's recovery.
const BACK_WITHIN: Duration = Duration::from_mins(2);

/// Returns `false` if a limit was exceeded.
pub async fn run(clients: usize, time: Duration) -> Result<bool> {
    let setup = Setup { brokers: 2, servers: 1, ..Setup::default() };
    let mut cluster = Cluster::start_with(setup).await?;
    let addresses = cluster.addresses();
    let operator = Client::connect(addresses.iter()).await?;
    let (served, killed) = queues(&operator).await?;
    println!("{clients} clients publish to queues of broker 2, one to a queue of broker 1.");

    let probe = Client::connect([&addresses[0]]).await?;
    let producer = probe.producer().to_queue(&served).start().await?;
    let crowd = connect_all(&addresses, &killed, clients).await?;
    let probe = Probe::of(probe, producer);
    let before = probe.measure_for(time).await?;
    let (meanwhile, back) = probe.measure_during(storm(&mut cluster, &crowd)).await?;
    let before = before.and(&probe.measure_for(time).await?)?;
    println!(
        "All {clients} were served again {:.2} s after the broker was started again. The other \
         client's p99: {:.2} ms before and after, {:.2} ms meanwhile ({:.2}x, {} confirms).",
        back.as_secs_f64(),
        before.p99_ms(),
        meanwhile.p99_ms(),
        meanwhile.ratio(&before),
        meanwhile.confirms(),
    );
    Ok(meanwhile.is_close_to(&before))
}

/// Declares single-replica queues, and returns one that broker 1 leads and those that broker 2
/// leads.
async fn queues(operator: &Client) -> Result<(String, Vec<String>)> {
    let (mut first, mut second) = (Vec::new(), Vec::new());
    for number in 0..20 * QUEUES {
        let name = format!("siege-{number}");
        let options = QueueOptions { replicas: 1, ..QueueOptions::default() };
        operator.declare_with(&name, options).await?;
        let led = eventually("a leader", BACK_WITHIN, async || {
            let leader = operator.describe(&name).await?.queue.leader;
            leader.context("the queue has no leader yet")
        });
        match led.await?.0 {
            1 => first.push(name),
            _ => second.push(name),
        }
        if second.len() >= QUEUES && !first.is_empty() {
            return Ok((first.swap_remove(0), second));
        }
    }
    bail!("all queues are led by one broker")
}

type Crowd = Vec<(Client, Producer)>;

async fn connect_all(addresses: &[String], queues: &[String], clients: usize) -> Result<Crowd> {
    let mut crowd = Vec::with_capacity(clients);
    let mut coming = JoinSet::new();
    for number in 0..clients {
        let (addresses, queue) = (addresses.to_owned(), queues[number % queues.len()].clone());
        coming.spawn(async move {
            let client = Client::connect(addresses.iter()).await?;
            let producer = client.producer().to_queue(queue).deadline(BACK_WITHIN).start().await?;
            producer.send_and_confirm("before").await?;
            anyhow::Ok((client, producer))
        });
        if coming.len() >= AT_ONCE
            && let Some(connected) = coming.join_next().await
        {
            crowd.push(connected??);
        }
    }
    while let Some(connected) = coming.join_next().await {
        crowd.push(connected??);
    }
    Ok(crowd)
}

/// Kills and restarts broker 2. Returns the time from the restart until every client has a confirm.
async fn storm(cluster: &mut Cluster, crowd: &Crowd) -> Result<Duration> {
    cluster.broker(2).kill()?;
    tokio::time::sleep(AWAY).await;
    cluster.broker(2).start()?;
    let began = Instant::now();
    let served = crowd.iter().map(|(_, producer)| producer.send_and_confirm("after"));
    futures::future::try_join_all(served).await?;
    Ok(began.elapsed())
}
