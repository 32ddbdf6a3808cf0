//! Histories in which an announced binding is early, late or wrong.

use bellwether_protocol::client::ExchangeKind;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::*;
use crate::test_support::{TEST_TIMEOUT, TestBroker, host, queue};
use crate::tests::allow_delete;

/// Broker 1 binds, and announces to broker 2. Both know the queue and its binding `first`.
struct Cluster {
    binder: TestBroker,
    peer: TestBroker,
    id: QueueId,
}

impl Cluster {
    async fn new() -> Cluster {
        let binder = TestBroker::new().await;
        binder
            .declarations
            .declare_exchange(&host(), &source(), ExchangeKind::Direct)
            .await
            .unwrap();
        let id = binder.declare("q").await;
        binder.declarations.bind(&host(), &binding("first")).await.unwrap();
        let peer = TestBroker::join(binder.embedded.clone(), 2, Vec::new()).await;
        peer.catalog.catch_up(deadline()).await.unwrap();
        Cluster { binder, peer, id }
    }

    async fn bind(&self, key: &str) -> AddedBinding {
        self.binder.declarations.bind(&host(), &binding(key)).await.unwrap();
        match self.binder.catalog.request_to_load(&host(), &binding(key)) {
            RelayRequest::AnnounceBinding(added) => *added,
            other => panic!("the binding is not announced: {other:?}"),
        }
    }

    /// Whether the peer can answer without the coordinator.
    fn peer_applies(&self, added: &AddedBinding) -> bool {
        apply(&mut self.peer.catalog.tree_mut(), added, &mut Changes::default())
    }

    fn peer_routes(&self, key: &str) -> bool {
        self.peer.catalog.has_binding(&host(), &binding(key))
    }

    async fn stored_page(&self) -> Document {
        self.binder.session.read(&paths::bindings(self.id)).await.unwrap().unwrap()
    }

