//! One producer that many tasks and destinations share, tested against a fake broker.

use std::sync::Arc;
use std::time::Duration;

use bellwether_client::{ConnectionState, Event, Message, Outcome, Producer, PublishError};
use bellwether_protocol::client::{ClientFrame, limit};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use futures::future::join_all;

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
    let refuse = async {
        session.publishes(20).await;
        let error = ErrorBody::not_done(ErrorCode::NoSuchQueue, "no queue orders");
        session.fail_publish(handle, 1, 20, error).await;
    };
    let (tasks, ()) = soon("the flushes", async { tokio::join!(tasks, refuse) }).await;
    assert!(tasks.into_iter().all(|flushed| flushed.unwrap().is_err()));
    assert_eq!(producer.flush().await, Ok(()));
}

#[tokio::test]
async fn every_branch_with_its_own_clone_fails_one_flush() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (producer, handle) = producing(&mut session, client.producer()).await;
    let branch = async |producer: Producer| {
        producer.send_and_confirm("order").await.unwrap_err();
        [producer.flush().await.is_ok(), producer.flush().await.is_ok()]
    };
    let refuse = async {
        session.publishes(20).await;
        let error = ErrorBody::not_done(ErrorCode::NoSuchQueue, "no queue orders");
        session.fail_publish(handle, 1, 20, error).await;
    };
    let branches = join_all((0..20).map(|_| Box::pin(branch(producer.clone()))));
    let (branches, ()) = soon("the flushes", async { tokio::join!(branches, refuse) }).await;
    assert_eq!(branches, [[false, true]; 20]);
}

#[tokio::test]
async fn an_unread_failure_fails_every_flush_until_a_later_confirm() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (producer, handle) = producing(&mut session, client.producer()).await;
    let producer = Arc::new(producer);
    let spawned_flush = async || {
        let producer = Arc::clone(&producer);
        soon("a flush", tokio::spawn(async move { producer.flush().await })).await.unwrap()
    };
    let refusal = || ErrorBody::not_done(ErrorCode::NoSuchQueue, "no queue orders");
    drop(producer.send("refused").await.unwrap());
    session.publishes(1).await;
    session.fail_publish(handle, 1, 1, refusal()).await;
    for _ in 0..3 {
        spawned_flush().await.unwrap_err();
    }
    // The later message may also be confirmed first.
    drop([producer.send("refused").await.unwrap(), producer.send("stored").await.unwrap()]);
    session.publishes(2).await;
    session.confirm(handle, 3, 3).await;
    session.fail_publish(handle, 2, 2, refusal()).await;
    spawned_flush().await.unwrap_err();
    assert_eq!(spawned_flush().await, Ok(()));
}

#[tokio::test]
async fn a_refused_producer_fails_its_messages_and_then_works_again() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (producer, handle) = producing(&mut session, client.producer()).await;
    let receipt = producer.send("refused").await.unwrap();
    session.publishes(1).await;
    session.fail_publish(handle, 1, 1, ErrorBody::not_done(ErrorCode::NoSuchProducer, "")).await;
    session.request().await;
    let (attach, _) = session.request().await;
    session.refuse(attach, ErrorCode::AccessRefused, "no permission").await;
    let error = soon("the refusal", receipt).await.unwrap_err();
    assert!(matches!(error, PublishError::Refused { code: ErrorCode::AccessRefused, .. }));

    let receipt = producer.send("stored").await.unwrap();
    let (handle, ..) = session.attach_producer().await;
    session.publishes(1).await;
    session.confirm(handle, 2, 2).await;
    soon("the confirm", receipt).await.unwrap();
}

#[tokio::test]
async fn a_full_virtual_host_blocks_until_a_confirm() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (producer, handle) = producing(&mut session, client.producer()).await;
    let mut events = client.events();
    drop(producer.send("order").await.unwrap());
    session.publishes(1).await;
    let full = ErrorBody::not_done(ErrorCode::QueueFull, format!("at its {}", limit::BYTES));
    session.fail_publish(handle, 1, 1, full).await;
    assert!(matches!(soon("an event", events.next()).await, Some(Event::Blocked { .. })));
    assert_eq!(client.state(), ConnectionState::Blocked);
    session.publishes(1).await;
    session.confirm(handle, 1, 1).await;
    assert!(matches!(soon("an event", events.next()).await, Some(Event::Unblocked { .. })));
    assert_eq!(client.state(), ConnectionState::Connected);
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
