//! Pipeline steps (G31) through the Rust client and `consume --exec`.

use std::sync::Arc;
use std::time::Duration;

use bellwether_client::{
    Client, Consumer, Deduplication, Delivery, ErrorCode, Message, Overflow, QueueLimits,
    QueueOptions, SettleError, Step, StreamOptions,
};
use bellwether_integration_tests::driver::QueueView;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::load::{Load, Pipeline, Workload};
use bellwether_integration_tests::recorder::Recorder;

use super::scenario::{Scenario, TIMEOUT, body, number};

#[tokio::test(flavor = "multi_thread")]
async fn pipeline_stores_each_result_once_while_workers_and_leaders_are_killed() {
    let mut scenario = Scenario::start().await;
    let pipeline = Pipeline { name: "line".to_owned() };
    pipeline.declare(&scenario.driver, 3).await.unwrap();
    let queues = pipeline.queues();
    let names: Vec<&str> = queues.iter().map(String::as_str).collect();
    scenario.cluster.whole(&names).await.unwrap();
    let recorder = Arc::new(Recorder::new(None).unwrap());
    let load = Load::start(&scenario.cluster.reach(), recorder, &[], Vec::new()).await.unwrap();
    let load = load.and(Workload::Pipeline(pipeline), 7).await.unwrap();
    for stage in &names[..3] {
        let before = enqueued(&scenario, "line-results").await;
        until_enqueued(&scenario, "line-results", before + 20).await;
        let killed = scenario.cluster.kill_leader_of(stage).await.unwrap();
        scenario.wait_for_new_leader(stage, killed).await;
        scenario.cluster.start_brokers().await.unwrap();
        scenario.cluster.whole(&names).await.unwrap();
    }
    let verdict = load.finish().await.unwrap();
    assert!(verdict.is_clean(), "{verdict:#?}");
    assert!(verdict.checked.values().all(|count| *count == verdict.checked["line-1"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn step_reaches_its_own_queue_a_stream_and_a_delayed_exchange() {
    let scenario = Scenario::start().await;
    let client = scenario.driver.client();
    client.declare_with("jobs", limited_to(1)).await.unwrap();
    client.declare_stream("history", StreamOptions::default()).await.unwrap();
    let deduplication = Some(Deduplication::by_header("order"));
    let options = QueueOptions { deduplication, ..QueueOptions::default() };
    client.declare_with("invoices", options).await.unwrap();
    scenario.queue("reminders").await;
    scenario.driver.declare_delayed_fanout("later").await.unwrap();
    scenario.driver.bind("later", "reminders", "").await.unwrap();
    scenario.publish("jobs", 1).await;

    let keyed = |n| Message::new(body(n)).with_header("order", "17").unwrap();
    let step = (1..=3)
        .fold(Step::ack(), |step, n| step.publish_to_queue("jobs", body(n)))
        .publish_to_queue("history", body(4))
        .publish_to_queue("invoices", keyed(5))
        .publish_to_queue("invoices", keyed(6))
        .publish("later", "", Message::new(body(7)).with_header("x-delay", "200").unwrap());
    let mut puller = client.consumer("jobs").puller().await.unwrap();
    let job = puller.get(1, TIMEOUT).await.unwrap().remove(0);
    job.finish(step).await.unwrap();
    puller.close().await;

    for (queue, expected) in
        [("jobs", vec![1, 2, 3]), ("invoices", vec![5]), ("reminders", vec![7])]
    {
        until_ready(&scenario, queue, expected.len() as u64).await;
        assert_eq!(scenario.drain(queue).await, expected, "{queue}");
    }
    until_enqueued(&scenario, "history", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn step_without_a_route_publishes_nothing_until_that_is_allowed() {
    let scenario = Scenario::start().await;
    scenario.queue("orders").await;
    scenario.queue("invoices").await;
    scenario.driver.declare_fanout("audit").await.unwrap();
    scenario.publish("orders", 1).await;
    let step = |n| Step::ack().publish_to_queue("invoices", body(n)).publish("audit", "", "entry");
    let mut consumer = scenario.driver.client().consumer("orders").start().await.unwrap();
    let error = next(&mut consumer).await.finish(step(1)).await.unwrap_err();
    assert!(matches!(error, SettleError::Refused { code: ErrorCode::Unroutable, .. }), "{error}");

    let again = next(&mut consumer).await;
    assert_eq!(again.requeue_count(), 1);
    assert!(again.failure_reason().unwrap().contains("audit"), "{:?}", again.failure_reason());
    again.finish(step(2).allow_unroutable()).await.unwrap();
    until_ready(&scenario, "invoices", 1).await;
    assert_eq!(scenario.drain("invoices").await, [2]);
    assert_eq!(scenario.queue_depth("orders").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn step_for_a_full_target_ends_as_not_done_and_costs_no_attempt() {
    const JOBS: u64 = 200;
    let scenario = Scenario::start().await;
    scenario.queue("orders").await;
    scenario.driver.client().declare_with("invoices", limited_to(1)).await.unwrap();
    scenario.publish("orders", JOBS).await;
    let builder = Client::builder().deadline(Duration::from_secs(10));
    let client = builder.connect(scenario.cluster.addresses()).await.unwrap();
    let mut consumer = client.consumer("orders").prefetch(1).start().await.unwrap();
    let pass_on = |job: Delivery| {
        let step = Step::ack().publish_to_queue("invoices", job.body().clone());
        job.finish(step)
    };
    let mut done = 0;
    let error = loop {
        match pass_on(next(&mut consumer).await).await {
            Ok(()) => done += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, SettleError::Refused { code: ErrorCode::QueueFull, .. }), "{error}");
    let again = next(&mut consumer).await;
    assert_eq!((number(again.body()), again.requeue_count()), (done, 0));

    let waiting = pass_on(again);
    let mut invoices = client.consumer("invoices").start().await.unwrap();
    for expected in 0..=done {
        let invoice = next(&mut invoices).await;
        assert_eq!(number(invoice.body()), expected);
        drop(invoice.ack());
    }
    waiting.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn consume_forwards_the_output_of_a_command_that_succeeds() {
    let scenario = Scenario::start().await;
    for queue in ["orders", "invoices", "archive"] {
        scenario.queue(queue).await;
    }
    scenario.driver.declare_fanout("nowhere").await.unwrap();
    let publish = ["publish", "--queue", "orders", "--header", "customer=7", "1", "2"];
    scenario.run_cli(&publish).await.expect_success();
    let consume = async |queue: &str, command: &str, flags: &[&str]| {
        scenario.run_cli(&[&["consume", queue, "--exec", command], flags].concat()).await
    };

    let errors = consume("orders", "cat", &["--to-queue", "missing"]).await.expect_failure(1);
    assert!(errors.contains("missing"), "{errors}");
    consume("orders", "cat; exit 127", &["--to-queue", "invoices"]).await.expect_failure(1);
    let flags = ["--count", "2", "--to-queue", "invoices", "--copy-header", "customer"];
    let twice = r#"n=$(cat); echo "${n}0"; echo; echo "${n}1""#;
    assert_eq!(consume("orders", twice, &flags).await.expect_success(), "");
    until_ready(&scenario, "invoices", 4).await;

    let flags = ["--json", "--raw", "--count", "1", "--to-queue", "archive"];
    consume("invoices", "cat; echo end", &flags).await.expect_success();
    let archived = scenario.run_cli(&["consume", "archive", "--count", "1"]).await.expect_success();
    assert!(archived.contains(r#""customer":"7""#) && archived.contains("\nend\n"), "{archived}");

    let errors = consume("invoices", "cat", &["--to-exchange", "nowhere"]).await.expect_failure(1);
    assert!(errors.contains("stays in its queue"), "{errors}");
    let mut left = scenario.take("invoices", 3).await;
    left.sort_unstable();
    assert_eq!(left, [11, 20, 21]);
    assert_eq!(scenario.queue_depth("orders").await, 0);
}

fn limited_to(messages: u64) -> QueueOptions {
    let overflow = Overflow::RejectPublish;
    let limits = QueueLimits { max_length: Some(messages), overflow, ..QueueLimits::default() };
    QueueOptions { limits, ..QueueOptions::default() }
}

async fn next(consumer: &mut Consumer) -> Delivery {
    tokio::time::timeout(TIMEOUT, consumer.next()).await.unwrap().unwrap().unwrap()
}

async fn enqueued(scenario: &Scenario, queue: &str) -> u64 {
    scenario.driver.describe(queue).await.unwrap().counts.enqueued
}

async fn until_enqueued(scenario: &Scenario, queue: &str, count: u64) {
    let what = format!("{count} messages in {queue}");
    let arrived = eventually(&what, TIMEOUT, async || {
        let counts = scenario.driver.describe(queue).await?.counts;
        anyhow::ensure!(counts.enqueued >= count, "{counts:?}");
        Ok(())
    });
    arrived.await.unwrap();
}

async fn until_ready(scenario: &Scenario, queue: &str, count: u64) {
    let ready = |seen: &QueueView| seen.counts.ready >= count;
    scenario.cluster.until(queue, "filled", ready).await.unwrap();
}