    fn peer_reads(&self, page: &Document, synced: bool) {
        let (path, mut tree) = (paths::bindings(self.id), self.peer.catalog.tree_mut());
        tree.apply(&path, Some(page), synced, &mut Changes::default());
    }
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

#[tokio::test]
async fn peer_routes_by_the_binding_before_its_watch_event_and_invalidates_route_caches() {
    let cluster = Cluster::new().await;
    cluster.binder.faults().delay_changes();
    let (added, before) = (cluster.bind("second").await, cluster.peer.catalog.routing_version());
    assert!(!cluster.peer_routes("second"));

    cluster.peer.catalog.load_added_binding(&added, deadline()).await.unwrap();

    assert!(cluster.peer_routes("first") && cluster.peer_routes("second"));
    assert!(cluster.peer.catalog.routing_version() > before);
    let stored = cluster.stored_page().await;
    let tree = cluster.peer.catalog.tree();
    let page = tree.queue_bindings(cluster.id).unwrap().page(0).unwrap();
    assert_eq!((page.record.to_bytes(), page.version), (stored.bytes, stored.version));
}

/// The read would remove the binding after `bind-ok`. After a sync, an older page is a restore.
#[tokio::test]
async fn read_from_a_lagging_server_keeps_the_binding_unless_it_follows_a_sync() {
    let cluster = Cluster::new().await;
    cluster.binder.faults().delay_changes();
    let older = cluster.stored_page().await;
    assert!(cluster.peer_applies(&cluster.bind("second").await));
    cluster.peer_reads(&older, false);
    assert!(cluster.peer_routes("second"));
    cluster.peer_reads(&older, true);
    assert!(!cluster.peer_routes("second"));
}

#[tokio::test]
async fn peer_that_missed_a_version_catches_up() {
    let cluster = Cluster::new().await;
    cluster.binder.faults().delay_changes();
    cluster.bind("second").await;
    let third = cluster.bind("third").await;
    assert!(!cluster.peer_applies(&third) && !cluster.peer_routes("third"));
    cluster.binder.faults().resume_changes();
    cluster.peer.catalog.load_added_binding(&third, deadline()).await.unwrap();
    assert!(cluster.peer_routes("second") && cluster.peer_routes("third"));
}

/// The peer has yet to read the unbind, which would then remove the binding after `bind-ok`.
#[tokio::test]
async fn binding_from_before_an_unread_unbind_does_not_count() {
    let cluster = Cluster::new().await;
    cluster.binder.faults().delay_changes();
    cluster.binder.declarations.unbind(&host(), &binding("first")).await.unwrap();
    let again = cluster.bind("first").await;
    assert!(cluster.peer_routes("first") && !cluster.peer_applies(&again));
}

/// A repeated bind announces a version that another write made.
#[tokio::test]
async fn repeated_bind_does_not_stand_in_for_another_change() {
    let cluster = Cluster::new().await;
    cluster.binder.faults().delay_changes();
    let second = cluster.bind("second").await;
    assert!(!cluster.peer_applies(&cluster.bind("first").await));
    assert!(cluster.peer_applies(&second));
}

#[tokio::test]
async fn late_announcement_restores_no_removed_binding() {
    let cluster = Cluster::new().await;
    let added = cluster.bind("second").await;
    cluster.binder.declarations.unbind(&host(), &binding("second")).await.unwrap();
    cluster.peer.catalog.catch_up(deadline()).await.unwrap();
    cluster.peer.catalog.load_added_binding(&added, deadline()).await.unwrap();
    assert!(!cluster.peer_routes("second"));
}

/// Guarantee G8.
#[tokio::test]
async fn late_announcement_does_not_bind_a_new_queue_of_the_same_name() {
    let cluster = Cluster::new().await;
    let added = cluster.bind("second").await;
    let (virtual_host, name) = (host(), queue("q"));
    let deleting = cluster.binder.declarations.delete_queue(&virtual_host, &name, false, false);
    tokio::join!(deleting, allow_delete(&cluster.binder, cluster.id)).0.unwrap();
    cluster.binder.declare("q").await;
    cluster.bind("first").await;
    cluster.peer.catalog.catch_up(deadline()).await.unwrap();
    cluster.peer.catalog.load_added_binding(&added, deadline()).await.unwrap();
    assert!(cluster.peer_routes("first") && !cluster.peer_routes("second"));
}

#[tokio::test]
async fn source_of_another_kind_is_not_bound() {
    let cluster = Cluster::new().await;
    cluster.binder.faults().delay_changes();
    let added = AddedBinding { source_kind: ExchangeKind::Topic, ..cluster.bind("second").await };
    assert!(!cluster.peer_applies(&added) && !cluster.peer_routes("second"));
}

#[tokio::test]
async fn first_binding_from_an_exchange_is_read() {
    let cluster = Cluster::new().await;
    cluster.binder.declarations.unbind(&host(), &binding("first")).await.unwrap();
    cluster.peer.catalog.catch_up(deadline()).await.unwrap();
    cluster.binder.faults().delay_changes();
    assert!(!cluster.peer_applies(&cluster.bind("second").await));
}

#[tokio::test]
async fn announcements_and_reads_keep_their_order_when_the_version_wraps() {
    let cluster = Cluster::new().await;
    cluster.binder.faults().delay_changes();
    let page = cluster.stored_page().await;
    let at = |version| Document { version: Version(version), ..page.clone() };
    let added = AddedBinding { version: i32::MIN.cast_unsigned(), ..cluster.bind("second").await };
    cluster.peer_reads(&at(i32::MAX), true);
    assert!(cluster.peer_applies(&added));
    cluster.peer_reads(&at(i32::MAX), false);
    assert!(cluster.peer_routes("second"), "a stale read undid the bind");
    cluster.peer_reads(&at(i32::MIN + 1), false);
    assert!(!cluster.peer_routes("second"), "a later unbind was ignored");
}

#[tokio::test]
async fn the_cache_follows_a_queue_state_through_all_versions() {
    let cluster = Cluster::new().await;
    let path = paths::queue_state(cluster.id);
    let state = cluster.binder.session.read(&path).await.unwrap().unwrap();
    let mut tree = cluster.peer.catalog.tree_mut();
    let mut previous = state.version;
    for newest in [i32::MAX, i32::MIN, -2, 0].map(Version) {
        for version in [newest, previous] {
            let read = Document { version, ..state.clone() };
            tree.apply(&path, Some(&read), false, &mut Changes::default());
            assert_eq!(tree.queue(cluster.id).unwrap().2, newest);
        }
        previous = newest;
    }
}
