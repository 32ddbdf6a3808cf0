//! The guarantees of a producer, tested against fake brokers.

use std::time::Duration;

use bellwether_client::{Client, Message, Outcome, Producer, PublishError, Withheld};
use bellwether_protocol::client::{BrokerFrame, ClientFrame, Request, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{ProducerHandle, Seq, SeqRange};

use crate::support::{FakeBroker, Session, bodies, brokers, client_builder, numbers, soon};

/// A client with a producer that is attached to `broker` and has unlimited credit.
async fn attached(broker: &FakeBroker) -> Fixture {
    attached_with_deadline(broker, Duration::from_secs(30)).await
}

struct Fixture {
    client: Client,
    producer: Producer,
    session: Session,
    handle: ProducerHandle,
    name: String,
}

async fn attached_with_deadline(broker: &FakeBroker, deadline: Duration) -> Fixture {
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let (client, mut session) = tokio::join!(connecting, broker.accept());
    let client = client.unwrap();
    let starting = client.producer().to_queue("orders").deadline(deadline).start();
    let (producer, (handle, name, next)) = tokio::join!(starting, session.attach_producer());
    assert_eq!(next.0, 1);
    Fixture { client, producer: producer.unwrap(), session, handle, name }
}

#[tokio::test]
async fn messages_queued_during_a_write_are_sent_as_one_batch() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker).await;
    // The runtime has one thread, so the writer runs only after all messages are queued.
    let mut receipts = Vec::new();
    for number in 0..100 {
        receipts.push(fixture.producer.send(format!("message {number}")).await.unwrap());
    }
    let publishes = fixture.session.publishes(100).await;
    assert!(publishes.len() <= 3, "100 messages came in {} frames", publishes.len());
    assert_eq!(bodies(&publishes[0])[0], "message 0");
    fixture.session.confirm(fixture.handle, 1, 100).await;
    for receipt in receipts {
        soon("a confirm", receipt).await.unwrap();
    }
}

#[tokio::test]
async fn messages_with_different_addresses_keep_their_order() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker).await;
    for key in ["a", "a", "b", "a"] {
        let message = Message::new(key).with_key(key).unwrap();
        drop(fixture.producer.send(message).await.unwrap());
    }
    let mut seen = Vec::new();
    for mut publish in fixture.session.publishes(4).await {
        let mut seq = publish.first.0;
        while let Some((key, messages)) = publish.messages.split_by_key(&publish.routing_key) {
            seen.push((seq, key.to_string()));
            seq += u64::from(messages.count());
        }
    }
    assert_eq!(seen, [(1, "a".to_owned()), (3, "b".to_owned()), (4, "a".to_owned())]);
}

#[tokio::test]
async fn a_full_window_blocks_the_sender_until_a_confirm_arrives() {
    let [broker] = brokers().await;
    let (client, mut session) =
        tokio::join!(client_builder().connect([broker.socket().to_string()]), broker.accept());
    let client = client.unwrap();
    let starting = client.producer().to_queue("orders").window(2).start();
    let (producer, (handle, ..)) = tokio::join!(starting, session.attach_producer());
    let producer = producer.unwrap();
    drop(producer.send("1").await.unwrap());
    drop(producer.send("2").await.unwrap());
    let mut third = Box::pin(producer.send("3"));
    session.publishes(2).await;
    assert!(futures::poll!(&mut third).is_pending(), "the window of 2 is full");
    session.confirm(handle, 1, 1).await;
    drop(soon("capacity for the third message", third).await.unwrap());
    assert_eq!(numbers(&session.publishes(1).await), [(3, 1, false)]);
}

