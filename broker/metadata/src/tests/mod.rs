//! Tests of the catalog against an embedded coordinator.

use std::sync::Arc;
use std::time::Duration;

use bellwether_coordinator::coordinator::{Connector, Version, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::client::{
    Binding, Destination, Drain, ExchangeKind, ExchangeOptions, MoveKind, QueueClass, QueueOptions,
    Response,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Incarnation, QueueId};
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
use bellwether_replication::CasOutcome;
use bellwether_routing::Route;
use bellwether_shard::publish::{LeaderLookup, LeaderTerm, Leadership};
use bellwether_shard::shard::input::{DeletePermit, QueueUpdate, ShardInput};
use bellwether_shard::shard::ports::QueueStateStore;
use uuid::Uuid;

use super::session::IncarnationSession;
use super::test_support::*;
use super::*;

mod bind_batches;
mod binding_identity;
mod binding_pages;
mod clock_voters;
mod conditions;
mod create;
mod deduplication;
mod deferred;
mod delayed;
mod deleting;
mod drained;
mod ephemeral;
mod exchange_pages;
mod exchanges;
mod explain;
mod full_read;
mod large_writes;
mod leftovers;
mod lifetimes;
mod outages;
mod readiness;
mod routing_keys;
mod upgrade;
mod virtual_hosts;

fn exchange(name: &str) -> ExchangeName {
    ExchangeName::new(name).unwrap()
}

fn key(key: &str) -> RoutingKey {
    RoutingKey::new(key).unwrap()
}

/// A binding from an exchange to a queue with a routing key.
fn bound(from: &str, to: &str, by: &str) -> Binding {
    Binding::of_queue(exchange(from), queue(to), key(by))
}

fn bound_exchange(from: &str, to: &str, by: &str) -> Binding {
    Binding { destination: Destination::Exchange(exchange(to)), ..bound(from, "q", by) }
}

/// The queues that an exchange routes a key to.
fn queues_of(world: &TestBroker, to: &ExchangeName, by: &str) -> Vec<QueueId> {
    match world.catalog.route(&host(), to, &key(by)).unwrap() {
        Route::To(targets) => targets.queues,
        Route::ByHeaders => panic!("unexpected routing by headers"),
    }
}

/// Answers the next prepared delete as a shard would, with the version of the state that it knows.
pub(super) async fn allow_delete(world: &TestBroker, queue: QueueId) {
    let version = world.shared_version(queue);
    let reply = world.shard.next(|input| match input {
        ShardInput::PrepareDelete { reply, .. } => Some(reply),
        _ => None,
    });
    reply.await.send(Ok(DeletePermit { version, epoch: Epoch(1), declared: None })).unwrap();
}

impl TestBroker {
    fn shared_version(&self, queue: QueueId) -> Version {
        self.catalog.tree().queue(queue).expect("the queue is cached").2
    }

    async fn deleted(&self, queue: QueueId) -> bool {
        self.session.sync().await.unwrap();
        self.session.read(&paths::deleted(queue)).await.unwrap().is_some()
    }
}

#[tokio::test]
async fn declared_queue_is_usable_as_soon_as_the_declare_returns() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    assert_eq!(queues_of(&world, &exchange(""), "orders"), [id]);
    assert_eq!(
        world.catalog.leader(id),
        Leadership::Led(LeaderTerm { incarnation: world.me, epoch: Epoch(1) })
    );
    let news = world.shard.next(|input| match input {
        ShardInput::Queues(news) => Some(news),
        _ => None,
    });
    assert!(
        matches!(&news.await[..], [QueueUpdate::State { definition, .. }] if definition.queue == id)
    );
}

