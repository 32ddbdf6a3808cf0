//! Queues that no replica can serve without an operator: their clients get an error (G11, G12), and
//! the other queues go on.

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_amqp::{BasicProperties, Method};
use bellwether_client::{Message, Outcome};
use bellwether_integration_tests::amqp::{self, Closed, Event, Route, Scope};
use bellwether_integration_tests::cluster::Setup;
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::mqtt::{self, Connect, Publish, Refused};
use bellwether_integration_tests::{http, stomp, users};
use bellwether_protocol::topic_log;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::cli::Operator;
use super::scenario::{Scenario, TIMEOUT};

/// The message that gets a bit flip. Its bytes occur nowhere else in a journal.
const MARKED: &str = "this message will be corrupt";
const ADVICE: &str = "bellwether queue explain";
const ADMIN: (&str, &str) = ("admin", "secret");

/// Three brokers with every port, and the queues `audit` and `orders`, which `both` routes to.
/// `orders` has two replicas, so one broker has only the metadata to go by.
async fn start() -> Result<Scenario> {
    let mut setup = Setup::shared(1).with_mqtt_and_stomp();
    setup.options.http = true;
    let scenario = Scenario::set_up(setup).await;
    let zookeeper = scenario.cluster.zookeeper();
    let add = ["add", ADMIN.0, "--tag", "administrator", "--zookeeper", &zookeeper];
    users::user(&add, Some(ADMIN.1)).await?;
    let rights = ["--configure", ".*", "--write", ".*", "--read", ".*"];
    users::user(&[&["permit", ADMIN.0, "--zookeeper", &zookeeper], &rights[..]].concat(), None)
        .await?;
    scenario.queue("audit").await;
    scenario.driver.declare_queue("orders", 2, None).await?;
    scenario.cluster.whole(&["orders"]).await?;
    scenario.driver.declare_fanout("both").await?;
    for queue in ["audit", "orders"] {
        scenario.driver.bind("both", queue, "").await?;
    }
    scenario.publish("audit", 3).await;
    for body in [MARKED, "later"] {
        scenario.run_cli(&["publish", "--queue", "orders", body]).await.expect_success();
    }
    Ok(scenario)
}

