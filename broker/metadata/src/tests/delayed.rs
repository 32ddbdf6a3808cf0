//! Delayed exchanges with their delay queues, and the declaration of grouped queues.

use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_protocol::client::{Policy, PolicyOptions, QueueLimits};
use bellwether_protocol::headers::{HeaderValue, Headers};
use serde_json::json;

use super::*;

const DELAY_QUEUE: &str = "amq.bellwether.delayed.later";

fn declaration(arguments: serde_json::Value) -> AmqpDeclaration {
    let arguments = arguments.as_object().unwrap().clone();
    AmqpDeclaration { durable: true, arguments, ..AmqpDeclaration::default() }
}

async fn declare_delayed(world: &TestBroker, name: &str) -> Result<(), ErrorCode> {
    let amqp =
        declaration(json!({"x-bellwether-type": "x-delayed-message", "x-delayed-type": "fanout"}));
    let (host, name, options) = (host(), exchange(name), ExchangeKind::Fanout.into());
    let created = world.declarations.create_exchange(&host, &name, options, amqp).await;
    created.map(drop).map_err(|error| error.code)
}

async fn declare_grouped(world: &TestBroker, options: QueueOptions) -> Result<(), ErrorCode> {
    let host = host();
    let name = queue("g");
    let amqp = declaration(json!({"x-group-by": "routing-key"}));
    let created = world.declarations.create_queue(&host, &name, options, Some(amqp), false).await;
    created.map(drop).map_err(|error| error.code)
}

fn route(world: &TestBroker, delay: HeaderValue) -> Vec<QueueId> {
    let headers = Headers([("x-delay".to_owned(), delay)].into()).encode().unwrap();
    let keys = [RoutingKey::new("").unwrap()];
    world.catalog.route_keys(&host(), &exchange("later"), &keys, Some(&headers)).unwrap().queues
}

#[tokio::test]
async fn only_a_positive_delay_leads_to_the_delay_queue() {
    let world = TestBroker::new().await;
    declare_delayed(&world, "later").await.unwrap();
    let delay_queue = world.catalog.queue_named(&host(), &queue(DELAY_QUEUE)).unwrap();
    assert_eq!(route(&world, HeaderValue::UInt(5)), [delay_queue]);
    assert_eq!(route(&world, HeaderValue::Int(-5)), []);
    assert_eq!(declare_delayed(&world, &"e".repeat(240)).await, Err(ErrorCode::InvalidOption));
}

/// Each of these would lose its messages, or bypass the permissions of its exchange.
#[tokio::test]
async fn delay_queue_takes_no_policy_binding_publish_or_other_declaration() {
    let world = TestBroker::new().await;
    declare_delayed(&world, "later").await.unwrap();
    let (host, name) = (host(), queue(DELAY_QUEUE));
    let limits = QueueLimits { max_length: Some(1), ..QueueLimits::default() };
    let options = PolicyOptions { limits, ..PolicyOptions::default() };
    let all =
        Policy { name: "all".parse().unwrap(), pattern: ".*".to_owned(), priority: 0, options };
    world.declarations.set_policy(&host, all).await.unwrap();
    world.declarations.declare_queue(&host, &queue("other"), super::options(1)).await.unwrap();
    let max_length = |name| {
        let id = world.catalog.queue_named(&host, &queue(name)).unwrap();
        world.catalog.effective_queue(id).unwrap().limits.max_length
    };
    assert_eq!((max_length("other"), max_length(DELAY_QUEUE)), (Some(1), None));

    let binding = world.declarations.bind(&host, &bound("later", DELAY_QUEUE, "")).await;
    assert_eq!(binding.unwrap_err().code, ErrorCode::NotAllowed);
    let key = RoutingKey::new(DELAY_QUEUE).unwrap();
    let routed = world.catalog.route(&host, &ExchangeName::default(), &key);
    assert_eq!(routed.unwrap_err().code, ErrorCode::NoSuchQueue);
    let declared = world.declarations.declare_queue(&host, &name, super::options(1)).await;
    assert_eq!(declared.unwrap_err().code, ErrorCode::NotAllowed);
}

#[tokio::test]
async fn groups_refuse_priorities_and_a_single_active_consumer() {
    let world = TestBroker::new().await;
    let limits = QueueLimits { max_priority: Some(3), ..QueueLimits::default() };
    for refused in [
        QueueOptions { limits, ..options(1) },
        QueueOptions { single_active_consumer: true, ..options(1) },
    ] {
        assert_eq!(declare_grouped(&world, refused).await, Err(ErrorCode::InvalidOption));
    }
    assert_eq!(declare_grouped(&world, options(1)).await, Ok(()));
}
