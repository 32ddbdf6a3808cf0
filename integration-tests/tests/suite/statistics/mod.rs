//! Cluster-wide statistics on real brokers.

mod clients;
mod faults;
mod queues;
mod shedding;

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_client::stats::{Page, QueueActivity, QueueQuery, QueueStats};
use bellwether_client::{Client, ErrorCode, QueryError};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;

const TIMEOUT: Duration = Duration::from_mins(1);

/// Three brokers with AMQP ports, on one ZooKeeper server. Leaderships stay where they are.
async fn start(session_timeout: Duration) -> Result<Cluster> {
    let mut setup = Setup::shared(1).with_amqp();
    setup.options.arguments = ["--leader-settle", "10m"].map(str::to_owned).to_vec();
    setup.options.session_timeout = session_timeout;
    Cluster::start_with(setup).await
}

/// An anonymous client, which has full access.
async fn connect(cluster: &mut Cluster, broker: u32) -> Result<Client> {
    Ok(Client::builder().name("observer").connect([cluster.broker(broker).address()]).await?)
}

/// Declares a queue and publishes `count` messages of 1,000 bytes.
async fn fill(client: &Client, queue: &str, count: u64) -> Result<()> {
    client.declare(queue).await?;
    let producer = client.producer().to_queue(queue).start().await?;
    for _ in 0..count {
        producer.send_and_confirm(vec![b'x'; 1_000]).await?;
    }
    Ok(())
}

/// Repeats a query until its answer satisfies `holds`.
async fn until<T: Debug>(
    what: &str,
    mut query: impl AsyncFnMut() -> Result<T, QueryError>,
    holds: impl Fn(&T) -> bool,
) -> Result<T> {
    eventually(what, TIMEOUT, async || {
        let answer = query().await?;
        ensure!(holds(&answer), "{answer:?}");
        Ok(answer)
    })
    .await
}

async fn all_queues(client: &Client) -> Result<Page<QueueStats>, QueryError> {
    client.queue_stats(&QueueQuery::default()).await
}

async fn activity(client: &Client, queue: &str) -> Result<QueueActivity> {
    let known = async || client.queue_detail(queue).await?.stats.activity.context("unknown");
    eventually("the queue's statistics", TIMEOUT, known).await
}

fn names(page: &Page<QueueStats>) -> Vec<&str> {
    page.items.iter().map(|queue| queue.summary.name.as_str()).collect()
}

fn ready(page: &Page<QueueStats>) -> Vec<Option<u64>> {
    page.items.iter().map(|queue| queue.activity.map(|activity| activity.ready)).collect()
}

#[track_caller]
fn refusal<T: Debug>(result: Result<T, QueryError>) -> ErrorCode {
    match result {
        Err(QueryError::Refused { code, .. }) => code,
        other => panic!("not a refusal: {other:?}"),
    }
}
