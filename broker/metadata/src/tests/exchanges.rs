//! Exchange options and exchange-to-exchange bindings.

use bellwether_coordinator::records::{self, ExchangeRecord};
use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::client::QueueLimits;
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::message::MessageBlock;
use bytes::Bytes;

use super::*;
use crate::cache::routing::{LOOKUP_BATCH_MAX, next_headers};

fn with_alternate(name: &str) -> ExchangeOptions {
    ExchangeOptions { alternate: Some(exchange(name)), ..ExchangeKind::Topic.into() }
}

fn auto_delete() -> ExchangeOptions {
    ExchangeOptions { auto_delete: true, ..ExchangeKind::Fanout.into() }
}

async fn declare(world: &TestBroker, name: &str, options: impl Into<ExchangeOptions>) {
    world.declarations.declare_exchange(&host(), &exchange(name), options).await.unwrap();
}

async fn bind(world: &TestBroker, binding: Binding) {
    world.declarations.bind(&host(), &binding).await.unwrap();
}

fn names(world: &TestBroker) -> Vec<String> {
    let all = world.catalog.exchanges(&host()).into_iter();
    all.filter(|one| !one.name.is_default()).map(|one| one.name.to_string()).collect()
}

fn text(values: &[(&str, &str)]) -> Headers {
    let text = |text: &str| HeaderValue::Text(text.to_owned());
    Headers(values.iter().map(|(name, value)| ((*name).to_owned(), text(value))).collect())
}

#[tokio::test]
async fn a_topic_exchange_routes_by_patterns_also_after_a_restart() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    declare(&world, "events", ExchangeKind::Topic).await;
    bind(&world, bound("events", "orders", "order.*")).await;
    assert_eq!(queues_of(&world, &exchange("events"), "order.new"), [id]);
    assert_eq!(queues_of(&world, &exchange("events"), "invoice.new"), []);
    let other = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
    other.until("everything is read", |catalog| catalog.is_complete()).await;
    assert_eq!(queues_of(&other, &exchange("events"), "order.new"), [id]);
    let stamp = |world: &TestBroker| match world
        .catalog
        .route(&host(), &exchange("events"), &key("order.new"))
        .unwrap()
    {
        Route::To(targets) => targets.stamp,
        Route::ByHeaders => panic!("unexpected routing by headers"),
    };
    assert_eq!(stamp(&world), stamp(&other), "brokers must agree on the routing stamp");
}

#[tokio::test]
async fn each_message_of_a_frame_is_routed_by_its_own_headers() {
    let world = TestBroker::new().await;
    let (pdf, all) = (world.declare("pdf").await, world.declare("all").await);
    declare(&world, "docs", ExchangeKind::Headers).await;
    let arguments = Arguments::try_from(text(&[("format", "pdf")])).unwrap();
    bind(&world, Binding { arguments, ..bound("docs", "pdf", "") }).await;
    bind(&world, bound("docs", "all", "")).await;
    let encoded = |values| Some(text(values).encode().unwrap());
    let messages = MessageBlock::from_messages(
        [encoded(&[("format", "pdf")]), encoded(&[("format", "pdf"), ("a", "b")]), None]
            .map(|headers| (headers, Bytes::from_static(b"x"))),
    );
    assert_eq!(world.catalog.route(&host(), &exchange("docs"), &key("")), Ok(Route::ByHeaders));
    let runs =
        world.catalog.route_each(&host(), &exchange("docs"), &key(""), &messages, None).unwrap();
    let mut both = vec![pdf, all];
    both.sort_unstable();
    let runs: Vec<_> = runs.into_iter().map(|(count, targets)| (count, targets.queues)).collect();
    assert_eq!(runs, [(2, both), (1, vec![all])]);
}

