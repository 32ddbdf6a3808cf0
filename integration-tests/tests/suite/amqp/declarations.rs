//! Declarations: visible on every broker once answered, and repeatable without ZooKeeper.

use std::time::Duration;

use anyhow::Result;
use bellwether_amqp::{Method, Table};
use bellwether_client::Client;
use bellwether_integration_tests::amqp::Connection;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::network::{Direction, Station};

use super::{connect, declare, get, publish, setup, start};

const EXCHANGE: &str = "events";
/// Without propagation, at least 1.5 % of such rounds lose their message.
const ROUNDS: u32 = 200;

/// An older binding matches every message too, so the publishing broker never sees a routing miss
/// that would make it refresh its metadata.
#[tokio::test(flavor = "multi_thread")]
async fn publish_through_another_broker_follows_a_bind_at_once() -> Result<()> {
    let mut cluster = start().await?;
    let mut binder = connect(&mut cluster, 1).await?;
    let native_binder = Client::connect([cluster.broker(1).address()]).await?;
    let mut publishers = [connect(&mut cluster, 2).await?, connect(&mut cluster, 3).await?];
    binder.declare_exchange(EXCHANGE, "topic").await?;
    for queue in ["all", "chosen"] {
        binder.declare_queue(queue, Table::default()).await?;
    }
    binder.bind(EXCHANGE, "all", "#").await?;
    for round in 0..ROUNDS {
        let key = format!("key{round}");
        if round % 4 < 2 {
            binder.bind(EXCHANGE, "chosen", &key).await?;
        } else {
            native_binder.bind(EXCHANGE, "chosen", &key).await?;
        }
        publish(&mut publishers[round as usize % 2], EXCHANGE, &key, &key).await?;
    }
    assert_eq!(binder.queue_status("chosen").await?.messages, ROUNDS);

    // A dead broker does not block binds.
    cluster.broker(3).kill()?;
    binder.bind(EXCHANGE, "chosen", "last").await?;
    publish(&mut publishers[0], EXCHANGE, "last", "last").await?;
    assert_eq!(binder.queue_status("chosen").await?.messages, ROUNDS + 1);
    Ok(())
}

/// The first binding of a server-named queue reaches the other brokers as an announcement, and the
/// second through a catch-up.
#[tokio::test(flavor = "multi_thread")]
async fn publish_through_another_broker_reaches_a_new_server_named_queue() -> Result<()> {
    // A declaration does not wait for a broker that has lost its connection to ZooKeeper.
    let mut setup = setup();
    setup.options.session_timeout = Duration::from_secs(20);
    let mut cluster = Cluster::start_with(setup).await?;
    let mut binder = connect(&mut cluster, 1).await?;
    let mut publishers = [connect(&mut cluster, 2).await?, connect(&mut cluster, 3).await?];
    binder.declare_exchange(EXCHANGE, "topic").await?;
    binder.declare_queue("all", Table::default()).await?;
    binder.bind(EXCHANGE, "all", "#").await?;
    for round in 0..ROUNDS {
        let queue = binder.declare_exclusive("").await?.name;
        for key in ["first", "second"] {
            binder.bind(EXCHANGE, &queue, key).await?;
            publish(&mut publishers[round as usize % 2], EXCHANGE, key, key).await?;
        }
        assert_eq!(binder.queue_status(&queue).await?.messages, 2, "round {round}");
        binder.delete_queue(&queue).await?;
    }
    Ok(())
}

/// G11: broker 1 has not heard of the deletion, and must not answer from its cache.
#[tokio::test(flavor = "multi_thread")]
async fn redeclare_through_a_lagging_broker_restores_what_was_deleted() -> Result<()> {
    let mut setup = Setup { network: true, ..setup() };
    setup.options.session_timeout = Duration::from_secs(20);
    let mut cluster = Cluster::start_with(setup).await?;
    let mut lagging = connect(&mut cluster, 1).await?;
    let mut other = connect(&mut cluster, 2).await?;
    declare_topology(&mut other).await?;
    // From its sync on, broker 1 answers redeclares from its cache for a second.
    declare_topology(&mut lagging).await?;
    let network = cluster.network()?;
    let hold = |held| {
        let is_server = |station| matches!(station, Station::Server(_));
        network.change(1, is_server, Direction::In, |lane| lane.held = held);
    };
    let release_later = async || {
        // A stale answer would be sent within this time. The right one does not depend on it.
        tokio::time::sleep(Duration::from_millis(300)).await;
        hold(false);
    };
    let (exchange, arguments) = (EXCHANGE.to_owned(), Table::default());

    hold(true);
    let (queue, routing_key) = ("orders".to_owned(), "order".to_owned());
    other.call(&Method::QueueUnbind { queue, exchange, routing_key, arguments }).await?;
    tokio::join!(lagging.bind(EXCHANGE, "orders", "order"), release_later()).0?;
    publish(&mut other, EXCHANGE, "order", "routed").await?;
    assert_eq!(get(&mut other, "orders").await?.as_deref(), Some("routed"));

    hold(true);
    let exchange = EXCHANGE.to_owned();
    other.call(&Method::ExchangeDelete { exchange, if_unused: false, nowait: false }).await?;
    tokio::join!(lagging.declare_exchange(EXCHANGE, "direct"), release_later()).0?;
    other.bind(EXCHANGE, "orders", "order").await
}

