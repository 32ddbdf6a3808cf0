//! What a team needs to run jobs: failure reasons, chosen retry delays, and restarts without errors.

use std::time::Duration;

use bellwether_client::{
    Client, Consumer, DeadLetters, Delivery, ErrorCode, QueueOptions, Selection, SettleError,
};

use tokio::time::timeout;

use super::scenario::{Scenario, TIMEOUT};

const HOUR: Duration = Duration::from_hours(1);

async fn next(consumer: &mut Consumer) -> Delivery {
    timeout(TIMEOUT, consumer.next()).await.expect("a delivery").unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn reason_and_chosen_delay_survive_failovers_and_a_release_ends_the_wait() {
    let mut scenario = Scenario::start().await;
    let client = scenario.driver.client().clone();
    let (exchange, routing_key) = (Some("".parse().unwrap()), Some("failed".parse().unwrap()));
    let dead_letters = DeadLetters { exchange, routing_key };
    scenario.queue("failed").await;
    client.declare_with("jobs", QueueOptions { dead_letters, ..Default::default() }).await.unwrap();
    scenario.cluster.whole(&["jobs"]).await.unwrap();
    scenario.publish("jobs", 1).await;
    let mut jobs = client.consumer("jobs").start().await.unwrap();
    let job = next(&mut jobs).await;
    job.set_failure_reason("the carrier is down");
    job.set_retry_delay(HOUR);
    job.requeue().await.unwrap();

    let leader = scenario.cluster.kill_leader_of("jobs").await.unwrap();
    scenario.wait_for_new_leader("jobs", leader).await;
    assert_eq!(client.describe("jobs").await.unwrap().counts.delayed, 1);
    assert_eq!(client.release_scheduled("jobs", &Selection::All).await.unwrap(), 1);
    let job = next(&mut jobs).await;
    assert_eq!(
        (job.requeue_count(), job.failure_reason().unwrap()),
        (1, "the carrier is down".into())
    );

    job.set_failure_reason("é".repeat(10_000));
    job.reject().await.unwrap();
    let mut failed = client.consumer("failed").start().await.unwrap();
    assert_eq!(next(&mut failed).await.failure_reason().unwrap(), "é".repeat(512));
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_delay_still_requeues_the_message() {
    let scenario = Scenario::start().await;
    let client = scenario.driver.client();
    let ordered = QueueOptions { single_active_consumer: true, ..Default::default() };
    client.declare_with("ordered", ordered).await.unwrap();
    scenario.publish("ordered", 1).await;
    let mut consumer = client.consumer("ordered").start().await.unwrap();
    let job = next(&mut consumer).await;
    job.set_failure_reason("busy");
    job.set_retry_delay(HOUR);
    let error = job.requeue().await.unwrap_err();
    assert!(
        matches!(error, SettleError::Refused { code: ErrorCode::InvalidOption, .. }),
        "{error}"
    );
    assert_eq!(next(&mut consumer).await.failure_reason().as_deref(), Some("busy"));
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_broker_waits_for_the_reply_to_a_request_in_flight() {
    let mut scenario = Scenario::start().await;
    scenario.queue("prices").await;
    let caller = Client::connect([scenario.cluster.broker(1).address()]).await.unwrap();
    let ask = |body: &'static str| {
        let caller = caller.clone();
        tokio::spawn(async move { caller.request("prices", body, TIMEOUT).await })
    };
    let server = Client::connect([scenario.cluster.broker(2).address()]).await.unwrap();
    let mut requests = server.consumer("prices").start().await.unwrap();
    let in_flight = ask("apples");
    let first = next(&mut requests).await;

    scenario.cluster.broker(1).terminate().unwrap();
    loop {
        let asking = ask("pears");
        let request = next(&mut requests).await;
        request.reply("7").await.unwrap();
        assert_eq!(asking.await.unwrap().unwrap().body(), "7");
        let has_moved = request.reply_to() != first.reply_to();
        request.ack().await.unwrap();
        if has_moved {
            break;
        }
    }
    first.reply("12").await.unwrap();
    assert_eq!(in_flight.await.unwrap().unwrap().body(), "12");
    assert!(scenario.cluster.broker(1).end(TIMEOUT).await.unwrap().success());
}