#[tokio::test]
async fn a_producer_never_exceeds_its_credit() {
    let [broker] = brokers().await;
    let (client, mut session) =
        tokio::join!(client_builder().connect([broker.socket().to_string()]), broker.accept());
    let client = client.unwrap();
    let starting = client.producer().to_queue("orders").start();
    let (producer, (handle, ..)) = tokio::join!(starting, session.attach_producer_without_credit());
    let producer = producer.unwrap();
    for number in 0..10 {
        drop(producer.send(format!("{number}")).await.unwrap());
    }
    session.credit(handle, 3, u64::MAX).await;
    assert_eq!(numbers(&session.publishes(3).await), [(1, 3, false)]);
    session.credit(handle, 4, u64::MAX).await;
    assert_eq!(numbers(&session.publishes(1).await), [(4, 1, false)]);
    // Each message takes five bytes of a block.
    session.credit(handle, 100, 4 * 5 + 10).await;
    assert_eq!(session.publish().await.messages.len(), 10);
    session.credit(handle, 100, 1000).await;
    assert_eq!(numbers(&session.publishes(4).await), [(7, 4, false)]);
}

#[tokio::test]
async fn a_producer_reports_that_it_is_blocked_on_memory_until_it_gets_credit() {
    let [broker] = brokers().await;
    let (client, mut session) =
        tokio::join!(client_builder().connect([broker.socket().to_string()]), broker.accept());
    let client = client.unwrap();
    let starting = client.producer().to_queue("orders").start();
    let (producer, (handle, ..)) = tokio::join!(starting, session.attach_producer_without_credit());
    let producer = producer.unwrap();
    for number in 0..4 {
        drop(producer.send(format!("{number}")).await.unwrap());
    }
    assert_eq!(producer.blocked_reason(), None);
    // The producer may still use the credit that was granted, but no more.
    session.withhold(handle, 3, u64::MAX).await;
    session.publishes(3).await;
    assert_eq!(producer.blocked_reason(), Some(Withheld::Memory));
    session.credit(handle, 4, u64::MAX).await;
    session.publishes(1).await;
    assert_eq!(producer.blocked_reason(), None);
}

#[tokio::test]
async fn unconfirmed_messages_are_resent_in_order_with_their_numbers_after_a_lost_connection() {
    let [first, second] = brokers().await;
    let mut fixture = attached(&first).await;
    let mut receipts = Vec::new();
    for number in 1..=6 {
        receipts.push(fixture.producer.send(format!("{number}")).await.unwrap());
    }
    fixture.session.publishes(6).await;
    // Confirms need not come in order.
    fixture.session.confirm(fixture.handle, 1, 2).await;
    fixture.session.confirm(fixture.handle, 4, 4).await;
    for receipt in [receipts.remove(0), receipts.remove(0), receipts.remove(1)] {
        soon("an early confirm", receipt).await.unwrap();
    }
    drop((fixture.session, first));

    let mut session = second.accept().await;
    let (handle, name, next) = session.attach_producer().await;
    assert_eq!((name, next.0), (fixture.name, 3), "the same producer, from the lowest unconfirmed");
    let publishes = session.publishes(3).await;
    assert_eq!(numbers(&publishes), [(3, 1, true), (5, 2, true)]);
    assert_eq!(bodies(&publishes[1]), ["5", "6"]);
    session.confirm(handle, 3, 6).await;
    for receipt in receipts {
        soon("a late confirm", receipt).await.unwrap();
    }
}

#[tokio::test]
async fn after_a_retryable_refusal_all_messages_are_resent_in_order() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker).await;
    let mut receipts = Vec::new();
    for number in 1..=3 {
        receipts.push(fixture.producer.send(format!("{number}")).await.unwrap());
    }
    fixture.session.publishes(3).await;
    let error = ErrorBody::not_done(ErrorCode::NotEnoughReplicas, "one replica is away");
    fixture.session.fail_publish(fixture.handle, 1, 1, error).await;
    let error = ErrorBody::not_done(ErrorCode::OutOfSequence, "1 is missing");
    fixture.session.fail_publish(fixture.handle, 2, 3, error).await;
    let publishes = fixture.session.publishes(3).await;
    assert_eq!(numbers(&publishes), [(1, 3, false)], "a refused attempt must not set `resent`");
    let reason = fixture.producer.stall_reason().unwrap();
    assert!(["one replica is away", "1 is missing"].contains(&reason.as_str()), "{reason}");
    fixture.session.confirm(fixture.handle, 1, 3).await;
    for receipt in receipts {
        soon("a confirm", receipt).await.unwrap();
    }
    assert_eq!(fixture.producer.stall_reason(), None);
}

