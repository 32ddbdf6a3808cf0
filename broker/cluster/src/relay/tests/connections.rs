//! Sharing, heartbeats and the end of connections.

use bellwether_protocol::names::VirtualHost;

use super::*;

#[tokio::test(start_paused = true)]
async fn one_connection_serves_a_virtual_host_and_answers_may_come_in_any_order() {
    let mut fixture = Fixture::new();
    let (slow, fast) = (fixture.counts(), fixture.counts());
    let mut far = fixture.accept(2).await;
    let (id, _) = far.request().await;
    far.answer(counts(2)).await;
    assert_eq!(fast.await.unwrap().unwrap().ready, 2);
    far.send(BrokerFrame::Response { id, response: counts(1) }).await;
    assert_eq!((slow.await.unwrap().unwrap().ready, fixture.dials()), (1, 1));

    let other = VirtualHost::new("other").unwrap();
    let asking = fixture.spawn(|relay| async move { relay.counts(&other, QUEUE, true).await });
    fixture.accept(2).await.answer(counts(3)).await;
    assert_eq!(asking.await.unwrap().unwrap().ready, 3);
}

#[tokio::test(start_paused = true)]
async fn an_unused_connection_closes_after_a_minute_and_is_dialled_again() {
    let mut fixture = Fixture::new();
    for _ in 0..2 {
        let asking = fixture.counts();
        let mut far = fixture.accept(2).await;
        far.answer(counts(0)).await;
        asking.await.unwrap().unwrap();
        let used = Instant::now();
        assert_eq!(far.next().await, Some(ClientFrame::Goodbye));
        assert!((60..=65).contains(&used.elapsed().as_secs()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_with_a_subscription_stays_open_until_its_broker_falls_silent() {
    let mut fixture = Fixture::new();
    let (subscription, mut far, _) = fixture.attached(PUSH).await;
    assert!(timeout(Duration::from_secs(200), far.next()).await.is_err());
    let silent = Instant::now();
    fixture.accept(2).await.accept_attach(1).await;
    assert!((17..=20).contains(&silent.elapsed().as_secs()));
    assert_eq!(subscription.ended(), None);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_was_abandoned_while_connecting_is_never_sent() {
    let mut fixture = Fixture::new();
    let purging = fixture.spawn(|relay| async move { relay.purge(&host(), QUEUE).await });
    until_idle().await;
    purging.abort();
    let _asking = fixture.counts();
    let (_, request) = fixture.accept(2).await.request().await;
    assert!(matches!(request, Request::Relay(RelayRequest::Counts { .. })));
}

#[tokio::test(start_paused = true)]
async fn many_callers_share_the_attempts_to_reach_a_dead_leader() {
    let mut fixture = Fixture::new();
    fixture.fail_dials(2, io::ErrorKind::ConnectionRefused);
    let mut asking = Vec::new();
    for _ in 0..100 {
        asking.push(fixture.counts());
        until_idle().await;
    }
    assert!(fixture.dials() <= 11, "{} dials in 100 ms", fixture.dials());
    fixture.elect(3, 2);
    let mut far = fixture.accept(3).await;
    for _ in 0..asking.len() {
        far.answer(counts(0)).await;
    }
    for asked in asking {
        asked.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_requests_subscriptions_and_connections() {
    let mut fixture = Fixture::new();
    let (subscription, mut far, _) = fixture.attached(PUSH).await;
    let asking = fixture.counts();
    far.request().await;
    fixture.shutdown.cancel();
    assert_eq!(asking.await.unwrap().unwrap_err().code, ErrorCode::ShuttingDown);
    assert_eq!(fixture.when_woken(|| subscription.ended()).await.code, ErrorCode::ShuttingDown);
    while far.next().await.is_some() {}
}
