//! Arguments as part of a binding's identity, also beside the bindings of earlier releases.

use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::headers::{HeaderValue, Headers};

use super::binding_pages::{broker, declare_events, store_legacy_binding};
use super::*;

fn marked(plain: &Binding, feature: &str) -> Binding {
    let headers = Headers([("feature".to_owned(), HeaderValue::Text(feature.to_owned()))].into());
    Binding { arguments: Arguments::try_from(headers).unwrap(), ..plain.clone() }
}

async fn bind(world: &TestBroker, binding: &Binding) {
    world.declarations.bind(&host(), binding).await.unwrap();
}

/// Unbinds as an AMQP connection does. Returns the arguments of the remaining bindings.
async fn unbind(world: &TestBroker, binding: &Binding) -> Vec<String> {
    let implied = world.catalog.implied_by_unbind(&host(), binding);
    for one in std::iter::once(binding).chain(&implied) {
        world.declarations.unbind(&host(), one).await.unwrap();
    }
    world.catalog.bindings(&host(), None).iter().map(|left| left.arguments.to_string()).collect()
}

#[tokio::test]
async fn unbind_removes_only_the_binding_with_its_arguments() {
    for kind in ExchangeKind::EVERY {
        let world = broker().await;
        world.declarations.declare_exchange(&host(), &exchange("x"), kind).await.unwrap();
        let id = world.declare("q").await;
        let plain = bound("x", "q", "k");
        for binding in [plain.clone(), marked(&plain, "a"), marked(&plain, "b")] {
            bind(&world, &binding).await;
        }
        for _ in 0..2 {
            assert_eq!(unbind(&world, &marked(&plain, "a")).await, ["", "feature=b"], "{kind}");
        }
        assert_eq!(unbind(&world, &plain).await, ["feature=b"], "{kind}");
        if kind == ExchangeKind::Headers {
            assert_eq!(unbind(&world, &plain).await, ["feature=b"]);
        } else {
            assert_eq!(queues_of(&world, &exchange("x"), "k"), [id], "{kind}");
        }
    }
}

#[tokio::test]
async fn unbind_without_arguments_removes_a_binding_only_if_no_other_could_be_meant() {
    let world = broker().await;
    world.declare("q").await;
    let plain = bound("events", "q", "k");
    bind(&world, &marked(&plain, "a")).await;
    bind(&world, &marked(&plain, "b")).await;
    assert_eq!(unbind(&world, &plain).await, ["feature=a", "feature=b"]);
    assert_eq!(unbind(&world, &marked(&plain, "a")).await, ["feature=b"]);
    assert_eq!(unbind(&world, &bound("events", "q", "j")).await, ["feature=b"]);
    assert_eq!(unbind(&world, &plain).await, [""; 0]);
}

#[tokio::test]
async fn binding_from_before_the_upgrade_is_removed_by_the_arguments_that_it_lost() {
    for plain in [bound("events", "q", "k"), bound_exchange("events", "x", "k")] {
        let world = TestBroker::new().await;
        declare_events(&world).await;
        world.declare("q").await;
        let kind = ExchangeKind::Fanout;
        world.declarations.declare_exchange(&host(), &exchange("x"), kind).await.unwrap();
        store_legacy_binding(&world, &plain).await;
        // Applications bind again when they reconnect.
        bind(&world, &marked(&plain, "a")).await;
        assert_eq!(world.catalog.bindings(&host(), None).len(), 2);
        assert_eq!(unbind(&world, &marked(&plain, "a")).await, [""; 0]);
        bind(&world, &plain).await;
        assert_eq!(unbind(&world, &marked(&plain, "a")).await, [""]);
    }
}