/// Message 1 is refused by its queue. Another queue, which has later sequence numbers of this
/// producer, is then bound instead. Resent without its route stamp, message 1 would be confirmed as
/// a duplicate although that queue never stored it (G1).
#[tokio::test]
async fn a_refused_message_is_resent_with_its_route_stamp() {
    let [broker] = brokers().await;
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let (client, mut session) = tokio::join!(connecting, broker.accept());
    let client = client.unwrap();
    let starting = client.producer().exchange("events").start();
    let (producer, (handle, ..)) = tokio::join!(starting, session.attach_producer());
    let producer = producer.unwrap();
    drop(producer.send("1").await.unwrap());
    assert_eq!(session.publish().await.route, None);
    let range = SeqRange { first: Seq(1), last: Seq(1) };
    session.send(BrokerFrame::Routed { producer: handle, range, queues: 1, stamp: 7 }).await;
    let error = ErrorBody::not_done(ErrorCode::NotEnoughReplicas, "one replica is away");
    session.fail_publish(handle, 1, 1, error).await;
    let again = session.publish().await;
    assert_eq!((again.first, again.resent, again.route), (Seq(1), false, Some(7)));
}

/// Resending message 2 too would store it under both the old and the new bindings.
#[tokio::test]
async fn after_a_route_change_only_the_refused_messages_are_resent() {
    let [broker] = brokers().await;
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let (client, mut session) = tokio::join!(connecting, broker.accept());
    let client = client.unwrap();
    let starting = client.producer().exchange("events").start();
    let (producer, (handle, ..)) = tokio::join!(starting, session.attach_producer());
    let producer = producer.unwrap();
    let receipt = producer.send("1").await.unwrap();
    session.publish().await;
    let range = SeqRange { first: Seq(1), last: Seq(1) };
    session.send(BrokerFrame::Routed { producer: handle, range, queues: 1, stamp: 7 }).await;
    session.confirm(handle, 1, 1).await;
    soon("a confirm", receipt).await.unwrap();
    for body in ["2", "3"] {
        drop(producer.send(body).await.unwrap());
        assert_eq!(session.publish().await.expected_route, Some(7));
    }
    let error = ErrorBody::not_done(ErrorCode::Rerouted, "the bindings have changed");
    session.fail_publish(handle, 3, 3, error).await;
    let early = tokio::time::timeout(Duration::from_millis(100), session.publish()).await;
    assert!(early.is_err(), "resent while message 2 is in flight: {early:?}");
    session.confirm(handle, 2, 2).await;
    let again = session.publish().await;
    assert_eq!((again.first, again.route, again.expected_route), (Seq(3), None, None));
}

/// The refused messages expire during the backoff, so the producer cannot rewind to them. Unless it
/// reattaches, the broker refuses all its later messages as out of sequence.
#[tokio::test]
async fn a_producer_reattaches_if_its_refused_messages_have_expired() {
    let [broker] = brokers().await;
    let mut fixture = attached_with_deadline(&broker, Duration::from_millis(50)).await;
    let sending = async {
        loop {
            drop(fixture.producer.send("in time or never").await.unwrap().await);
        }
    };
    let refusing = async {
        loop {
            match fixture.session.next().await {
                ClientFrame::Publish(publish) => {
                    let error = ErrorBody::not_done(ErrorCode::OutOfSequence, "go back");
                    let first = publish.first.0;
                    fixture.session.fail_publish(fixture.handle, first, first, error).await;
                }
                ClientFrame::Request { id, request: Request::DetachProducer { .. } } => {
                    fixture.session.respond(id, Response::Done).await;
                    return fixture.session.attach_producer().await;
                }
                other => panic!("a publish was expected, not {other:?}"),
            }
        }
    };
    tokio::select! {
        (_, name, _) = soon("the producer to reattach", refusing) => assert_eq!(name, fixture.name),
        () = sending => unreachable!("sends for ever"),
    }
}