#[tokio::test]
async fn redeclare_reports_which_options_differ_and_how() {
    let world = TestBroker::new().await;
    let (host, name) = (host(), queue("orders"));
    world.declarations.declare_queue(&host, &name, options(1)).await.unwrap();
    match world.declarations.declare_queue(&host, &name, options(1)).await.unwrap() {
        Response::Declared { created, .. } => assert!(!created),
        other => panic!("{other:?}"),
    }
    let other =
        QueueOptions { min_isr: Some(2), class: QueueClass::Bulk, ..QueueOptions::default() };
    let error = world.declarations.declare_queue(&host, &name, other).await.unwrap_err();
    assert_eq!((error.code, error.outcome), (ErrorCode::OptionsDiffer, Outcome::NotDone));
    assert!(error.message.contains("replicas is 1, not 3"), "{}", error.message);
    assert!(error.message.contains("min-isr is 1, not 2"), "{}", error.message);
    assert!(error.message.contains(r#"class is "standard", not "bulk""#), "{}", error.message);
}

#[tokio::test]
async fn options_out_of_range_are_refused_with_the_allowed_range() {
    let world = TestBroker::new().await;
    for (replicas, min_isr) in [(0, None), (8, None), (3, Some(0)), (3, Some(4))] {
        let options = QueueOptions { replicas, min_isr, ..QueueOptions::default() };
        let error =
            world.declarations.declare_queue(&host(), &queue("orders"), options).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidOption, "{replicas} {min_isr:?}");
    }
}

#[tokio::test]
async fn fewer_brokers_than_replicas_is_reported_or_refused_in_strict_mode() {
    let world = TestBroker::new().await;
    let strict = QueueOptions { strict: true, ..options(3) };
    let error =
        world.declarations.declare_queue(&host(), &queue("orders"), strict).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::TooFewBrokers);
    match world.declarations.declare_queue(&host(), &queue("orders"), options(3)).await.unwrap() {
        Response::Declared { created: true, queue, warning: Some(_) } => {
            assert_eq!((queue.replicas, queue.min_isr), (vec![BrokerId(1)], 1));
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn queue_with_fewer_replicas_than_requested_still_tolerates_losing_one() {
    let world = TestBroker::new().await;
    for broker in [2, 3] {
        register(&*world.session, incarnation_of(broker)).await;
    }
    world.until("three brokers are live", |catalog| catalog.addresses().len() == 3).await;
    for again in [false, true] {
        let declared =
            world.declarations.declare_queue(&host(), &queue("orders"), options(5)).await;
        let Ok(Response::Declared { created, queue, .. }) = declared else {
            panic!("{declared:?}")
        };
        assert_eq!((created, queue.replicas.len(), queue.min_isr), (!again, 3, 2));
    }
}

/// A cluster of three live brokers, of which 1 is real.
async fn three_brokers() -> TestBroker {
    let world = TestBroker::new().await;
    for broker in [2, 3] {
        register(&*world.session, incarnation_of(broker)).await;
    }
    world.until("three brokers are live", |catalog| catalog.addresses().len() == 3).await;
    world
}

#[tokio::test]
async fn two_brokers_that_declare_the_same_queue_create_one() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let (a, b) = tokio::join!(one.declare("orders"), two.declare("orders"));
    assert_eq!(a, b);
}

#[tokio::test]
async fn declare_with_a_lost_reply_is_reported_as_done() {
    let world = TestBroker::new().await;
    world.faults().lose_replies(1);
    let id = world.declare("orders").await;
    assert_eq!(world.catalog.queue_named(&host(), &queue("orders")), Some(id));
    world.faults().lose_requests(1);
    world.declare("audit").await;
}

#[tokio::test]
async fn declare_without_the_coordinator_is_refused_and_not_applied() {
    let world = TestBroker::new().await;
    world.set_connected(false);
    let error =
        world.declarations.declare_queue(&host(), &queue("orders"), options(1)).await.unwrap_err();
    assert_eq!((error.code, error.outcome), (ErrorCode::CoordinatorUnavailable, Outcome::NotDone));
    world.set_connected(true);
    world.declare("orders").await;
}

/// The next leader of a queue that this broker led is one of its in-sync replicas.
#[tokio::test]
async fn isolated_broker_redirects_to_another_in_sync_broker_for_queues_it_led() {
    let world = three_brokers().await;
    let declared = world.declarations.declare_queue(&host(), &queue("orders"), options(3)).await;
    let Response::Declared { queue: summary, .. } = declared.unwrap() else { unreachable!() };
    let leader = summary.leader.unwrap();
    let instead = |world: &TestBroker| {
        world.catalog.alternative_broker(summary.id).map(|address| address.broker)
    };
    let led_here = leader == world.catalog.me();
    assert_eq!(instead(&world), (!led_here).then_some(leader));
    world.isolate();
    assert!(!world.catalog.is_current());
    let named = instead(&world).expect("another in-sync broker must be named");
    assert_ne!(named, world.catalog.me());
    assert!(led_here || named == leader);
}

/// Otherwise the client would wait out its timeout, while a connected broker could answer at once.
#[tokio::test(start_paused = true)]
async fn isolated_broker_does_not_wait_for_the_outcome_of_a_declare() {
    let world = TestBroker::new().await;
    world.faults().go_offline();
    let (host, name) = (host(), queue("orders"));
    let declaring = world.declarations.declare_queue(&host, &name, options(1));
    let losing = async {
        // The test double of the session task reports nothing by itself. The session is lost here,
        // and the test reports the loss later.
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.isolate();
    };
    let begun = tokio::time::Instant::now();
    let (declared, ()) = tokio::join!(declaring, losing);
    let error = declared.unwrap_err();
    assert!(error.code.is_worth_retrying(), "{error:?}");
    assert!(begun.elapsed() < super::cache::refresh::REQUEST_TIMEOUT, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn synced_reread_sends_the_queue_state_before_the_live_brokers() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    world.shard.next(|input| matches!(input, ShardInput::Queues(_)).then_some(())).await;
    world.declarations.reread(vec![id]);
    let synced = world.shard.next(|input| match input {
        ShardInput::Queues(news) => news.iter().find_map(|news| match news {
            QueueUpdate::State { synced, .. } => Some(*synced),
            _ => None,
        }),
        _ => None,
    });
    assert!(synced.await);
    world.shard.next(|input| matches!(input, ShardInput::Brokers(_)).then_some(())).await;
}

#[tokio::test]
async fn missed_changes_are_found_after_a_reconnect() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    one.faults().drop_changes();
    one.declare("orders").await;
    one.faults().resume_changes();
    one.faults().disconnect_all();
    two.until("the queue is known", |catalog| {
        catalog.queue_named(&host(), &queue("orders")).is_some()
    })
    .await;
}

#[tokio::test]
async fn an_exchange_is_declared_once_and_with_one_kind() {
    let world = TestBroker::new().await;
    let (host, events) = (host(), exchange("events"));
    world.declarations.declare_exchange(&host, &events, ExchangeKind::Fanout).await.unwrap();
    world.declarations.declare_exchange(&host, &events, ExchangeKind::Fanout).await.unwrap();
    let error = world
        .declarations
        .declare_exchange(&host, &events, ExchangeKind::Direct)
        .await
        .unwrap_err();
    assert_eq!(error.code, ErrorCode::OptionsDiffer);
    assert!(error.message.contains("it is fanout, not direct"), "{}", error.message);
    let error = world
        .declarations
        .declare_exchange(&host, &exchange(""), ExchangeKind::Direct)
        .await
        .unwrap_err();
    assert_eq!(error.code, ErrorCode::NotAllowed);
    let listed = world.catalog.exchanges(&host).into_iter().map(|one| (one.name, one.options.kind));
    let listed: Vec<_> = listed.collect();
    assert_eq!(listed, [(exchange(""), ExchangeKind::Direct), (events, ExchangeKind::Fanout)]);
}

#[tokio::test]
async fn both_ends_of_a_binding_must_exist() {
    let world = TestBroker::new().await;
    let (host, events) = (host(), exchange("events"));
    let error = world.declarations.bind(&host, &bound("events", "orders", "")).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::NoSuchExchange);
    world.declarations.declare_exchange(&host, &events, ExchangeKind::Fanout).await.unwrap();
    let error = world.declarations.bind(&host, &bound("events", "orders", "")).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::NoSuchQueue);
    let id = world.declare("orders").await;
    world.declarations.bind(&host, &bound("events", "orders", "")).await.unwrap();
    world.declarations.bind(&host, &bound("events", "orders", "")).await.unwrap();
    assert_eq!(queues_of(&world, &events, "any"), [id]);
    world.declarations.unbind(&host, &bound("events", "orders", "")).await.unwrap();
    assert_eq!(queues_of(&world, &events, "any"), []);
}

