//! The guarantees of a consumer, tested against fake brokers.

use std::time::Duration;

use bellwether_client::{Client, ConsumeError, Consumer, Delivery, Outcome, SettleError, Settled};
use bellwether_protocol::client::{BrokerFrame, ClientFrame, Request, Settlement};
use bellwether_protocol::error::{BrokerAddress, ErrorBody, ErrorCode, Outcome as WireOutcome};
use bellwether_protocol::ids::{ConsumerHandle, Offset, OffsetRange};

use crate::support::{FakeBroker, Session, brokers, client_builder, soon};

struct Fixture {
    client: Client,
    consumer: Consumer,
    session: Session,
    handle: ConsumerHandle,
}

async fn connected(broker: &FakeBroker) -> (Client, Session) {
    let connecting = client_builder().connect([broker.socket().to_string()]);
    let (client, session) = tokio::join!(connecting, broker.accept());
    (client.unwrap(), session)
}

/// A consumer attached in `epoch`, to which offsets 100 to 102 have been sent.
async fn attached(broker: &FakeBroker, epoch: u64) -> Fixture {
    let (client, mut session) = connected(broker).await;
    let starting = tokio::spawn(client.consumer("orders").prefetch(10).start());
    let handle = session.attach_consumer(epoch).await;
    session.deliver(handle, epoch, 100, &["a", "b", "c"]).await;
    let consumer = tokio::select! {
        consumer = soon("a consumer", starting) => consumer.unwrap().unwrap(),
        settle = session.settle() => panic!("nothing to settle yet: {settle:?}"),
    };
    Fixture { client, consumer, session, handle }
}

async fn next(consumer: &mut Consumer) -> Delivery {
    soon("a delivery", consumer.next()).await.expect("the stream must not end").unwrap()
}

fn ranges(ranges: &[(u64, u64)]) -> Vec<OffsetRange> {
    ranges.iter().map(|(first, end)| OffsetRange::new(Offset(*first), Offset(*end))).collect()
}

#[tokio::test]
async fn deliveries_carry_what_was_published_and_acks_go_out_as_one_range() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 3).await;
    let first = next(&mut fixture.consumer).await;
    assert_eq!((&first.body()[..], first.offset(), first.epoch()), (&b"a"[..], 100, 3));
    assert_eq!((first.exchange(), first.routing_key()), ("", "orders"));
    let second = next(&mut fixture.consumer).await;
    let third = next(&mut fixture.consumer).await;
    let acks = [first.ack(), third.ack(), second.ack()];
    let settle = fixture.session.settle().await;
    assert_eq!((settle.number, settle.epoch.0, settle.settlement), (1, 3, Settlement::Ack));
    assert_eq!(settle.ranges, ranges(&[(100, 103)]));
    fixture.session.settled(fixture.handle, 1).await;
    for ack in acks {
        soon("the confirm of an ack", ack).await.unwrap();
    }
}

#[tokio::test]
async fn a_dropped_delivery_is_requeued() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    drop(next(&mut fixture.consumer).await);
    let settle = fixture.session.settle().await;
    assert_eq!(settle.settlement, Settlement::Return);
    assert_eq!(settle.ranges, ranges(&[(100, 101)]));
}

#[tokio::test]
async fn each_kind_of_settlement_has_its_own_frame_in_number_order() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    let (a, b, c) = (
        next(&mut fixture.consumer).await,
        next(&mut fixture.consumer).await,
        next(&mut fixture.consumer).await,
    );
    let settled = [a.reject(), b.requeue(), c.ack()];
    let mut seen = Vec::new();
    for number in 1..=3 {
        let settle = fixture.session.settle().await;
        assert_eq!(settle.number, number);
        seen.push(settle.settlement);
    }
    assert_eq!(seen, [Settlement::Reject, Settlement::Return, Settlement::Ack]);
    let error = ErrorBody::not_done(ErrorCode::Stale, "not held");
    let refused = BrokerFrame::SettleFailed { consumer: fixture.handle, number: 2, error };
    fixture.session.send(refused).await;
    fixture.session.settled(fixture.handle, 3).await;
    let [reject, requeue, ack] = settled;
    soon("the reject", reject).await.unwrap();
    soon("the ack", ack).await.unwrap();
    let error = soon("the requeue", requeue).await.unwrap_err();
    assert!(matches!(error, SettleError::Stale { .. }), "{error:?}");
}

