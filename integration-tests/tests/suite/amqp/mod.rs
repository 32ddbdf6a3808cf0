//! AMQP on real brokers: behaviour that client libraries' own suites cannot test, because it needs
//! several brokers, faults, permissions or the native protocol.

mod access;
mod accounts;
mod bad_input;
mod consumers;
mod declarations;
mod deduplicating_exchange;
mod exclusive;
mod failover;
mod interop;
mod keys;
mod linked_clusters;
mod migrate;
mod options;
mod outdated_brokers;
mod outside_logins;
mod partitions;
mod publishing;
mod reliable_work_queue;
mod retrying_workers;
mod secure_tutorial;
mod streams;
mod takeover;
mod transactions;
mod tutorials;
mod user_changes;
mod v1_0;

use std::fmt::Debug;
use std::time::Duration;

use anyhow::Result;
use bellwether_amqp::{BasicProperties, Field, Method, Table};
use bellwether_integration_tests::amqp::{Closed, Connection, Message, Route, Scope};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_mins(1);

/// Three brokers with AMQP ports, on one ZooKeeper server. Leaderships stay where they are.
fn setup() -> Setup {
    let mut setup = Setup::shared(1).with_amqp();
    setup.options.arguments = ["--leader-settle", "10m"].map(str::to_owned).to_vec();
    setup
}

async fn start() -> Result<Cluster> {
    Cluster::start_with(setup()).await
}

/// A connection in confirm mode.
async fn connect(cluster: &mut Cluster, broker: u32) -> Result<Connection> {
    let mut connection = Connection::open(&cluster.broker(broker).amqp_endpoint()).await?;
    connection.select_confirms().await?;
    Ok(connection)
}

/// Declares a durable queue, and returns its leader and one follower.
async fn declare(cluster: &mut Cluster, queue: &str) -> Result<(u32, u32)> {
    connect(cluster, 1).await?.declare_queue(queue, Table::default()).await?;
    cluster.whole(&[queue]).await?;
    let leader = cluster.leader_of(queue).await?;
    Ok((leader, leader % 3 + 1))
}

async fn publish(connection: &mut Connection, exchange: &str, key: &str, body: &str) -> Result<()> {
    let (route, properties) = (Route::new(exchange, key), BasicProperties::default());
    connection.publish_confirmed(&route, &properties, body.as_bytes()).await
}

/// The body of the next message in a queue.
async fn get(connection: &mut Connection, queue: &str) -> Result<Option<String>> {
    let message = connection.get(queue).await?;
    Ok(message.as_ref().map(body))
}

fn body(message: &Message) -> String {
    String::from_utf8_lossy(&message.body).into_owned()
}

/// Arguments from a JSON object of strings, integers and booleans.
fn table(arguments: &Value) -> Table {
    let field = |value: &Value| match value {
        Value::String(text) => Field::text(text),
        Value::Bool(flag) => Field::Bool(*flag),
        number => Field::I64(number.as_i64().unwrap()),
    };
    arguments
        .as_object()
        .unwrap()
        .iter()
        .map(|(name, value)| (name.as_str(), field(value)))
        .collect()
}

/// Starts a consumer with manual acks and these arguments. Its tag is the queue's name.
async fn consume_with(connection: &mut Connection, queue: &str, arguments: &Value) -> Result<()> {
    let consume = Method::BasicConsume {
        queue: queue.to_owned(),
        consumer_tag: queue.to_owned(),
        no_local: false,
        no_ack: false,
        exclusive: false,
        nowait: false,
        arguments: table(arguments),
    };
    connection.call(&consume).await.map(drop)
}

/// What the server closed and with which reply code. Panics on any other result.
#[track_caller]
fn closed<T: Debug>(result: Result<T>) -> (Scope, u16) {
    let error = result.expect_err("the server must refuse this");
    let Some(closed) = error.downcast_ref::<Closed>() else { panic!("not a close: {error:#}") };
    (closed.scope, closed.code)
}
