//! Ephemeral queues of native connections.

use bellwether_protocol::client::{Binding, ExchangeKind, QueueOptions, QueueSummary};

use super::*;

fn declare(name: Option<&str>) -> Request {
    Request::DeclareEphemeral { queue: name.map(queue), options: QueueOptions::default() }
}

impl World {
    async fn declared(&mut self, name: Option<&str>) -> (QueueSummary, bool) {
        match self.done(declare(name)).await {
            Response::Declared { queue, created, .. } => (*queue, created),
            other => panic!("expected Declared, got {other:?}"),
        }
    }

    /// Continues on a new connection, and returns the previous one.
    async fn switch_connection(&mut self) -> Framed<DuplexStream, FrameCodec<BrokerFrame>> {
        let other = self.another().await;
        std::mem::replace(&mut self.client, other)
    }
}

#[tokio::test]
async fn an_ephemeral_queue_is_deleted_when_its_connection_ends() {
    let mut world = World::new().await;
    let (summary, created) = world.declared(None).await;
    assert!(created && summary.name.as_str().starts_with("amq.gen-"));
    assert_eq!(summary.replicas.len(), 1);
    drop(world.switch_connection().await);
    let is_gone = |catalog: &Catalog| catalog.queue_named(&host(), &summary.name).is_none();
    world.test_broker.until("the queue is deleted", is_gone).await;
}

#[tokio::test]
async fn only_the_owner_uses_an_ephemeral_queue_but_anyone_publishes_to_it() {
    let mut world = World::new().await;
    let (summary, _) = world.declared(Some("mine")).await;
    let exchange = ExchangeName::new("events").unwrap();
    let options = ExchangeKind::Fanout.into();
    world.done(Request::DeclareExchange { exchange: exchange.clone(), options }).await;
    let binding = Binding::of_queue(exchange, queue("mine"), RoutingKey::new("").unwrap());
    world.done(Request::Bind(binding.clone())).await;
    world.attach_consumer_by(attach_consumer("mine")).await;

    let _owner = world.switch_connection().await;
    for request in [
        declare(Some("mine")),
        attach_consumer("mine"),
        Request::Bind(binding.clone()),
        Request::Unbind(binding),
        Request::PurgeQueue { queue: queue("mine") },
        Request::DeleteQueue { queue: queue("mine"), if_unused: false, if_empty: false },
    ] {
        assert_eq!(world.refused(request.clone()).await.code, ErrorCode::NotAllowed, "{request:?}");
    }
    world.done(Request::DeleteEphemeral { queue: summary.id }).await;
    world.attach_producer().await;
    world.publish(1, "mine").await;
    assert_eq!(world.shard_takes_publishes().await[0].queue, summary.id);
}

#[tokio::test]
async fn a_redeclare_must_match_and_cannot_take_over_a_durable_queue() {
    let mut world = World::new().await;
    let (first, _) = world.declared(Some("mine")).await;
    assert_eq!(world.declared(Some("mine")).await, (first, false));
    let options = QueueOptions { single_active_consumer: true, ..QueueOptions::default() };
    let other = Request::DeclareEphemeral { queue: Some(queue("mine")), options };
    assert_eq!(world.refused(other).await.code, ErrorCode::OptionsDiffer);
    assert_eq!(world.refused(declare(Some("orders"))).await.code, ErrorCode::NotAllowed);
}

#[tokio::test]
async fn a_late_delete_spares_a_newer_queue_of_the_same_name() {
    let mut world = World::new().await;
    let (first, _) = world.declared(Some("mine")).await;
    world.done(Request::DeleteEphemeral { queue: first.id }).await;
    let durable = world.test_broker.declare("mine").await;
    world.done(Request::DeleteEphemeral { queue: first.id }).await;
    assert_eq!(world.test_broker.catalog.queue_named(&host(), &queue("mine")), Some(durable));
}

#[tokio::test]
async fn queues_that_were_deleted_do_not_count_towards_the_limit() {
    let limits = Limits { consumers_per_connection_max: 1, ..Limits::default() };
    let mut world = World::with(timing(), limits).await;
    let (first, _) = world.declared(None).await;
    assert_eq!(world.refused(declare(None)).await.code, ErrorCode::ConnectionLimit);
    // As when the queue expires.
    world.test_broker.declarations.delete_ephemeral(first.id).await.unwrap();
    world.declared(None).await;
}