#[tokio::test]
async fn cumulative_and_batch_acks_settle_only_held_messages() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    let a = next(&mut fixture.consumer).await;
    let b = next(&mut fixture.consumer).await;
    let c = next(&mut fixture.consumer).await;
    drop(b.requeue());
    let up_to = fixture.consumer.ack_up_to(&c);
    assert_eq!(fixture.session.settle().await.ranges, ranges(&[(101, 102)]));
    assert_eq!(fixture.session.settle().await.ranges, ranges(&[(100, 101), (102, 103)]));
    fixture.session.settled(fixture.handle, 2).await;
    soon("the range", up_to).await.unwrap();
    // Both are settled, so dropping one requeues nothing, and a second ack is stale.
    drop(a);
    let error = soon("a second ack", c.ack()).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    fixture.session.deliver(fixture.handle, 1, 103, &["d", "e"]).await;
    let rest = [next(&mut fixture.consumer).await, next(&mut fixture.consumer).await];
    let all = fixture.consumer.ack_all(rest);
    let settle = fixture.session.settle().await;
    assert_eq!((settle.number, settle.ranges), (3, ranges(&[(103, 105)])));
    fixture.session.settled(fixture.handle, 3).await;
    soon("the batch", all).await.unwrap();
}

#[tokio::test]
async fn deliveries_from_an_older_epoch_are_dropped() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 5).await;
    fixture.session.deliver(fixture.handle, 4, 200, &["from a deposed leader"]).await;
    fixture.session.deliver(fixture.handle, 5, 103, &["d"]).await;
    let mut seen = Vec::new();
    for _ in 0..4 {
        seen.push(next(&mut fixture.consumer).await);
    }
    let offsets: Vec<u64> = seen.iter().map(Delivery::offset).collect();
    assert_eq!(offsets, [100, 101, 102, 103]);
}

/// A consumer whose leader has failed. It holds "a" (offset 100) and has sent unconfirmed acks for
/// "b" (101) and "c" (102).
struct Failover {
    consumer: Consumer,
    held: Delivery,
    b: Settled,
    c: Settled,
    /// The connection to the new leader.
    session: Session,
    _new: FakeBroker,
}

async fn failover() -> Failover {
    let [old, new] = brokers().await;
    let mut fixture = attached(&old, 1).await;
    let held = next(&mut fixture.consumer).await;
    let b = next(&mut fixture.consumer).await.ack();
    fixture.session.settle().await;
    let c = next(&mut fixture.consumer).await.ack();
    fixture.session.settle().await;
    drop((fixture.session, old));
    let mut session = new.accept().await;
    // The cluster does not know the new leader at once.
    for _ in 0..2 {
        let (id, request) = session.request().await;
        assert!(matches!(request, Request::AttachConsumer { .. }), "{request:?}");
        session.redirect(id, None).await;
    }
    Failover { consumer: fixture.consumer, held, b, c, session, _new: new }
}

#[tokio::test]
async fn reattach_states_the_consumers_history() {
    let [broker] = brokers().await;
    let first = attached(&broker, 1).await.session.history;
    assert_eq!(first.map(|history| (history.age_ms, history.was_served)), Some((None, false)));
    let again = failover().await.session.history.unwrap();
    assert!(again.age_ms.is_some() && again.was_served, "{again:?}");
}