/// Corrupts both replicas of `orders`, and waits until every broker knows that it has stopped. The
/// third broker keeps running.
async fn stop_orders(scenario: &mut Scenario) -> Result<()> {
    let replicas = scenario.driver.describe("orders").await?.replicas;
    for id in &replicas {
        scenario.cluster.broker(*id).kill()?;
    }
    for id in &replicas {
        scenario.cluster.broker(*id).turn_a_bit_of(MARKED.as_bytes())?;
    }
    scenario.cluster.start_brokers().await?;
    for address in scenario.cluster.addresses() {
        let operator = Operator { addresses: vec![address], login: Some(ADMIN) };
        eventually("the queue to stop", TIMEOUT, async || {
            let said = operator.run_cli(&["queue", "delete", "orders", "--if-empty"]).await.stderr;
            ensure!(said.contains("has stopped"), "{said}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[track_caller]
fn assert_names_orders(text: &str) {
    assert!(text.contains("queue orders has stopped") && text.contains(ADVICE), "{text}");
}

/// Asserts that the broker closed only the channel and said why, and opens the channel again.
async fn reopen_after<T: Debug>(
    result: Result<T>,
    connection: &mut amqp::Connection,
) -> Result<()> {
    let error = result.expect_err("the queue has stopped");
    let Some(Closed { scope: Scope::Channel, code: 406, text }) = error.downcast_ref() else {
        panic!("{error:#}")
    };
    assert_names_orders(text);
    connection.open_channel().await
}

async fn post(address: &str, path: &str, body: serde_json::Value) -> Result<String> {
    let (mut socket, body) = (tokio::net::TcpStream::connect(address).await?, body.to_string());
    // The credentials are those of `ADMIN`.
    let request = format!(
        "POST {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\
         authorization: Basic YWRtaW46c2VjcmV0\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    socket.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    socket.read_to_string(&mut response).await?;
    Ok(response)
}

#[tokio::test(flavor = "multi_thread")]
async fn native_and_http_clients_get_the_error_and_the_queue_can_be_deleted() -> Result<()> {
    let mut scenario = start().await?;
    stop_orders(&mut scenario).await?;
    for line in [
        "publish --queue orders more",
        "consume orders",
        "get orders",
        "queue purge orders",
        "queue browse orders",
        "queue delete orders --if-unused",
    ] {
        let arguments = Vec::from_iter(line.split(' '));
        assert_names_orders(&scenario.run_cli(&arguments).await.expect_failure(1));
    }
    let client = scenario.driver.client();
    assert_names_orders(&client.describe("orders").await.unwrap_err().to_string());
    let producer = client.producer().start().await?;
    for (message, outcome) in [
        (Message::new("one").with_key("orders")?, Outcome::NotDone),
        (Message::new("two").to_exchange("both")?, Outcome::Unknown),
    ] {
        let error = producer.send_and_confirm(message).await.unwrap_err();
        assert_names_orders(&error.to_string());
        assert!(error.outcome() == outcome && !error.to_string().contains("within"), "{error}");
    }
    producer.send_and_confirm(Message::new("three").with_key("audit")?).await?;
    assert_eq!(scenario.queue_depth("audit").await, 5);

    let address = scenario.cluster.broker(1).http_address();
    let get = json!({ "count": 1, "ackmode": "ack_requeue_true" });
    let publish = json!({ "routing_key": "orders", "payload": "more" });
    for (path, body) in
        [("/api/queues/%2F/orders/get", get), ("/api/exchanges/%2F/amq.default/publish", publish)]
    {
        let response = post(&address, path, body).await?;
        assert!(response.starts_with("HTTP/1.1 503"), "{response}");
        assert_names_orders(&response);
    }
    let (status, body) = http::get_as(&address, "/api/queues/%2F/orders", ADMIN.0, ADMIN.1).await?;
    assert!(status == 503 && body.contains(ADVICE), "{status} {body}");

    scenario.run_cli(&["queue", "delete", "orders"]).await.expect_success();
    scenario.queue("orders").await;
    producer.send_and_confirm(Message::new("7").with_key("orders")?).await?;
    assert_eq!(scenario.drain("orders").await, [7]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn amqp_and_stomp_clients_get_the_error_and_amqp_keeps_its_connection() -> Result<()> {
    let mut scenario = start().await?;
    let replicas = scenario.driver.describe("orders").await?.replicas;
    let other = (1..=3).find(|id| !replicas.contains(id)).expect("two of three have a replica");
    let endpoint = scenario.cluster.broker(other).amqp_endpoint();
    let mut waiting = amqp::Connection::open(&endpoint).await?;
    waiting.consume("orders", 1).await?;
    waiting.expect_message().await?;
    stop_orders(&mut scenario).await?;
    assert!(matches!(waiting.expect_event().await?, Event::Method(Method::BasicCancel { .. })));

    let mut connection = amqp::Connection::open(&endpoint).await?;
    let properties = BasicProperties::default();
    reopen_after(connection.consume("orders", 1).await, &mut connection).await?;
    reopen_after(connection.get("orders").await, &mut connection).await?;
    reopen_after(connection.queue_status("orders").await, &mut connection).await?;
    let purge = Method::QueuePurge { queue: "orders".to_owned(), nowait: false };
    reopen_after(connection.call(&purge).await, &mut connection).await?;
    connection.publish(&Route::new("", "orders"), &properties, b"without confirms");
    reopen_after(connection.expect_event().await, &mut connection).await?;

    connection.select_confirms().await?;
    for route in [Route::new("", "orders"), Route::new("both", "")] {
        connection.publish(&route, &properties, b"refused");
        let confirm = connection.expect_event().await?;
        assert!(matches!(confirm, Event::Method(Method::BasicNack { .. })), "{confirm:?}");
    }
    connection.publish_confirmed(&Route::new("", "audit"), &properties, b"kept").await?;
    assert_eq!(connection.queue_status("audit").await?.messages, 5);

    let endpoint = scenario.cluster.broker(other).stomp_endpoint();
    let sent = stomp::Connection::open(&endpoint).await?.publish("/amq/queue/orders", b"x").await;
    assert_names_orders(&format!("{:#}", sent.unwrap_err()));
    let mut subscriber = stomp::Connection::open(&endpoint).await?;
    let subscribed = subscriber.subscribe("/amq/queue/orders", "client").await;
    assert_names_orders(&format!("{:#}", subscribed.unwrap_err()));

    connection.delete_queue("orders").await?;
    connection.publish_confirmed(&Route::new("both", ""), &properties, b"kept").await
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_topic_log_refuses_mqtt_clients_and_a_backup_names_it() -> Result<()> {
    let mut scenario = start().await?;
    scenario.run_cli(&["queue", "delete", "orders"]).await.expect_success();
    let endpoint = scenario.cluster.broker(1).mqtt_endpoint();
    let connect = Connect::clean("device").v5(0);
    let mut device = mqtt::Connection::open(&endpoint, &connect).await?;
    let retained = format!("{MARKED}, too");
    device.publish(Publish::new("state", retained.clone(), 1).retained()).await?;
    device.publish(Publish::new("other", "later", 1).retained()).await?;
    scenario.cluster.kill_all()?;
    for broker in scenario.cluster.brokers() {
        broker.turn_a_bit_of(retained.as_bytes())?;
    }
    scenario.cluster.start_brokers().await?;

    let mut transport = amqp::Transport::connect(&endpoint.address).await?;
    connect.encode(&endpoint, transport.output());
    let connack = String::from_utf8_lossy(&transport.read_to_end().await?).into_owned();
    assert!(connack.contains(topic_log::QUEUE) && connack.contains(ADVICE), "{connack}");
    let refused = mqtt::Connection::open(&endpoint, &Connect::clean("old")).await;
    assert!(refused.is_err_and(|error| matches!(error.downcast_ref(), Some(Refused(3)))));

    let admin = Operator { addresses: scenario.cluster.addresses(), login: Some(ADMIN) };
    let dir = scenario.cluster.folder().join("nightly").display().to_string();
    let output = admin.run_cli(&["backup", "--all", &dir, "--json"]).await;
    let stopped = json!([{ "virtual_host": "/", "queue": topic_log::QUEUE }]);
    assert_eq!((&output.json()["stopped"], &output.json()["messages"]), (&stopped, &json!(3)));
    output.expect_failure(1);

    admin.run_cli(&["queue", "delete", topic_log::QUEUE]).await.expect_success();
    eventually("a new topic log", TIMEOUT, async || {
        mqtt::Connection::open(&endpoint, &connect).await.map(drop)
    })
    .await
}

/// A member that is down may return with its log, so clients must wait for it.
#[tokio::test(flavor = "multi_thread")]
async fn clients_wait_while_an_intact_member_is_down_and_its_peer_is_corrupt() -> Result<()> {
    let mut scenario = start().await?;
    let replicas = scenario.driver.describe("orders").await?.replicas;
    let (corrupt, intact) = (replicas[0], replicas[1]);
    scenario.cluster.kill_all()?;
    scenario.cluster.broker(corrupt).turn_a_bit_of(MARKED.as_bytes())?;
    for broker in scenario.cluster.brokers().iter_mut().filter(|broker| broker.id() != intact) {
        broker.start()?;
        broker.ready().await?;
    }
    let producer = scenario.cluster.driver().await?.client().producer().start().await?;
    let mut sent = std::pin::pin!(producer.send_and_confirm(Message::new("x").with_key("orders")?));
    // A stopped queue would be announced within 250 ms.
    let early = tokio::time::timeout(Duration::from_secs(2), &mut sent).await;
    assert!(early.is_err(), "{early:?}");

    scenario.cluster.start_brokers().await?;
    sent.await?;
    assert_eq!(scenario.queue_depth("orders").await, 3);
    // The rebuilt replica has a store id of its own, and must still count for readiness.
    scenario.cluster.broker(corrupt).in_sync().await
}