#[tokio::test]
async fn concurrent_binds_all_succeed() {
    let world = TestBroker::new().await;
    let (host, events) = (host(), exchange("events"));
    world.declarations.declare_exchange(&host, &events, ExchangeKind::Fanout).await.unwrap();
    let names: Vec<_> = (0..8).map(|n| format!("q{n}")).collect();
    for name in &names {
        world.declare(name).await;
    }
    let binds = names.iter().map(|name| {
        let (declarations, host, binding) = (&world.declarations, &host, bound("events", name, ""));
        async move { declarations.bind(host, &binding).await }
    });
    for bound in futures::future::join_all(binds).await {
        bound.unwrap();
    }
    assert_eq!(queues_of(&world, &events, "").len(), 8);
}

#[tokio::test]
async fn deleting_an_exchange_removes_its_bindings() {
    let world = TestBroker::new().await;
    let (host, events, other) = (host(), exchange("events"), exchange("other"));
    for exchange in [&events, &other] {
        world.declarations.declare_exchange(&host, exchange, ExchangeKind::Fanout).await.unwrap();
    }
    world.declare("orders").await;
    world.declarations.bind(&host, &bound("events", "orders", "a")).await.unwrap();
    world.declarations.bind(&host, &bound("other", "orders", "b")).await.unwrap();
    let error = world.declarations.delete_exchange(&host, &events, Unless::Used).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::InUse);
    world.declarations.delete_exchange(&host, &events, Unless::Nothing).await.unwrap();
    assert_eq!(world.catalog.bindings(&host, None), [bound("other", "orders", "b")]);
    world.declarations.declare_exchange(&host, &events, ExchangeKind::Fanout).await.unwrap();
    assert_eq!(queues_of(&world, &events, "a"), []);
    let error = world
        .declarations
        .delete_exchange(&host, &exchange("nothing"), Unless::Nothing)
        .await
        .unwrap_err();
    assert_eq!(error.code, ErrorCode::NoSuchExchange);
}

