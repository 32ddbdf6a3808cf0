//! Request/reply and reply queues across brokers.

use std::time::Duration;

use bellwether_client::{
    Client, Message, Outcome, ProducerBuilder, PublishError, ReplyError, RequestError,
};
use futures::future::join_all;

use super::scenario::{Scenario, TIMEOUT};

/// A client that bootstraps from `broker` only.
async fn client_at(scenario: &mut Scenario, broker: u32) -> Client {
    let address = scenario.cluster.broker(broker).address();
    Client::connect([address]).await.unwrap()
}

/// Replies to each request with its body in upper case, until the consumer ends.
async fn serve_requests(client: Client) {
    let mut requests = client.consumer("prices").start().await.unwrap();
    while let Some(request) = requests.next().await {
        let Ok(request) = request else { return };
        let body = String::from_utf8(request.body().to_vec()).unwrap();
        match request.reply(body.to_uppercase()).await {
            Ok(()) | Err(ReplyError::NotTaken(_)) => {}
            Err(error) => panic!("{error}"),
        }
        request.ack().await.ok();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_gets_its_own_reply_across_brokers_and_a_failover() {
    let mut scenario = Scenario::start().await;
    scenario.queue("prices").await;
    let service = tokio::spawn(serve_requests(client_at(&mut scenario, 1).await));
    let requesters = [client_at(&mut scenario, 2).await, client_at(&mut scenario, 3).await];
    let all = requesters.iter().flat_map(|client| {
        (0..50).map(move |number| async move {
            let body = format!("apple {number}");
            let reply = client.request("prices", body.clone(), TIMEOUT).await.unwrap();
            assert_eq!(reply.body(), body.to_uppercase().as_bytes());
        })
    });
    join_all(all).await;
    let leader = scenario.cluster.kill_leader_of("prices").await.unwrap();
    scenario.wait_for_new_leader("prices", leader).await;
    // A client whose broker died retries its request.
    for client in &requesters {
        let again = async {
            loop {
                match client.request("prices", "pear", Duration::from_secs(5)).await {
                    Ok(reply) => return reply,
                    Err(error) => assert!(!matches!(error, RequestError::InvalidName(_))),
                }
            }
        };
        let reply = tokio::time::timeout(TIMEOUT, again).await.unwrap();
        assert_eq!(&reply.body()[..], b"PEAR");
    }
    service.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn unanswered_request_reports_whether_it_may_have_been_processed() {
    let scenario = Scenario::start().await;
    let client = scenario.driver.client();
    let timeout = Duration::from_secs(2);
    let error = client.request("nowhere", "?", timeout).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    assert!(matches!(error, RequestError::NotSent(PublishError::NoSuchQueue { .. })), "{error:?}");
    scenario.queue("prices").await;
    let error = client.request("prices", "?", timeout).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert!(matches!(error, RequestError::NoReply { stored: true, .. }), "{error:?}");
    // The request expires once its sender stops waiting.
    let gone = |seen: &bellwether_integration_tests::driver::QueueView| seen.counts.ready == 0;
    scenario.cluster.until("prices", "rid of the request", gone).await.unwrap();
    assert_eq!(scenario.driver.describe("prices").await.unwrap().counts.expired, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn reply_queue_is_reachable_from_any_broker_and_deleted_with_its_client() {
    let mut scenario = Scenario::start().await;
    let mut consumer = client_at(&mut scenario, 1).await.reply_queue().await.unwrap();
    let queue = consumer.queue().to_owned();
    for broker in [1, 2, 3] {
        let client = client_at(&mut scenario, broker).await;
        let producer = client.producer().to_queue(&queue).start().await.unwrap();
        producer.send_and_confirm(Message::new(broker.to_string())).await.unwrap();
        let delivery = consumer.next().await.unwrap().unwrap();
        assert_eq!(delivery.body(), broker.to_string().as_bytes());
        delivery.ack().await.unwrap();
        client.close().await.unwrap();
    }
    let other = client_at(&mut scenario, 1).await;
    let refused = other.consumer(&queue).start().await.unwrap_err();
    assert!(refused.to_string().contains("only by the connection that declared it"), "{refused}");
    assert!(
        scenario.driver.client().queues().await.unwrap().is_empty(),
        "a reply queue is in the metadata"
    );
    drop(consumer);
    let late: ProducerBuilder = other.producer().to_queue(&queue).fail_fast();
    let late = late.start().await.unwrap();
    let is_gone = async {
        while late.send_and_confirm("late").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, is_gone).await.expect("the queue is deleted with its connection");
}
