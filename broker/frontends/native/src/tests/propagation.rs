//! A declaration is answered only once the other brokers route by it.

use std::io;

use async_trait::async_trait;
use bellwether_cluster::listener::Duplex;
use bellwether_cluster::relay::RelayDialer;
use bellwether_protocol::client::{Binding, ExchangeKind};
use bellwether_protocol::ids::BrokerIncarnation;
use bellwether_routing::Route;
use tokio::sync::Semaphore;

use super::*;

/// Connects to one other broker, once the test allows it.
struct HeldDialer {
    other: Arc<Service>,
    allowed: Semaphore,
}

#[async_trait]
impl RelayDialer for HeldDialer {
    async fn dial(&self, _to: BrokerIncarnation) -> io::Result<Box<dyn Duplex>> {
        let _allowed = self.allowed.acquire().await.map_err(io::Error::other)?;
        let (near, far) = tokio::io::duplex(64 * 1024);
        tokio::spawn(serve_relay(
            Box::new(far),
            None,
            Arc::clone(&self.other),
            CancellationToken::new(),
        ));
        Ok(Box::new(near))
    }
}

/// A publish through the other broker would be confirmed and dropped if the bind were answered
/// first.
#[tokio::test]
async fn a_bind_is_answered_after_the_other_broker_has_loaded_it() {
    let mut world = World::new().await;
    let (exchange, key) = (ExchangeName::new("events").unwrap(), RoutingKey::new("k").unwrap());
    let options = ExchangeKind::Direct.into();
    world.done(Request::DeclareExchange { exchange: exchange.clone(), options }).await;
    let other = TestBroker::join(world.test_broker.embedded.clone(), 2, Vec::new()).await;
    world
        .test_broker
        .until("both brokers are live", |catalog| catalog.live_broker_count() == 2)
        .await;

    let service = Service::clone(&world.service);
    let far = Arc::new(Service {
        catalog: other.catalog.clone(),
        declarations: other.declarations.clone(),
        ..service.clone()
    });
    let dialer = Arc::new(HeldDialer { other: far, allowed: Semaphore::new(0) });
    let (catalog, metrics) = (service.catalog.clone(), Arc::clone(&world.metrics));
    let relay = Relay::new(catalog, dialer.clone(), metrics, world.shutdown.clone());
    world.service = Arc::new(service.with_relay(relay));
    world.client = world.another().await;

    let binding = Binding::of_queue(exchange.clone(), queue("orders"), key.clone());
    let id = world.ask(Request::Bind(binding.clone())).await;
    world
        .test_broker
        .until("the bind is stored", |catalog| catalog.has_binding(&host(), &binding))
        .await;
    // This fails if the bind's response arrives first.
    world.done(Request::ListSettings).await;
    dialer.allowed.add_permits(1);
    assert_eq!(world.answer().await, BrokerFrame::Response { id, response: Response::Done });
    let route = other.catalog.route(&host(), &exchange, &key).unwrap();
    assert!(matches!(route, Route::To(targets) if targets.queues == [world.orders]));
}
