//! Declarations that another broker is slow to confirm (guarantee G29).

use bellwether_protocol::client::{BrokerRole, DocumentVersion};

use super::*;

/// Broker 2 is dead. Broker 3 refuses connections too, but may be running.
fn with_firewall() -> Fixture {
    let fixture = Fixture::new();
    fixture.fail_dials(2, io::ErrorKind::ConnectionRefused);
    fixture.fail_dials(3, io::ErrorKind::ConnectionRefused);
    *fixture.cluster.behind_firewall.lock() = Some(incarnation_of(3));
    fixture
}

fn versions(version: u64) -> Vec<DocumentVersion> {
    vec![DocumentVersion { path: "/object".to_owned(), version }]
}

#[tokio::test(start_paused = true)]
async fn running_broker_that_refuses_connections_is_awaited_like_a_silent_one() {
    let fixture = with_firewall();
    let started = Instant::now();
    fixture.relay.propagate().await;
    assert_eq!(started.elapsed().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn skipped_broker_is_told_that_it_may_lack_a_declaration() {
    let fixture = with_firewall();
    let was_skipped =
        |id| fixture.relay.report_to(incarnation_of(id), BrokerRole::Serving).may_have_skipped;
    assert_eq!([2, 3].map(was_skipped), [false, false]);
    fixture.relay.propagate().await;
    assert_eq!([2, 3].map(was_skipped), [true, true]);
}

#[tokio::test(start_paused = true)]
async fn broker_that_cannot_load_a_declaration_yet_is_asked_again() {
    let mut fixture = Fixture::new();
    fixture.fail_dials(3, io::ErrorKind::ConnectionRefused);
    let declared = fixture.spawn(|relay| async move { relay.propagate().await });
    let mut peer = fixture.accept(2).await;
    peer.refuse(ErrorCode::CoordinatorUnavailable).await;
    assert_eq!(peer.answer(Response::Done).await, Request::Relay(RelayRequest::CatchUp));
    declared.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn redeclare_waits_once_for_each_version() {
    let mut fixture = Fixture::new();
    let redeclare = |fixture: &Fixture, version| {
        fixture.spawn(move |relay| async move { relay.propagate_once(versions(version)).await })
    };
    let first = redeclare(&fixture, 1);
    let mut peers = [fixture.accept(2).await, fixture.accept(3).await];
    for (redeclared, version) in [(Some(first), 1), (None, 3)] {
        let redeclared = redeclared.unwrap_or_else(|| redeclare(&fixture, version));
        for peer in &mut peers {
            assert!(!redeclared.is_finished());
            let request = peer.answer(Response::Done).await;
            assert_eq!(request, Request::Relay(RelayRequest::CatchUpOn(versions(version))));
        }
        redeclared.await.unwrap();
        let started = Instant::now();
        fixture.relay.propagate_once(versions(version)).await;
        assert_eq!(started.elapsed(), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn redeclare_of_an_object_that_this_broker_has_created_asks_no_peer() {
    let mut fixture = Fixture::new();
    let created = fixture.spawn(|relay| async move { relay.propagate_new(versions(1)).await });
    let mut peers = [fixture.accept(2).await, fixture.accept(3).await];
    for peer in &mut peers {
        assert!(!created.is_finished());
        peer.answer(Response::Done).await;
    }
    created.await.unwrap();
    let started = Instant::now();
    fixture.relay.propagate_once(versions(1)).await;
    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn redeclares_of_many_objects_wait_once_for_a_silent_broker() {
    let fixture = with_firewall();
    let started = Instant::now();
    for version in 1..100 {
        fixture.relay.propagate_once(versions(version)).await;
    }
    assert_eq!(started.elapsed().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn redeclarations_share_the_proof_of_an_outage_while_it_lasts() {
    let mut fixture = Fixture::new();
    fixture.fail_dials(3, io::ErrorKind::ConnectionRefused);
    let check = |relay: Relay| async move { relay.check_coordinator_is_down().await };
    let first = fixture.spawn(check);
    let mut peer = fixture.accept(2).await;
    peer.refuse(ErrorCode::CoordinatorUnavailable).await;
    first.await.unwrap().unwrap();
    for _ in 0..30 {
        peer.refuse(ErrorCode::CoordinatorUnavailable).await;
        let started = Instant::now();
        fixture.relay.check_coordinator_is_down().await.unwrap();
        assert_eq!(started.elapsed(), Duration::ZERO);
    }
    peer.answer(Response::Done).await;
    tokio::time::sleep(Duration::from_millis(1)).await;
    let later = fixture.spawn(check);
    peer.answer(Response::Done).await;
    later.await.unwrap().unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn queue_exists_if_any_peer_knows_it() {
    let mut fixture = Fixture::new();
    fixture.fail_dials(3, io::ErrorKind::TimedOut);
    let ask = |relay: Relay| async move {
        relay.peer_knows_queue(&host(), &"billing".parse().unwrap()).await
    };
    let asked = fixture.spawn(ask);
    let mut peer = fixture.accept(2).await;
    peer.refuse(ErrorCode::Stale).await;
    assert!(!asked.await.unwrap());
    let asked = fixture.spawn(ask);
    peer.answer(Response::Done).await;
    assert!(asked.await.unwrap());
}