#[tokio::test]
async fn bindings_of_a_deleted_queue_do_not_apply_to_a_new_queue_of_the_same_name() {
    let world = TestBroker::new().await;
    let (host, events, orders) = (host(), exchange("events"), queue("orders"));
    world.declarations.declare_exchange(&host, &events, ExchangeKind::Fanout).await.unwrap();
    let id = world.declare("orders").await;
    world.declarations.bind(&host, &bound("events", "orders", "")).await.unwrap();
    let (deleted, ()) = tokio::join!(
        world.declarations.delete_queue(&host, &orders, false, false),
        allow_delete(&world, id)
    );
    deleted.unwrap();
    world.declare("orders").await;
    assert_eq!(queues_of(&world, &events, ""), []);
    assert!(world.session.read(&paths::bindings(id)).await.unwrap().is_none());
}

#[tokio::test]
async fn queues_are_listed_in_pages_in_order_of_name() {
    let world = TestBroker::new().await;
    for name in ["c", "a", "d", "b"] {
        world.declare(name).await;
    }
    let names = |queues: Vec<bellwether_protocol::client::QueueSummary>| {
        queues.into_iter().map(|queue| queue.name.to_string()).collect::<Vec<_>>()
    };
    let host = host();
    let page = world.catalog.queues(&host, None, 3, |_| true).await;
    assert_eq!(names(page), ["a", "b", "c"]);
    assert_eq!(names(world.catalog.queues(&host, Some(queue("c")), 3, |_| true).await), ["d"]);
    let status = world.catalog.status();
    assert_eq!(
        (status.queues, status.queues_without_leader, status.queues_under_replicated),
        (4, 0, 0)
    );
    assert_eq!(status.brokers[0].leads, 4);
}

