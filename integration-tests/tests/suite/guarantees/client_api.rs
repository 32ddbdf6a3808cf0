//! The Rust client's public API, driven from a seed as applications use it: shared handles, dropped
//! futures and handles, both runtime flavours, slow handlers, shutdowns and a failover.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bellwether_client::{
    Client, Delivery, Message, Overflow, Producer, PublishError, QueueLimits, QueueOptions, Verdict,
};
use futures::FutureExt as _;
use futures::future::join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::scenario::{Scenario, TIMEOUT};

const SEED: u64 = 20_270_102;
const TASKS: u64 = 8;
const STEPS: u64 = 40;
const DEADLINE: Duration = Duration::from_secs(2);
/// A call that takes this long has ignored its deadline, however busy the machine is.
const OVERDUE: Duration = Duration::from_secs(25);

/// What the applications were told and what they saw.
#[derive(Default)]
struct History {
    /// The messages for which a receipt or a flush returned `Ok`.
    confirmed: BTreeSet<u64>,
    /// The messages whose `send` was dropped or failed.
    never_sent: BTreeSet<u64>,
    handled: BTreeSet<u64>,
    /// Messages that arrived with a counted attempt, although no handler ever fails.
    charged: BTreeSet<u64>,
    publishers_done: usize,
}

type Shared = Arc<watch::Sender<History>>;

#[tokio::test(flavor = "multi_thread")]
async fn every_ok_is_true_and_clean_shutdowns_cost_no_attempts() {
    let mut scenario = Scenario::start().await;
    scenario.queue("jobs").await;
    let admin = scenario.driver.client().clone();
    let limits = QueueLimits {
        max_length: Some(1),
        overflow: Overflow::RejectPublish,
        ..Default::default()
    };
    admin.declare_with("full", QueueOptions { limits, ..Default::default() }).await.unwrap();
    scenario.publish("full", 1).await;

    let history = Shared::default();
    let mut applications = Vec::new();
    for (index, is_threaded) in [(0, false), (1, true)] {
        let brokers = scenario.cluster.addresses();
        let publishing = publish(brokers.clone(), index, Arc::clone(&history));
        applications.push(on_own_runtime(is_threaded, publishing));
        let working = work(brokers, index, Arc::clone(&history));
        applications.push(on_own_runtime(is_threaded, working));
    }
    let mut seen = history.subscribe();
    let busy = seen.wait_for(|history| history.handled.len() >= 50).map(|seen| seen.map(drop));
    timeout(TIMEOUT, busy).await.unwrap().unwrap();
    scenario.cluster.kill_leader_of("jobs").await.unwrap();
    for ended in timeout(3 * TIMEOUT, join_all(applications)).await.expect("a confirm was false") {
        ended.unwrap();
    }

    let history = history.borrow();
    assert!(history.confirmed.len() >= 100, "only {} were confirmed", history.confirmed.len());
    assert!(history.confirmed.is_subset(&history.handled));
    assert!(history.never_sent.is_disjoint(&history.handled));
    assert_eq!(history.charged, BTreeSet::new());
}

fn on_own_runtime(
    is_threaded: bool,
    application: impl Future<Output = ()> + Send + 'static,
) -> tokio::task::JoinHandle<()> {
    tokio::task::spawn_blocking(move || {
        let mut builder = match is_threaded {
            true => tokio::runtime::Builder::new_multi_thread(),
            false => tokio::runtime::Builder::new_current_thread(),
        };
        builder.worker_threads(2).enable_all().build().unwrap().block_on(application);
    })
}

/// A lost connection would count as an attempt, so a busy machine must not cause one.
async fn connect(brokers: &[String]) -> Client {
    Client::builder().heartbeat(TIMEOUT).connect(brokers).await.unwrap()
}

async fn in_time<T>(call: impl Future<Output = T>) -> T {
    timeout(OVERDUE, call).await.expect("a call waited beyond its deadline")
}

