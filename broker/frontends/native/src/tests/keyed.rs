//! Publishes with a routing key per message. Each behaves like one frame per key.

use bellwether_cluster::metadata::test_support::options;
use bellwether_protocol::client::{
    AmqpRequest, Binding, ExchangeKind, Overflow, QueueLimits, QueueOptions,
};
use bellwether_routing::Route;

use super::*;

/// A frame whose bodies are their routing keys.
pub(super) fn keyed(first: u64, exchange: &str, keys: &[&str]) -> Publish {
    let ClientFrame::Publish(frame) = one_message(first, keys[0]) else { unreachable!() };
    let mut block = MessageBlock::builder();
    for key in keys {
        block.push_key(&frame.routing_key, &RoutingKey::new(key).unwrap());
        block.push(None, key.as_bytes());
    }
    Publish { exchange: ExchangeName::new(exchange).unwrap(), messages: block.finish(), ..frame }
}

/// The first sequence number and the keys, after checking that each message has its own key.
pub(super) fn describe(publish: &QueuePublish) -> String {
    let (mut rest, mut text) = (publish.messages.clone(), publish.first.0.to_string());
    while let Some((key, run)) = rest.split_by_key(&publish.routing_key) {
        for message in run.iter() {
            assert_eq!(message.body, key.as_str());
            text = format!("{text} {key}");
        }
    }
    text
}

impl World {
    /// The topic exchange `events` routes `o.*` to `orders`, and `r.*` to `refunds`.
    async fn with_events(refunds: QueueLimits) -> World {
        let world = World::new().await;
        let (catalog, events) = (&world.test_broker.catalog, ExchangeName::new("events").unwrap());
        let declarations = &world.test_broker.declarations;
        let limited = QueueOptions { limits: refunds, ..options(1) };
        declarations.declare_queue(&host(), &queue("refunds"), limited).await.unwrap();
        declarations.declare_exchange(&host(), &events, ExchangeKind::Topic).await.unwrap();
        for (to, key) in [("orders", "o.*"), ("refunds", "r.*")] {
            let binding = Binding::of_queue(events.clone(), queue(to), key.parse().unwrap());
            declarations.bind(&host(), &binding).await.unwrap();
        }
        catalog.catch_up(tokio::time::Instant::now() + TEST_TIMEOUT).await.unwrap();
        world
    }

    /// Like `with_events`, with a producer.
    async fn with_producer_and_events(refunds: QueueLimits) -> World {
        let mut world = World::with_events(refunds).await;
        world.attach_producer().await;
        world
    }

    /// The next `count` publishes that reach the shard, in their order for each queue.
    async fn runs(&self, count: usize) -> Vec<QueuePublish> {
        let mut runs = Vec::new();
        while runs.len() < count {
            runs.extend(self.shard_takes_publishes().await);
        }
        runs.sort_by_key(|run| run.queue != self.orders);
        runs
    }

    async fn described_runs(&self, count: usize) -> Vec<String> {
        self.runs(count).await.iter().map(describe).collect()
    }

    /// The first sequence number and the error code of the next failure.
    pub(super) async fn failed_publish(&mut self) -> (u64, ErrorCode) {
        match self.answer().await {
            BrokerFrame::PublishFailed { range, error, .. } => (range.first.0, error.code),
            other => panic!("expected PublishFailed, got {other:?}"),
        }
    }
}

#[tokio::test]
async fn consecutive_keys_with_the_same_queues_stay_together() {
    let mut world = World::with_producer_and_events(QueueLimits::default()).await;
    let keys = ["o.a", "o.b", "o.a", "r.a", "r.b", "o.c"];
    world.send(ClientFrame::Publish(keyed(1, "events", &keys))).await;
    let runs = world.runs(3).await;
    let described: Vec<_> = runs.iter().map(describe).collect();
    assert_eq!(described, ["1 o.a o.b o.a", "6 o.c", "4 r.a r.b"]);
    assert_eq!(runs.iter().filter(|run| run.queue == world.orders).count(), 2);

    runs[2].origin.outcomes(vec![(runs[2].token, Ok(()))]);
    let ranges = vec![SeqRange { first: Seq(4), last: Seq(5) }];
    assert_eq!(world.answer().await, BrokerFrame::Confirmed { producer: PRODUCER, ranges });
}

