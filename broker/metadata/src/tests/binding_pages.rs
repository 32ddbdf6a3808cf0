//! Queues whose bindings fill several pages.

use bellwether_coordinator::coordinator::{Document, Path};
use bellwether_coordinator::records::{self, BINDINGS_BYTES_MAX, BindingsRecord};
use futures::future::{join_all, try_join_all};

use super::ephemeral::exclusive;
use super::*;
use crate::cache::tree::without_destination;

/// Enough bindings for page 0 and several others.
pub(super) const MANY: usize = 120;

/// A binding of about 300 bytes, so that page 0 takes 57 and each other page 15.
fn long(to: &str, number: usize) -> Binding {
    bound("events", to, &format!("{number:0>250}"))
}

/// Stores a binding as the early metadata formats did: in the destination's own document, and
/// without the mark of an exact binding.
pub(super) async fn store_legacy_binding(world: &TestBroker, binding: &Binding) {
    let stored = records::Binding {
        exchange: binding.exchange.clone(),
        routing_key: binding.routing_key.clone(),
        arguments: binding.arguments.clone(),
    };
    let write = match &binding.destination {
        Destination::Queue(name) => {
            let path = paths::bindings(world.catalog.queue_named(&host(), name).unwrap());
            let bytes = BindingsRecord { bindings: vec![stored], ..Default::default() }.to_bytes();
            world.session.make_parents(&path).await.unwrap();
            match world.session.read(&path).await.unwrap() {
                Some(document) => Write::Set { path, bytes, version: document.version },
                None => Write::Create { path, bytes, ephemeral: false },
            }
        }
        Destination::Exchange(name) => {
            let path = paths::exchange(&host(), name);
            let document = world.session.read(&path).await.unwrap().unwrap();
            let mut record = records::ExchangeRecord::parse(&document.bytes).unwrap();
            record.bindings.push(stored);
            Write::Set { path, bytes: record.to_bytes(), version: document.version }
        }
    };
    world.session.write(vec![write]).await.unwrap();
    world.until("the binding is loaded", |catalog| catalog.has_binding(&host(), binding)).await;
}

pub(super) async fn broker() -> TestBroker {
    let world = TestBroker::new().await;
    declare_events(&world).await;
    world
}

pub(super) async fn declare_events(world: &TestBroker) {
    let events = exchange("events");
    world.declarations.declare_exchange(&host(), &events, ExchangeKind::Direct).await.unwrap();
}

async fn bind_all(world: &TestBroker, to: &str, numbers: std::ops::Range<usize>) {
    for number in numbers {
        let binding = long(to, number);
        world.declarations.bind(&host(), &binding).await.unwrap();
        assert!(world.catalog.has_binding(&host(), &binding));
    }
}

/// The queue's pages in the coordinator.
pub(super) async fn pages(world: &TestBroker, id: QueueId) -> Vec<(Path, Document)> {
    world.session.sync().await.unwrap();
    let paths: Vec<Path> = (0..=u8::MAX).map(|page| paths::bindings_page(id, page)).collect();
    let documents = world.session.read_many(&paths).await.unwrap();
    paths.into_iter().zip(documents).filter_map(|(path, page)| Some((path, page?))).collect()
}

