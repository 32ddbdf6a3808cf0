//! Histories in which an announcement is early, late or wrong.

use std::pin::pin;

use bellwether_coordinator::paths;
use bellwether_coordinator::records::{AmqpDeclaration, BindingsRecord};
use bellwether_protocol::client::ExchangeOptions;
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::*;
use crate::test_support::{TEST_TIMEOUT, TestBroker, host, options, queue};

/// Broker 1 owns the queues, and announces them to broker 2.
struct Cluster {
    owner: TestBroker,
    peer: TestBroker,
}

impl Cluster {
    async fn new() -> Cluster {
        let owner = TestBroker::new().await;
        let direct = ExchangeOptions::from(ExchangeKind::Direct);
        owner.declarations.declare_exchange(&host(), &source(), direct).await.unwrap();
        // A first queue creates the buckets, without which a first write fails.
        let first = declare(&owner, "first").await;
        owner.declarations.delete_ephemeral(first).await.unwrap();
        let peer = TestBroker::join(owner.embedded.clone(), 2, Vec::new()).await;
        Cluster { owner, peer }
    }

    async fn declare_and_bind(&self) -> (QueueId, Announcement) {
        let name = ephemeral::name(ephemeral::id(self.owner.me.broker, 1));
        let id = declare(&self.owner, &name).await;
        let binding = binding(id, "first");
        assert!(self.owner.declarations.finish_create(id, Some(&binding), deadline()).await);
        (id, self.owner.catalog.announcement(&binding).unwrap())
    }

    fn peer_routes(&self, id: QueueId, key: &str) -> bool {
        self.peer.catalog.has_binding(&host(), &binding(id, key))
    }
}

/// A cache that the test updates in place of the watcher.
struct Cache {
    tree: Tree,
    pending: PendingReads,
    queue: AnnouncedQueue,
}

impl Cache {
    async fn new() -> Cache {
        let cluster = Cluster::new().await;
        let (_, announcement) = cluster.declare_and_bind().await;
        let queue = cluster.peer.catalog.parse_announcement(announcement).unwrap();
        Cache { tree: Tree::default(), pending: PendingReads::default(), queue }
    }

    fn receive_events(&mut self, count: usize) {
        for (path, _) in &self.queue.documents[..count] {
            self.pending.changed(path.clone(), Instant::now());
        }
    }

    fn read(&mut self, path: &Path, document: Option<&Document>) {
        self.tree.apply(path, document, false, &mut Changes::default());
    }

    /// Applies the announcement, and returns the queue's number of bindings if it is cached.
    fn announce(&mut self) -> Option<usize> {
        self.queue.apply(&mut self.tree, &mut self.pending, &mut Changes::default());
        let id = self.queue.definition.queue;
        self.tree.as_declared(id).map(|_| self.tree.bindings_count())
    }
}

async fn declare(broker: &TestBroker, name: &str) -> QueueId {
    let (host, name, amqp) = (host(), queue(name), Some(AmqpDeclaration::default()));
    broker.declarations.create_queue(&host, &name, options(1), amqp, true).await.unwrap().0.queue
}

fn source() -> ExchangeName {
    ExchangeName::new("events").unwrap()
}

fn binding(id: QueueId, key: &str) -> Binding {
    Binding::of_queue(source(), queue(&ephemeral::name(id)), RoutingKey::new(key).unwrap())
}

fn deadline() -> Instant {
    Instant::now() + TEST_TIMEOUT
}

/// Without the events, a read from a lagging server could remove the binding after `bind-ok`.
#[tokio::test]
async fn documents_are_cached_once_all_their_events_have_arrived_and_are_still_read() {
    let mut cache = Cache::new().await;
    assert_eq!(cache.announce(), None);
    cache.receive_events(2);
    assert_eq!(cache.announce(), None);
    cache.receive_events(3);
    assert_eq!(cache.announce(), Some(1));
    assert!(cache.queue.documents.iter().all(|(path, _)| cache.pending.contains(path)));
}

/// G8: a read can show the deletion before the deletion's events arrive.
#[tokio::test]
async fn events_of_a_deletion_that_was_read_do_not_restore_the_queue() {
    let mut cache = Cache::new().await;
    cache.read(&paths::queue(cache.queue.definition.queue), None);
    cache.receive_events(3);
    assert_eq!(cache.announce(), None);
}