/// Tasks share one producer.
async fn publish(brokers: Vec<String>, index: u64, history: Shared) {
    let client = connect(&brokers).await;
    let producer = client.producer().to_queue("jobs").window(16).deadline(DEADLINE);
    let producer = Arc::new(producer.start().await.unwrap());
    let tasks = (index * TASKS..(index + 1) * TASKS)
        .map(|task| tokio::spawn(publish_steps(Arc::clone(&producer), task, Arc::clone(&history))));
    for ended in join_all(tasks).await {
        ended.unwrap();
    }
    drop(producer);
    // Every task has ended with a flush, so no failure is left unseen.
    in_time(client.close()).await.unwrap();
    history.send_modify(|history| history.publishers_done += 1);
}

async fn publish_steps(producer: Arc<Producer>, task: u64, history: Shared) {
    let mut random = StdRng::seed_from_u64(SEED + task);
    let mut unflushed = Vec::new();
    for step in 0..STEPS {
        let id = task * STEPS + step;
        let queue = match random.random_range(0..60) {
            0 => "full",
            1 | 2 => "missing",
            _ => "jobs",
        };
        let send = producer.send(Message::new(id.to_string()).with_key(queue).unwrap());
        let sent = match random.random_bool(0.2) {
            true => poll_once(send).await.and_then(Result::ok),
            false => in_time(send).await.ok(),
        };
        match sent {
            None => history.send_modify(|history| history.never_sent.extend([id])),
            Some(receipt) => {
                unflushed.push((id, queue));
                if random.random_bool(0.3) && in_time(receipt).await.is_ok() {
                    confirm(&history, &[(id, queue)]);
                }
            }
        }
        if random.random_bool(0.1) && poll_once(producer.flush()).await.is_some() {
            unflushed.clear();
        }
        if random.random_bool(0.15) || step + 1 == STEPS {
            if in_time(producer.flush()).await.is_ok() {
                confirm(&history, &unflushed);
            }
            unflushed.clear();
        }
    }
}

/// Polls `future` once, and drops it.
async fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        done = future => Some(done),
        () = std::future::ready(()) => None,
    }
}

fn confirm(history: &Shared, messages: &[(u64, &str)]) {
    assert!(messages.iter().all(|(_, queue)| *queue == "jobs"), "false success for {messages:?}");
    history.send_modify(|history| history.confirmed.extend(messages.iter().map(|(id, _)| id)));
}

fn is_finished(history: &History) -> bool {
    history.publishers_done == 2 && history.confirmed.is_subset(&history.handled)
}

/// Deploys a consumer again and again, and ends each in one of the clean ways.
async fn work(brokers: Vec<String>, index: u64, history: Shared) {
    let random = Mutex::new(StdRng::seed_from_u64(SEED - 1 - index));
    let choose = |choices: u64| random.lock().random_range(0..choices);
    while !is_finished(&history.borrow()) {
        let client = connect(&brokers).await;
        let mut consumer = client.consumer("jobs").start().await.unwrap();
        let (mut seen, enough) = (history.subscribe(), history.borrow().handled.len() + 20);
        let stop = async move {
            let is_enough = |now: &History| now.handled.len() >= enough || is_finished(now);
            seen.wait_for(is_enough).await.map(drop).unwrap();
        };
        if choose(2) == 0 {
            let worker = consumer.worker().concurrency(1 + choose(4) as usize).until(stop);
            let handler = async |delivery: Arc<Delivery>| {
                record(&history, &delivery);
                if choose(25) == 0 {
                    sleep(Duration::from_millis(450)).await;
                }
                Verdict::Ack
            };
            worker.run(handler).await.unwrap();
        } else {
            tokio::select! {
                Some(Ok(delivery)) = consumer.next() => {
                    record(&history, &delivery);
                    drop(delivery.ack());
                }
                () = stop => {}
            }
            match choose(3) {
                0 => in_time(consumer.close()).await,
                1 => drop(consumer),
                _ => close_consuming(client.clone()).await,
            }
        }
        close_consuming(client).await;
    }
}

/// Closes a client that has published nothing. The failover can leave its last acks unconfirmed.
async fn close_consuming(client: Client) {
    if let Err(error) = in_time(client.close()).await {
        assert!(matches!(error.first, PublishError::Unsettled { .. }), "{error}");
    }
}

fn record(history: &Shared, delivery: &Delivery) {
    let id = std::str::from_utf8(delivery.body()).unwrap().parse().unwrap();
    history.send_modify(|history| {
        history.handled.insert(id);
        history.charged.extend((delivery.requeue_count() > 0).then_some(id));
    });
}