#[tokio::test]
async fn a_consumer_claims_its_messages_at_the_next_leader_and_settles_them_there() {
    let mut fixture = failover().await;
    let (handle, claim) =
        fixture.session.attach_consumer_with_claim(2, 7, &[(100, 102)], &[(102, 103)]).await;
    let claim = claim.unwrap();
    assert_eq!((claim.epoch.0, claim.ranges), (1, ranges(&[(100, 103)])));
    soon("the ack that was committed", fixture.c).await.unwrap();
    let settle = fixture.session.settle().await;
    assert_eq!((settle.number, settle.epoch.0), (1, 2), "frame numbers restart");
    assert_eq!(settle.ranges, ranges(&[(101, 102)]), "the uncommitted ack is resent");
    let acked = fixture.held.ack();
    let settle = fixture.session.settle().await;
    assert_eq!((settle.number, settle.epoch.0), (3, 2), "the committed ack used one number");
    assert_eq!(settle.ranges, ranges(&[(100, 101)]));
    fixture.session.settled(handle, 3).await;
    soon("the ack that was sent again", fixture.b).await.unwrap();
    soon("the ack of the held message", acked).await.unwrap();
    fixture.session.deliver(handle, 2, 103, &["d"]).await;
    assert_eq!(next(&mut fixture.consumer).await.offset(), 103);
}

#[tokio::test]
async fn a_settle_of_a_reassigned_message_is_unknown_if_sent_and_stale_if_not() {
    let mut fixture = failover().await;
    let (handle, _) = fixture.session.attach_consumer_with_claim(2, 7, &[], &[(102, 103)]).await;
    let error = soon("the ack that was sent", fixture.b).await.unwrap_err();
    assert!(matches!(error, SettleError::Unsettled { .. }), "{error:?}");
    let error = soon("the ack of the held message", fixture.held.ack()).await.unwrap_err();
    assert!(matches!(error, SettleError::Stale { stale: 1, .. }), "{error:?}");
    // The other consumer has left, so the messages are redelivered to this one.
    fixture.session.deliver(handle, 2, 100, &["a", "b"]).await;
    let again = next(&mut fixture.consumer).await;
    assert_eq!((again.offset(), again.epoch()), (100, 2));
    let acked = again.ack();
    let settle = fixture.session.settle().await;
    assert_eq!((settle.number, settle.ranges), (1, ranges(&[(100, 101)])));
    fixture.session.settled(handle, 1).await;
    soon("the ack", acked).await.unwrap();
}

/// If the requeue were not sent, the new leader would hold the message for this consumer until it
/// detached.
#[tokio::test]
async fn a_requeue_during_a_claim_is_sent_to_the_next_leader() {
    let mut fixture = failover().await;
    // The leader grants offset 100 whether or not the claim in flight includes it.
    drop(fixture.held);
    fixture.session.attach_consumer_with_claim(2, 7, &[(100, 101)], &[(101, 103)]).await;
    let settle = fixture.session.settle().await;
    assert_eq!((settle.settlement, settle.ranges), (Settlement::Return, ranges(&[(100, 101)])));
}

/// Both consumers hold the same offset. Accepting the foreign delivery would ack an unprocessed
/// message.
#[tokio::test]
async fn deliveries_of_another_consumer_settle_nothing() {
    let ([here], [there]) = (brokers().await, brokers().await);
    let (mut one, mut other) = (attached(&here, 1).await, attached(&there, 1).await);
    let (own, foreign) = (next(&mut one.consumer).await, next(&mut other.consumer).await);
    for settled in [one.consumer.ack_up_to(&foreign), one.consumer.ack_all([foreign])] {
        let error = soon("the refusal", settled).await.unwrap_err();
        assert!(matches!(error, SettleError::Stale { stale: 1, .. }), "{error:?}");
    }
    assert_eq!(other.session.settle().await.settlement, Settlement::Return);
    drop(own.reject());
    assert_eq!(one.session.settle().await.settlement, Settlement::Reject);
}

/// The connection is lost but the leader survives, so it may be about to commit the settle.
#[tokio::test]
async fn a_sent_settle_that_the_same_leader_reports_neither_held_nor_settled_is_unknown() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 3).await;
    let sent = next(&mut fixture.consumer).await.ack();
    fixture.session.settle().await;
    drop(fixture.session);
    let mut session = broker.accept().await;
    session.attach_consumer_with_claim(3, 7, &[], &[]).await;
    let error = soon("the ack that was sent", sent).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
}