#[tokio::test]
async fn removed_binding_does_not_come_back() {
    let mut cache = Cache::new().await;
    let unbound = initial_documents(&cache.queue.definition, &BindingsRecord::default(), false);
    unbound.iter().for_each(|(path, document)| cache.read(path, Some(document)));
    cache.tree.updates = Default::default();
    cache.receive_events(3);
    assert_eq!(cache.announce(), Some(0));
}

#[tokio::test]
async fn peer_routes_by_the_binding_when_it_answers() {
    let cluster = Cluster::new().await;
    let (id, announcement) = cluster.declare_and_bind().await;
    // The watcher answers by itself, without the catch-up that follows a timeout.
    let queue = cluster.peer.catalog.parse_announcement(announcement).unwrap();
    let command = |reply| Command::Announced(Box::new(queue), reply);
    assert!(cluster.peer.catalog.update_cache(command, deadline()).await);
    assert!(cluster.peer_routes(id, "first"));
}

#[tokio::test]
async fn peer_whose_events_are_delayed_answers_only_after_loading_the_binding() {
    let cluster = Cluster::new().await;
    cluster.owner.faults().delay_changes();
    let (id, announcement) = cluster.declare_and_bind().await;
    let mut loading = pin!(cluster.peer.catalog.load_announced(announcement, deadline()));
    assert!(futures::poll!(&mut loading).is_pending());
    assert!(!cluster.peer_routes(id, "first"));
    cluster.owner.faults().resume_changes();
    loading.await.unwrap();
    assert!(cluster.peer_routes(id, "first"));
}

/// Guarantee G8.
#[tokio::test]
async fn announcement_after_the_deletion_restores_nothing() {
    let cluster = Cluster::new().await;
    let (id, announcement) = cluster.declare_and_bind().await;
    cluster.owner.declarations.delete_ephemeral(id).await.unwrap();
    cluster.peer.catalog.catch_up(deadline()).await.unwrap();
    cluster.peer.catalog.load_announced(announcement, deadline()).await.unwrap();
    let tree = cluster.peer.catalog.tree();
    assert!(tree.queues.is_empty() && tree.names.is_empty() && tree.bindings_count() == 0);
}

#[tokio::test]
async fn changed_bindings_are_not_announced_and_a_late_announcement_keeps_them() {
    let cluster = Cluster::new().await;
    let (id, announcement) = cluster.declare_and_bind().await;
    let catalog = &cluster.owner.catalog;
    let declarations = &cluster.owner.declarations;
    declarations.bind(&host(), &binding(id, "second")).await.unwrap();
    declarations.unbind(&host(), &binding(id, "first")).await.unwrap();
    assert_eq!(catalog.announcement(&binding(id, "second")), None);
    cluster.peer.catalog.catch_up(deadline()).await.unwrap();
    cluster.peer.catalog.load_announced(announcement, deadline()).await.unwrap();
    assert!(cluster.peer_routes(id, "second") && !cluster.peer_routes(id, "first"));
}

#[tokio::test]
async fn unreadable_announcement_makes_the_peer_catch_up() {
    let cluster = Cluster::new().await;
    let (id, announcement) = cluster.declare_and_bind().await;
    assert!(cluster.owner.catalog.parse_announcement(announcement.clone()).is_none());
    let unreadable = Announcement { definition: b"{"[..].into(), ..announcement };
    cluster.peer.catalog.load_announced(unreadable, deadline()).await.unwrap();
    assert!(cluster.peer_routes(id, "first"));
}

#[tokio::test]
async fn source_of_another_kind_does_not_count_as_routed() {
    let cluster = Cluster::new().await;
    let (_, announcement) = cluster.declare_and_bind().await;
    let catalog = &cluster.peer.catalog;
    catalog.catch_up(deadline()).await.unwrap();
    let mut queue = catalog.parse_announcement(announcement).unwrap();
    assert!(queue.is_routed(&catalog.tree()));
    queue.source_kind = ExchangeKind::Topic;
    assert!(!queue.is_routed(&catalog.tree()));
}
