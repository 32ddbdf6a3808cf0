//! Steps, tested against fake brokers.

use std::time::Duration;

use bellwether_client::{
    ConsumeError, Consumer, Delivery, ErrorCode, HandlerError, Outcome, SettleError, Step,
};
use bellwether_protocol::client::{self as wire, BrokerFrame, ClientFrame, Settlement};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset, OffsetRange};

use crate::support::{Session, brokers, client_builder, connected, consuming, soon};

const DEADLINE: Duration = Duration::from_secs(100);

fn invoice() -> Step {
    Step::ack().publish_to_queue("invoices", "12.40")
}

fn only(offset: u64) -> Vec<OffsetRange> {
    vec![OffsetRange::new(Offset(offset), Offset(offset + 1))]
}

async fn next(consumer: &mut Consumer) -> Delivery {
    soon("a delivery", consumer.next()).await.unwrap().unwrap()
}

async fn step(session: &mut Session) -> wire::Step {
    match session.next().await {
        ClientFrame::Step(step) => step,
        other => panic!("a step was expected, not {other:?}"),
    }
}

async fn refuse(session: &mut Session, consumer: ConsumerHandle, number: u64, code: ErrorCode) {
    let error = ErrorBody::not_done(code, "the broker's cause");
    session.send(BrokerFrame::SettleFailed { consumer, number, error }).await;
}

#[tokio::test]
async fn equal_steps_have_a_frame_each_and_wait_for_less_than_the_deadline() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder().deadline(DEADLINE)).await;
    let (mut consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["a", "b"]).await;
    let (first, second) = (next(&mut consumer).await, next(&mut consumer).await);
    let both = || invoice().publish("audit", "priced", "one").publish("audit", "priced", "two");
    let receipts = [first.finish(both()), second.finish(both())];
    for (number, offset) in [(1, 100), (2, 101)] {
        let sent = step(&mut session).await;
        assert_eq!((sent.number, sent.ranges), (number, only(offset)));
        assert!((60_000..=90_000).contains(&sent.timeout_ms), "{}", sent.timeout_ms);
        let runs = sent.publishes.iter();
        let runs = runs.map(|run| (run.routing_key.as_str(), run.messages.count(), run.mandatory));
        assert_eq!(Vec::from_iter(runs), [("invoices", 1, true), ("priced", 2, true)]);
    }
    session.settled(handle, 2).await;
    for receipt in receipts {
        soon("the confirm", receipt).await.unwrap();
    }
}

/// That a message is settled does not show that this worker's step took effect.
#[tokio::test]
async fn unanswered_step_is_resent_only_if_its_message_is_still_held() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (mut consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["held", "settled", "lost"]).await;
    let mut receipts = Vec::new();
    for _ in 0..3 {
        receipts.push(next(&mut consumer).await.finish(invoice()));
        step(&mut session).await;
    }
    drop(session);
    let mut session = broker.accept().await;
    let (handle, _) = session.attach_consumer_with_claim(2, 7, &[(100, 101)], &[(101, 102)]).await;
    let resent = step(&mut session).await;
    assert_eq!((resent.epoch, resent.ranges, resent.publishes.len()), (Epoch(2), only(100), 1));
    session.settled(handle, resent.number).await;
    let results = soon("the outcomes", futures::future::join_all(receipts)).await;
    let outcomes = results.into_iter().map(|result| result.map_err(|error| error.outcome()));
    assert_eq!(Vec::from_iter(outcomes), [Ok(()), Err(Outcome::Unknown), Err(Outcome::Unknown)]);
}

#[tokio::test]
async fn refused_step_requeues_its_message_unless_the_broker_has_released_it() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (mut consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["full", "no route"]).await;
    for code in [ErrorCode::QueueFull, ErrorCode::Unroutable] {
        let receipt = next(&mut consumer).await.finish(invoice());
        let number = step(&mut session).await.number;
        refuse(&mut session, handle, number, code).await;
        assert_eq!(soon("the refusal", receipt).await.unwrap_err().outcome(), Outcome::NotDone);
    }
    let requeue = session.settle().await;
    assert_eq!((requeue.settlement, requeue.ranges), (Settlement::Return, only(101)));
    let failure = requeue.failure.unwrap();
    assert_eq!(failure.reason.as_deref(), Some("the step was refused: the broker's cause"));
    assert_eq!(failure.retry_after_ms, Some(1_000));
}

#[tokio::test]
async fn step_that_no_broker_accepts_is_never_sent() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (mut consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["a", "b", "c"]).await;
    let many = (0..1_025).fold(Step::ack(), |step, _| step.publish_to_queue("invoices", ""));
    for (refused, expected) in [
        (invoice().publish_to_queue("x".repeat(300), ""), ErrorCode::InvalidName),
        (many, ErrorCode::InvalidOption),
        (invoice().publish_to_queue("scans", vec![0; 17 << 20]), ErrorCode::MessageTooLarge),
    ] {
        let error = soon("the refusal", next(&mut consumer).await.finish(refused)).await;
        assert!(matches!(error, Err(SettleError::Refused { code, .. }) if code == expected));
        assert_eq!(session.settle().await.settlement, Settlement::Return);
    }
}

#[tokio::test]
async fn large_steps_wait_for_the_answers_to_earlier_ones() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (mut consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["a", "b"]).await;
    drop(next(&mut consumer).await.finish(Step::ack().publish_to_queue("scans", vec![0; 8 << 20])));
    drop(next(&mut consumer).await.finish(invoice()));
    assert_eq!(step(&mut session).await.number, 1);
    // A request shows that the writer is idle.
    let asking = async {
        let (id, _) = session.request().await;
        session.refuse(id, ErrorCode::AccessRefused, "not now").await;
    };
    assert!(tokio::join!(client.describe("orders"), asking).0.is_err());
    session.settled(handle, 1).await;
    assert_eq!(step(&mut session).await.number, 2);
}

#[tokio::test]
async fn handler_error_requeues_or_rejects_with_its_reason() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    let worker = tokio::spawn(consumer.worker().run_steps(async |order| {
        match std::str::from_utf8(order.body())?.parse::<u32>()? {
            0 => Err(HandlerError::reject("an empty order")),
            _ => Ok(invoice()),
        }
    }));
    for (offset, body, settlement, reason) in [
        (100, "many", Settlement::Return, "invalid digit found in string"),
        (101, "0", Settlement::Reject, "an empty order"),
    ] {
        session.deliver(handle, 1, offset, &[body]).await;
        let settle = session.settle().await;
        assert_eq!(settle.settlement, settlement);
        assert_eq!(settle.failure.unwrap().reason.as_deref(), Some(reason));
    }
    worker.abort();
}

#[tokio::test]
async fn worker_ends_at_a_refusal_that_only_an_upgrade_ends() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker, client_builder()).await;
    let (consumer, handle) = consuming(&mut session, client.consumer("orders")).await;
    session.deliver(handle, 1, 100, &["a"]).await;
    let worker = tokio::spawn(consumer.worker().run_steps(async |_| Ok(invoice())));
    let number = step(&mut session).await.number;
    refuse(&mut session, handle, number, ErrorCode::UnsupportedVersion).await;
    let requeue = session.settle().await;
    assert_eq!(requeue.settlement, Settlement::Return);
    session.settled(handle, requeue.number).await;
    session.detach().await;
    let error = soon("the end", worker).await.unwrap().unwrap_err();
    assert!(matches!(error, ConsumeError::Refused { code: ErrorCode::UnsupportedVersion, .. }));
}
