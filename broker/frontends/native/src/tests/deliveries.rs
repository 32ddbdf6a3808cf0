//! Consumers: deliveries under a lease, and settles.

use bellwether_protocol::client::{Lifetime, QueueOptions};

use super::*;

#[tokio::test]
async fn deliveries_reach_the_client_and_settles_the_shard() {
    let mut world = World::new().await;
    let consumer = world.attach_consumer().await;
    assert!(consumer.sink.deliver(Epoch(1), lease(), vec![run(5, block(3))]));
    let expected = Deliver { consumer: CONSUMER, epoch: Epoch(1), runs: vec![run(5, block(3))] };
    assert_eq!(world.answer().await, BrokerFrame::Deliver(expected));
    let ranges = vec![OffsetRange::new(Offset(5), Offset(8))];
    let settle = Settle {
        consumer: CONSUMER,
        number: 1,
        epoch: Epoch(1),
        settlement: Settlement::Ack,
        ranges,
        to: None,
        take_backs: None,
        failure: None,
    };
    world.send(ClientFrame::Settle(settle)).await;
    let settles = world.test_broker.shard.next(|input| match input {
        ShardInput::Settle(settles) => Some(settles),
        _ => None,
    });
    assert_eq!(settles.await[0].number, 1);
    consumer.sink.settled(1);
    assert_eq!(world.answer().await, BrokerFrame::Settled { consumer: CONSUMER, up_to: 1 });
}

#[tokio::test]
async fn attach_response_precedes_the_first_delivery() {
    let mut world = World::new().await;
    world.ask(attach_consumer("orders")).await;
    let attach = world.shard_takes_attach().await;
    attach.sink.attached(attached());
    attach.sink.deliver(Epoch(1), lease(), vec![run(0, block(1))]);
    attach.reply.send(Ok(())).unwrap();
    assert!(matches!(world.answer().await, BrokerFrame::Response { .. }));
    assert!(matches!(world.answer().await, BrokerFrame::Deliver(_)));
}

/// A deposed leader could otherwise deliver a message that was already settled on the new leader.
#[tokio::test]
async fn delivery_is_dropped_once_its_lease_has_ended() {
    let mut world = World::new().await;
    let consumer = world.attach_consumer().await;
    // The first delivery overfills the pipe, so the second waits in the writer.
    consumer.sink.deliver(Epoch(1), lease(), vec![run(0, big(1024 * 1024))]);
    let lost = lease();
    consumer.sink.deliver(Epoch(1), lost.clone(), vec![run(1, block(2))]);
    lost.end();
    assert_eq!(world.delivered().await, Offset(0));
    consumer.sink.settled(9);
    assert!(
        matches!(world.answer().await, BrokerFrame::Settled { .. }),
        "delivered without a lease"
    );
}

/// If the writer dropped the delivery and the shard dispatched it again, later deliveries would
/// overtake it.
#[tokio::test]
async fn deliveries_are_deferred_in_order_while_the_lease_is_withdrawn() {
    let mut world = World::new().await;
    let consumer = world.attach_consumer().await;
    let withdrawn_lease = lease();
    withdrawn_lease.withdraw();
    consumer.sink.deliver(Epoch(1), withdrawn_lease.clone(), vec![run(0, block(1))]);
    consumer.sink.settled(1);
    assert!(
        matches!(world.answer().await, BrokerFrame::Settled { .. }),
        "other frames must not wait for a deferred delivery"
    );
    consumer.sink.deliver(Epoch(1), withdrawn_lease.clone(), vec![run(1, block(1))]);
    grant(&withdrawn_lease);
    consumer.sink.deliver(Epoch(1), withdrawn_lease, vec![run(2, block(1))]);
    for offset in 0..3 {
        assert_eq!(world.delivered().await, Offset(offset));
    }
}

/// A queue can be without a lease for hours, and must not block other queues meanwhile.
#[tokio::test]
async fn deferred_deliveries_take_no_outbox_capacity_from_other_queues() {
    let limits = Limits { outbox_bytes_max: 100_000, ..Limits::default() };
    let mut world = World::with(timing(), limits).await;
    let consumer = world.attach_consumer().await;
    let withdrawn = lease();
    withdrawn.withdraw();
    let big = || big(400_000);
    assert!(!consumer.sink.deliver(Epoch(1), withdrawn, vec![run(0, big())]));
    assert!(!consumer.sink.deliver(Epoch(1), lease(), vec![run(1, big())]));
    assert_eq!(world.delivered().await, Offset(1), "a valid lease must not wait for another");
    world.expect_drained().await;
}

/// Otherwise each of a connection's consumers could be sent one large message.
#[tokio::test]
async fn full_outbox_admits_no_delivery_until_it_drains() {
    let limits = Limits { outbox_bytes_max: 100_000, ..Limits::default() };
    let mut world = World::with(timing(), limits).await;
    let consumer = world.attach_consumer().await;
    assert!(consumer.sink.has_capacity());
    consumer.sink.deliver(Epoch(1), lease(), vec![run(0, big(1024 * 1024))]);
    assert!(!consumer.sink.has_capacity());
    assert_eq!(world.delivered().await, Offset(0));
    world.expect_drained().await;
    assert!(consumer.sink.has_capacity());
}

