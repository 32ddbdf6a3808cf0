//! Pull consumers, ack timeouts and message moves, tested against fake brokers.

use std::time::Duration;

use bellwether_client::admin::Mover;
use bellwether_client::{Client, Delivery, Outcome, Puller, SettleError};
use bellwether_protocol::client::{
    BrokerFrame, ConsumerAttached, Extend, Request, Response, Settlement,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{ConsumerHandle, Epoch, Offset, OffsetRange, QueueId};

use crate::support::{FakeBroker, Session, brokers, client_builder, soon};

async fn connected(broker: &FakeBroker) -> (Client, Session) {
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let (client, session) = tokio::join!(connecting, broker.accept());
    (client.unwrap(), session)
}

fn range(first: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset(first), Offset(end))
}

/// Accepts a consumer that attaches with options, and grants its whole claim.
async fn attach(session: &mut Session, epoch: u64) -> (ConsumerHandle, Vec<OffsetRange>) {
    loop {
        match session.request().await {
            (id, Request::AttachConsumerWith(attach)) => {
                let held = attach.claim.map(|claim| claim.ranges).unwrap_or_default();
                let queue = QueueId(uuid::Uuid::from_u128(7));
                let epoch = Epoch(epoch);
                let attached =
                    ConsumerAttached { epoch, queue, held: held.clone(), settled: Vec::new() };
                session.respond(id, Response::ConsumerAttached(attached)).await;
                return (attach.consumer, held);
            }
            (id, Request::DetachConsumer { .. }) => session.respond(id, Response::Done).await,
            (_, other) => panic!("a consumer was expected, not {other:?}"),
        }
    }
}

async fn puller(broker: &FakeBroker) -> (Puller, Session, ConsumerHandle) {
    let (client, mut session) = connected(broker).await;
    let starting = tokio::spawn(async move { client.consumer("orders").puller().await });
    let (handle, _) = attach(&mut session, 1).await;
    (soon("a puller", starting).await.unwrap().unwrap(), session, handle)
}

fn offsets(deliveries: &[Delivery]) -> Vec<u64> {
    deliveries.iter().map(Delivery::offset).collect()
}

const LONG: Duration = Duration::from_mins(10);

#[tokio::test]
async fn a_get_sends_one_pull_and_completes_when_its_last_message_arrives() {
    let [broker] = brokers().await;
    let (mut puller, mut session, consumer) = puller(&broker).await;
    let getting = tokio::spawn(async move { (puller.get(10, LONG).await.unwrap(), puller) });
    let (id, request) = session.request().await;
    assert_eq!(request, Request::Pull { consumer, messages: 10, waits: true });
    session.deliver(consumer, 1, 100, &["a", "b"]).await;
    // One delivery waited for the leader's lease and arrives after the response.
    session.respond(id, Response::Pulled { total: 3, ready: None }).await;
    session.deliver(consumer, 1, 102, &["c"]).await;
    let (got, _puller) = soon("the messages", getting).await.unwrap();
    assert_eq!(offsets(&got), [100, 101, 102]);
}

/// A message that arrives at the last moment must not be lost, and the get must not wait for one.
#[tokio::test]
async fn a_get_that_times_out_cancels_its_pull_and_returns_what_arrived() {
    let [broker] = brokers().await;
    let (mut puller, mut session, consumer) = puller(&broker).await;
    let short = Duration::from_millis(20);
    for delivered in [0, 1] {
        let getting = tokio::spawn(async move { (puller.get(10, short).await.unwrap(), puller) });
        let (first, _) = session.request().await;
        let (second, request) = session.request().await;
        assert_eq!(request, Request::Pull { consumer, messages: 0, waits: false });
        if delivered == 1 {
            session.deliver(consumer, 1, 100, &["a"]).await;
        }
        for id in [first, second] {
            session.respond(id, Response::Pulled { total: delivered, ready: None }).await;
        }
        let (got, again) = soon("the end of the get", getting).await.unwrap();
        assert_eq!(got.len() as u64, delivered);
        puller = again;
    }
}

