//! MQTT on real brokers, packet by packet.

mod backlogs;
mod failover;
mod faults;
mod large_messages;
mod operations;
mod protocol;
mod salvage;
mod skipping;
mod topic_log;
mod unclean;
mod wills;

use std::fmt::Debug;

use anyhow::Result;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::mqtt::{Connect, Connection, Publish, Refused};

fn setup() -> Setup {
    let mut setup = Setup::shared(1).with_mqtt_and_stomp();
    setup.options.arguments.extend(["--leader-settle", "10m"].map(str::to_owned));
    setup
}

async fn start() -> Result<Cluster> {
    Cluster::start_with(setup()).await
}

async fn open(cluster: &mut Cluster, broker: u32, connect: &Connect) -> Result<Connection> {
    Connection::open(&cluster.broker(broker).mqtt_endpoint(), connect).await
}

/// An MQTT 5 client whose session ends with its connection.
async fn client(cluster: &mut Cluster, broker: u32) -> Result<Connection> {
    open(cluster, broker, &Connect::clean("").v5(0)).await
}

async fn subscriber(cluster: &mut Cluster, broker: u32, filter: &str) -> Result<Connection> {
    let mut subscriber = client(cluster, broker).await?;
    subscriber.subscribe(filter, 2).await?;
    Ok(subscriber)
}

fn with_will(connect: Connect, topic: &str, payload: &'static str) -> Connect {
    Connect { will: Some(Publish::new(topic, payload, 1)), ..connect }
}

/// The server's reason code. Panics on any other result.
#[track_caller]
fn refused<T: Debug>(result: Result<T>) -> u8 {
    let error = result.expect_err("the server must refuse this");
    let Some(Refused(reason)) = error.downcast_ref() else { panic!("not a refusal: {error:#}") };
    *reason
}