/// During a handover, the leader refuses the settle with `NotLeader`, and the client resends it.
#[tokio::test]
async fn a_settle_refused_during_a_handover_is_resent_to_the_next_leader() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    let acked = next(&mut fixture.consumer).await.ack();
    let number = fixture.session.settle().await.number;
    let error = ErrorBody::not_done(ErrorCode::NotLeader, "being handed over");
    let consumer = fixture.handle;
    fixture
        .session
        .send(BrokerFrame::SettleFailed { consumer, number, error: error.clone() })
        .await;
    fixture.session.send(BrokerFrame::ConsumerClosed { consumer, error }).await;
    let (handle, _) = fixture.session.attach_consumer_with_claim(2, 7, &[(100, 101)], &[]).await;
    assert_eq!(fixture.session.settle().await.ranges, ranges(&[(100, 101)]));
    fixture.session.settled(handle, 1).await;
    soon("the ack", acked).await.unwrap();
}

#[tokio::test]
async fn a_consumer_that_is_closed_during_a_failover_settles_with_the_next_leader() {
    let mut fixture = failover().await;
    // A message that is not claimed is requeued.
    drop(fixture.held);
    let closing = tokio::spawn(fixture.consumer.close());
    let (handle, claim) =
        fixture.session.attach_consumer_with_claim(2, 7, &[(101, 103)], &[]).await;
    assert_eq!(claim.unwrap().ranges, ranges(&[(101, 103)]));
    fixture.session.settle().await;
    let last = fixture.session.settle().await;
    fixture.session.settled(handle, last.number).await;
    soon("the first ack", fixture.b).await.unwrap();
    soon("the second ack", fixture.c).await.unwrap();
    fixture.session.detach().await;
    soon("the close", closing).await.unwrap();
}

#[tokio::test]
async fn a_redirect_is_followed_to_the_leader() {
    let [entry, leader] = brokers().await;
    let (client, mut session) = connected(&entry).await;
    let starting = tokio::spawn(client.consumer("orders").start());
    let (id, _) = session.request().await;
    session.redirect(id, Some(leader.address())).await;
    let mut at_leader = leader.accept().await;
    let handle = at_leader.attach_consumer(1).await;
    at_leader.deliver(handle, 1, 0, &["a"]).await;
    let mut consumer = tokio::select! {
        consumer = soon("a consumer", starting) => consumer.unwrap().unwrap(),
        settle = at_leader.settle() => panic!("nothing to settle yet: {settle:?}"),
    };
    assert_eq!(next(&mut consumer).await.offset(), 0);
}

#[tokio::test]
async fn a_consumer_closed_by_its_broker_follows_the_leader_hint() {
    let [old, new] = brokers().await;
    let mut fixture = attached(&old, 1).await;
    let error = ErrorBody {
        code: ErrorCode::NotLeader,
        outcome: WireOutcome::NotDone,
        message: "handed over".to_owned(),
        leader: Some(new.address()),
    };
    let closed = BrokerFrame::ConsumerClosed { consumer: fixture.handle, error };
    fixture.session.send(closed).await;
    let mut session = new.accept().await;
    let handle = session.attach_consumer(2).await;
    session.deliver(handle, 2, 100, &["a"]).await;
    assert_eq!(next(&mut fixture.consumer).await.epoch(), 2);
}