/// The producer must not keep retrying at an isolated broker.
#[tokio::test]
async fn after_not_leader_a_producer_resends_unconfirmed_messages_to_another_broker() {
    let [first, second] = brokers().await;
    let mut fixture = attached(&first).await;
    let stored = fixture.producer.send("1").await.unwrap();
    fixture.session.publishes(1).await;
    let refused = fixture.producer.send("2").await.unwrap();
    fixture.session.publishes(1).await;
    let error = ErrorBody::unknown(ErrorCode::NotLeader, "cut off, and it may be stored");
    fixture.session.fail_publish(fixture.handle, 1, 1, error).await;
    let error = ErrorBody::not_done(ErrorCode::OutOfSequence, "1 is missing");
    fixture.session.fail_publish(fixture.handle, 2, 2, error).await;

    // The first broker is still up and would accept a connection.
    let mut session = second.accept().await;
    let (handle, name, next) = session.attach_producer().await;
    assert_eq!((name, next.0), (fixture.name, 1));
    let publishes = session.publishes(2).await;
    assert_eq!(bodies(&publishes[0])[0], "1");
    assert!(publishes[0].resent, "the first may be stored");
    session.confirm(handle, 1, 2).await;
    soon("a confirm", stored).await.unwrap();
    soon("a confirm", refused).await.unwrap();
}

/// Otherwise the producer would stay at a follower, which costs an extra hop.
#[tokio::test]
async fn producer_that_its_leader_sends_away_waits_for_the_successor() {
    let [slow, successor] = brokers().await;
    let mut fixture = attached(&slow).await;
    let _receipt = fixture.producer.send("1").await.unwrap();
    fixture.session.publishes(1).await;
    let error = ErrorBody::not_done(ErrorCode::NotLeader, "slow");
    fixture.session.fail_publish(fixture.handle, 1, 1, error).await;
    let mut session = successor.accept().await;
    let (id, _) = session.request().await;
    session.redirect(id, Some(slow.address())).await;
    loop {
        match fixture.session.request().await {
            (id, Request::DescribeQueue { queue }) => {
                break fixture.session.describe(id, &queue, 7).await;
            }
            (id, _) => fixture.session.respond(id, Response::Done).await,
        }
    }
    let (_, request) = session.request().await;
    assert!(matches!(request, Request::DescribeQueue { .. }), "{request:?}");
}

#[tokio::test]
async fn after_not_leader_from_the_only_broker_a_producer_reattaches_to_it() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker).await;
    let receipt = fixture.producer.send("1").await.unwrap();
    fixture.session.publishes(1).await;
    let error = ErrorBody::not_done(ErrorCode::NotLeader, "cut off");
    fixture.session.fail_publish(fixture.handle, 1, 1, error).await;
    // The broker may still hold state for the producer and refuse the first attach.
    loop {
        match fixture.session.request().await {
            (id, Request::AttachProducer { .. }) => {
                let text = "a producer of this name is attached on this connection already";
                break fixture.session.refuse(id, ErrorCode::InvalidOption, text).await;
            }
            (id, _) => fixture.session.respond(id, Response::Done).await,
        }
    }
    let (handle, _, next) = fixture.session.attach_producer().await;
    assert_eq!(next.0, 1);
    assert_eq!(numbers(&fixture.session.publishes(1).await), [(1, 1, false)]);
    fixture.session.confirm(handle, 1, 1).await;
    soon("a confirm", receipt).await.unwrap();
}

#[tokio::test]
async fn a_late_refusal_of_an_earlier_attempt_does_not_fail_the_resend() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker).await;
    let first = fixture.producer.send("1").await.unwrap();
    fixture.session.publishes(1).await;
    let mut second = fixture.producer.send("2").await.unwrap();
    fixture.session.publishes(1).await;
    let error = ErrorBody::not_done(ErrorCode::NotEnoughReplicas, "one replica is away");
    fixture.session.fail_publish(fixture.handle, 1, 1, error).await;
    let publishes = fixture.session.publishes(2).await;
    assert_eq!(publishes.len(), 2);
    assert!(publishes[1].resent, "the first attempt is still unanswered");
    let error = ErrorBody::not_done(ErrorCode::NoSuchQueue, "of the first attempt");
    fixture.session.fail_publish(fixture.handle, 2, 2, error).await;
    fixture.session.confirm(fixture.handle, 1, 1).await;
    soon("the first confirm", first).await.unwrap();
    assert!(futures::poll!(&mut second).is_pending());
    fixture.session.confirm(fixture.handle, 2, 2).await;
    soon("the second confirm", second).await.unwrap();
}