/// Decoding all headers of a 16 MB frame up front would take a gigabyte outside every memory limit.
#[tokio::test]
async fn headers_are_decoded_in_batches_and_runs_span_the_batches() {
    let world = TestBroker::new().await;
    let (pdf, all) = (world.declare("pdf").await, world.declare("all").await);
    declare(&world, "docs", ExchangeKind::Headers).await;
    let arguments = Arguments::try_from(text(&[("format", "pdf")])).unwrap();
    bind(&world, Binding { arguments, ..bound("docs", "pdf", "") }).await;
    let rest = Arguments::try_from(text(&[("format", "txt")])).unwrap();
    bind(&world, Binding { arguments: rest, ..bound("docs", "all", "") }).await;
    let of = |count: usize, format: &str, more: usize| {
        let encoded = text(&[("format", format), ("more", &"x".repeat(more))]).encode().unwrap();
        std::iter::repeat_n((Some(encoded), Bytes::from_static(b"x")), count)
    };
    let many = LOOKUP_BATCH_MAX * 3 + 1;
    let messages = MessageBlock::from_messages(of(many, "pdf", 0).chain(of(50, "txt", 10_000)));
    let runs =
        world.catalog.route_each(&host(), &exchange("docs"), &key(""), &messages, None).unwrap();
    let runs: Vec<_> = runs.into_iter().map(|(count, targets)| (count, targets.queues)).collect();
    assert_eq!(runs, [(many as u32, vec![pdf]), (50, vec![all])]);

    let mut left = messages.iter();
    let mut at_once = || next_headers(&mut left).unwrap().len();
    assert_eq!([at_once(), at_once(), at_once()], [LOOKUP_BATCH_MAX; 3]);
    assert_eq!([at_once(), at_once()], [8, 7], "large headers must be decoded in small batches");
}