#[tokio::test]
async fn a_get_continues_at_the_next_leader_and_keeps_earlier_deliveries() {
    let [broker] = brokers().await;
    let (mut puller, mut session, consumer) = puller(&broker).await;
    let getting = tokio::spawn(async move { (puller.get(1, LONG).await.unwrap(), puller) });
    let (id, _) = session.request().await;
    session.deliver(consumer, 1, 100, &["a"]).await;
    session.respond(id, Response::Pulled { total: 1, ready: None }).await;
    let (held, mut puller) = soon("a message", getting).await.unwrap();
    let getting = tokio::spawn(async move { (puller.get(5, LONG).await.unwrap(), puller) });
    session.request().await;
    drop(session);
    let mut session = broker.accept().await;
    let (consumer, claimed) = attach(&mut session, 2).await;
    assert_eq!(claimed, [range(100, 101)]);
    let (id, request) = session.request().await;
    assert_eq!(request, Request::Pull { consumer, messages: 5, waits: true });
    session.deliver(consumer, 2, 101, &["b"]).await;
    session.respond(id, Response::Pulled { total: 1, ready: None }).await;
    let (got, _puller) = soon("the second message", getting).await.unwrap();
    assert_eq!((offsets(&held), offsets(&got)), (vec![100], vec![101]));
}

/// The message is redelivered on the same connection. Settling the first delivery must not settle
/// the second, which is being processed.
#[tokio::test]
async fn a_timed_out_delivery_is_stale_and_its_redelivery_is_separate() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let builder = client.consumer("orders").prefetch(3).ack_timeout(Duration::from_secs(30));
    let starting = tokio::spawn(builder.start());
    let (consumer, _) = attach(&mut session, 1).await;
    session.deliver(consumer, 1, 100, &["a", "b", "c"]).await;
    let mut stream = soon("a consumer", starting).await.unwrap().unwrap();
    let first = soon("a", stream.next()).await.unwrap().unwrap();
    let second = soon("b", stream.next()).await.unwrap().unwrap();
    let ranges = vec![range(100, 101), range(102, 103)];
    session.send(BrokerFrame::TakenBack { consumer, ranges }).await;
    // The response to the extend arrives after the revocation.
    let answering = async {
        let (id, _) = session.request().await;
        session.respond(id, Response::Done).await;
    };
    let (extended, ()) = tokio::join!(second.extend(LONG), answering);
    extended.unwrap();
    session.deliver(consumer, 1, 100, &["a"]).await;
    let again = soon("a again, and not c", stream.next()).await.unwrap().unwrap();
    assert_eq!((again.offset(), &again.body()[..]), (100, &b"a"[..]));
    let error = soon("the late ack", first.ack()).await.unwrap_err();
    assert!(matches!(error, SettleError::Stale { stale: 1, .. }), "{error:?}");
    let acks = stream.ack_all([again, second]);
    let settle = session.settle().await;
    assert_eq!((settle.ranges, settle.take_backs), (vec![range(100, 102)], Some(1)));
    session.settled(consumer, 1).await;
    soon("the other acks", acks).await.unwrap();
}

/// The next leader does not know about the revocation, so the late ack would settle the redelivery
/// that is being processed (G6).
#[tokio::test]
async fn a_late_settle_is_not_sent_to_the_next_leader_after_a_redelivery() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let builder = client.consumer("orders").prefetch(1).ack_timeout(Duration::from_secs(30));
    let starting = tokio::spawn(builder.start());
    let (consumer, _) = attach(&mut session, 1).await;
    session.deliver(consumer, 1, 100, &["a"]).await;
    let mut stream = soon("a consumer", starting).await.unwrap().unwrap();
    let late = soon("a", stream.next()).await.unwrap().unwrap().ack();
    session.settle().await;
    session.send(BrokerFrame::TakenBack { consumer, ranges: vec![range(100, 101)] }).await;
    session.deliver(consumer, 1, 100, &["a"]).await;
    let again = soon("a again", stream.next()).await.unwrap().unwrap();
    drop(session);
    let mut session = broker.accept().await;
    assert_eq!(attach(&mut session, 2).await.1, [range(100, 101)]);
    assert_eq!(soon("the late ack", late).await.unwrap_err().outcome(), Outcome::Unknown);
    drop(again.reject());
    assert_eq!(session.settle().await.settlement, Settlement::Reject);
}

