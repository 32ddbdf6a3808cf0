//! One producer that many tasks and destinations share, tested against a fake broker.

use std::sync::Arc;
use std::time::Duration;

use bellwether_client::{Message, Outcome};
use bellwether_protocol::client::ClientFrame;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;

use crate::support::{brokers, client_builder, connected, producing, soon};

#[tokio::test]
async fn every_sender_of_a_failed_message_fails_its_next_flush_only() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (producer, handle) = producing(&mut session, client.producer()).await;
    let producer = Arc::new(producer);
    // Each flushes only after its message has failed, so the flushes do not overlap.
    let handler = || {
        let producer = Arc::clone(&producer);
        async move {
            producer.send_and_confirm("order").await.unwrap_err();
            producer.flush().await
        }
    };
    let tasks = join_all((0..20).map(|_| tokio::spawn(handler())));
    let in_one_task = FuturesUnordered::from_iter((0..20).map(|_| handler())).collect::<Vec<_>>();
    let refuse = async {
        session.publishes(40).await;
        let error = ErrorBody::not_done(ErrorCode::NoSuchQueue, "no queue orders");
        session.fail_publish(handle, 1, 40, error).await;
    };
    let all = async { tokio::join!(tasks, in_one_task, refuse) };
    let (tasks, in_one_task, ()) = soon("the flushes", all).await;
    assert!(tasks.into_iter().all(|flushed| flushed.unwrap().is_err()));
    assert!(in_one_task.iter().all(Result::is_err));
    assert_eq!(producer.flush().await, Ok(()));
}

#[tokio::test]
async fn every_branch_of_a_join_fails_one_flush() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (producer, handle) = producing(&mut session, client.producer()).await;
    let branch = async || {
        producer.send_and_confirm("order").await.unwrap_err();
        let mut succeeded = Vec::new();
        for _ in 0..2 {
            succeeded.push(producer.flush().await.is_ok());
        }
        succeeded
    };
    let refuse = async {
        session.publishes(20).await;
        let error = ErrorBody::not_done(ErrorCode::NoSuchQueue, "no queue orders");
        session.fail_publish(handle, 1, 20, error).await;
    };
    let all = async { tokio::join!(join_all((0..20).map(|_| branch())), refuse) };
    let (branches, ()) = soon("the flushes", all).await;
    assert_eq!(branches, [[false, true]; 20]);
}

#[tokio::test]
async fn a_full_queue_does_not_stop_the_other_destinations() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (producer, handle) = producing(&mut session, client.producer().window(8)).await;
    let to = |queue| Message::new("x").with_key(queue).unwrap();
    for _ in 0..8 {
        drop(producer.send(to("mails")).await.unwrap());
    }
    let leaders = async {
        loop {
            let ClientFrame::Publish(publish) = session.next().await else { continue };
            let first = publish.first.0;
            let last = first + u64::from(publish.messages.count()) - 1;
            if publish.routing_key.as_str() == "orders" {
                session.confirm(handle, first, last).await;
            } else {
                let full = ErrorBody::not_done(ErrorCode::QueueFull, "queue mails is full");
                session.fail_publish(handle, first, last, full).await;
            }
        }
    };
    let orders = async {
        for _ in 0..100 {
            producer.send_and_confirm(to("orders")).await.unwrap();
        }
    };
    tokio::select! {
        () = soon("the orders", orders) => {}
        _ = producer.send(to("mails")) => panic!("the full queue took the reserve"),
        () = leaders => {}
    }
}

#[tokio::test]
async fn waiting_for_the_window_counts_toward_the_deadline() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let builder = client.producer().window(1).deadline(Duration::from_millis(500));
    let (producer, _) = producing(&mut session, builder).await;
    // One deadline after the other would exceed the limit of `soon`.
    let sends = join_all((0..100).map(|_| producer.send_and_confirm("order")));
    let errors: Vec<_> =
        soon("the failures", sends).await.into_iter().map(Result::unwrap_err).collect();
    assert_eq!(errors[0].outcome(), Outcome::Unknown);
    assert!(errors.iter().any(|error| error.outcome() == Outcome::NotDone));
}
