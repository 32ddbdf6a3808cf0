//! Ephemeral queues: their life cycle, their bindings, and what they leave behind.

use std::task::Poll;

use bellwether_coordinator::coordinator::Path;
use bellwether_coordinator::embedded::Embedded;
use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};

use super::*;

pub(super) async fn try_exclusive(
    world: &TestBroker,
    name: &str,
) -> Result<Arc<QueueDefinition>, ErrorBody> {
    let amqp = Some(AmqpDeclaration::default());
    let (definition, created) =
        world.declarations.create_queue(&host(), &queue(name), options(3), amqp, true).await?;
    assert!(created, "{name} already existed");
    Ok(definition)
}

pub(super) async fn exclusive(world: &TestBroker, name: &str) -> QueueId {
    try_exclusive(world, name).await.unwrap().queue
}

pub(super) async fn fanout(world: &TestBroker, name: &str, auto_delete: bool) {
    let options = ExchangeOptions { auto_delete, ..ExchangeKind::Fanout.into() };
    world.declarations.declare_exchange(&host(), &exchange(name), options).await.unwrap();
}

async fn next_update<T>(world: &TestBroker, pick: impl Fn(&QueueUpdate) -> Option<T>) -> T {
    let picked = world.shard.next(|input| match input {
        ShardInput::Queues(updates) => updates.iter().find_map(&pick),
        _ => None,
    });
    picked.await
}

pub(super) async fn shard_deletes(world: &TestBroker, id: QueueId) {
    next_update(world, |update| {
        matches!(update, QueueUpdate::Deleted(q) if *q == id).then_some(())
    })
    .await;
}

/// Every znode in the coordinator, sorted.
async fn all_paths(world: &TestBroker) -> Vec<Path> {
    world.session.sync().await.unwrap();
    let (mut found, mut ahead) = (Vec::new(), vec![Path("/".to_owned())]);
    while let Some(path) = ahead.pop() {
        let children = world.session.children(&path).await.unwrap();
        ahead.extend(children.iter().map(|child| path.child(child)));
        found.push(path);
    }
    found.sort();
    found
}

pub(super) async fn stored_queues(world: &TestBroker) -> usize {
    let is_queue = |path: &&Path| matches!(paths::parse(path), Some(paths::PathKind::Queue(_)));
    all_paths(world).await.iter().filter(is_queue).count()
}

#[tokio::test]
async fn owner_leads_the_only_replica_and_other_brokers_route_to_it() {
    let one = TestBroker::new().await;
    fanout(&one, "events", false).await;
    let id = exclusive(&one, "mine").await;
    one.declarations.bind(&host(), &bound("events", "mine", "")).await.unwrap();
    let (state, synced) = next_update(&one, |update| match update {
        QueueUpdate::State { state, synced, .. } => Some((state.clone(), *synced)),
        _ => None,
    })
    .await;
    assert!(synced, "the shard may lead without another read");
    assert_eq!((state.leader, state.isr[0].store), (Some(one.me), record(one.me).store));

    // A full read loads queues before brokers.
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    assert_eq!(queues_of(&two, &exchange("events"), ""), [id]);
    let term = LeaderTerm { incarnation: one.me, epoch: Epoch(1) };
    assert_eq!(two.catalog.leader(id), Leadership::Led(term));
    let refused = two.declarations.bind(&host(), &bound("events", "mine", "k")).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::InUse);
    let refused =
        two.declarations.declare_queue(&host(), &queue("mine"), options(1)).await.unwrap_err();
    assert!(refused.message.contains("exclusive to a connection on broker 1"), "{refused:?}");
    assert_eq!(
        two.declarations.delete_ephemeral(id).await.unwrap_err().code,
        ErrorCode::NotAllowed
    );

    assert!(one.faults().expire(one.session.session().id));
    two.until("it ends with the session", |catalog| catalog.leader(id) == Leadership::Deleted)
        .await;
    assert_eq!(queues_of(&two, &exchange("events"), ""), []);
}

#[tokio::test]
async fn cycles_leave_nothing_in_the_coordinator_or_the_cache() {
    let world = TestBroker::new().await;
    fanout(&world, "events", false).await;
    let cycle = async |number: usize| {
        let name = format!("amq.gen-{number}");
        let id = exclusive(&world, &name).await;
        world.declarations.bind(&host(), &bound("events", &name, "")).await.unwrap();
        world.declarations.delete_ephemeral(id).await.unwrap();
        world.declarations.delete_ephemeral(id).await.unwrap();
        shard_deletes(&world, id).await;
    };
    cycle(0).await;
    let before = all_paths(&world).await;
    for number in 1..200 {
        cycle(number).await;
    }
    assert_eq!(all_paths(&world).await, before);
    let source = world.session.read(&paths::exchange(&host(), &exchange("events"))).await;
    assert_eq!(source.unwrap().unwrap().version, Version(0), "binds only check the exchange");
    world.catalog.try_catch_up(TEST_TIMEOUT).await;
    let tree = world.catalog.tree();
    assert!(tree.queues.is_empty() && tree.names.is_empty() && tree.tombstones.is_empty());
    assert_eq!((tree.bindings_count(), tree.ephemeral_path_bytes(world.me.broker, 60)), (0, 0));
}