#[tokio::test]
async fn extend_all_sends_one_request_and_extending_a_revoked_delivery_fails() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let builder = client.consumer("orders").ack_timeout(Duration::from_secs(30));
    let starting = tokio::spawn(builder.start());
    let (consumer, _) = attach(&mut session, 4).await;
    session.deliver(consumer, 4, 100, &["a", "b"]).await;
    let mut stream = soon("a consumer", starting).await.unwrap().unwrap();
    let held = [stream.next().await.unwrap().unwrap(), stream.next().await.unwrap().unwrap()];
    let minute = Duration::from_mins(1);
    let answering = async {
        let (id, request) = session.request().await;
        let extend =
            Extend { consumer, epoch: Epoch(4), for_ms: 60_000, ranges: vec![range(100, 102)] };
        assert_eq!(request, Request::Extend(extend));
        session.respond(id, Response::Done).await;
        let (id, _) = session.request().await;
        session.refuse(id, ErrorCode::Stale, "the message was requeued").await;
    };
    let extending = async {
        stream.extend_all(&held, minute).await.unwrap();
        held[0].extend(minute).await.unwrap_err()
    };
    let (error, ()) = soon("the answers", async { tokio::join!(extending, answering) }).await;
    assert_eq!(error.outcome(), Outcome::NotDone);
}

async fn mover(broker: &FakeBroker) -> (Mover, Session, ConsumerHandle) {
    let (client, mut session) = connected(broker).await;
    let starting = tokio::spawn(async move { client.consumer("graveyard").mover().await });
    let (handle, _) = attach(&mut session, 1).await;
    (soon("a mover", starting).await.unwrap().unwrap(), session, handle)
}

impl Session {
    /// Answers the next `Take` request with the ranges `held`.
    async fn answer_take(&mut self, of: ConsumerHandle, held: &[OffsetRange]) {
        let (id, request) = self.request().await;
        assert!(matches!(request, Request::Take { consumer, .. } if consumer == of), "{request:?}");
        let taken = Response::Taken { epoch: Epoch(1), held: held.to_vec() };
        self.respond(id, taken).await;
    }
}

#[tokio::test]
async fn a_mover_moves_the_chosen_offsets_and_returns_their_count() {
    let [broker] = brokers().await;
    let (mut mover, mut session, consumer) = mover(&broker).await;
    let moving = tokio::spawn(async move { (mover.move_to([5, 6, 9], "jobs").await, mover) });
    let (id, request) = session.request().await;
    assert_eq!(
        request,
        Request::Take { consumer, ranges: vec![range(5, 7), range(9, 10)], basis: None }
    );
    let held = vec![range(5, 6), range(9, 10)];
    session.respond(id, Response::Taken { epoch: Epoch(1), held: held.clone() }).await;
    let settle = session.settle().await;
    assert_eq!((settle.settlement, settle.ranges), (Settlement::Move, held));
    assert_eq!(settle.to.unwrap().as_str(), "jobs");
    session.settled(consumer, 1).await;
    // A leader limits how many messages one `Take` holds, so the mover asks for more.
    let (id, request) = session.request().await;
    assert_eq!(
        request,
        Request::Take { consumer, ranges: vec![range(5, 7), range(9, 10)], basis: None }
    );
    session.respond(id, Response::Taken { epoch: Epoch(1), held: Vec::new() }).await;
    assert_eq!(soon("the answer", moving).await.unwrap().0.unwrap(), 2);
}

