//! Management over AMQP, and permissions.

use anyhow::Result;
use bellwether_amqp10::{DeliveryState, Map, Value, condition};
use bellwether_integration_tests::amqp::Endpoint;
use bellwether_integration_tests::amqp10::{Connection, message};
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;
use serde_json::json;

use super::{declare, map, refusal};
use crate::amqp::TIMEOUT;

pub async fn each_request_gets_rabbitmqs_status(client: &mut Connection) -> Result<()> {
    for (method, path, body, expected) in [
        ("GET", "/queues/q", json!({}), 404),
        ("PUT", "/queues/q", json!({}), 201),
        ("PUT", "/queues/q", json!({}), 200),
        ("PUT", "/queues/q", json!({"arguments": {"x-max-length": 1}}), 409),
        ("PUT", "/queues/q", json!({"exclusive": true}), 400),
        ("PUT", "/queues/", json!({}), 400),
        ("PUT", "/queues/amq.q", json!({}), 403),
        ("PUT", "/exchanges/x", json!({}), 204),
        ("PUT", "/exchanges/x", json!({"type": "topic"}), 409),
        ("PUT", "/exchanges/x", json!({"type": "unknown"}), 400),
        ("POST", "/bindings", json!({"source": "x", "destination_queue": "missing"}), 400),
        ("POST", "/bindings", json!({"source": "x", "destination_exchange": "amq.topic"}), 204),
        ("DELETE", "/bindings/src=x;dste=amq.topic;key=;args=", json!({}), 204),
        ("DELETE", "/exchanges/x", json!({}), 204),
        ("DELETE", "/queues/q", json!({}), 200),
        ("DELETE", "/queues/q/messages", json!({}), 404),
    ] {
        let (status, answer) = client.manage(method, path, map(&body)).await?;
        assert_eq!(status, expected, "{method} {path} {body}: {answer:?}");
    }
    Ok(())
}

pub async fn a_binding_with_arguments_is_found_and_removed(client: &mut Connection) -> Result<()> {
    declare(client, "/queues/red%20ones", json!({})).await?;
    let binding =
        json!({"source": "amq.match", "destination_queue": "red ones", "arguments": {"size": 7}});
    assert_eq!(client.manage("POST", "/bindings", map(&binding)).await?.0, 204);
    let mut matching = message("m");
    matching.metadata.application_properties = Map::of_strings([("size", Value::UByte(7))]);
    let sender = client.sender("/exchanges/amq.match").await?;
    assert_eq!(client.publish(sender, &matching.encode()).await?, DeliveryState::Accepted);

    let query = "/bindings?src=amq.match&dstq=red+ones&key=";
    let (_, listed) = client.manage("GET", query, Value::Null).await?;
    let Some([Value::Map(found)]) = listed.as_slice() else { panic!("{listed:?}") };
    let location = found.get("location").and_then(Value::as_str).unwrap();
    assert_eq!(client.manage("DELETE", location, Value::Null).await?.0, 204);
    assert_eq!(client.publish(sender, &matching.encode()).await?, DeliveryState::Released);
    Ok(())
}

pub async fn an_unbind_keeps_the_binding_with_other_arguments(
    client: &mut Connection,
) -> Result<()> {
    declare(client, "/queues/shared", json!({})).await?;
    for feature in ["billing", "export"] {
        let binding = json!({
            "source": "amq.direct", "destination_queue": "shared", "binding_key": "paid",
            "arguments": {"feature": feature},
        });
        assert_eq!(client.manage("POST", "/bindings", map(&binding)).await?.0, 204);
    }
    let query = "/bindings?src=amq.direct&dstq=shared&key=paid";
    let (_, listed) = client.manage("GET", query, Value::Null).await?;
    let Some([Value::Map(first), _]) = listed.as_slice() else { panic!("{listed:?}") };
    let sender = client.sender("/exchanges/amq.direct/paid").await?;
    for (location, outcome) in [
        (first.get("location").and_then(Value::as_str).unwrap(), DeliveryState::Accepted),
        ("/bindings/src=amq.direct;dstq=shared;key=paid;args=", DeliveryState::Released),
    ] {
        assert_eq!(client.manage("DELETE", location, Value::Null).await?.0, 204);
        assert_eq!(client.publish(sender, &message("m").encode()).await?, outcome);
    }
    Ok(())
}

pub async fn permissions_apply_to_requests_and_links(cluster: &mut Cluster) -> Result<()> {
    let full = cluster.broker(1).amqp_endpoint();
    declare(&mut Connection::open(&full).await?, "/queues/secret", json!({})).await?;
    cluster.add_amqp_user("narrow", "only-own-queues", "own.*").await?;
    let narrow = Endpoint::new(&full.address, "narrow", "only-own-queues");
    let login = async || Connection::open(&narrow).await;
    let mut client = eventually("the broker knows the user", TIMEOUT, login).await?;
    for (method, path) in [
        ("GET", "/queues/secret"),
        ("DELETE", "/queues/secret/messages"),
        ("PUT", "/exchanges/other"),
        ("GET", "/bindings?src=own&dstq=secret&key="),
    ] {
        assert_eq!(client.manage(method, path, Value::Null).await?.0, 403, "{method} {path}");
    }
    assert_eq!(refusal(client.sender("/queues/secret").await), condition::UNAUTHORIZED_ACCESS);
    assert_eq!(refusal(client.receiver("secret", 1).await), condition::UNAUTHORIZED_ACCESS);
    declare(&mut client, "/queues/own", json!({})).await
}
