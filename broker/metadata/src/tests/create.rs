//! Create-if-absent declarations, and redeclares that the cache answers.

use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_protocol::client::{DeadLetters, Lifetime, Overflow, QueueLimits};

use super::*;

fn durable() -> AmqpDeclaration {
    AmqpDeclaration { durable: true, ..AmqpDeclaration::default() }
}

async fn create(
    world: &TestBroker,
    name: &str,
    options: QueueOptions,
) -> Result<(Arc<QueueDefinition>, bool), ErrorBody> {
    world.declarations.create_queue(&host(), &queue(name), options, Some(durable()), false).await
}

#[tokio::test]
async fn amqp_options_that_native_declarations_refuse_are_stored() {
    let one = TestBroker::new().await;
    let lenient = QueueOptions {
        limits: QueueLimits {
            message_ttl_ms: Some(0),
            max_length: Some(0),
            max_priority: Some(255),
            overflow: Overflow::RejectPublish,
            ..QueueLimits::default()
        },
        dead_letters: DeadLetters { exchange: Some(ExchangeName::default()), routing_key: None },
        lifetime: Lifetime { expires_ms: Some(1), auto_delete: false },
        ..options(1)
    };
    let (host, name) = (host(), queue("q"));
    let refused = one.declarations.create_queue(&host, &name, lenient.clone(), None, true).await;
    assert_eq!(refused.unwrap_err().code, ErrorCode::InvalidOption);
    let (definition, created) = create(&one, "q", lenient.clone()).await.unwrap();
    assert!(created);
    assert_eq!((definition.limits, &definition.amqp), (lenient.limits, &Some(durable())));
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    assert_eq!(two.catalog.find_queue(&host, &name), Some(definition));
}

#[tokio::test]
async fn two_brokers_that_create_the_same_objects_make_one_of_each() {
    let one = TestBroker::new().await;
    let two = TestBroker::join(one.embedded.clone(), 2, Vec::new()).await;
    let (a, b) = tokio::join!(create(&one, "q", options(1)), create(&two, "q", options(2)));
    let (a, b) = (a.unwrap(), b.unwrap());
    assert!(a.0 == b.0 && a.1 != b.1, "{a:?} {b:?}");

    let (host, name) = (host(), exchange("e"));
    let looped = ExchangeOptions { alternate: Some(name.clone()), ..ExchangeKind::Topic.into() };
    let absent = ExchangeOptions { alternate: Some(exchange("absent")), ..looped.clone() };
    let (a, b) = tokio::join!(
        one.declarations.create_exchange(&host, &name, looped, durable()),
        two.declarations.create_exchange(&host, &name, absent, durable())
    );
    let (a, b) = (a.unwrap(), b.unwrap());
    assert!(a.0 == b.0 && a.2 != b.2, "{a:?} {b:?}");
    assert_eq!(queues_of(&one, &name, "key"), []);
}

#[tokio::test]
async fn unchanged_redeclares_succeed_without_the_coordinator() {
    let world = TestBroker::new().await;
    let (declarations, host, events) = (&world.declarations, host(), exchange("events"));
    let expiring = QueueOptions {
        lifetime: Lifetime { expires_ms: Some(60_000), auto_delete: false },
        ..options(1)
    };
    let id = create(&world, "q", options(1)).await.unwrap().0.queue;
    create(&world, "expiring", expiring.clone()).await.unwrap();
    declarations
        .create_exchange(&host, &events, ExchangeKind::Topic.into(), durable())
        .await
        .unwrap();
    declarations.bind(&host, &bound("events", "q", "a")).await.unwrap();
    world.isolate();

    assert!(!create(&world, "q", options(1)).await.unwrap().1);
    assert_eq!(world.declare("q").await, id, "a native redeclare ignores the AMQP declaration");
    declarations.declare_exchange(&host, &events, ExchangeKind::Topic).await.unwrap();
    declarations.bind(&host, &bound("events", "q", "a")).await.unwrap();
    for refused in [
        create(&world, "new", options(1)).await.map(drop),
        declarations.declare_queue(&host, &queue("q"), options(2)).await.map(drop),
        declarations.declare_queue(&host, &queue("expiring"), expiring).await.map(drop),
        declarations.declare_exchange(&host, &events, ExchangeKind::Fanout).await,
        declarations.bind(&host, &bound("events", "q", "b")).await,
    ] {
        assert_eq!(refused.unwrap_err().code, ErrorCode::CoordinatorUnavailable);
    }
}

/// The other site may have deleted the queue meanwhile (G8).
#[tokio::test]
async fn a_broker_in_a_minority_answers_no_native_redeclare_from_its_cache() {
    use crate::test_support::{incarnation_of, register};
    let world = TestBroker::new().await;
    let redeclare =
        async || world.declarations.declare_queue(&host(), &queue("q"), options(1)).await;
    redeclare().await.unwrap();
    register(&*world.session, incarnation_of(2)).await;
    world.until("broker 2 is known", |catalog| catalog.addresses().len() == 2).await;
    world.isolate();
    assert_eq!(redeclare().await.unwrap_err().code, ErrorCode::CoordinatorUnavailable);
    world.peers.connected.store(true, std::sync::atomic::Ordering::Release);
    redeclare().await.unwrap();
}

#[tokio::test]
async fn virtual_host_exists_once_something_names_it() {
    let world = TestBroker::new().await;
    let other = VirtualHost::new("other").unwrap();
    assert!(world.catalog.virtual_host_exists(&host()));
    assert!(!world.catalog.virtual_host_exists(&other));
    world
        .declarations
        .declare_exchange(&other, &exchange("e"), ExchangeKind::Direct)
        .await
        .unwrap();
    assert!(world.catalog.virtual_host_exists(&other));
}

#[tokio::test]
async fn later_registration_of_a_broker_is_preferred() {
    let world = TestBroker::new().await;
    for (count, number) in [(2, 5), (3, 9), (4, 1)] {
        let incarnation =
            BrokerIncarnation { broker: BrokerId(2), incarnation: Incarnation(number) };
        register(&*world.session, incarnation).await;
        world
            .until("the registration is cached", |catalog| catalog.live_brokers().len() == count)
            .await;
        let tree = world.catalog.tree();
        assert_eq!(tree.broker_by_id(BrokerId(2)).unwrap().incarnation, incarnation);
    }
}
