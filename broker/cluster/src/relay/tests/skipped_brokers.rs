//! Declarations that another broker has missed (guarantee G29).

use bellwether_protocol::client::Binding;
use bellwether_protocol::error::Outcome;

use super::*;
use crate::metadata::RouteLease;

fn with_refused_dials() -> Fixture {
    let fixture = Fixture::new();
    fixture.fail_dials(2, io::ErrorKind::ConnectionRefused);
    fixture.fail_dials(3, io::ErrorKind::ConnectionRefused);
    fixture
}

#[tokio::test(start_paused = true)]
async fn running_broker_that_refuses_connections_is_awaited_for_its_whole_lease() {
    let fixture = with_refused_dials();
    *fixture.cluster.behind_firewall.lock().unwrap() = Some(incarnation_of(3));
    let started = Instant::now();
    fixture.relay.propagate().await;
    assert_eq!(started.elapsed().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn broker_that_is_rereading_the_coordinator_records_whom_it_skips() {
    const UNREGISTERED: BrokerId = BrokerId(9);
    let fixture = with_refused_dials();
    *fixture.cluster.is_stale.lock().unwrap() = true;
    let is_recorded = |broker| fixture.relay.check_not_skipped(broker, TEST_TIMEOUT).is_err();
    assert!(!fixture.relay.propagate_with(&RelayRequest::CatchUp).await);
    assert!(!is_recorded(BrokerId(3)) && !is_recorded(UNREGISTERED));
    *fixture.cluster.has_quorum.lock().unwrap() = true;
    assert!(fixture.relay.propagate_with(&RelayRequest::CatchUp).await);
    assert!(is_recorded(BrokerId(3)) && is_recorded(UNREGISTERED));
}

#[tokio::test(start_paused = true)]
async fn declaration_waits_for_the_lease_of_an_unregistered_broker() {
    const UNREGISTERED: BrokerId = BrokerId(9);
    let fixture = with_refused_dials();
    let granted_at = std::time::Instant::now();
    fixture.relay.check_not_skipped(UNREGISTERED, TEST_TIMEOUT).unwrap();
    let started = Instant::now();
    fixture.relay.propagate().await;
    assert!(started.elapsed() + granted_at.elapsed() >= RouteLease::DURATION);
    fixture.relay.check_not_skipped(UNREGISTERED, TEST_TIMEOUT).unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn declaration_waits_for_a_lease_that_a_peer_has_granted_to_a_silent_broker() {
    let mut fixture = Fixture::new();
    *fixture.cluster.has_quorum.lock().unwrap() = true;
    fixture.fail_dials(3, io::ErrorKind::TimedOut);
    let started = Instant::now();
    let declared = fixture.spawn(|relay| async move { relay.propagate().await });
    let mut peer = fixture.accept(2).await;
    peer.answer(Response::Done).await;
    peer.refuse(ErrorCode::Stale).await;
    declared.await.unwrap();
    assert!(started.elapsed() >= Duration::from_secs(2) + RouteLease::DURATION);
}

#[tokio::test(start_paused = true)]
async fn registration_is_propagated_once() {
    let mut fixture = Fixture::new();
    let first = fixture.spawn(|relay| async move { relay.propagate_registration().await });
    let mut peers = [fixture.accept(2).await, fixture.accept(3).await];
    for peer in &mut peers {
        assert!(!first.is_finished());
        assert_eq!(peer.answer(Response::Done).await, Request::Relay(RelayRequest::CatchUp));
    }
    first.await.unwrap();
    let started = Instant::now();
    fixture.relay.propagate_registration().await;
    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn reply_queues_share_a_failed_attempt_to_propagate_the_registration() {
    let fixture = with_refused_dials();
    *fixture.cluster.behind_firewall.lock().unwrap() = Some(incarnation_of(3));
    let started = Instant::now();
    futures::future::join_all((0..10).map(|_| fixture.relay.propagate_registration())).await;
    assert_eq!(started.elapsed().as_secs(), 2);
    fixture.relay.propagate_registration().await;
    assert_eq!(started.elapsed().as_secs(), 4, "a later reply queue tries again");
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
async fn binding_is_in_doubt_only_if_a_peer_routes_without_it() {
    for (code, outcome) in
        [(ErrorCode::Stale, Some(Outcome::Unknown)), (ErrorCode::CoordinatorUnavailable, None)]
    {
        let mut fixture = Fixture::new();
        fixture.fail_dials(3, io::ErrorKind::TimedOut);
        let binding = Binding::of_queue(
            "events".parse().unwrap(),
            "billing".parse().unwrap(),
            "paid".parse().unwrap(),
        );
        let checked =
            fixture.spawn(|relay| async move { relay.check_peers_have(&host(), &binding).await });
        let mut peer = fixture.accept(2).await;
        peer.refuse(code).await;
        assert_eq!(checked.await.unwrap().err().map(|error| error.outcome), outcome);
    }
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

/// The declaring broker may not reach it, and on a deposed ZooKeeper leader it asks nobody.
#[tokio::test(start_paused = true)]
async fn report_is_passed_on_to_the_skipped_broker_with_only_its_own_id() {
    const THIS_BROKER: BrokerId = BrokerId(1);
    let mut fixture = Fixture::new();
    let forwarded = fixture.spawn(|relay| async move {
        relay.forward_skip(&[THIS_BROKER, BrokerId(3)], Duration::from_millis(7)).await;
    });
    let mut skipped = fixture.accept(3).await;
    let report = RelayRequest::NoteSkipped { brokers: vec![BrokerId(3)], age_ms: 7 };
    assert_eq!(skipped.answer(Response::Done).await, Request::Relay(report));
    forwarded.await.unwrap();
    fixture.relay.forward_skip(&[THIS_BROKER], Duration::ZERO).await;
    assert_eq!(fixture.dials(), 1);
}

#[tokio::test(start_paused = true)]
async fn redeclare_waits_until_one_propagation_has_covered_its_version() {
    let fixture = with_refused_dials();
    *fixture.cluster.behind_firewall.lock().unwrap() = Some(incarnation_of(3));
    *fixture.cluster.definitions_version.lock().unwrap() = 5;
    let waited = async |version| {
        let started = Instant::now();
        fixture.relay.propagate_up_to(version).await;
        started.elapsed().as_secs()
    };
    assert_eq!((waited(4).await, waited(4).await), (2, 2), "no skip could be reported");
    *fixture.cluster.has_quorum.lock().unwrap() = true;
    assert_eq!((waited(4).await, waited(5).await, waited(6).await), (2, 0, 2));
}