#[tokio::test]
async fn disk_reads_of_a_connection_wait_for_earlier_ones() {
    let limits = Limits { outbox_bytes_max: 100_000, ..Limits::default() };
    let mut world = World::with(timing(), limits).await;
    let consumer = world.attach_consumer().await;
    let first = consumer.sink.reserve_read(1024 * 1024).expect("one read may cross the limit");
    assert!(consumer.sink.reserve_read(1).is_none());
    assert!(consumer.sink.has_capacity(), "messages in memory need not wait for the disk");
    drop(first);
    world.expect_drained().await;
    assert!(consumer.sink.reserve_read(1).is_some());
}

/// Writing the rest later would complete the delivery of a message that the new leader may already
/// have delivered and settled.
#[tokio::test]
async fn partly_written_delivery_is_abandoned_when_the_lease_ends() {
    let mut world = World::new().await;
    let consumer = world.attach_consumer().await;
    let ends = lease();
    // The delivery is larger than the pipe's buffer.
    consumer.sink.deliver(Epoch(1), ends.clone(), vec![run(0, big(1024 * 1024))]);
    let mut first = [0];
    world.client.get_mut().read_exact(&mut first).await.unwrap();
    ends.end();
    let mut rest = Vec::new();
    timeout(TEST_TIMEOUT, world.client.get_mut().read_to_end(&mut rest)).await.unwrap().unwrap();
    assert!(rest.len() < 1024 * 1024, "{} bytes", rest.len());
}

#[tokio::test]
async fn partly_written_delivery_of_a_follower_is_finished_after_its_lease() {
    use bellwether_shard::shard::input::{Lease, LeaseGrants};
    let mut world = World::new().await;
    let consumer = world.attach_consumer().await;
    let now = std::time::Instant::now();
    let grants = std::sync::Arc::new(LeaseGrants::none_at(now));
    grants.extend(now + TEST_TIMEOUT);
    let ends = Lease::of_follower(grants);
    consumer.sink.deliver(Epoch(1), ends.clone(), vec![run(0, big(1024 * 1024))]);
    world.client.get_mut().read_exact(&mut [0]).await.unwrap();
    ends.end();
    let mut rest = vec![0; 1024 * 1024];
    let read = timeout(TEST_TIMEOUT, world.client.get_mut().read_exact(&mut rest)).await;
    read.unwrap().expect("the connection stays open");
}

/// An isolated leader does not learn of its successor, so its lease lapses instead of ending. The
/// message may be settled on the new leader before the slow client resumes reading (guarantee G3).
#[tokio::test(start_paused = true)]
async fn partly_written_delivery_is_abandoned_when_the_lease_lapses() {
    let mut world = World::new().await;
    let consumer = world.attach_consumer().await;
    let lapses = lease();
    // The delivery is larger than the pipe's buffer.
    consumer.sink.deliver(Epoch(1), lapses.clone(), vec![run(0, big(1024 * 1024))]);
    let mut first = [0];
    world.client.get_mut().read_exact(&mut first).await.unwrap();
    lapses.withdraw();
    let mut rest = Vec::new();
    let ended = timeout(TEST_TIMEOUT, world.client.get_mut().read_to_end(&mut rest)).await;
    assert!(rest.len() < 1024 * 1024, "{} bytes", rest.len());
    ended.expect("the connection must close after an incomplete frame").unwrap();
}

#[tokio::test]
async fn slow_consumer_gets_backpressure_until_its_outbox_drains() {
    let limits = Limits { outbox_bytes_max: 100_000, ..Limits::default() };
    let mut world = World::with(timing(), limits).await;
    let consumer = world.attach_consumer().await;
    let big = || big(400_000);
    assert!(!consumer.sink.deliver(Epoch(1), lease(), vec![run(0, big())]));
    assert!(!consumer.sink.deliver(Epoch(1), lease(), vec![run(1, big())]));
    world.answer().await;
    world.answer().await;
    world.expect_drained().await;
}

#[tokio::test]
async fn consumer_is_redirected_when_the_leader_moves() {
    let mut world = World::new().await;
    let consumer = world.attach_consumer().await;
    let two = TestBroker::join(world.test_broker.embedded.clone(), 2, Vec::new()).await;
    world
        .test_broker
        .until("the other broker is known", |catalog| catalog.addresses().len() == 2)
        .await;
    move_leader(&world, 2).await;
    consumer.sink.closed(ErrorBody::not_done(ErrorCode::NotLeader, "led elsewhere"));
    match world.answer().await {
        BrokerFrame::ConsumerClosed { consumer: CONSUMER, error } => {
            assert_eq!(error.leader.unwrap().address, "127.0.0.1:5002");
        }
        other => panic!("expected ConsumerClosed, got {other:?}"),
    }
    let error = world.refused(attach_consumer("orders")).await;
    assert_eq!((error.code, error.leader.unwrap().broker), (ErrorCode::NotLeader, two.me.broker));
}