#[tokio::test]
async fn a_redirect_to_a_silent_leader_does_not_block_the_consumer() {
    let [entry, frozen, new] = brokers().await;
    let (client, mut session) = connected(&entry).await;
    let starting = tokio::spawn(client.consumer("orders").start());
    let (id, _) = session.request().await;
    session.redirect(id, Some(frozen.address())).await;
    let _silent = frozen.accept_silently().await;
    let (id, _) = session.request().await;
    session.redirect(id, Some(new.address())).await;
    let mut at_new = new.accept().await;
    at_new.attach_consumer(2).await;
    soon("a consumer", starting).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_slow_leader_is_reached_on_the_pending_connection() {
    let [entry, slow] = brokers().await;
    let (client, mut session) = connected(&entry).await;
    let starting = tokio::spawn(client.consumer("orders").start());
    let (id, _) = session.request().await;
    session.redirect(id, Some(slow.address())).await;
    let mut at_slow = slow.accept_without_handshake().await;
    // Meanwhile the client asks the first broker again and gets the same redirect.
    let (id, _) = session.request().await;
    session.redirect(id, Some(slow.address())).await;
    at_slow.hello().await;
    at_slow.send(BrokerFrame::Welcome(slow.welcome())).await;
    at_slow.attach_consumer(1).await;
    soon("a consumer", starting).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_consumer_leaves_a_deposed_leader_that_still_answers() {
    let [old, new] = brokers().await;
    let mut fixture = attached(&old, 5).await;
    drop(fixture.session);
    // The old leader is reachable again and reports an older epoch.
    let mut deposed = tokio::select! {
        session = old.accept() => session,
        mut session = new.accept() => {
            let (id, _) = session.request().await;
            let address = BrokerAddress { ..old.address() };
            session.redirect(id, Some(address)).await;
            old.accept().await
        }
    };
    deposed.attach_consumer(4).await;
    // The same queue id with an older epoch means a deposed leader, so the client attaches again
    // until the epoch is current.
    let handle = deposed.attach_consumer(6).await;
    deposed.deliver(handle, 6, 100, &["a"]).await;
    assert_eq!(next(&mut fixture.consumer).await.epoch(), 6);
}

#[tokio::test]
async fn a_queue_redeclared_under_the_same_name_ends_the_stream() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 5).await;
    drop(fixture.session);
    let mut session = broker.accept().await;
    let serving = async {
        session.attach_consumer_of(1, 8).await;
        session.attach_consumer_of(1, 8).await;
    };
    let ended = tokio::select! {
        ended = soon("the end of the stream", fixture.consumer.next()) => ended.unwrap(),
        () = serving => panic!("attached to another queue of the same name"),
    };
    assert!(matches!(ended, Err(ConsumeError::NoSuchQueue { .. })), "{ended:?}");
    assert!(soon("the end", fixture.consumer.next()).await.is_none());
}

/// A restarted broker may accept clients before it has read the catalog. A single `NoSuchQueue`
/// from it must not end the stream.
#[tokio::test]
async fn a_broker_that_does_not_know_the_queue_after_a_failover_is_asked_twice() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    drop(fixture.session);
    let mut session = broker.accept().await;
    let (id, _) = session.request().await;
    session.refuse(id, ErrorCode::NoSuchQueue, "there is no queue orders").await;
    let handle = session.attach_consumer(2).await;
    session.deliver(handle, 2, 100, &["a"]).await;
    assert_eq!(next(&mut fixture.consumer).await.epoch(), 2);
}

#[tokio::test]
async fn a_queue_that_is_gone_after_a_failover_ends_the_stream() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    drop(fixture.session);
    let mut session = broker.accept().await;
    for _ in 0..2 {
        let (id, _) = session.request().await;
        session.refuse(id, ErrorCode::NoSuchQueue, "there is no queue orders").await;
    }
    let end = soon("the end of the stream", fixture.consumer.next()).await.unwrap();
    assert!(matches!(end, Err(ConsumeError::NoSuchQueue { .. })), "{end:?}");
}

#[tokio::test]
async fn a_deleted_queue_ends_the_stream_with_its_reason() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    let error = ErrorBody::not_done(ErrorCode::NoSuchQueue, "queue \"orders\" was deleted");
    let closed = BrokerFrame::ConsumerClosed { consumer: fixture.handle, error };
    fixture.session.send(closed).await;
    let end = loop {
        match soon("the end", fixture.consumer.next()).await.expect("an error comes first") {
            Ok(delivery) => drop(delivery),
            Err(error) => break error,
        }
    };
    assert!(matches!(end, ConsumeError::NoSuchQueue { .. }), "{end:?}");
    assert!(soon("the end", fixture.consumer.next()).await.is_none());
}