#[tokio::test]
async fn balancer_drain_health_and_backups_skip_it() {
    let world = three_brokers().await;
    let id = exclusive(&world, "mine").await;
    world.catalog.tree_mut().drained.insert(world.me.broker, Drain::Copies);
    let given_up = Default::default();
    assert!(
        world
            .catalog
            .placements()
            .with_cluster_view(&given_up, Default::default(), |view| view.queues.is_empty())
    );
    assert!(world.catalog.definitions(&host(), None, 10, |_| true).is_empty());
    let status = world.catalog.status();
    assert!(status.brokers.iter().all(|broker| broker.copies + broker.leads == 0));
    assert_eq!(world.catalog.queues(&host(), None, 10, |_| true).await.len(), 1);
    let state = world.catalog.tree().queue(id).unwrap().1.clone();
    assert_eq!(world.declarations.cas(world.me, id, Version(0), state).await, CasOutcome::NotSent);
}

/// G8: there is no tombstone, so the missing definition must remove the log.
#[tokio::test]
async fn log_left_by_an_earlier_session_is_removed() {
    let left = bellwether_shard::names::ephemeral::id(BrokerId(1), 77);
    let world = TestBroker::join(Embedded::start(Default::default()).unwrap(), 1, vec![left]).await;
    shard_deletes(&world, left).await;
}

/// G1: a server that has not seen the create must not make the owner remove confirmed messages.
#[tokio::test]
async fn lagging_server_does_not_delete_a_live_queue() {
    let (world, watcher) = TestBroker::with_paused_watcher().await;
    let creator = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
    let id = exclusive(&creator, "template").await;
    let template = creator.catalog.effective_queue(id).unwrap();
    tokio::spawn(watcher);
    world.until("the cache is loaded", Catalog::is_complete).await;

    // The broker has cached its queue, and then reads from a server that lacks it.
    world.faults().drop_changes();
    world.faults().serve_stale();
    let id = bellwether_shard::names::ephemeral::id(world.me.broker, 5);
    let definition = QueueDefinition { queue: id, owner: Some(world.me), ..(*template).clone() };
    let (path, bytes) = (paths::queue(id), definition.to_bytes());
    let create = Write::Create { path: path.clone(), bytes: bytes.clone(), ephemeral: true };
    creator.session.write(vec![create]).await.unwrap();
    let document = creator.session.read(&path).await.unwrap();
    world.catalog.tree_mut().apply(&path, document.as_ref(), false, &mut Default::default());
    world.declarations.reread(vec![id]);
    next_update(&world, |update| matches!(update, QueueUpdate::State { .. }).then_some(())).await;
    assert!(world.session.read(&path).await.unwrap().is_none(), "the server lags");

    world.catalog.refresh_paths(vec![path], tokio::time::Instant::now() + TEST_TIMEOUT).await;
    assert!(world.catalog.effective_queue(id).is_some());
}

#[tokio::test]
async fn delete_continues_after_an_outage_and_frees_the_name() {
    let world = TestBroker::new().await;
    let first = exclusive(&world, "mine").await;
    world.set_connected(false);
    let error = world.declarations.delete_ephemeral(first).await.unwrap_err();
    assert_eq!((error.code, error.outcome), (ErrorCode::CoordinatorUnavailable, Outcome::Unknown));
    assert!(world.catalog.find_queue(&host(), &queue("mine")).is_none());
    world.set_connected(true);
    assert_ne!(exclusive(&world, "mine").await, first);
    shard_deletes(&world, first).await;
}

#[tokio::test]
async fn lost_responses_leave_exactly_the_reported_queue() {
    let world = TestBroker::new().await;
    let first = exclusive(&world, "first").await;
    world.faults().lose_replies(1);
    world.declarations.delete_ephemeral(first).await.unwrap();
    world.catalog.try_catch_up(TEST_TIMEOUT).await;
    world.faults().lose_replies(1);
    let second = exclusive(&world, "second").await;
    assert_eq!(stored_queues(&world).await, 1);
    assert_eq!(world.catalog.queue_named(&host(), &queue("second")), Some(second));
}

