//! Built-in exchanges that an older release has stored with another type.

use bellwether_protocol::client::{ExchangeKind, Request, Response};
use bellwether_protocol::names::{ExchangeName, VirtualHost};

use super::{World, host};

async fn retyped(world: &mut World) -> Vec<(VirtualHost, ExchangeName)> {
    match world.done(Request::BrokerConditions { queue: None, limit: 0 }).await {
        Response::BrokerConditions(conditions) => conditions.retyped_exchanges,
        other => panic!("expected BrokerConditions, got {other:?}"),
    }
}

#[tokio::test]
async fn a_retyped_built_in_exchange_is_reported_until_it_is_deleted() {
    let mut world = World::new().await;
    let [topic, fanout] = ["amq.topic", "amq.fanout"].map(|name| ExchangeName::new(name).unwrap());
    for name in [&topic, &fanout] {
        let declarations = &world.test_broker.declarations;
        declarations.declare_exchange(&host(), name, ExchangeKind::Fanout).await.unwrap();
    }
    assert_eq!(retyped(&mut world).await, [(host(), topic.clone())]);
    world.done(Request::DeleteExchange { exchange: topic, if_unused: false }).await;
    assert!(retyped(&mut world).await.is_empty());
}
