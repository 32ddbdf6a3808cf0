//! Listings of connections, channels and consumers, what each user sees, and closing connections.

use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_amqp::Table;
use bellwether_client::admin::UserTag;
use bellwether_client::stats::{
    ClientProtocol, ClientQuery, ConnectionStats, ConsumerStats, Meter, Page,
};
use bellwether_client::{BrokerId, Client, ErrorCode, QueueOptions};
use bellwether_integration_tests::amqp::{Closed, Connection, Endpoint, Scope, USER};
use bellwether_integration_tests::cluster::Cluster;

use super::{all_queues, connect, fill, names, refusal, start, until};

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

async fn open(cluster: &mut Cluster, broker: u32) -> Result<Connection> {
    Connection::open(&cluster.broker(broker).amqp_endpoint()).await
}

/// The only connection of `user`.
async fn connection_of(client: &Client, user: &str) -> Result<ConnectionStats> {
    let mut query = ClientQuery::default();
    query.user = Some(user.parse()?);
    let list = async || client.connections(&query).await;
    Ok(until("one connection", list, |page| page.items.len() == 1).await?.items.remove(0))
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_of_both_protocols_are_listed_once_with_their_own_connections() -> Result<()> {
    let mut cluster = start(SESSION_TIMEOUT).await?;
    let (client, all) = (connect(&mut cluster, 1).await?, ClientQuery::default());
    fill(&client, "q", 10).await?;
    let follower = cluster.leader_of("q").await? % 3 + 1;
    let mut amqp = open(&mut cluster, follower).await?;
    amqp.select_confirms().await?;
    let exclusive = amqp.declare_exclusive("mine").await?.name;
    amqp.consume("q", 3).await?;
    let _native = client.consumer("q").prefetch(2).start().await?;

    let mut by_unacked = all.clone();
    by_unacked.sort = bellwether_client::stats::ClientSort::Unacked;
    let hold_their_prefetch = |page: &Page<ConsumerStats>| {
        page.items.iter().map(|one| (one.prefetch, one.unacked)).eq([(2, Some(2)), (3, Some(3))])
    };
    let list = async || client.consumers(&by_unacked).await;
    let consumers = until("two consumers", list, hold_their_prefetch).await?.items;
    let connection = connection_of(&client, USER).await?;
    assert_eq!((consumers[0].protocol, consumers[0].channel), (ClientProtocol::Native, None));
    assert_eq!((&consumers[1].connection, consumers[1].channel), (&connection.name, Some(1)));
    assert_eq!(
        (connection.broker, connection.protocol),
        (BrokerId(follower), ClientProtocol::Amqp)
    );
    assert_eq!((connection.channels, connection.consumers), (1, 1));
    assert_eq!(connection.local, cluster.broker(follower).amqp_endpoint().address);
    assert_eq!(connection.auth_mechanism.as_deref(), Some("PLAIN"));

    let [channel] = &client.channels(&all).await?.items[..] else { panic!("not one channel") };
    assert_eq!((channel.prefetch, channel.confirm, channel.unacked), (3, true, 3));
    let connections = client.connections(&all).await?.items;
    let is_relay =
        |one: &ConnectionStats| one.client_name.iter().any(|name| name.contains("relay"));
    assert!(!connections.iter().any(is_relay), "{connections:?}");
    let owner = until(
        "an owner",
        async || client.queue_detail(&exclusive).await,
        |queue| queue.stats.owner.is_some(),
    );
    assert_eq!(owner.await?.stats.owner, Some(connection.name));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_single_active_consumer_is_active() -> Result<()> {
    let mut cluster = start(SESSION_TIMEOUT).await?;
    let client = connect(&mut cluster, 1).await?;
    let options = QueueOptions { single_active_consumer: true, ..QueueOptions::default() };
    client.declare_with("q", options).await?;
    let mut connections = Vec::new();
    for broker in [2, 1, 3] {
        connections.push(open(&mut cluster, broker).await?);
        connections.last_mut().context("no connection")?.consume("q", 1).await?;
    }
    let _native = client.consumer("q").start().await?;
    let list = async || client.consumers(&ClientQuery::default()).await;
    for (count, broker) in [(4, 2), (3, 1)] {
        until("one active consumer", list, |page| {
            let active = page.items.iter().filter(|one| one.active);
            page.items.len() == count
                && active
                    .map(|one| (one.broker.0, one.protocol))
                    .eq([(broker, ClientProtocol::Amqp)])
        })
        .await?;
        connections.remove(0).close().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_on_another_broker_is_closed_with_the_reason() -> Result<()> {
    let mut cluster = start(SESSION_TIMEOUT).await?;
    let client = connect(&mut cluster, 1).await?;
    let mut amqp = open(&mut cluster, 2).await?;
    let name = connection_of(&client, USER).await?.name;
    for invalid in ["x".repeat(201), "two\nlines".to_owned()] {
        assert_eq!(
            refusal(client.close_connection(&name, &invalid).await),
            ErrorCode::InvalidOption
        );
    }
    assert!(client.close_connection(&name, "maintenance").await?);
    assert!(!client.close_connection(&name, "maintenance").await?);
    let error = amqp.expect_event().await.expect_err("the connection must close");
    let closed = error.downcast_ref::<Closed>().context("not a close")?;
    assert_eq!((closed.scope, closed.code), (Scope::Connection, 320));
    assert_eq!(closed.text, "CONNECTION_FORCED - maintenance");
    let logs: Result<String> = cluster.brokers().iter().map(|broker| broker.logged()).collect();
    assert!(logs?.lines().any(|line| line.contains("close connection") && line.contains(&name)));

    // A native client may close its own connection. It gets the answer, and then reconnects.
    let list = async || client.connections(&ClientQuery::default()).await;
    let own =
        until("its own connection", list, |page| page.items.len() == 1).await?.items.remove(0);
    assert!(client.close_connection(&own.name, "test").await?);
    until("a new connection", list, |page| page.items.len() == 1 && page.items[0].name != own.name)
        .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_sees_its_own_part_and_only_an_administrator_closes_others() -> Result<()> {
    let mut cluster = start(SESSION_TIMEOUT).await?;
    let (admin, all) = (connect(&mut cluster, 1).await?, ClientQuery::default());
    cluster.add_amqp_user("shop", "shop-password", "shop-.*").await?;
    fill(&admin, "shop-orders", 1).await?;
    let elsewhere = Client::builder().virtual_host("other").connect(cluster.addresses()).await?;
    fill(&elsewhere, "shop-orders", 4).await?;
    let mut foreign = open(&mut cluster, 2).await?;
    foreign.declare_queue("secret", Table::default()).await?;
    foreign.consume("secret", 1).await?;
    let foreign = connection_of(&admin, USER).await?.name;
    let address = cluster.broker(3).amqp_endpoint().address;
    let _own = Connection::open(&Endpoint::new(&address, "shop", "shop-password")).await?;
    let login = Client::builder().login("shop", "shop-password");
    let shop = login.connect([cluster.broker(1).address()]).await?;

    let list = async || all_queues(&shop).await;
    let page = until("its queue", list, |page| super::ready(page) == [Some(1)]).await?;
    assert_eq!((names(&page), page.total), (vec!["shop-orders"], 1));
    assert_eq!(refusal(shop.queue_detail("secret").await), ErrorCode::AccessRefused);
    let overview = shop.overview(None).await?;
    assert_eq!((overview.totals.queues, overview.virtual_hosts.len()), (1, 1));
    assert_eq!((overview.brokers.len(), overview.totals.consumers), (0, 0));
    let connections = shop.connections(&all).await?;
    let users: Vec<_> = connections.items.iter().map(|one| one.user.clone()).collect();
    assert_eq!((users, connections.total), (vec![Some("shop".parse()?); 2], 2));
    assert_eq!((shop.channels(&all).await?.total, shop.consumers(&all).await?.total), (1, 0));
    assert!(!shop.close_connection(&foreign, "no").await?);

    admin.set_tags(&"shop".parse()?, vec![UserTag::Monitoring], false).await?;
    until("every consumer", async || shop.consumers(&all).await, |page| page.total == 1).await?;
    assert_eq!(refusal(shop.close_connection(&foreign, "no").await), ErrorCode::AccessRefused);
    assert_eq!(connection_of(&admin, USER).await?.name, foreign);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn native_traffic_is_metered_by_connection_and_by_exchange() -> Result<()> {
    let mut cluster = start(SESSION_TIMEOUT).await?;
    let (client, other) = (connect(&mut cluster, 1).await?, connect(&mut cluster, 2).await?);
    fill(&client, "q", 3).await?;
    fill(&other, "q", 2).await?;
    let _consumer = other.consumer("q").prefetch(4).start().await?;

    let sum = |page: &Page<ConnectionStats>, of: fn(&ConnectionStats) -> Option<Meter>| {
        page.items.iter().map(|one| of(one).unwrap().total).sum::<u64>()
    };
    let counted = |page: &Page<ConnectionStats>| {
        (sum(page, |one| one.published), sum(page, |one| one.delivered)) == (5, 4)
    };
    let list = async || client.connections(&ClientQuery::default()).await;
    until("the connections' totals", list, counted).await?;
    let host = Default::default();
    let overview = async || client.overview(Some(&host)).await;
    let summed = until("the sum over the brokers", overview, |all| {
        all.exchanges.iter().map(|one| (one.published.total, one.routed.total)).eq([(5, 5)])
    });
    assert!(
        summed.await?.brokers.iter().all(|one| one.facts.as_ref().unwrap().exchanges.is_empty())
    );
    Ok(())
}
