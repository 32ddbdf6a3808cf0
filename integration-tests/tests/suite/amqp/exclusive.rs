//! Exclusive queues in a cluster.

use anyhow::{Result, ensure};
use bellwether_amqp::{BasicProperties, Field, Method, Table};
use bellwether_client::{Client, Message};
use bellwether_integration_tests::amqp::{Event, Route, Scope};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use bellwether_integration_tests::network::{Direction, Station};

use super::{TIMEOUT, closed, connect, get, publish, setup, start};

const QUEUE: &str = "replies";
const EXCHANGE: &str = "amq.direct";
const RESOURCE_LOCKED: (Scope, u16) = (Scope::Channel, 405);
const NOT_FOUND: (Scope, u16) = (Scope::Channel, 404);

#[tokio::test(flavor = "multi_thread")]
async fn exclusive_queue_is_routable_everywhere_and_ends_with_its_connection_or_broker()
-> Result<()> {
    let mut cluster = start().await?;
    let mut owner = connect(&mut cluster, 1).await?;
    owner.declare_exclusive(QUEUE).await?;
    owner.bind(EXCHANGE, QUEUE, "key").await?;
    for broker in 1..=3 {
        let mut other = connect(&mut cluster, broker).await?;
        publish(&mut other, EXCHANGE, "key", "bound").await?;
        publish(&mut other, "", QUEUE, "direct").await?;
        assert_eq!(get(&mut owner, QUEUE).await?.as_deref(), Some("bound"));
        assert_eq!(get(&mut owner, QUEUE).await?.as_deref(), Some("direct"));
        assert_eq!(closed(other.declare_exclusive(QUEUE).await), RESOURCE_LOCKED);
        other.open_channel().await?;
        assert_eq!(closed(other.consume(QUEUE, 1).await), RESOURCE_LOCKED);
        other.open_channel().await?;
        assert_eq!(closed(other.delete_queue(QUEUE).await), RESOURCE_LOCKED);
    }

    // G8: the name is free at `close-ok`, and the next queue has no old messages or bindings.
    publish(&mut owner, "", QUEUE, "left behind").await?;
    owner.close().await?;
    let mut owner = connect(&mut cluster, 2).await?;
    assert_eq!(owner.declare_exclusive(QUEUE).await?.messages, 0);
    let mut survivor = connect(&mut cluster, 3).await?;
    publish(&mut survivor, EXCHANGE, "key", "unbound").await?;
    assert_eq!(get(&mut owner, QUEUE).await?, None);

    // Publishers are not held up by the queue of a dead broker.
    owner.bind(EXCHANGE, QUEUE, "key").await?;
    cluster.broker(2).kill()?;
    publish(&mut survivor, EXCHANGE, "key", "nobody listens").await?;
    assert_eq!(survivor.declare_exclusive(QUEUE).await?.messages, 0);
    survivor.delete_queue(QUEUE).await?;
    assert_eq!(closed(survivor.queue_status(QUEUE).await), NOT_FOUND);
    Ok(())
}

/// One broker is down, so a tombstone would stay until it returns.
#[tokio::test(flavor = "multi_thread")]
async fn exclusive_queues_leave_no_znodes() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { shared_zookeeper: false, ..setup() }).await?;
    let mut connection = connect(&mut cluster, 1).await?;
    // This creates the exchange and the virtual host's directories.
    let first = connection.declare_exclusive("").await?.name;
    connection.bind(EXCHANGE, &first, "key").await?;
    cluster.broker(3).kill()?;
    let before = cluster.ensemble().znodes().await?;
    for round in 0..30 {
        let mut connection = connect(&mut cluster, round % 2 + 1).await?;
        let queue = connection.declare_exclusive("").await?.name;
        connection.bind(EXCHANGE, &queue, &queue).await?;
        publish(&mut connection, EXCHANGE, &queue, "unread").await?;
        match round % 3 {
            0 => connection.delete_queue(&queue).await?,
            1 => connection.close().await?,
            _ => drop(connection),
        }
    }
    eventually("the queues' znodes to go", TIMEOUT, async || {
        let after = cluster.ensemble().znodes().await?;
        ensure!(after <= before, "{before} znodes became {after}");
        Ok(())
    })
    .await
}