/// The sorted numbers of the stored bindings, with any duplicates.
pub(super) async fn stored(world: &TestBroker, id: QueueId) -> Vec<usize> {
    let pages = pages(world, id).await.into_iter();
    let all = pages.flat_map(|(_, page)| BindingsRecord::parse(&page.bytes).unwrap().bindings);
    let mut numbers: Vec<usize> =
        all.map(|binding| binding.routing_key.as_str().parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

#[tokio::test]
async fn bind_and_unbind_rewrite_one_small_page_and_new_brokers_load_all() {
    let world = broker().await;
    let id = world.declare("q").await;
    bind_all(&world, "q", 0..50).await;
    assert_eq!(pages(&world, id).await.len(), 1);
    bind_all(&world, "q", 50..MANY).await;

    let before = pages(&world, id).await;
    bind_all(&world, "q", MANY..MANY + 1).await;
    world.declarations.unbind(&host(), &long("q", 60)).await.unwrap();
    let after = pages(&world, id).await;
    let changed: Vec<_> = after.iter().filter(|page| !before.contains(page)).collect();
    assert_eq!(changed.len(), 2);
    assert!(changed.iter().all(|(_, page)| page.bytes.len() < 5_000));

    let other = TestBroker::join(world.embedded.clone(), 2, Vec::new()).await;
    let expected: Vec<_> = (0..=MANY).filter(|n| *n != 60).map(|n| long("q", n)).collect();
    assert_eq!(other.catalog.bindings(&host(), None), expected);
    assert_eq!(queues_of(&other, &exchange("events"), long("q", MANY).routing_key.as_str()), [id]);
}

#[tokio::test]
async fn emptied_pages_are_used_again() {
    let world = broker().await;
    let id = world.declare("q").await;
    bind_all(&world, "q", 0..MANY).await;
    let count = pages(&world, id).await.len();
    for number in 60..400 {
        world.declarations.unbind(&host(), &long("q", number)).await.unwrap();
        bind_all(&world, "q", number + 60..number + 61).await;
    }
    assert_eq!(pages(&world, id).await.len(), count);
    assert!(stored(&world, id).await.into_iter().eq((0..60).chain(400..460)));
}

#[tokio::test]
async fn concurrent_changes_through_two_brokers_store_each_binding_once() {
    let (one, host) = (broker().await, host());
    let id = one.declare("q").await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let all: Vec<_> = (0..2 * MANY).map(|number| long("q", number)).collect();
    let (first, second) = all.split_at(MANY);
    tokio::try_join!(
        try_join_all(first.iter().map(|binding| one.declarations.bind(&host, binding))),
        try_join_all(first.iter().rev().map(|binding| two.declarations.bind(&host, binding))),
    )
    .unwrap();
    assert!(stored(&one, id).await.into_iter().eq(0..MANY));
    tokio::try_join!(
        try_join_all(first.iter().map(|binding| one.declarations.unbind(&host, binding))),
        try_join_all(second.iter().map(|binding| two.declarations.bind(&host, binding))),
    )
    .unwrap();
    assert!(stored(&one, id).await.into_iter().eq(MANY..2 * MANY));
    for world in [&one, &two] {
        world.until("both agree", |catalog| catalog.bindings(&host, None) == second).await;
    }
}

#[tokio::test]
async fn stale_cache_neither_duplicates_nor_misses_a_binding() {
    let (one, host) = (broker().await, host());
    let id = one.declare("q").await;
    bind_all(&one, "q", 0..60).await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    one.faults().drop_changes();
    bind_all(&one, "q", 60..MANY).await;
    bind_all(&two, "q", 90..91).await;
    assert!(stored(&one, id).await.into_iter().eq(0..MANY));

    one.declarations.unbind(&host, &long("q", 90)).await.unwrap();
    bind_all(&two, "q", 90..91).await;
    assert!(stored(&one, id).await.into_iter().eq(0..MANY), "the cached binding was gone");
    one.declarations.unbind(&host, &long("q", 90)).await.unwrap();
    assert!(!stored(&one, id).await.contains(&90), "the cache lacked the binding");
}

#[tokio::test]
async fn lost_requests_and_replies_store_each_binding_once() {
    let world = broker().await;
    let id = world.declare("q").await;
    bind_all(&world, "q", 0..60).await;
    for number in 60..90 {
        match number % 2 {
            0 => world.faults().lose_replies(1),
            _ => world.faults().lose_requests(1),
        }
        bind_all(&world, "q", number..number + 1).await;
    }
    assert!(stored(&world, id).await.into_iter().eq(0..90));
}

#[tokio::test]
async fn quota_is_exact_across_pages_and_brokers() {
    let (one, host) = (broker().await, host());
    let id = one.declare("q").await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    for world in [&one, &two] {
        world.set_quotas(|quotas| quotas.bindings_per_queue_max = 100);
    }
    let bind = async |n: usize| [&one, &two][n % 2].declarations.bind(&host, &long("q", n)).await;
    let results = join_all((0..MANY).map(bind)).await;
    let refused: Vec<_> =
        results.into_iter().filter_map(|result| Some(result.err()?.code)).collect();
    assert_eq!(refused, [ErrorCode::LimitReached; MANY - 100]);
    assert_eq!(stored(&one, id).await.len(), 100);
}

/// A restore checks the limit against one document, so pages must reach it at the same binding.
#[tokio::test]
async fn large_single_document_stays_in_place_and_counts_against_the_size_limit() {
    let world = broker().await;
    let id = world.declare("q").await;
    bind_all(&world, "q", 0..1).await;
    let document = |count| {
        let bindings = (0..count).map(|number| without_destination(&long("q", number))).collect();
        BindingsRecord { bindings, ..BindingsRecord::default() }.to_bytes()
    };
    let each = document(2).len() - document(1).len();
    let fitting = (BINDINGS_BYTES_MAX - document(1).len()) / each + 1;
    let (path, bytes) = (paths::bindings(id), document(fitting - 20));
    world.session.write(vec![Write::Set { path, bytes, version: Version(0) }]).await.unwrap();
    bind_all(&world, "q", fitting - 21..fitting).await;
    let refused = world.declarations.bind(&host(), &long("q", fitting)).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::LimitReached);
    assert_eq!(pages(&world, id).await.len(), 3);
    assert!(stored(&world, id).await.into_iter().eq(0..fitting));
}

/// Guarantee G8.
#[tokio::test]
async fn deleted_queue_takes_all_pages_along_and_a_stale_broker_binds_its_successor() {
    let (one, host, name) = (broker().await, host(), queue("q"));
    let id = one.declare("q").await;
    bind_all(&one, "q", 0..MANY).await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    one.faults().drop_changes();
    let deleting = one.declarations.delete_queue(&host, &name, false, false);
    tokio::join!(deleting, allow_delete(&one, id)).0.unwrap();
    assert_eq!(one.catalog.tree().bindings_count(), 0);
    let next = one.declare("q").await;
    two.declarations.bind(&host, &long("q", MANY)).await.unwrap();
    assert_eq!(pages(&one, id).await, []);
    assert_eq!(stored(&one, next).await, [MANY]);
}

/// Whichever write is first, no binding may apply to the next exchange of that name.
#[tokio::test]
async fn deleted_exchange_leaves_no_binding_in_any_page_even_with_a_racing_bind() {
    let (world, host, events) = (broker().await, host(), exchange("events"));
    let id = world.declare("q").await;
    bind_all(&world, "q", 0..MANY).await;
    let used = world.declarations.delete_exchange(&host, &events, Unless::Used).await.unwrap_err();
    assert!(used.message.contains("bindings to 1 queues"), "{}", used.message);
    for head_start in 0..40 {
        let binding = async {
            for _ in 0..head_start {
                tokio::task::yield_now().await;
            }
            world.declarations.bind(&host, &long("q", MANY)).await
        };
        let deleting = world.declarations.delete_exchange(&host, &events, Unless::Nothing);
        let (deleted, bound) = tokio::join!(deleting, binding);
        deleted.unwrap();
        assert!(bound.err().is_none_or(|error| error.code == ErrorCode::NoSuchExchange));
        assert_eq!(stored(&world, id).await, [0; 0], "head start {head_start}");
        declare_events(&world).await;
        bind_all(&world, "q", 0..head_start % 2).await;
    }
}

#[tokio::test]
async fn pages_of_an_ephemeral_queue_are_ephemeral_and_deleted_with_it() {
    let world = broker().await;
    let name = bellwether_shard::names::ephemeral::name(bellwether_shard::names::ephemeral::id(
        world.me.broker,
        1,
    ));
    let path_bytes = || world.catalog.tree().ephemeral_path_bytes(world.me.broker, 60);
    let id = exclusive(&world, &name).await;
    assert!(world.declarations.flush_deferred(tokio::time::Instant::now() + TEST_TIMEOUT).await);
    let unbound = path_bytes();
    bind_all(&world, &name, 0..MANY).await;
    let stored = pages(&world, id).await;
    assert!(stored.len() > 3 && stored.iter().all(|(_, page)| page.own_ephemeral));
    assert!(path_bytes() > unbound + 300, "pages count against the session's budget");
    assert!(!world.declarations.try_defer_delete(id).await);
    world.declarations.delete_ephemeral(id).await.unwrap();
    assert_eq!(pages(&world, id).await, []);
    assert_eq!((path_bytes(), world.catalog.tree().bindings_count()), (0, 0));
}

#[tokio::test]
async fn unreadable_page_is_reported_and_left_unchanged() {
    let world = broker().await;
    let id = world.declare("q").await;
    bind_all(&world, "q", 0..1).await;
    let (path, bytes) = (paths::bindings(id), bytes::Bytes::from_static(b"{}"));
    world.session.write(vec![Write::Set { path, bytes, version: Version(0) }]).await.unwrap();
    let refused = world.declarations.bind(&host(), &long("q", 1)).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::Internal);
    assert_eq!(pages(&world, id).await[0].1.bytes, "{}");
}
