//! Subscriptions across failovers, and how they end.

use bellwether_protocol::client::Settlement;
use bellwether_telemetry::memory::{Pool, PoolLimits};

use super::*;

const PULL: SubscribeOptions = SubscribeOptions { pulls: true, ..PUSH };

fn settle_one(subscription: &Subscription, settlement: Settlement, id: u64) {
    subscription.settle(settlement, std::slice::from_ref(&(id..id + 1)));
}

fn get(subscription: &Subscription) -> JoinHandle<Result<Option<(Taken, u64)>, ErrorBody>> {
    let subscription = subscription.clone();
    tokio::spawn(async move { subscription.get().await })
}

fn is_close(request: &Request) -> bool {
    matches!(request, Request::Relay(RelayRequest::Close { .. }))
}

fn is_cancel(request: &Request) -> bool {
    matches!(request, Request::Relay(RelayRequest::Regulate { flow, .. }) if flow.cancelled)
}

/// G3 and G6: the frozen leader neither confirmed the ack nor closed its socket.
#[tokio::test(start_paused = true)]
async fn messages_and_unconfirmed_acks_move_to_the_new_leader_at_once() {
    let mut fixture = Fixture::new();
    let (subscription, mut frozen, old) = fixture.attached(PUSH).await;
    frozen.deliver(old, 1, run(0..3)).await;
    assert_eq!(contents(&fixture.when_woken(|| subscription.take(2)).await), [(0, 0), (1, 1)]);
    settle_one(&subscription, Settlement::Ack, 0);
    frozen.settle().await;

    let elected = Instant::now();
    fixture.elect(3, 2);
    let mut far = fixture.accept(3).await;
    frozen.deliver(old, 1, run(3..4)).await;
    let attach = far.accept_attach(2).await;
    assert_eq!(attach.claim.unwrap().ranges, ranges(&[(0, 3)]));
    let settle = far.settle().await;
    assert_eq!((settle.epoch, settle.ranges), (Epoch(2), ranges(&[(0, 1)])));
    assert_eq!(elected.elapsed(), Duration::ZERO);
    assert_eq!(frozen.request().await.1, Request::DetachConsumer { consumer: old });

    assert_eq!(contents(&fixture.when_woken(|| subscription.take(9)).await), [(2, 2)]);
    assert_eq!((subscription.take(9), subscription.has_pending_settles()), (None, true));
    far.send(BrokerFrame::Settled { consumer: attach.consumer, up_to: 1 }).await;
    timeout(TEST_TIMEOUT, subscription.flush()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_subscription_outlasts_a_long_outage_and_claims_promptly_afterwards() {
    let mut fixture = Fixture::new();
    let (subscription, far, _) = fixture.attached(PUSH).await;
    fixture.fail_dials(2, io::ErrorKind::ConnectionRefused);
    drop(far);
    tokio::time::sleep(Duration::from_secs(90)).await;
    fixture.set_leadership(Leadership::Vacant);
    tokio::time::sleep(Duration::from_secs(90)).await;
    let elected = Instant::now();
    fixture.elect(3, 2);
    let mut far = fixture.accept(3).await;
    for _ in 0..5 {
        far.refuse(ErrorCode::NotLeader).await;
        assert!(matches!(far.request().await.1, Request::DetachConsumer { .. }));
    }
    far.accept_attach(2).await;
    assert!(elected.elapsed() < Duration::from_millis(25));
    assert_eq!(subscription.ended(), None);
}

#[tokio::test(start_paused = true)]
async fn deleting_the_queue_ends_the_subscription_and_frees_its_memory() {
    let mut fixture = Fixture::new();
    let (subscription, mut far, consumer) = fixture.attached(PUSH).await;
    far.deliver(consumer, 1, sized_run(0..10, 1_000)).await;
    fixture.when_woken(|| Some(())).await;
    let charged = fixture.metrics.memory.held(Pool::Outboxes);
    assert!(charged.get() >= 10_000);
    fixture.set_leadership(Leadership::Deleted);
    assert_eq!(fixture.when_woken(|| subscription.ended()).await.code, ErrorCode::NoSuchQueue);
    assert_eq!(charged.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_exclusive_conflict_is_final_at_first_but_retried_after_a_lost_connection() {
    let mut fixture = Fixture::new();
    let exclusive = SubscribeOptions { exclusive: true, ..PUSH };
    let (subscription, mut far, _) = fixture.attached(exclusive).await;
    let second = fixture.subscribe(exclusive);
    far.refuse(ErrorCode::InUse).await;
    assert_eq!(second.await.unwrap().unwrap_err().code, ErrorCode::InUse);

    drop(far);
    let (mut far, lost) = (fixture.accept(2).await, Instant::now());
    while subscription.ended().is_none() {
        far.refuse(ErrorCode::InUse).await;
        assert!(matches!(far.request().await.1, Request::DetachConsumer { .. }));
    }
    assert_eq!(lost.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_subscribe_detaches_and_releases_its_callback() {
    let mut fixture = Fixture::new();
    let subscribing = fixture.subscribe(PUSH);
    let mut far = fixture.accept(2).await;
    far.request().await;
    subscribing.abort();
    assert!(is_close(&far.request().await.1));
    until_idle().await;
    assert_eq!(Arc::strong_count(&fixture.woken), 1);
}

/// G3: detaching before the ack is committed would requeue the message.
#[tokio::test(start_paused = true)]
async fn a_dropped_subscription_delivers_its_last_ack_across_a_failover() {
    let mut fixture = Fixture::new();
    let (subscription, mut far, consumer) = fixture.attached(PUSH).await;
    far.deliver(consumer, 1, run(0..1)).await;
    fixture.when_woken(|| subscription.take(1)).await;
    settle_one(&subscription, Settlement::Ack, 0);
    drop(subscription);
    assert!(is_cancel(&far.request().await.1));
    far.settle().await;

    fixture.elect(3, 2);
    let mut far = fixture.accept(3).await;
    let RelayAttach { consumer, flow, .. } = far.accept_attach(2).await;
    assert!(flow.cancelled);
    assert_eq!(far.settle().await.ranges, ranges(&[(0, 1)]));
    assert!(timeout(Duration::from_secs(5), far.next()).await.is_err());
    far.send(BrokerFrame::Settled { consumer, up_to: 1 }).await;
    let close = RelayRequest::Close { consumer, delivered: Vec::new() };
    assert_eq!(far.request().await.1, Request::Relay(close));
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_the_requeue_but_for_at_most_thirty_seconds() {
    let mut fixture = Fixture::new();
    let (subscription, mut far, _) = fixture.attached(PUSH).await;
    let closing = tokio::spawn(async move { subscription.close().await });
    while !is_close(&far.request().await.1) {}
    let (_, request) = far.request().await;
    assert!(matches!(request, Request::Relay(RelayRequest::Counts { committed: true, .. })));
    let asked = Instant::now();
    closing.await.unwrap();
    assert_eq!(asked.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn cancel_returns_after_the_last_delivery() {
    let mut fixture = Fixture::new();
    let (subscription, mut far, consumer) = fixture.attached(PUSH).await;
    let leader = async {
        let (id, request) = far.request().await;
        assert!(is_cancel(&request));
        until_idle().await;
        far.deliver(consumer, 1, run(0..1)).await;
        far.send(BrokerFrame::Response { id, response: Response::Done }).await;
    };
    let cancelling = async {
        subscription.cancel().await;
        subscription.take(9)
    };
    let started = Instant::now();
    assert_eq!(contents(&tokio::join!(cancelling, leader).0.unwrap()), [(0, 0)]);
    assert_eq!(started.elapsed().as_secs(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_subscription_that_takes_nothing_blocks_no_other_and_shrinks_its_window() {
    let mut fixture = Fixture::new();
    fixture.metrics.memory.set_limits(PoolLimits::split(4 << 20, 0, 0));
    let (_stalled, mut far, consumer) = fixture.attached(PUSH).await;
    far.deliver(consumer, 1, sized_run(0..16, 64 * 1024)).await;
    fixture.when_woken(|| Some(())).await;
    // The second subscription belongs to another connection.
    fixture.budget = Arc::default();
    let subscribing = fixture.subscribe(PUSH);
    let attach = far.accept_attach(1).await;
    assert_eq!(attach.flow.bytes_total, 64 * 1024);
    let subscription = subscribing.await.unwrap().unwrap();
    far.deliver(attach.consumer, 1, sized_run(16..17, 64 * 1024)).await;
    fixture.when_woken(|| subscription.take(1)).await;
    let Request::Relay(RelayRequest::Regulate { consumer, flow }) = far.request().await.1 else {
        panic!("taking renews the window");
    };
    assert_eq!((consumer, flow.bytes_total / 1024), (attach.consumer, 128));
}

#[tokio::test(start_paused = true)]
async fn get_follows_a_requeue_and_waits_for_a_delivery_that_the_answer_overtook() {
    let mut fixture = Fixture::new();
    let (subscription, mut far, consumer) = fixture.attached(PULL).await;
    let getting = get(&subscription);
    let request = far.answer(Response::Pulled { total: 1, ready: None }).await;
    assert_eq!(request, Request::Pull { consumer, messages: 1, waits: false });
    until_idle().await;
    far.deliver(consumer, 1, run(5..6)).await;
    far.answer(counts(4)).await;
    let (taken, left) = getting.await.unwrap().unwrap().unwrap();
    assert_eq!((contents(&taken), left), (vec![(0, 5)], 4));

    settle_one(&subscription, Settlement::Return, 0);
    let getting = get(&subscription);
    far.settle().await;
    far.answer(Response::Pulled { total: 1, ready: None }).await;
    assert_eq!(getting.await.unwrap(), Ok(None));
}

#[tokio::test(start_paused = true)]
async fn get_takes_one_request_if_the_leader_reports_the_count() {
    let mut fixture = Fixture::new();
    let (subscription, mut far, consumer) = fixture.attached(PULL).await;
    for offset in 0..2 {
        let getting = get(&subscription);
        let request = far.answer(Response::Pulled { total: offset + 1, ready: Some(7) }).await;
        assert_eq!(request, Request::Pull { consumer, messages: 1, waits: false });
        far.deliver(consumer, 1, run(offset..offset + 1)).await;
        let (taken, left) = getting.await.unwrap().unwrap().unwrap();
        assert_eq!((contents(&taken), left), (vec![(offset, offset)], 7));
    }
}

#[tokio::test(start_paused = true)]
async fn get_pulls_again_at_the_new_leader_unless_its_message_has_arrived() {
    let mut fixture = Fixture::new();
    let (subscription, mut frozen, _) = fixture.attached(PULL).await;
    let getting = get(&subscription);
    frozen.request().await;

    fixture.elect(3, 2);
    let mut far = fixture.accept(3).await;
    let consumer = far.accept_attach(2).await.consumer;
    assert!(matches!(far.request().await.1, Request::Pull { .. }));
    far.deliver(consumer, 2, run(0..1)).await;
    drop(far);

    let mut far = fixture.accept(3).await;
    assert_eq!(far.accept_attach(2).await.claim.unwrap().ranges, ranges(&[(0, 1)]));
    let request = far.answer(counts(0)).await;
    assert!(matches!(request, Request::Relay(RelayRequest::Counts { .. })));
    assert_eq!(contents(&getting.await.unwrap().unwrap().unwrap().0), [(0, 0)]);
}

/// G13: the new leader's question is answered only once it has accepted the subscription.
#[tokio::test(start_paused = true)]
async fn new_leader_is_told_when_the_subscriptions_have_returned() {
    let mut fixture = Fixture::new();
    let (_subscription, _frozen, _) = fixture.attached(PUSH).await;
    let relay = fixture.relay.clone();
    let answer =
        tokio::spawn(async move { relay.reattached(QUEUE, incarnation_of(3), Epoch(2)).await });
    tokio::time::sleep(Duration::from_secs(1)).await;
    fixture.elect(3, 2);
    let mut far = fixture.accept(3).await;
    let (id, request) = far.request().await;
    let Request::Relay(RelayRequest::Reattach(_, history)) = request else { panic!("{request:?}") };
    assert_eq!((history.age_ms, history.was_served), (Some(1_000), false));
    assert!(!answer.is_finished());

    let attached =
        ConsumerAttached { epoch: Epoch(2), queue: QUEUE, held: vec![], settled: vec![] };
    far.send(BrokerFrame::Response { id, response: Response::ConsumerAttached(attached) }).await;
    assert_eq!(answer.await.unwrap(), Ok(()));
}

/// Answers the next request, which must change a consumer's limits. Returns them.
async fn regulated(far: &mut Far) -> (ConsumerHandle, u64) {
    match far.answer(Response::Done).await {
        Request::Relay(RelayRequest::Regulate { consumer, flow }) => (consumer, flow.bytes_total),
        other => panic!("expected new limits, got {other:?}"),
    }
}

/// Two subscriptions of one connection. The first was sent more than the connection's budget, which
/// has closed the window of the second.
async fn over_budget() -> (Fixture, [Subscription; 2], Far, ConsumerHandle) {
    let mut fixture = Fixture::new();
    let (full, mut far, first) = fixture.attached(PUSH).await;
    let subscribing = fixture.subscribe(PUSH);
    let second = far.accept_attach(1).await.consumer;
    let empty = subscribing.await.unwrap().unwrap();
    far.deliver(first, 1, sized_run(0..1, 9 << 20)).await;
    assert_eq!(regulated(&mut far).await, (second, 0));
    (fixture, [full, empty], far, second)
}

#[tokio::test(start_paused = true)]
async fn windows_stay_closed_until_the_connection_takes_its_messages() {
    let (fixture, [full, _empty], mut far, second) = over_budget().await;
    let subscribing = fixture.subscribe(PUSH);
    assert_eq!(far.accept_attach(1).await.flow.bytes_total, 0, "a new consumer gets no window");
    let _third = subscribing.await.unwrap().unwrap();
    full.take(1).unwrap();
    let mut opened = Vec::new();
    for _ in 0..3 {
        opened.push(regulated(&mut far).await);
    }
    assert!(opened.contains(&(second, 1 << 20)), "{opened:?}");
}

/// The client may be waiting for the second subscription before it makes room for the first.
#[tokio::test(start_paused = true)]
async fn messages_that_cannot_be_delivered_do_not_block_other_subscriptions() {
    let (fixture, _subscriptions, mut far, second) = over_budget().await;
    fixture.budget.caught_up();
    assert_eq!(regulated(&mut far).await, (second, 1 << 20));
}