/// G1: broker 1 still has the name for the deleted queue, and would confirm and drop the publish.
#[tokio::test(flavor = "multi_thread")]
async fn native_declare_of_a_reused_name_waits_for_a_lagging_broker() -> Result<()> {
    let mut setup = Setup { network: true, ..setup() };
    setup.options.session_timeout = Duration::from_secs(20);
    let mut cluster = Cluster::start_with(setup).await?;
    let mut lagging = connect(&mut cluster, 1).await?;
    let mut other = connect(&mut cluster, 2).await?;
    let native = Client::connect([cluster.broker(2).address()]).await?;
    other.declare_exclusive("orders").await?;
    publish(&mut lagging, "", "orders", "for the old queue").await?;
    let network = cluster.network()?;
    let hold = |held| {
        let is_server = |station| matches!(station, Station::Server(_));
        network.change(1, is_server, Direction::In, |lane| lane.held = held);
    };

    hold(true);
    other.delete_queue("orders").await?;
    let declare_and_publish = async {
        native.declare("orders").await?;
        publish(&mut lagging, "", "orders", "for the new queue").await
    };
    let release_later = async {
        // An early answer would be sent within this time. The right one does not depend on it.
        tokio::time::sleep(Duration::from_millis(300)).await;
        hold(false);
    };
    tokio::join!(declare_and_publish, release_later).0?;
    assert_eq!(get(&mut other, "orders").await?.as_deref(), Some("for the new queue"));
    Ok(())
}

/// The owner's broker writes the deletion of a server-named queue only after it has answered.
#[tokio::test(flavor = "multi_thread")]
async fn exchange_is_unused_for_every_protocol_once_its_server_named_queue_is_deleted() -> Result<()>
{
    let mut cluster = start().await?;
    let mut owner = connect(&mut cluster, 1).await?;
    let mut other = connect(&mut cluster, 2).await?;
    let native = Client::connect([cluster.broker(2).address()]).await?;
    for round in 0..20 {
        owner.declare_exchange(EXCHANGE, "fanout").await?;
        let queue = owner.declare_exclusive("").await?.name;
        owner.bind(EXCHANGE, &queue, "").await?;
        owner.delete_queue(&queue).await?;
        if round % 2 == 0 {
            native.delete_exchange_with(EXCHANGE, true).await?;
        } else {
            let exchange = EXCHANGE.to_owned();
            other
                .call(&Method::ExchangeDelete { exchange, if_unused: true, nowait: false })
                .await?;
        }
        let exchanges = native.exchanges().await?;
        assert!(exchanges.iter().all(|one| one.name.as_str() != EXCHANGE), "round {round}");
    }
    Ok(())
}

/// What an application declares at every connect.
async fn declare_topology(connection: &mut Connection) -> Result<()> {
    connection.declare_exchange(EXCHANGE, "direct").await?;
    connection.declare_queue("orders", Table::default()).await?;
    connection.bind(EXCHANGE, "orders", "order").await
}

#[tokio::test(flavor = "multi_thread")]
async fn application_connects_redeclares_and_works_while_zookeeper_is_down() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { shared_zookeeper: false, ..setup() }).await?;
    declare(&mut cluster, "orders").await?;
    declare_topology(&mut connect(&mut cluster, 1).await?).await?;
    cluster.ensemble().kill_all()?;
    for broker in 1..=3 {
        let mut connection = connect(&mut cluster, broker).await?;
        declare_topology(&mut connection).await?;
        publish(&mut connection, EXCHANGE, "order", "first").await?;
        publish(&mut connection, EXCHANGE, "order", "second").await?;
        assert_eq!(get(&mut connection, "orders").await?.as_deref(), Some("first"));
        connection.consume("orders", 10).await?;
        let delivery = connection.expect_message().await?;
        assert_eq!(delivery.body, "second");
        connection.ack_up_to(delivery.tag());
        connection.close().await?;
    }
    Ok(())
}
