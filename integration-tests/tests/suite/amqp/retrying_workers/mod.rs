//! G26: under a policy by message id, no job is lost by a worker that passes it on unchanged over
//! the connection that received it.

mod connections;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, ensure};
use bellwether_amqp::Method;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::task::JoinSet;

use self::connections::{Address, Protocol, Worker};
use super::{TIMEOUT, connect, setup, table};

const SEED: u64 = 26;
const JOBS: usize = 40;
/// The deliveries of each job in one round. A broker is killed in each round.
const DELIVERIES_PER_ROUND: usize = 6;
const ROUNDS: usize = 2;

const WORK: Address = Address { exchange: "", key: "work" };
const PARKED: Address = Address { exchange: "", key: "parked" };
/// Every way leads back to one of the two queues that workers consume.
const WAYS: [Address; 5] = [
    WORK,
    PARKED,
    Address { exchange: "", key: "wait" },
    Address { exchange: "later", key: "work" },
    Address { exchange: "once", key: "work" },
];

/// How often each job was delivered.
type Deliveries = Arc<Mutex<BTreeMap<String, usize>>>;

#[tokio::test(flavor = "multi_thread")]
async fn no_job_is_lost_by_workers_that_retry_park_move_and_reject_it() -> Result<()> {
    let mut cluster = Cluster::start_with(setup().with_mqtt_and_stomp()).await?;
    declare(&mut cluster).await?;
    for _ in 0..2 {
        let mut publisher = Worker::open(Protocol::Amqp, &mut cluster, PARKED.key).await?;
        for job in 0..JOBS {
            publisher.publish(WORK, &format!("job-{job}")).await?;
        }
    }
    let stored = connect(&mut cluster, 1).await?.queue_status(WORK.key).await?.messages;
    assert_eq!(stored as usize, JOBS, "resends are dropped");

    let deliveries = Deliveries::default();
    let mut workers = JoinSet::new();
    let mut seeds = StdRng::seed_from_u64(SEED);
    for protocol in Protocol::ALL {
        for queue in [WORK.key, PARKED.key] {
            let worker = Worker::open(protocol, &mut cluster, queue).await?;
            let random = StdRng::seed_from_u64(seeds.random());
            workers.spawn(work(worker, random, Arc::clone(&deliveries)));
        }
    }
    let faults = async {
        // The workers are connected to broker 3, except for the native ones, which follow leaders.
        for broker in 1..=ROUNDS as u32 {
            wait_for_round(&deliveries).await?;
            cluster.broker(broker).kill()?;
            wait_for_round(&deliveries).await?;
            cluster.start_brokers().await?;
            cluster.whole(&["work", "parked", "wait"]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = workers.join_next() => ended.expect("there are workers")?,
        ended = faults => ended,
    }
}

/// Passes every job on, until the task is cancelled.
async fn work(mut worker: Worker, mut random: StdRng, deliveries: Deliveries) -> Result<()> {
    loop {
        let job = worker.receive().await?;
        *deliveries.lock().entry(job.clone()).or_default() += 1;
        match WAYS.get(random.random_range(0..=WAYS.len())) {
            None => worker.settle(false).await?,
            Some(way) if random.random() => {
                worker.publish(*way, &job).await?;
                worker.settle(true).await?;
            }
            Some(way) => {
                worker.settle(true).await?;
                worker.publish(*way, &job).await?;
            }
        }
    }
}

/// Waits until every job has been delivered several more times, which a lost one never is.
async fn wait_for_round(deliveries: &Deliveries) -> Result<()> {
    deliveries.lock().clear();
    eventually("every job to keep circulating", TIMEOUT, async || {
        let counts = deliveries.lock().clone();
        let circulating = counts.values().filter(|count| **count >= DELIVERIES_PER_ROUND).count();
        ensure!(circulating == JOBS, "{counts:?}");
        Ok(())
    })
    .await
}

async fn declare(cluster: &mut Cluster) -> Result<()> {
    let mut client = connect(cluster, 1).await?;
    for (queue, target) in [("work", "parked"), ("parked", "work"), ("wait", "work")] {
        let mut arguments = json!({
            "x-message-deduplication": true, "x-deduplicate-by": "message-id",
            "x-cache-ttl": 3_600_000, "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": target,
        });
        if queue == "wait" {
            arguments["x-message-ttl"] = 5.into();
        }
        client.declare_queue(queue, table(&arguments)).await?;
    }
    let exchanges = [
        ("later", "x-delayed-message", json!({ "x-delayed-type": "fanout" })),
        ("once", "x-message-deduplication", json!({ "x-cache-size": 10 })),
    ];
    for (exchange, kind, arguments) in exchanges {
        let declare = Method::ExchangeDeclare {
            exchange: exchange.to_owned(),
            kind: kind.to_owned(),
            passive: false,
            durable: true,
            auto_delete: false,
            internal: false,
            nowait: false,
            arguments: table(&arguments),
        };
        client.call(&declare).await?;
        client.bind(exchange, WORK.key, WORK.key).await?;
    }
    cluster.whole(&["work", "parked", "wait"]).await
}