#[tokio::test]
async fn consumer_is_detached_when_its_client_disconnects() {
    let mut world = World::new().await;
    world.attach_consumer().await;
    world.send(ClientFrame::Goodbye).await;
    let orders = world.orders;
    let detached = world.test_broker.shard.next(|input| match input {
        ShardInput::Detach { queue, .. } => Some(queue),
        _ => None,
    });
    assert_eq!(detached.await, orders);
}

/// Recording a queue's first consumer needs the coordinator. The detach must not wait for that
/// write, or the shard would keep reserving messages for a consumer that has left.
#[tokio::test(start_paused = true)]
async fn detach_during_an_attach_does_not_wait_for_the_coordinator() {
    let mut world = World::new().await;
    let lifetime = Lifetime { expires_ms: None, auto_delete: true };
    let options = QueueOptions { lifetime, replicas: 1, ..QueueOptions::default() };
    world.test_broker.declarations.declare_queue(&host(), &queue("brief"), options).await.unwrap();
    world.ask(attach_consumer("brief")).await;
    let attach = world.shard_takes_attach().await;
    world.test_broker.set_connected(false);
    let left = tokio::time::Instant::now();
    world.done(Request::DetachConsumer { consumer: CONSUMER }).await;
    let detached = |input| matches!(input, ShardInput::Detach { .. }).then_some(());
    world.test_broker.shard.next(detached).await;
    // The first detach came before the attach completed, so a second one must follow.
    attach.reply.send(Ok(())).unwrap();
    world.test_broker.shard.next(detached).await;
    assert_eq!(left.elapsed(), Duration::ZERO, "the detach must not wait");
}

#[tokio::test]
async fn settles_of_unknown_and_of_closed_consumers_are_refused() {
    let mut world = World::new().await;
    let settle = |number| {
        let ranges = vec![OffsetRange::new(Offset(0), Offset(1))];
        ClientFrame::Settle(Settle {
            consumer: CONSUMER,
            number,
            epoch: Epoch(1),
            settlement: Settlement::Ack,
            ranges,
            to: None,
            take_backs: None,
            failure: None,
        })
    };
    world.send(settle(1)).await;
    match world.answer().await {
        BrokerFrame::SettleFailed { error, .. } => {
            assert_eq!(error.code, ErrorCode::NoSuchConsumer)
        }
        other => panic!("expected SettleFailed, got {other:?}"),
    }
    let consumer = world.attach_consumer().await;
    consumer.sink.closed(ErrorBody::not_done(ErrorCode::NoSuchQueue, "deleted"));
    assert!(matches!(world.answer().await, BrokerFrame::ConsumerClosed { .. }));
    world.send(settle(1)).await;
    match world.answer().await {
        BrokerFrame::SettleFailed { error, .. } => {
            assert_eq!((error.code, error.outcome), (ErrorCode::Stale, Outcome::NotDone))
        }
        other => panic!("expected SettleFailed, got {other:?}"),
    }
}

/// A revocation that arrived first would find nothing to revoke. The client would then keep a
/// message that another consumer holds (guarantee G6).
#[tokio::test]
async fn revocation_does_not_overtake_its_delivery() {
    let mut world = World::new().await;
    let consumer = world.attach_consumer().await;
    let withdrawn_lease = lease();
    withdrawn_lease.withdraw();
    consumer.sink.deliver(Epoch(1), withdrawn_lease.clone(), vec![run(0, block(2))]);
    // Revoke once before the writer defers the delivery, and once after.
    for offset in 0..2 {
        consumer.sink.revoked(vec![OffsetRange::new(Offset(offset), Offset(offset + 1))]);
        consumer.sink.settled(offset + 1);
        assert!(matches!(world.answer().await, BrokerFrame::Settled { .. }));
    }
    grant(&withdrawn_lease);
    assert_eq!(world.delivered().await, Offset(0));
    for _ in 0..2 {
        assert!(matches!(world.answer().await, BrokerFrame::TakenBack { .. }));
    }
}

#[tokio::test]
async fn routing_keys_count_toward_the_outbox_limit() {
    let limits = Limits { outbox_bytes_max: 100_000, ..Limits::default() };
    let mut world = World::with(timing(), limits).await;
    let consumer = world.attach_consumer().await;
    let runs = (0..400).map(|first| DeliveredRun {
        routing_key: RoutingKey::new(format!("{first:255}")).unwrap(),
        ..run(first, block(1))
    });
    assert!(!consumer.sink.deliver(Epoch(1), lease(), runs.collect()));
    assert_eq!(world.delivered().await, Offset(0));
    world.expect_drained().await;
}
