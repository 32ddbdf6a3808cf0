//! Routing by several keys, and routing of dead letters that no queue matches.

use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_protocol::headers::Headers;
use bellwether_protocol::stream::{QUEUE_TYPE_ARGUMENT, STREAM_TYPE};
use bellwether_protocol::topic_log;
use bellwether_shard::shard::dead_letter_port::{DeadLetterRoute, SourceQueue};

use super::*;

fn route_keys(world: &TestBroker, to: &str, keys: &[&str]) -> Vec<QueueId> {
    let keys: Vec<_> = keys.iter().map(|one| key(one)).collect();
    world.catalog.route_keys(&host(), &exchange(to), &keys, None).unwrap().queues
}

fn route_dead_letter(world: &TestBroker, to: &str, drops_unroutable: bool) -> DeadLetterRoute {
    let source = SourceQueue {
        queue: QueueId(Uuid::nil()),
        virtual_host: host(),
        name: queue("jobs"),
        exchange: exchange(to),
        routing_key: None,
        drops_unroutable,
        restarts_history: false,
        is_delay_queue: false,
        is_exchange_cache: false,
    };
    let letter = (vec![key("nobody"), key("orders")], Headers::default());
    world.catalog.route_dead_letters(&source, &[letter], |_, _| false).remove(0)
}

#[tokio::test]
async fn default_exchange_routes_each_key_that_names_a_queue_once() {
    let world = TestBroker::new().await;
    let orders = world.declare("orders").await;
    assert_eq!(route_keys(&world, "", &["nobody", "orders", "", "orders"]), [orders]);
    assert_eq!(route_keys(&world, "", &["nobody"]), []);
    assert_eq!(route_dead_letter(&world, "", true), DeadLetterRoute::To(vec![orders]));
}

#[tokio::test]
async fn every_exchange_on_the_route_matches_all_keys() {
    let world = TestBroker::new().await;
    let (orders, rest) = (world.declare("orders").await, world.declare("rest").await);
    let first =
        ExchangeOptions { alternate: Some(exchange("other")), ..ExchangeKind::Direct.into() };
    let exchanges = [
        ("other", ExchangeKind::Fanout.into()),
        ("second", ExchangeKind::Topic.into()),
        ("first", first),
    ];
    for (name, options) in exchanges {
        world.declarations.declare_exchange(&host(), &exchange(name), options).await.unwrap();
    }
    for binding in [
        bound_exchange("first", "second", "a"),
        bound("second", "orders", "b"),
        bound("other", "rest", ""),
    ] {
        world.declarations.bind(&host(), &binding).await.unwrap();
    }
    assert_eq!(route_keys(&world, "first", &["", "a", "b", "b"]), [orders]);
    assert_eq!(route_keys(&world, "first", &["", "b"]), [rest]);
}

/// G1: a cache that lacks a binding must not cause the loss of a dead letter that has a target.
#[tokio::test]
async fn dead_letter_is_dropped_only_while_the_cache_is_complete_and_current() {
    let world = TestBroker::new().await;
    world.declare("orders").await;
    assert_eq!(route_dead_letter(&world, "missing", true), DeadLetterRoute::Dropped);
    assert_eq!(route_dead_letter(&world, "missing", false), DeadLetterRoute::Unroutable);
    world.catalog.set_complete(false);
    assert_eq!(route_dead_letter(&world, "missing", true), DeadLetterRoute::NotKnownYet);
    world.catalog.set_complete(true);
    world.isolate();
    assert_eq!(route_dead_letter(&world, "missing", true), DeadLetterRoute::Unroutable);
}

/// Another broker may have answered a subscription that this one has yet to read.
#[tokio::test]
async fn dead_letter_without_a_known_subscriber_goes_to_the_topic_log_unless_it_can_wait() {
    struct Nobody;
    impl TopicSubscribers for Nobody {
        fn matches(&self, _: QueueId, _: &[&RoutingKey], _: Option<&bytes::Bytes>) -> Option<bool> {
            Some(false)
        }

        fn version(&self) -> u64 {
            0
        }
    }
    let world = TestBroker::new().await;
    let arguments = [(QUEUE_TYPE_ARGUMENT.to_owned(), STREAM_TYPE.into())].into_iter().collect();
    let stream = Some(AmqpDeclaration { arguments, durable: true, ..AmqpDeclaration::default() });
    let declarations = &world.declarations;
    let host = host();
    let name = topic_log::queue_name();
    let (log, _) =
        declarations.create_queue(&host, &name, options(1), stream, false).await.unwrap();
    let to = topic_log::EXCHANGE;
    let kind = ExchangeKind::Topic.into();
    declarations.create_exchange(&host, &exchange(to), kind, Default::default()).await.unwrap();
    declarations.bind(&host, &bound(to, topic_log::QUEUE, "#")).await.unwrap();

    // After a restart, the subscriptions are not loaded yet.
    assert_eq!(route_dead_letter(&world, to, false), DeadLetterRoute::NotKnownYet);
    let nobody = Arc::new(Nobody);
    world.catalog.set_topic_subscribers(Arc::<Nobody>::downgrade(&nobody));
    assert_eq!(route_dead_letter(&world, to, true), DeadLetterRoute::To(vec![log.queue]));
    assert_eq!(route_dead_letter(&world, to, false), DeadLetterRoute::Unroutable);
}
