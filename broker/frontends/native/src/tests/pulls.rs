//! Consumer requests beyond push delivery: pull, extend and take.

use bellwether_protocol::client::{AttachConsumerWith, ConsumerTerms, Extend};

use super::*;

/// Messages that a moving consumer leaves are requeued as if never delivered, so it must not
/// receive any.
#[tokio::test]
async fn consumer_that_moves_messages_cannot_pull() {
    let mut world = World::new().await;
    for (moves, is_refused) in [(true, true), (false, false)] {
        let attach = AttachConsumerWith {
            consumer: CONSUMER,
            queue: queue("orders"),
            prefetch: 10,
            prefetch_bytes: 0,
            claim: None,
            priority: 0,
            terms: ConsumerTerms { pulls: true, moves, ..ConsumerTerms::default() },
        };
        let consumer = world.attach_consumer_by(Request::AttachConsumerWith(attach)).await;
        let pull = Request::Pull { consumer: CONSUMER, messages: 1, waits: false };
        if is_refused {
            assert_eq!(world.refused(pull).await.code, ErrorCode::InvalidOption);
            world.done(Request::DetachConsumer { consumer: CONSUMER }).await;
            continue;
        }
        let asked = world.ask(pull).await;
        let pulls = |input| matches!(input, ShardInput::Pull { .. }).then_some(());
        world.test_broker.shard.next(pulls).await;
        consumer.sink.pulled(0, Some(3));
        let response = Response::Pulled { total: 0, ready: None };
        assert_eq!(world.answer().await, BrokerFrame::Response { id: asked, response });
    }
}

/// The error must be final. A retryable one would make the client retry every few milliseconds
/// until its timeout.
#[tokio::test]
async fn extend_and_take_are_refused_on_a_reply_queue() {
    let mut world = World::new().await;
    let Response::Exclusive { queue } = world.done(Request::DeclareExclusive).await else {
        panic!("expected an Exclusive response");
    };
    world.attach_consumer_by(attach_consumer(queue.as_str())).await;
    let ranges = vec![OffsetRange::new(Offset(0), Offset(1))];
    let extend =
        Extend { consumer: CONSUMER, epoch: Epoch(1), for_ms: 1_000, ranges: ranges.clone() };
    for request in
        [Request::Extend(extend), Request::Take { consumer: CONSUMER, ranges, basis: None }]
    {
        let error = world.refused(request).await;
        assert_eq!((error.code, error.outcome), (ErrorCode::InvalidOption, Outcome::NotDone));
    }
}
