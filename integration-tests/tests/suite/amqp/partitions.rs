//! Partitions between brokers that all reach ZooKeeper: AMQP clients go on or are sent elsewhere.

use std::time::{Duration, Instant};

use anyhow::Result;
use bellwether_amqp::{Field, Table};
use bellwether_integration_tests::amqp::Scope;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::network::{Direction, Station};

use super::{closed, connect, declare, get, publish, setup};

const QUEUE: &str = "orders";
const FORCED: (Scope, u16) = (Scope::Connection, 320);

fn cut(cluster: &Cluster, broker: u32, others: impl Fn(Station) -> bool + Copy) -> Result<()> {
    for direction in [Direction::Out, Direction::In] {
        cluster.network()?.change(broker, others, direction, |lane| lane.held = true);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_leader_sends_its_clients_away_while_the_others_go_on() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { network: true, ..setup() }).await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    let mut idle = connect(&mut cluster, leader).await?;
    let mut publisher = connect(&mut cluster, follower).await?;

    cut(&cluster, leader, |other| matches!(other, Station::Broker(_)))?;
    let start = Instant::now();
    publish(&mut publisher, "", QUEUE, "during").await?;
    println!("confirmed after {:?}", start.elapsed());
    assert_eq!(closed(idle.expect_event().await), FORCED);
    println!("closed after {:?}", start.elapsed());
    assert!(connect(&mut cluster, leader).await.is_err(), "it must refuse connections");
    assert_eq!(get(&mut publisher, QUEUE).await?.as_deref(), Some("during"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_that_alone_lost_a_leader_closes_only_the_connections_that_need_it() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { network: true, ..setup() }).await?;
    let (leader, follower) = declare(&mut cluster, QUEUE).await?;
    let bystander = connect(&mut cluster, follower).await?;
    let mut publisher = connect(&mut cluster, follower).await?;
    let mut consumer = connect(&mut cluster, follower).await?;
    consumer.consume(QUEUE, 10).await?;

    cut(&cluster, follower, |other| other == Station::Broker(leader))?;
    let start = Instant::now();
    assert_eq!(closed(publish(&mut publisher, "", QUEUE, "stuck").await), FORCED);
    println!("closed after {:?}", start.elapsed());
    assert_eq!(closed(consumer.expect_event().await), FORCED);
    bystander.close().await
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_broker_goes_on_serving_its_unreplicated_queue() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { network: true, ..setup() }).await?;
    declare(&mut cluster, QUEUE).await?;
    let single = Table::from_iter([("x-quorum-initial-group-size", Field::I16(1))]);
    connect(&mut cluster, 1).await?.declare_queue("local", single).await?;
    let host = cluster.leader_of("local").await?;
    let mut local = connect(&mut cluster, host).await?;
    let mut replicated = connect(&mut cluster, host).await?;

    cut(&cluster, host, |other| matches!(other, Station::Broker(_)))?;
    assert_eq!(closed(publish(&mut replicated, "", QUEUE, "stuck").await), FORCED);
    // The broker has given up on one peer. Nothing signals when it gives up on the other.
    tokio::time::sleep(Duration::from_secs(1)).await;
    publish(&mut local, "", "local", "during").await?;
    let mut late = connect(&mut cluster, host).await?;
    assert_eq!(get(&mut late, "local").await?.as_deref(), Some("during"));
    Ok(())
}