/// A partial move must not be reported as not done.
#[tokio::test]
async fn a_failed_move_reports_how_many_messages_were_moved() {
    let [broker] = brokers().await;
    let (mut mover, mut session, consumer) = mover(&broker).await;
    let moving = tokio::spawn(async move { (mover.move_to([5, 6], "jobs").await, mover) });
    session.answer_take(consumer, &[range(5, 6)]).await;
    session.settle().await;
    session.settled(consumer, 1).await;
    let (id, _) = session.request().await;
    session.refuse(id, ErrorCode::QueueStopped, "its disk is damaged").await;
    let (moved, mover) = soon("the answer", moving).await.unwrap();
    let error = moved.unwrap_err();
    assert_eq!((error.moved, error.outcome()), (1, Outcome::Unknown), "{error}");
    assert_eq!(error.why.outcome(), Outcome::NotDone, "the second message was not moved");
    drop(mover);
}

/// A needless final `Take` could fail and make a complete move look like a failure.
#[tokio::test]
async fn a_mover_that_has_moved_everything_asks_for_no_more() {
    let [broker] = brokers().await;
    let (mut mover, mut session, consumer) = mover(&broker).await;
    let moving = tokio::spawn(async move { (mover.move_to([5, 6], "jobs").await, mover) });
    session.answer_take(consumer, &[range(5, 7)]).await;
    session.settle().await;
    session.settled(consumer, 1).await;
    assert_eq!(soon("the answer", moving).await.unwrap().0.unwrap(), 2);
}

/// Otherwise the broker would hold the messages for a mover that does not know about them. A second
/// move would move nothing, and no other consumer would get them.
#[tokio::test]
async fn messages_taken_but_not_moved_are_requeued_and_can_be_moved_again() {
    let [broker] = brokers().await;
    let (mut mover, mut session, consumer) = mover(&broker).await;
    tokio::select! {
        moved = mover.move_to([5, 6], "jobs") => panic!("the move ended before the broker answered: {moved:?}"),
        // The caller cancels the move while the `Take` is in flight.
        (_, request) = session.request() => assert!(matches!(request, Request::Take { .. })),
    }
    let (_, request) = session.request().await;
    assert_eq!(request, Request::DetachConsumer { consumer });
    let (consumer, claimed) = attach(&mut session, 1).await;
    assert_eq!(claimed, []);

    let moving = tokio::spawn(async move { (mover.move_to([5, 6], "nowhere").await, mover) });
    session.answer_take(consumer, &[range(5, 7)]).await;
    session.settle().await;
    let error = ErrorBody::not_done(ErrorCode::NoSuchQueue, "there is no queue nowhere");
    session.send(BrokerFrame::SettleFailed { consumer, number: 1, error }).await;
    let (moved, mover) = soon("the refusal", moving).await.unwrap();
    assert_eq!(moved.unwrap_err().outcome(), Outcome::NotDone);
    let (_, request) = session.request().await;
    assert_eq!(request, Request::DetachConsumer { consumer });
    attach(&mut session, 1).await;
    drop(mover);
}

/// A large move spans several frames. If one is refused and another is unknown, reporting only the
/// refusal would claim that nothing was moved.
#[tokio::test]
async fn a_move_is_unknown_if_any_of_its_frames_is_unknown() {
    let [broker] = brokers().await;
    let (client, mut session) = connected(&broker).await;
    let builder = client.consumer("orders").prefetch(2_000).moving();
    let starting = tokio::spawn(builder.start());
    let (consumer, _) = attach(&mut session, 1).await;
    session.deliver(consumer, 1, 0, &["x"; 1_025]).await;
    let mut stream = soon("a consumer", starting).await.unwrap().unwrap();
    let mut all = Vec::new();
    for _ in 0..1_025 {
        all.push(soon("a message", stream.next()).await.unwrap().unwrap());
    }
    let moved = stream.move_all(all, "jobs").unwrap();
    for (number, outcome) in [(1, Outcome::Unknown), (2, Outcome::NotDone)] {
        assert_eq!(session.settle().await.number, number);
        let message = "no".to_owned();
        let error = ErrorBody { code: ErrorCode::Internal, outcome, message, leader: None };
        session.send(BrokerFrame::SettleFailed { consumer, number, error }).await;
    }
    let error = soon("the answer", moved).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
}