/// A connection that closes during its declare never learns the id, so nobody else would delete it.
#[tokio::test]
async fn dropped_create_is_undone() {
    let world = TestBroker::new().await;
    let first = exclusive(&world, "first").await;
    world.declarations.delete_ephemeral(first).await.unwrap();
    let mut creating = Box::pin(try_exclusive(&world, "abandoned"));
    assert!(matches!(futures::poll!(&mut creating), Poll::Pending));
    let is_known = |catalog: &Catalog| catalog.queue_named(&host(), &queue("abandoned")).is_some();
    world.until("the write is applied", is_known).await;
    drop(creating);
    world.until("the queue is deleted", |catalog| !is_known(catalog)).await;
    assert_eq!(stored_queues(&world).await, 0);
}

#[tokio::test]
async fn delete_queue_leaves_no_tombstone_and_takes_auto_delete_exchanges_along() {
    let world = TestBroker::new().await;
    fanout(&world, "brief", true).await;
    let id = exclusive(&world, "mine").await;
    let (host, name) = (host(), queue("mine"));
    world.declarations.bind(&host, &bound("brief", "mine", "")).await.unwrap();
    let deleting = world.declarations.delete_queue(&host, &name, false, false);
    tokio::join!(deleting, allow_delete(&world, id)).0.unwrap();
    assert!(!world.deleted(id).await);
    assert_eq!(world.catalog.leader(id), Leadership::Deleted);
    assert!(world.catalog.find_exchange(&host, &exchange("brief")).is_none());
}

#[tokio::test]
async fn bind_from_a_stale_cache_is_refused_and_unbind_works() {
    let one = TestBroker::new().await;
    fanout(&one, "events", false).await;
    exclusive(&one, "mine").await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let binding = bound("events", "mine", "");
    one.declarations.bind(&host(), &binding).await.unwrap();
    assert!(one.catalog.has_binding(&host(), &binding));
    one.declarations.unbind(&host(), &binding).await.unwrap();
    assert!(!one.catalog.has_binding(&host(), &binding));

    one.faults().drop_changes();
    two.declarations.delete_exchange(&host(), &exchange("events"), Unless::Nothing).await.unwrap();
    let refused = one.declarations.bind(&host(), &binding).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::NoSuchExchange);
}

/// Whichever write is first, the binding must not apply to the next exchange of that name.
#[tokio::test]
async fn bind_that_races_an_exchange_delete_leaves_no_binding() {
    let world = TestBroker::new().await;
    exclusive(&world, "mine").await;
    let (host, name, binding) = (host(), exchange("events"), bound("events", "mine", ""));
    for head_start in 0..40 {
        fanout(&world, "events", false).await;
        let binding = async {
            for _ in 0..head_start {
                tokio::task::yield_now().await;
            }
            world.declarations.bind(&host, &binding).await
        };
        let deleting = world.declarations.delete_exchange(&host, &name, Unless::Nothing);
        let (deleted, bound) = tokio::join!(deleting, binding);
        deleted.unwrap();
        assert!(bound.err().is_none_or(|error| error.code == ErrorCode::NoSuchExchange));
        assert_eq!(world.catalog.bindings(&host, None), [], "head start {head_start}");
    }
}

/// ZooKeeper cannot end a session whose ephemeral paths exceed its transaction size.
#[tokio::test]
async fn paths_of_one_session_are_bounded() {
    let world = TestBroker::new().await;
    let name = |number: usize| format!("{number:05}{}", "%".repeat(250));
    let mut created = Vec::new();
    let refused = loop {
        match try_exclusive(&world, &name(created.len())).await {
            Ok(definition) => created.push(definition.queue),
            Err(error) => break error,
        }
        assert!(created.len() * 750 < 2 << 20, "the paths exceed 2 MiB");
    };
    assert_eq!(refused.code, ErrorCode::LimitReached);
    world.declarations.delete_ephemeral(created[0]).await.unwrap();
    exclusive(&world, &name(0)).await;
}

#[tokio::test]
async fn only_other_queues_change_the_lasting_version() {
    let world = TestBroker::new().await;
    // The first one raises the cluster format, after which the brokers are read again.
    exclusive(&world, "first").await;
    world.catalog.try_catch_up(Duration::from_mins(1)).await;
    let before = world.catalog.inventory().lasting_version();
    exclusive(&world, "reply").await;
    assert_eq!(world.catalog.inventory().lasting_version(), before);
    world.declare("orders").await;
    assert!(world.catalog.inventory().lasting_version() > before);
}
