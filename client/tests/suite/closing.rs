//! What `Client::close` reports, and how long it takes.

use std::time::Duration;

use bellwether_client::PublishError;
use bellwether_protocol::client::{BrokerFrame, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use futures::FutureExt;
use futures::future::{join, join_all};

use crate::support::{brokers, client_builder, connected, consuming, producing, soon};

fn no_queue() -> ErrorBody {
    ErrorBody::not_done(ErrorCode::NoSuchQueue, "no queue orders")
}

#[tokio::test]
async fn close_reports_only_the_failures_that_nobody_has_seen() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (dropped, handle) = producing(&mut session, client.producer()).await;
    let seen = dropped.send("seen").await.unwrap();
    drop(dropped.send("unseen").await.unwrap());
    drop(dropped);
    session.publishes(2).await;
    session.fail_publish(handle, 1, 2, no_queue()).await;
    soon("the failure", seen).await.unwrap_err();

    let (flushed, handle) = producing(&mut session, client.producer()).await;
    drop(flushed.send("flushed").await.unwrap());
    session.publishes(1).await;
    session.fail_publish(handle, 1, 1, no_queue()).await;
    soon("the flush", flushed.flush()).await.unwrap_err();

    let error = soon("the close", client.close()).await.unwrap_err();
    assert_eq!(error.failed, 1);
    assert!(matches!(error.first, PublishError::NoSuchQueue { .. }), "{error}");
}

#[tokio::test]
async fn overlapping_and_repeated_closes_wait_for_the_same_messages() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (producer, handle) = producing(&mut session, client.producer()).await;
    drop(producer.send("pending").await.unwrap());
    session.publishes(1).await;
    assert!(client.clone().close().now_or_never().is_none());

    let closes = join_all([client.clone().close(), client.clone().close()]);
    let answer = session.fail_publish(handle, 1, 1, no_queue());
    let (results, ()) = soon("the closes", join(closes, answer)).await;
    for result in results {
        let error = result.unwrap_err();
        assert!(matches!(error.first, PublishError::NoSuchQueue { .. }), "{error}");
    }
    soon("a later close", client.close()).await.unwrap();
}

/// One deadline for each consumer would exceed the limit of `soon`.
#[tokio::test]
async fn close_takes_one_deadline_however_many_consumers_wait() {
    let [broker] = brokers().await;
    let builder = client_builder().deadline(Duration::from_secs(2));
    let (client, mut session) = connected(&broker, builder).await;
    let mut consumers = Vec::new();
    for _ in 0..15 {
        let (consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
        session.deliver(handle, 1, 100, &["job"]).await;
        consumers.push(consumer);
    }
    let deliveries = join_all(consumers.iter_mut().map(|consumer| consumer.next())).await;
    let acks: Vec<_> = deliveries.into_iter().map(|next| next.unwrap().unwrap().ack()).collect();
    let error = soon("the close", client.close()).await.unwrap_err();
    assert_eq!((error.failed, error.outcome()), (15, Outcome::Unknown));
    assert!(matches!(error.first, PublishError::Unsettled { .. }), "{error}");
    assert!(soon("the acks", join_all(acks)).await.iter().all(Result::is_err));
}

#[tokio::test]
async fn close_reports_the_unconfirmed_acks_of_a_closed_consumer_and_no_requeue() {
    let [broker] = brokers().await;
    let builder = client_builder().deadline(Duration::from_secs(1));
    let (client, mut session) = connected(&broker, builder).await;
    let (mut consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["acked", "rejected", "requeued"]).await;
    drop(consumer.next().await.unwrap().unwrap().ack());
    drop(consumer.next().await.unwrap().unwrap().reject());
    drop(consumer.next().await.unwrap().unwrap().requeue());
    soon("the consumer's close", consumer.close()).await;

    let error = soon("the close", client.close()).await.unwrap_err();
    assert_eq!(error.failed, 2);
    assert!(!error.is_worth_retrying(), "{error}");
}

/// The running consumer gets the message again, so the failure is over by the time of the close.
#[tokio::test]
async fn close_does_not_report_an_ack_that_failed_while_its_consumer_ran() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (mut consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["late"]).await;
    let acked = consumer.next().await.unwrap().unwrap().ack();
    let number = session.settle().await.number;
    let error = ErrorBody::not_done(ErrorCode::Stale, "the message was revoked");
    session.send(BrokerFrame::SettleFailed { consumer: handle, number, error }).await;
    soon("the failure", acked).await.unwrap_err();
    join(soon("the close", client.close()), session.detach()).await.0.unwrap();
}

#[tokio::test]
async fn close_reports_an_ack_that_fails_while_it_waits_for_a_publish() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (producer, publisher) = producing(&mut session, client.producer()).await;
    let (mut consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    let receipt = producer.send("pending").await.unwrap();
    session.publishes(1).await;
    session.deliver(handle, 1, 100, &["late"]).await;
    let acked = consumer.next().await.unwrap().unwrap().ack();
    let number = session.settle().await.number;

    let mut closing = Box::pin(client.close());
    assert!((&mut closing).now_or_never().is_none());
    let error = ErrorBody::not_done(ErrorCode::Stale, "the message was revoked");
    session.send(BrokerFrame::SettleFailed { consumer: handle, number, error }).await;
    soon("the ack's failure", acked).await.unwrap_err();
    session.fail_publish(publisher, 1, 1, no_queue()).await;
    soon("the publish's failure", receipt).await.unwrap_err();
    let (id, request) = session.request().await;
    assert_eq!(request, Request::DetachProducer { producer: publisher });
    session.respond(id, Response::Done).await;
    let error = join(soon("the close", closing), session.detach()).await.0.unwrap_err();
    assert!(matches!(error.first, PublishError::Unsettled { .. }), "{error}");
}
