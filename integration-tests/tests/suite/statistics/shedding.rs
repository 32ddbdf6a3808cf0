//! Rebalancing connections: how each protocol is closed, and which connections are spared.

use anyhow::{Context, Result};
use bellwether_amqp::{Method, Table};
use bellwether_client::admin::{Drain, UserTag};
use bellwether_client::stats::{SHED_COUNT_MAX, ShedRequest};
use bellwether_client::{BrokerId, Client, ErrorCode};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::mqtt::{Connect, Publish};
use bellwether_integration_tests::{amqp, mqtt, stomp, users};
use serde_json::Value;

use super::{connect, refusal, until};

const CROWDED: u32 = 2;

async fn start() -> Result<(Cluster, Client)> {
    let mut cluster = Cluster::start_with(Setup::shared(1).with_mqtt_and_stomp()).await?;
    let client = connect(&mut cluster, 1).await?;
    Ok((cluster, client))
}

fn request_for_all(port: &str) -> ShedRequest {
    ShedRequest::new(BrokerId(CROWDED), port.to_owned(), 0, u64::MAX, SHED_COUNT_MAX)
}

/// Returns the numbers of closed and of spared connections.
async fn shed_all(client: &Client, port: &str) -> Result<(u32, u32)> {
    let outcome = client.shed_connections(&request_for_all(port)).await?;
    Ok((outcome.closed, outcome.spared))
}

#[tokio::test(flavor = "multi_thread")]
async fn amqp_and_stomp_connections_are_closed_unless_a_queue_depends_on_them() -> Result<()> {
    let (mut cluster, client) = start().await?;
    let endpoint = cluster.broker(CROWDED).amqp_endpoint();
    let mut owner = amqp::Connection::open(&endpoint).await?;
    owner.declare_exclusive("mine").await?;
    let mut caller = amqp::Connection::open(&endpoint).await?;
    caller.consume_without_acks("amq.rabbitmq.reply-to").await?;
    let mut last_consumer = amqp::Connection::open(&endpoint).await?;
    let declare = Method::QueueDeclare {
        queue: "fleeting".to_owned(),
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: true,
        nowait: false,
        arguments: Table::default(),
    };
    last_consumer.call(&declare).await?;
    last_consumer.consume("fleeting", 1).await?;
    let mut worker = amqp::Connection::open(&endpoint).await?;
    worker.declare_queue("jobs", Table::default()).await?;
    worker.consume("jobs", 1).await?;
    let endpoint = cluster.broker(CROWDED).stomp_endpoint();
    let mut stomp_owner = stomp::Connection::open(&endpoint).await?;
    stomp_owner.subscribe("/exchange/amq.direct/key", "auto").await?;
    let mut stomp_worker = stomp::Connection::open(&endpoint).await?;
    stomp_worker.subscribe("/queue/jobs", "client").await?;

    assert_eq!(shed_all(&client, "amqp").await?, (1, 3));
    let error = worker.expect_event().await.expect_err("the connection must close");
    let closed = error.downcast_ref::<amqp::Closed>().context("not a close")?;
    assert_eq!((closed.scope, closed.code), (amqp::Scope::Connection, 320));
    for mut spared in [owner, caller, last_consumer] {
        spared.queue_status("fleeting").await?;
    }

    assert_eq!(shed_all(&client, "stomp").await?, (1, 1));
    let last = format!("{:?}", stomp_worker.frame().await);
    assert!(last.contains("rebalancing connections"), "{last}");
    stomp_owner.publish("/queue/jobs", b"still open").await
}

#[tokio::test(flavor = "multi_thread")]
async fn mqtt_connections_without_a_will_are_closed_and_keep_their_sessions() -> Result<()> {
    let (mut cluster, client) = start().await?;
    let endpoint = cluster.broker(CROWDED).mqtt_endpoint();
    let with_will = Connect { will: Some(Publish::new("gone", "", 1)), ..Connect::clean("will") };
    let mut spared = mqtt::Connection::open(&endpoint, &with_will).await?;
    let mut v3 = mqtt::Connection::open(&endpoint, &Connect::persistent("v3")).await?;
    v3.subscribe("news", 1).await?;
    let v5 = mqtt::Connection::open(&endpoint, &Connect::clean("v5").v5(0)).await?;
    let loads = client.port_loads().await?.items;
    let load = loads.iter().find(|one| one.broker.0 == CROWDED && one.port == "mqtt");
    let mut request = request_for_all("mqtt");
    request.end = load.context("no MQTT port")?.end;
    let mut newer = mqtt::Connection::open(&endpoint, &Connect::clean("newer")).await?;

    let outcome = client.shed_connections(&request).await?;
    assert_eq!((outcome.closed, outcome.spared, outcome.next), (2, 1, None));
    assert_eq!((v3.closed().await?, v5.closed().await?), (None, Some(0x9C)));
    newer.ping().await?;
    spared.publish(Publish::new("news", "meanwhile", 1)).await?;
    let elsewhere = cluster.broker(3).mqtt_endpoint();
    let mut moved = mqtt::Connection::open(&elsewhere, &Connect::persistent("v3")).await?;
    assert_eq!(moved.receive().await?.payload, "meanwhile");

    assert_eq!(
        refusal(client.shed_connections(&request_for_all("native")).await),
        ErrorCode::InvalidOption
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_moves_a_client_off_a_drained_broker_for_an_administrator() -> Result<()> {
    let (mut cluster, client) = start().await?;
    client.drain(BrokerId(CROWDED), Some(Drain::Leaderships)).await?;
    client.set_tags(&amqp::USER.parse()?, vec![UserTag::Administrator], false).await?;
    // This waits for every broker, which then knows the changes above too.
    cluster.add_amqp_user("shop", "shop-password", ".*").await?;
    let loads = async || client.port_loads().await;
    until("no clients", loads, |page| page.items.iter().all(|one| one.connections == 0)).await?;
    let mut connection = amqp::Connection::open(&cluster.broker(CROWDED).amqp_endpoint()).await?;
    let addresses = cluster.addresses();
    let command = ["cluster", "rebalance", "--connections", "--json"];
    let closed_by = async |arguments: &[&str]| {
        let (is_done, output) =
            users::run_as((amqp::USER, amqp::PASSWORD), &addresses, arguments).await?;
        assert!(is_done, "{output}");
        // Progress lines may follow the document.
        let document = serde_json::Deserializer::from_str(&output).into_iter::<Value>().next();
        anyhow::Ok(document.context("no output")??["closed"].clone())
    };

    let (is_done, output) = users::run_as(("shop", "shop-password"), &addresses, &command).await?;
    assert!(!is_done && output.contains("administrator"), "{output}");
    assert_eq!(closed_by(&[&command[..], &["--dry-run"]].concat()).await?, 1);
    connection.select_confirms().await?;

    let reconnect = async {
        connection.expect_event().await.expect_err("the connection must close");
        amqp::Connection::open(&cluster.broker(3).amqp_endpoint()).await
    };
    let (closed, _moved) = tokio::try_join!(closed_by(&command), reconnect)?;
    assert_eq!(closed, 1);
    let logs: Result<String> = cluster.brokers().iter().map(|broker| broker.logged()).collect();
    assert_eq!(logs?.lines().filter(|line| line.contains("rebalance connections")).count(), 1);
    Ok(())
}