#[tokio::test]
async fn a_definite_refusal_reaches_its_receipt_and_no_other() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker).await;
    let mut first = fixture.producer.send("1").await.unwrap();
    let second = fixture.producer.send("2").await.unwrap();
    fixture.session.publishes(2).await;
    let error = ErrorBody::not_done(ErrorCode::NoSuchQueue, "no queue \"orders\"");
    fixture.session.fail_publish(fixture.handle, 1, 1, error).await;
    fixture.session.confirm(fixture.handle, 2, 2).await;
    let error = soon("the refusal", &mut first).await.unwrap_err();
    assert!(matches!(error, PublishError::NoSuchQueue { .. }), "{error:?}");
    assert_eq!(first.confirmation().await, Err(error.clone()));
    assert_eq!(error.outcome(), Outcome::NotDone);
    soon("the confirm", second).await.unwrap();
    let flushed = soon("a flush", fixture.producer.flush()).await.unwrap_err();
    assert_eq!(flushed.failed, 1);
    soon("another flush", fixture.producer.flush()).await.unwrap();
}

#[tokio::test]
async fn at_the_deadline_a_sent_message_is_unknown_and_an_unsent_one_is_not_done() {
    let [broker] = brokers().await;
    let mut fixture = attached_with_deadline(&broker, Duration::from_millis(300)).await;
    let sent = fixture.producer.send("sent").await.unwrap();
    fixture.session.publishes(1).await;
    drop((fixture.session, broker));
    let unsent = soon("the client to notice the lost connection", async {
        // Only then is a message certain to be unsent.
        loop {
            let receipt = fixture.producer.send("unsent").await.unwrap();
            match soon("an outcome", receipt).await {
                Err(error) if error.outcome() == Outcome::NotDone => break error,
                other => assert!(other.is_err(), "there is no broker to confirm it"),
            }
        }
    })
    .await;
    assert!(matches!(unsent, PublishError::Unavailable { .. }), "{unsent:?}");
    let error = soon("an outcome", sent).await.unwrap_err();
    assert!(matches!(error, PublishError::Unconfirmed { .. }), "{error:?}");
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test]
async fn a_message_with_retryable_refusals_until_the_deadline_is_not_done() {
    let [broker] = brokers().await;
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let (client, mut session) = tokio::join!(connecting, broker.accept());
    let client = client.unwrap();
    let starting = client.producer().to_queue("orders").deadline(Duration::from_secs(2)).start();
    let (producer, (handle, ..)) = tokio::join!(starting, session.attach_producer_without_credit());
    let producer = producer.unwrap();
    // The credit covers two sends, so none is in flight when the deadline passes.
    session.credit(handle, 2, 1 << 20).await;
    let receipt = producer.send("1").await.unwrap();
    for _ in 0..2 {
        assert_eq!(bodies(&session.publish().await), ["1"]);
        let error = ErrorBody::not_done(ErrorCode::DiskFull, "the disk is nearly full");
        session.fail_publish(handle, 1, 1, error).await;
    }
    let error = soon("an outcome", receipt).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    assert!(error.to_string().contains("the disk is nearly full"), "{error}");
}

#[tokio::test]
async fn a_refusal_of_a_message_that_was_sent_before_a_failover_is_unknown() {
    let [first, second] = brokers().await;
    let mut fixture = attached(&first).await;
    let receipt = fixture.producer.send("1").await.unwrap();
    fixture.session.publishes(1).await;
    drop((fixture.session, first));
    let mut session = second.accept().await;
    let (handle, ..) = session.attach_producer().await;
    session.publishes(1).await;
    let error = ErrorBody::not_done(ErrorCode::NoSuchQueue, "no queue \"orders\"");
    session.fail_publish(handle, 1, 1, error).await;
    let error = soon("an outcome", receipt).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "the first broker may have stored it: {error}");
}