/// G1: storing message 3 would make a resend of message 2 look like a duplicate.
#[tokio::test]
async fn an_unknown_queue_fails_its_message_and_the_later_ones() {
    let mut world = World::with_producer_and_events(QueueLimits::default()).await;
    world.send(ClientFrame::Publish(keyed(1, "", &["orders", "missing", "orders"]))).await;
    assert_eq!(world.failed_publish().await, (2, ErrorCode::NoSuchQueue));
    assert_eq!(world.failed_publish().await, (3, ErrorCode::OutOfSequence));
    assert_eq!(world.described_runs(1).await, ["1 orders"]);
}

#[tokio::test]
async fn an_unexpected_route_fails_its_message_and_the_later_ones() {
    let mut world = World::with_producer_and_events(QueueLimits::default()).await;
    let frame = keyed(1, "events", &["o.a", "o.b", "r.a", "o.c"]);
    let route = world.test_broker.catalog.route(&host(), &frame.exchange, &frame.routing_key);
    let Ok(Route::To(orders)) = route else { panic!("{route:?}") };
    world.send(ClientFrame::Publish(Publish { expected_route: Some(orders.stamp), ..frame })).await;
    assert_eq!(world.failed_publish().await, (3, ErrorCode::Rerouted));
    assert_eq!(world.failed_publish().await, (4, ErrorCode::OutOfSequence));
    assert_eq!(world.described_runs(1).await, ["1 o.a o.b"]);
}

#[tokio::test]
async fn an_unroutable_mandatory_message_fails_alone_and_names_its_key() {
    let mut world = World::with_producer_and_events(QueueLimits::default()).await;
    let frame = keyed(1, "events", &["o.a", "unbound", "o.b"]);
    world.send(ClientFrame::Publish(Publish { mandatory: true, ..frame })).await;
    let BrokerFrame::PublishFailed { range, error, .. } = world.answer().await else { panic!() };
    assert_eq!((range.first, range.last, error.code), (Seq(2), Seq(2), ErrorCode::Unroutable));
    assert!(error.message.contains("unbound"), "{}", error.message);
    assert_eq!(world.described_runs(2).await, ["1 o.a", "3 o.b"]);
}

#[tokio::test]
async fn a_queue_that_rejects_overflow_gets_runs_within_its_limit() {
    let overflow = Overflow::RejectPublish;
    let limits = QueueLimits { max_length: Some(2), overflow, ..QueueLimits::default() };
    let mut world = World::with_producer_and_events(limits).await;
    world.send(ClientFrame::Publish(keyed(1, "events", &["r.a", "r.b", "r.b"]))).await;
    assert_eq!(world.described_runs(3).await, ["1 r.a", "2 r.b", "3 r.b"]);
}

/// G5. A publish to an unknown name is parked until the catalog has caught up.
#[tokio::test]
async fn keyed_messages_wait_behind_a_parked_publish() {
    let mut world = World::with_producer_and_events(QueueLimits::default()).await;
    world.client.feed(one_message(1, "missing")).await.unwrap();
    world.send(ClientFrame::Publish(keyed(2, "events", &["o.b", "o.c"]))).await;
    assert_eq!(world.failed_publish().await, (1, ErrorCode::NoSuchQueue));
    assert_eq!(world.failed_publish().await, (2, ErrorCode::OutOfSequence));
}

#[tokio::test]
async fn an_importer_keeps_each_key_and_ignores_the_bindings() {
    let mut world = World::with_events(QueueLimits::default()).await;
    let (name, queue) = ("import".parse().unwrap(), queue("orders"));
    world
        .done(Request::Amqp(AmqpRequest::AttachImporter { producer: PRODUCER, name, queue }))
        .await;
    world.send(ClientFrame::Publish(keyed(1, "events", &["r.a", "r.b"]))).await;
    let runs = world.runs(2).await;
    assert!(runs.iter().all(|run| run.queue == world.orders));
    assert_eq!(runs.iter().map(describe).collect::<Vec<_>>(), ["1 r.a", "2 r.b"]);
}
