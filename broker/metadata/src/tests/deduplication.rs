//! Declaring deduplicating queues and exchanges, and queues that earlier releases have declared.

use bellwether_coordinator::records::{AmqpDeclaration, QueueDefinition};
use bellwether_protocol::deduplication::Deduplication;
use serde_json::{Value, json};

use super::*;

const CACHE_QUEUE: &str = "amq.bellwether.delayed.once";

fn declaration(arguments: &Value) -> AmqpDeclaration {
    let arguments = arguments.as_object().unwrap().clone();
    AmqpDeclaration { durable: true, arguments, ..AmqpDeclaration::default() }
}

async fn declare_jobs(world: &TestBroker, arguments: &Value) -> Result<(), ErrorCode> {
    let amqp = Some(declaration(arguments));
    let created =
        world.declarations.create_queue(&host(), &queue("jobs"), options(1), amqp, false).await;
    created.map(drop).map_err(|error| error.code)
}

async fn declare_once(world: &TestBroker, size: u64) -> Result<(), ErrorCode> {
    let amqp =
        declaration(&json!({"x-bellwether-type": "x-message-deduplication", "x-cache-size": size}));
    let options = ExchangeKind::Fanout.into();
    let created =
        world.declarations.create_exchange(&host(), &exchange("once"), options, amqp).await;
    created.map(drop).map_err(|error| error.code)
}

fn in_effect(world: &TestBroker, name: &str) -> Option<Deduplication> {
    let id = world.catalog.queue_named(&host(), &queue(name)).unwrap();
    world.catalog.effective_queue(id).unwrap().behavior.deduplication.clone()
}

#[tokio::test]
async fn only_the_creation_of_a_queue_refuses_invalid_arguments() {
    let world = TestBroker::new().await;
    let invalid = json!({"x-message-deduplication": true, "x-cache-ttl": -1});
    let stream = json!({"x-message-deduplication": true, "x-queue-type": "stream"});
    for arguments in [&invalid, &stream] {
        assert_eq!(declare_jobs(&world, arguments).await, Err(ErrorCode::InvalidOption));
    }
    declare_jobs(&world, &json!({"x-message-deduplication": true, "x-cache-size": 5}))
        .await
        .unwrap();
    assert_eq!(declare_jobs(&world, &invalid).await, Ok(()));
    assert_eq!(in_effect(&world, "jobs"), Some(Deduplication::default()));
}

#[tokio::test]
async fn queue_of_an_earlier_release_ignores_its_arguments_and_says_so() {
    let world = TestBroker::new().await;
    let stored = br#"{"queue":"00000000-0000-4000-8000-000000000001","virtual_host":"/","name":"q",
        "replicas_wanted":1,"min_isr":1,
        "amqp":{"durable":true,"arguments":{"x-message-deduplication":true}}}"#;
    let settings = world.catalog.effective_settings(&QueueDefinition::parse(stored).unwrap());
    assert_eq!(settings.deduplication(), None);
    assert!(settings.ignored[0].reason.contains("earlier release"), "{settings:?}");
}

#[tokio::test]
async fn only_a_routable_message_reaches_the_keys_of_an_exchange() {
    let world = TestBroker::new().await;
    declare_once(&world, 10).await.unwrap();
    let keys = [RoutingKey::new("").unwrap()];
    let route =
        || world.catalog.route_keys(&host(), &exchange("once"), &keys, None).unwrap().queues;
    assert_eq!(route(), []);
    declare_jobs(&world, &json!({})).await.unwrap();
    world.declarations.bind(&host(), &bound("once", "jobs", "")).await.unwrap();
    assert_eq!(route(), [world.catalog.queue_named(&host(), &queue(CACHE_QUEUE)).unwrap()]);
}

#[tokio::test]
async fn exchange_that_is_declared_again_has_new_options_and_none_of_the_old_keys() {
    let world = TestBroker::new().await;
    for (generation, size) in [(0, 10), (1, 20)] {
        declare_once(&world, size).await.unwrap();
        let expected = Deduplication { size: Some(size), generation, ..Deduplication::default() };
        assert_eq!(in_effect(&world, CACHE_QUEUE), Some(expected));
        world
            .declarations
            .delete_exchange(&host(), &exchange("once"), crate::Unless::Nothing)
            .await
            .unwrap();
    }
}