/// The owner answers before it writes the queue to ZooKeeper, and sends nothing that would start
/// the write, so the other broker has to ask for it.
#[tokio::test(flavor = "multi_thread")]
async fn server_named_queue_is_visible_everywhere_once_declared_and_gone_once_deleted() -> Result<()>
{
    let mut cluster = start().await?;
    let mut owner = connect(&mut cluster, 1).await?;
    let mut others = [connect(&mut cluster, 1).await?, connect(&mut cluster, 2).await?];
    for round in 0..40 {
        let other = &mut others[round % 2];
        let queue = owner.declare_exclusive("").await?.name;
        if round % 4 < 2 {
            publish(other, "", &queue, "reply").await?;
            assert_eq!(get(&mut owner, &queue).await?.as_deref(), Some("reply"), "round {round}");
        } else {
            assert_eq!(closed(other.queue_status(&queue).await), RESOURCE_LOCKED);
            other.open_channel().await?;
        }
        owner.delete_queue(&queue).await?;
        assert_eq!(closed(other.queue_status(&queue).await), NOT_FOUND, "round {round}");
        other.open_channel().await?;
        other.select_confirms().await?;
    }
    Ok(())
}

fn copied_to(header: &str, queue: &str) -> BasicProperties {
    let headers = Table::from_iter([(header, Field::Array(vec![Field::text(queue)]))]);
    BasicProperties { headers: Some(headers), ..BasicProperties::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn cc_and_bcc_reach_a_server_named_queue_that_was_just_declared() -> Result<()> {
    let mut cluster = start().await?;
    let mut owner = connect(&mut cluster, 1).await?;
    owner.declare_exclusive(QUEUE).await?;
    let mut others = [connect(&mut cluster, 1).await?, connect(&mut cluster, 2).await?];
    for round in 0..20 {
        let queue = owner.declare_exclusive("").await?.name;
        let properties = copied_to(["CC", "BCC"][round / 2 % 2], &queue);
        others[round % 2].publish_confirmed(&Route::to_queue(QUEUE), &properties, b"copy").await?;
        assert_eq!(get(&mut owner, &queue).await?.as_deref(), Some("copy"), "round {round}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_native_publishes_reach_new_server_named_queues_of_two_brokers() -> Result<()> {
    let mut cluster = start().await?;
    let mut owners = [connect(&mut cluster, 1).await?, connect(&mut cluster, 2).await?];
    let producer = Client::connect(cluster.addresses()).await?.producer().start().await?;
    for _ in 0..20 {
        let [one, two] = &mut owners;
        let queues = tokio::try_join!(one.declare_exclusive(""), two.declare_exclusive(""))?;
        let queues = [queues.0.name, queues.1.name];
        let mut receipts = Vec::new();
        for queue in &queues {
            receipts.push(producer.send(Message::new("reply").with_key(queue.as_str())?).await?);
        }
        futures::future::try_join_all(receipts).await?;
        for (owner, queue) in owners.iter_mut().zip(&queues) {
            assert_eq!(get(owner, queue).await?.as_deref(), Some("reply"));
        }
    }
    Ok(())
}

/// G1: the owner goes on retrying the write, so the queue may yet appear without the message.
#[tokio::test(flavor = "multi_thread")]
async fn publish_to_a_queue_that_its_owner_cannot_write_is_nacked() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { network: true, ..setup() }).await?;
    let mut owner = connect(&mut cluster, 1).await?;
    owner.declare_exclusive(QUEUE).await?;
    let mut other = connect(&mut cluster, 2).await?;
    let is_server = |station| matches!(station, Station::Server(_));
    cluster.network()?.change(1, is_server, Direction::Out, |lane| lane.held = true);
    let queue = owner.declare_exclusive("").await?.name;
    other.publish(&Route::to_queue(&queue), &BasicProperties::default(), b"direct");
    other.publish(&Route::to_queue("absent"), &copied_to("CC", &queue), b"copy");
    loop {
        match other.expect_event().await? {
            Event::Method(Method::BasicNack { delivery_tag: 2, .. }) => return Ok(()),
            Event::Method(Method::BasicNack { .. }) => {}
            event => anyhow::bail!("expected basic.nack, got {event:?}"),
        }
    }
}