#[tokio::test]
async fn every_option_is_validated_and_a_redeclare_reports_the_differences() {
    let world = TestBroker::new().await;
    let refused = async |name: &str, options: ExchangeOptions| {
        let answer = world.declarations.declare_exchange(&host(), &exchange(name), options).await;
        let error = answer.unwrap_err();
        (error.code, error.message)
    };
    let (code, text) = refused("events", with_alternate("lost")).await;
    assert_eq!(code, ErrorCode::NoSuchExchange);
    assert!(text.contains("alternate is lost") && text.contains("declare it first"), "{text}");
    let (code, text) = refused("events", with_alternate("events")).await;
    assert_eq!(code, ErrorCode::InvalidOption);
    assert!(text.contains("the exchange itself; use another"), "{text}");
    let (code, text) = refused("events", with_alternate("")).await;
    assert_eq!(code, ErrorCode::InvalidOption);
    assert!(text.contains("alternate is the default exchange; use another"), "{text}");
    assert_eq!(names(&world), [""; 0], "a refused declare must create nothing");

    declare(&world, "lost", ExchangeKind::Fanout).await;
    declare(&world, "events", with_alternate("lost")).await;
    declare(&world, "events", with_alternate("lost")).await;
    let other = ExchangeOptions { internal: true, ..auto_delete() };
    let (code, text) = refused("events", other).await;
    assert_eq!(code, ErrorCode::OptionsDiffer);
    for part in [
        "it is topic, not fanout",
        "internal is false, not true",
        "auto_delete is false, not true",
        "alternate is lost, not none",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[tokio::test]
async fn invalid_bindings_are_refused_with_the_reason() {
    let world = TestBroker::new().await;
    world.declare("orders").await;
    declare(&world, "events", ExchangeKind::Topic).await;
    let refused = async |binding: Binding| {
        let error = world.declarations.bind(&host(), &binding).await.unwrap_err();
        (error.code, error.message)
    };
    let (code, _) = refused(bound_exchange("events", "nothing", "#")).await;
    assert_eq!(code, ErrorCode::NoSuchExchange);
    let (code, _) = refused(bound_exchange("nothing", "events", "#")).await;
    assert_eq!(code, ErrorCode::NoSuchExchange);
    let (code, _) = refused(bound_exchange("events", "", "#")).await;
    assert_eq!(code, ErrorCode::NotAllowed);
    assert!(world.catalog.bindings(&host(), None).is_empty());
}

#[tokio::test]
async fn exchange_to_exchange_binding_routes_until_it_is_unbound() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    declare(&world, "in", ExchangeKind::Topic).await;
    let internal = ExchangeOptions { internal: true, ..ExchangeKind::Fanout.into() };
    declare(&world, "copies", internal).await;
    bind(&world, bound_exchange("in", "copies", "order.#")).await;
    bind(&world, bound_exchange("in", "copies", "order.#")).await;
    bind(&world, bound("copies", "orders", "")).await;
    assert_eq!(queues_of(&world, &exchange("in"), "order.new"), [id]);
    let all = world.catalog.bindings(&host(), None);
    assert_eq!(all, [bound("copies", "orders", ""), bound_exchange("in", "copies", "order.#")]);
    let to = Destination::Exchange(exchange("copies"));
    assert_eq!(world.catalog.bindings(&host(), Some(&to)), all[1..]);
    let refused = world.catalog.route(&host(), &exchange("copies"), &key("")).unwrap_err();
    assert_eq!(refused.code, ErrorCode::NotAllowed);
    assert_eq!(
        world.catalog.quota_usage().iter().map(|one| one.used).max(),
        Some(2),
        "exchange-to-exchange bindings must count against the quota"
    );

    world.declarations.unbind(&host(), &bound_exchange("in", "copies", "order.#")).await.unwrap();
    world.declarations.unbind(&host(), &bound_exchange("in", "copies", "order.#")).await.unwrap();
    assert_eq!(queues_of(&world, &exchange("in"), "order.new"), []);
}

#[tokio::test]
async fn deleting_an_exchange_removes_its_bindings_in_both_directions() {
    let world = TestBroker::new().await;
    world.declare("orders").await;
    for name in ["a", "b", "c"] {
        declare(&world, name, ExchangeKind::Fanout).await;
    }
    bind(&world, bound_exchange("a", "b", "")).await;
    bind(&world, bound_exchange("b", "c", "")).await;
    bind(&world, bound("b", "orders", "")).await;
    bind(&world, bound("a", "orders", "")).await;
    let error = world.declarations.delete_exchange(&host(), &exchange("b"), Unless::Used).await;
    let error = error.unwrap_err();
    assert_eq!(error.code, ErrorCode::InUse);
    assert!(error.message.contains("2 queues or exchanges"), "{}", error.message);
    world.declarations.delete_exchange(&host(), &exchange("b"), Unless::Nothing).await.unwrap();
    assert_eq!(world.catalog.bindings(&host(), None), [bound("a", "orders", "")]);
    // A redeclared exchange has none of the old bindings.
    declare(&world, "b", ExchangeKind::Fanout).await;
    assert_eq!(world.catalog.bindings(&host(), None), [bound("a", "orders", "")]);
}

#[tokio::test]
async fn alternate_exchange_counts_as_in_use_but_can_be_deleted_unconditionally() {
    let world = TestBroker::new().await;
    let id = world.declare("rest").await;
    declare(&world, "lost", ExchangeKind::Fanout).await;
    declare(&world, "events", with_alternate("lost")).await;
    bind(&world, bound("lost", "rest", "")).await;
    assert_eq!(queues_of(&world, &exchange("events"), "strange"), [id]);
    world.declarations.unbind(&host(), &bound("lost", "rest", "")).await.unwrap();
    let error = world.declarations.delete_exchange(&host(), &exchange("lost"), Unless::Used).await;
    assert!(error.unwrap_err().message.contains("is the alternate of events"));
    world.declarations.delete_exchange(&host(), &exchange("lost"), Unless::Nothing).await.unwrap();
    assert_eq!(queues_of(&world, &exchange("events"), "strange"), []);
}

/// Neither broker has read the other's unbind when its own is done.
#[tokio::test]
async fn auto_delete_exchange_is_deleted_when_two_brokers_remove_its_last_bindings() {
    let one = TestBroker::new().await;
    declare(&one, "events", auto_delete()).await;
    for name in ["a", "b"] {
        one.declare(name).await;
        bind(&one, bound("events", name, "")).await;
    }
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    one.declarations.unbind(&host(), &bound("events", "a", "")).await.unwrap();
    two.declarations.unbind(&host(), &bound("events", "b", "")).await.unwrap();
    assert_eq!(names(&two), [""; 0]);
}

#[tokio::test]
async fn auto_delete_exchange_is_deleted_however_its_last_binding_is_removed() {
    let world = TestBroker::new().await;
    let id = world.declare("orders").await;
    declare(&world, "in", ExchangeKind::Fanout).await;
    for name in ["by unbind", "by delete", "by exchange"] {
        declare(&world, name, auto_delete()).await;
    }
    world.declarations.delete_unbound_exchanges().await;
    assert_eq!(names(&world).len(), 4, "exchanges that never had a binding must stay");

    bind(&world, bound("by unbind", "orders", "a")).await;
    bind(&world, bound("by unbind", "orders", "b")).await;
    world.declarations.unbind(&host(), &bound("by unbind", "orders", "a")).await.unwrap();
    assert_eq!(names(&world).len(), 4, "an exchange with a remaining binding must stay");
    world.declarations.unbind(&host(), &bound("by unbind", "orders", "b")).await.unwrap();
    assert_eq!(names(&world), ["by delete", "by exchange", "in"]);

    bind(&world, bound_exchange("by exchange", "in", "")).await;
    world.declarations.delete_exchange(&host(), &exchange("in"), Unless::Nothing).await.unwrap();
    assert_eq!(names(&world), ["by delete"]);

    bind(&world, bound("by delete", "orders", "")).await;
    let (host, orders) = (host(), queue("orders"));
    let (deleted, ()) = tokio::join!(
        world.declarations.delete_queue(&host, &orders, false, false),
        allow_delete(&world, id)
    );
    deleted.unwrap();
    world
        .until("the exchange is deleted with the queue", |catalog| {
            catalog.exchanges(&host).len() == 1
        })
        .await;
}

/// A client can build an arbitrarily long chain of auto-delete exchanges. Deleting it recursively
/// from its last exchange would overflow the broker's stack.
#[tokio::test]
async fn chain_of_a_thousand_auto_delete_exchanges_is_deleted_iteratively() {
    let world = TestBroker::new().await;
    let name = |n: usize| exchange(&format!("e{n}"));
    let mut writes = Vec::new();
    for n in 0..1_000_usize {
        let mut record = ExchangeRecord { used: true, ..auto_delete().into() };
        record.bindings.extend(n.checked_sub(1).map(|before| records::Binding {
            exchange: name(before),
            routing_key: key(""),
            arguments: Arguments::default(),
        }));
        let path = paths::exchange(&host(), &name(n));
        world.session.make_parents(&path.parent().unwrap()).await.unwrap();
        writes.push(Write::Create { path, bytes: record.to_bytes(), ephemeral: false });
    }
    world.session.write(writes).await.unwrap();
    world
        .until("all exchanges are cached", |catalog| catalog.exchanges(&host()).len() == 1_001)
        .await;
    world.declarations.delete_exchange(&host(), &name(999), Unless::Nothing).await.unwrap();
    // The controller finishes what the request leaves undone at its timeout.
    while !names(&world).is_empty() {
        world.declarations.delete_unbound_exchanges().await;
    }
}

#[tokio::test]
async fn delivery_limit_of_0_means_unlimited() {
    let world = TestBroker::new().await;
    let (host, jobs) = (host(), queue("jobs"));
    for (made, delivery_limit) in [(true, Some(0)), (false, None)] {
        let limits = QueueLimits { delivery_limit, ..QueueLimits::default() };
        let options = QueueOptions { limits, ..QueueOptions::default() };
        let Response::Declared { created, queue, .. } =
            world.declarations.declare_queue(&host, &jobs, options).await.unwrap()
        else {
            panic!("a declare must be answered with the declared queue");
        };
        assert_eq!((created, queue.limits), (made, QueueLimits::default()));
    }
}

/// Broker 2 is connected to a lagging ensemble server. If it reported that the exchange still
/// exists, publishes to the exchange would be refused.
#[tokio::test]
async fn deleted_exchange_is_redeclared_by_a_broker_that_has_not_seen_the_deletion() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    declare(&one, "events", ExchangeKind::Fanout).await;
    one.faults().serve_stale();
    one.session.sync().await.unwrap();
    one.declarations.delete_exchange(&host(), &exchange("events"), Unless::Nothing).await.unwrap();
    declare(&two, "events", ExchangeKind::Fanout).await;
    one.session.sync().await.unwrap();
    let document = one.session.read(&paths::exchange(&host(), &exchange("events"))).await;
    assert!(document.unwrap().is_some(), "the exchange must exist after a successful declare");
}

/// There are more concurrent binds than one bind has attempts.
#[tokio::test]
async fn concurrent_binds_of_many_queues_to_one_exchange_all_succeed() {
    let (world, host) = (TestBroker::new().await, host());
    let options = ExchangeKind::Fanout;
    world.declarations.declare_exchange(&host, &exchange("events"), options).await.unwrap();
    let mut bindings = Vec::new();
    for number in 0..300 {
        let name = format!("q{number}");
        world.declare(&name).await;
        bindings.push(bound("events", &name, ""));
    }
    let binds = bindings.iter().map(|binding| world.declarations.bind(&host, binding));
    futures::future::try_join_all(binds).await.unwrap();
    assert_eq!(queues_of(&world, &exchange("events"), "").len(), bindings.len());
}