#[tokio::test]
async fn more_messages_than_the_prefetch_end_the_connection() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    fixture.session.deliver(fixture.handle, 1, 103, &["x"; 8]).await;
    assert_eq!(fixture.session.next_or_end().await, None);
}

#[tokio::test]
async fn a_dropped_consumer_sends_its_pending_settles_and_detaches() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    drop(next(&mut fixture.consumer).await.ack());
    drop(fixture.consumer);
    assert_eq!(fixture.session.settle().await.ranges, ranges(&[(100, 101)]));
    fixture.session.settled(fixture.handle, 1).await;
    let (_, request) = fixture.session.request().await;
    assert_eq!(request, Request::DetachConsumer { consumer: fixture.handle });
}

/// An explicit requeue would free prefetch for the next message, which the closing consumer would
/// requeue too. Messages behind a poison message would then reach their delivery limit.
#[tokio::test]
async fn a_delivery_dropped_after_close_is_requeued_by_the_detach() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    let delivery = next(&mut fixture.consumer).await;
    drop(fixture.consumer);
    drop(delivery);
    let (_, request) = fixture.session.request().await;
    assert_eq!(request, Request::DetachConsumer { consumer: fixture.handle });
}

#[tokio::test]
async fn a_closed_consumer_waits_for_its_confirms_and_then_detaches() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    let acked = next(&mut fixture.consumer).await.ack();
    let closing = tokio::spawn(fixture.consumer.close());
    fixture.session.settle().await;
    assert!(!closing.is_finished());
    fixture.session.settled(fixture.handle, 1).await;
    soon("the ack", acked).await.unwrap();
    let (id, request) = fixture.session.request().await;
    assert_eq!(request, Request::DetachConsumer { consumer: fixture.handle });
    fixture.session.respond(id, bellwether_protocol::client::Response::Done).await;
    soon("the close", closing).await.unwrap();
}

#[tokio::test]
async fn an_unconfirmed_settle_is_unknown_at_the_deadline() {
    let [broker] = brokers().await;
    // Long enough to connect on a busy machine.
    let deadline = Duration::from_secs(1);
    let connecting = client_builder().deadline(deadline).connect([broker.socket().to_string()]);
    let (client, mut session) = tokio::join!(connecting, broker.accept());
    let client = client.unwrap();
    let starting = tokio::spawn(client.consumer("orders").start());
    let handle = session.attach_consumer(1).await;
    session.deliver(handle, 1, 0, &["a"]).await;
    let mut consumer = tokio::select! {
        consumer = soon("a consumer", starting) => consumer.unwrap().unwrap(),
        settle = session.settle() => panic!("nothing to settle yet: {settle:?}"),
    };
    let error = soon("the deadline", next(&mut consumer).await.ack()).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test]
async fn a_closing_client_waits_for_settle_confirms_and_sends_goodbye() {
    let [broker] = brokers().await;
    let mut fixture = attached(&broker, 1).await;
    let acked = next(&mut fixture.consumer).await.ack();
    let closing = tokio::spawn(fixture.client.close());
    fixture.session.settle().await;
    fixture.session.settled(fixture.handle, 1).await;
    soon("the ack", acked).await.unwrap();
    fixture.session.detach().await;
    assert_eq!(fixture.session.next().await, ClientFrame::Goodbye);
    assert_eq!(fixture.session.next_or_end().await, None);
    soon("the close", closing).await.unwrap().unwrap();
    let end = loop {
        match soon("the end of the stream", fixture.consumer.next()).await {
            Some(Ok(delivery)) => drop(delivery),
            end => break end,
        }
    };
    assert!(matches!(end, Some(Err(ConsumeError::Closed))), "{end:?}");
}
