use std::time::Duration;

use bellwether_protocol::client::{ExchangeKind, ExchangeOptions};
use bellwether_protocol::names::RoutingKey;
use futures::FutureExt;

use super::*;
use crate::test_support::{TEST_TIMEOUT, TestBroker, host, queue};
use crate::tests::allow_delete;

/// Broker 1 has declared a queue and bound it. Broker 2 has read that.
async fn cluster() -> (TestBroker, TestBroker) {
    let declarer = TestBroker::new().await;
    declarer.declarations.declare_exchange(&host(), &source(), ExchangeKind::Direct).await.unwrap();
    declarer.declare("q").await;
    declarer.declarations.bind(&host(), &binding("first")).await.unwrap();
    let peer = TestBroker::join(declarer.embedded.clone(), 2, Vec::new()).await;
    peer.catalog.catch_up(deadline()).await.unwrap();
    (declarer, peer)
}

fn source() -> ExchangeName {
    ExchangeName::new("events").unwrap()
}

fn binding(key: &str) -> Binding {
    Binding::of_queue(source(), queue("q"), RoutingKey::new(key).unwrap())
}

fn deadline() -> Instant {
    Instant::now() + TEST_TIMEOUT
}

/// Whether `peer` confirms these versions without a request to the coordinator.
fn has(peer: &TestBroker, documents: Vec<DocumentVersion>) -> bool {
    assert!(!documents.is_empty());
    matches!(peer.catalog.load_versions(documents, deadline()).now_or_never(), Some(Ok(())))
}

#[tokio::test]
async fn disconnected_peer_confirms_only_what_it_has() {
    let (declarer, peer) = cluster().await;
    let catalog = &declarer.catalog;
    peer.set_connected(false);
    peer.isolate();
    assert!(has(&peer, catalog.queue_versions(&host(), &queue("q"))));
    assert!(has(&peer, catalog.exchange_versions(&host(), &source())));
    assert!(has(&peer, catalog.binding_versions(&host(), &binding("first"))));
    assert!(has(&peer, catalog.registration_versions()));

    let mut newer = catalog.binding_versions(&host(), &binding("first"));
    newer.last_mut().unwrap().version += 2;
    let refused =
        peer.catalog.load_versions(newer, Instant::now() + Duration::from_millis(1)).await;
    assert_eq!(refused, Err(unavailable()));
}

#[tokio::test]
async fn earlier_queue_of_the_same_name_has_another_version() {
    let (declarer, _) = cluster().await;
    let earlier = declarer.catalog.queue_versions(&host(), &queue("q"));
    let id = declarer.catalog.queue_named(&host(), &queue("q")).unwrap();
    let deleted = Catalog::deleted_queue_versions(&host(), &queue("q"), id);
    assert!(!has(&declarer, deleted.clone()));

    let name = queue("q");
    let host = host();
    let delete = declarer.declarations.delete_queue(&host, &name, false, false);
    tokio::join!(delete, allow_delete(&declarer, id)).0.unwrap();
    declarer.catalog.catch_up(deadline()).await.unwrap();
    assert!(has(&declarer, deleted));
    assert_eq!(declarer.catalog.queue_versions(&host, &name), []);

    declarer.declare("q").await;
    assert_ne!(declarer.catalog.queue_versions(&host, &name).last(), earlier.last());
}

#[tokio::test]
async fn peer_whose_events_are_delayed_answers_only_after_loading_the_binding() {
    let (declarer, peer) = cluster().await;
    declarer.faults().delay_changes();
    declarer.declarations.bind(&host(), &binding("second")).await.unwrap();
    assert!(!peer.catalog.has_binding(&host(), &binding("second")));
    let versions = declarer.catalog.binding_versions(&host(), &binding("second"));
    assert!(!has(&peer, versions.clone()));
    // ZooKeeper sends the events before it answers a sync.
    declarer.faults().resume_changes();
    peer.catalog.load_versions(versions, deadline()).await.unwrap();
    assert!(peer.catalog.has_binding(&host(), &binding("second")));
}

#[tokio::test]
async fn peer_loads_a_reported_binding_without_a_sync() {
    let (declarer, peer) = cluster().await;
    let synced_at = *peer.catalog.shared.synced_at.lock();
    let mut events = peer.session.watch(&[paths::all_bindings()]).await.unwrap();
    declarer.declarations.bind(&host(), &binding("second")).await.unwrap();
    events.recv().await.unwrap();
    let versions = declarer.catalog.binding_versions(&host(), &binding("second"));
    peer.catalog.load_versions(versions, deadline()).await.unwrap();
    assert!(peer.catalog.has_binding(&host(), &binding("second")));
    assert_eq!(*peer.catalog.shared.synced_at.lock(), synced_at);
}

/// Guarantee G29: a delete that skips this broker is answered after 2 s.
#[tokio::test]
async fn cache_confirms_a_redeclare_only_for_a_second_after_a_sync_has_begun() {
    let (declarer, peer) = cluster().await;
    let passing = ExchangeName::new("passing").unwrap();
    let options = ExchangeOptions { auto_delete: true, ..ExchangeKind::Direct.into() };
    declarer.declarations.declare_exchange(&host(), &passing, options).await.unwrap();
    let asked_at = std::time::Instant::now();
    peer.catalog.catch_up(deadline()).await.unwrap();
    let synced_at = &peer.catalog.shared.synced_at;
    assert!(synced_at.lock().is_some_and(|at| at >= asked_at));

    let confirms = |began, exchanges: &[&ExchangeName]| {
        *synced_at.lock() = Some(began);
        peer.catalog.may_confirm_redeclare(&host(), exchanges)
    };
    // A time in the future stays recent, however slowly this test runs.
    let recently = asked_at + TEST_TIMEOUT;
    assert!(confirms(recently, &[&source()]));
    assert!(!confirms(recently, &[&source(), &passing]));
    assert!(!confirms(asked_at.checked_sub(Duration::from_secs(1)).unwrap(), &[&source()]));
    peer.set_connected(false);
    assert!(!confirms(recently, &[&source()]));
}