#[tokio::test]
async fn a_dropped_receipt_cancels_nothing_and_a_closed_producer_has_sent_everything() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker).await;
    drop(fixture.producer.send("1").await.unwrap());
    let closing = tokio::spawn(fixture.producer.close());
    assert_eq!(bodies(&fixture.session.publish().await), ["1"]);
    assert!(!closing.is_finished());
    fixture.session.confirm(fixture.handle, 1, 1).await;
    soon("the close", closing).await.unwrap().unwrap();
    drop(fixture.client);
}

#[tokio::test]
async fn a_message_over_the_limit_is_refused_before_it_is_sent() {
    let [mut broker] = brokers().await;
    broker.message_bytes_max = 100;
    let mut fixture = attached(&broker).await;
    let error = fixture.producer.send(vec![0; 101]).await.unwrap_err();
    assert_eq!(error, PublishError::TooLarge { bytes: 101, bytes_max: 100 });
    drop(fixture.producer.send(vec![0; 100]).await.unwrap());
    assert_eq!(fixture.session.publish().await.first.0, 1);
}

#[tokio::test]
async fn a_forgotten_producer_gets_a_new_name_and_resends_nothing_in_doubt() {
    let [first, second] = brokers().await;
    let mut fixture = attached(&first).await;
    let in_doubt = fixture.producer.send("doubtful").await.unwrap();
    fixture.session.publishes(1).await;
    drop((fixture.session, first));
    let mut session = second.accept().await;
    let (handle, ..) = session.attach_producer().await;
    session.publishes(1).await;
    let error = ErrorBody::not_done(ErrorCode::ProducerForgotten, "the producer was forgotten");
    session.fail_publish(handle, 1, 1, error).await;
    let error = soon("an outcome", in_doubt).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    let fresh = fixture.producer.send("fresh").await.unwrap();
    let (handle, name, next) = session.attach_producer().await;
    assert_ne!(name, fixture.name);
    assert_eq!(numbers(&session.publishes(1).await), [(next.0, 1, false)]);
    session.confirm(handle, next.0, next.0).await;
    soon("a confirm", fresh).await.unwrap();
}

/// Two messages are stored and their confirms are lost. The resend of the first is refused with
/// `ProducerForgotten`. Under the new name, the broker could not deduplicate the second and would
/// store it twice (G7).
#[tokio::test]
async fn unanswered_messages_of_a_forgotten_producer_are_not_resent_under_its_new_name() {
    let [first, second] = brokers().await;
    let mut fixture = attached(&first).await;
    drop(fixture.producer.send("1").await.unwrap());
    fixture.session.publishes(1).await;
    let unanswered = fixture.producer.send("2").await.unwrap();
    fixture.session.publishes(1).await;
    drop((fixture.session, first));
    let mut session = second.accept().await;
    let (handle, ..) = session.attach_producer().await;
    session.publishes(2).await;
    let error = ErrorBody::not_done(ErrorCode::ProducerForgotten, "the producer was forgotten");
    session.fail_publish(handle, 1, 1, error).await;
    let (_, name, next) = session.attach_producer().await;
    assert_ne!(name, fixture.name);
    assert_eq!(next, Seq(3), "neither is sent again");
    let error = soon("an outcome", unanswered).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test]
async fn a_confirm_of_an_unsent_message_is_ignored() {
    let [broker] = brokers().await;
    let (client, mut session) =
        tokio::join!(client_builder().connect([broker.socket().to_string()]), broker.accept());
    let client = client.unwrap();
    let starting = client.producer().to_queue("orders").start();
    let (producer, (handle, ..)) = tokio::join!(starting, session.attach_producer_without_credit());
    let producer = producer.unwrap();
    let mut receipt = producer.send("1").await.unwrap();
    session.confirm(handle, 1, 1000).await;
    session.credit(handle, 10, 1000).await;
    assert_eq!(numbers(&session.publishes(1).await), [(1, 1, false)]);
    assert!(futures::poll!(&mut receipt).is_pending());
    session.confirm(handle, 1, 1).await;
    soon("the true confirm", receipt).await.unwrap();
}