#[tokio::test]
async fn filtered_queue_listing_returns_full_pages() {
    let world = TestBroker::new().await;
    for number in 0..1_100 {
        world.declare(&format!("other-{number:04}")).await;
    }
    for name in ["mine-1", "zz-mine-2", "zz-mine-3"] {
        world.declare(name).await;
    }
    let mine = |name: &QueueName| name.as_str().contains("mine");
    let page = world.catalog.queues(&host(), None, 2, mine).await;
    let names: Vec<_> = page.iter().map(|queue| queue.name.as_str()).collect();
    assert_eq!(names, ["mine-1", "zz-mine-2"]);
    let rest = world.catalog.queues(&host(), Some(queue("zz-mine-2")), 2, mine).await;
    assert_eq!(rest.len(), 1);
    assert!(world.catalog.queues(&host(), Some(queue("zz-mine-3")), 2, mine).await.is_empty());
}

#[tokio::test]
async fn new_incarnation_rereads_everything_on_its_own_session() {
    let world = TestBroker::new().await;
    world.incarnations.send_replace(None);
    let other = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
    other.declare("orders").await;
    assert!(world.catalog.queue_named(&host(), &queue("orders")).is_none());
    let session = world.embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
    let next = incarnation_of(9);
    world.incarnations.send_replace(Some(IncarnationSession {
        id: next,
        coordinator: session,
        connected: true,
        recently_connected: true,
    }));
    world
        .until("the queue is known", |catalog| {
            catalog.queue_named(&host(), &queue("orders")).is_some()
        })
        .await;
}

/// A candidate's write is delayed until its session has ended. The next incarnation considers that
/// election dead and reports to the old leader again. If the write still succeeded, a deposed
/// leader would confirm messages based on those reports (guarantee G2).
#[tokio::test]
async fn a_change_of_a_state_from_one_incarnation_is_not_sent_by_the_next() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let version = world.shared_version(id);
    let before = world.catalog.tree().queue(id).expect("the queue is cached").1.clone();
    let elected = QueueState { epoch: Epoch(2), ..before };
    let coordinator = world.embedded.connector(Duration::from_secs(10)).connect().await.unwrap();
    let next =
        BrokerIncarnation { incarnation: Incarnation(world.me.incarnation.0 + 1), ..world.me };
    let lives_anew =
        IncarnationSession { id: next, coordinator, connected: true, recently_connected: true };
    world.incarnations.send_replace(Some(lives_anew));
    let late = world.declarations.cas(world.me, id, version, elected.clone()).await;
    assert_eq!(late, CasOutcome::NotSent);
    let own = world.declarations.cas(next, id, version, elected).await;
    assert!(matches!(own, CasOutcome::Done { .. }), "{own:?}");
}

/// A client treats "no such queue" as final, and would give up on a queue that exists.
#[tokio::test]
async fn nothing_is_reported_as_not_found_without_the_coordinator() {
    let world = TestBroker::new().await;
    let code = |world: &TestBroker| {
        let routed = world.catalog.route(&host(), &exchange(""), &key("orders")).unwrap_err().code;
        (routed, world.catalog.led_here(&host(), &queue("orders")).unwrap_err().code)
    };
    assert_eq!(code(&world), (ErrorCode::NoSuchQueue, ErrorCode::NoSuchQueue));
    world.set_connected(false);
    let away = ErrorCode::CoordinatorUnavailable;
    assert_eq!(code(&world), (away, away));
}

/// A restarted broker may load an exchange before its bindings. Routing in between would confirm
/// messages as unroutable although queues are bound.
#[tokio::test]
async fn an_exchange_routes_nothing_before_all_of_its_bindings_are_read() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    let copies = exchange("copies");
    world.declarations.declare_exchange(&host(), &copies, ExchangeKind::Fanout).await.unwrap();

    world.catalog.set_complete(false);
    let refused = world.catalog.route(&host(), &copies, &key("")).unwrap_err();
    assert_eq!(refused.code, ErrorCode::CoordinatorUnavailable);
    assert!(refused.code.is_worth_retrying());
    assert_eq!(queues_of(&world, &exchange(""), "orders"), [id]);

    world.catalog.set_complete(true);
    assert_eq!(queues_of(&world, &copies, ""), []);
}
