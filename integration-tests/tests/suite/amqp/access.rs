//! Logins, permissions and the `user-id` property.

use anyhow::{Context, Result};
use bellwether_amqp::{BasicProperties, Table};
use bellwether_integration_tests::amqp::{Connection, Endpoint, Route, Scope, USER};

use super::{closed, connect, declare, publish, start};

const ACCESS_REFUSED: (Scope, u16) = (Scope::Channel, 403);

async fn open_with_confirms(endpoint: &Endpoint) -> Result<Connection> {
    let mut connection = Connection::open(endpoint).await?;
    connection.select_confirms().await?;
    Ok(connection)
}

#[tokio::test(flavor = "multi_thread")]
async fn user_is_held_to_its_password_permissions_and_name() -> Result<()> {
    let mut cluster = start().await?;
    let (_, follower) = declare(&mut cluster, "secret").await?;
    cluster.add_amqp_user("shop", "shop-password", "shop-.*").await?;
    let address = cluster.broker(follower).amqp_endpoint().address;
    let shop = Endpoint::new(&address, "shop", "shop-password");

    for (user, password) in [("shop", "wrong"), ("guest", "guest")] {
        let refused = Connection::open(&Endpoint::new(&address, user, password)).await;
        assert_eq!(closed(refused), (Scope::Connection, 403), "{user}");
    }
    let elsewhere = Endpoint { virtual_host: "other".to_owned(), ..shop.clone() };
    assert_eq!(closed(Connection::open(&elsewhere).await), (Scope::Connection, 530));

    let open = async || open_with_confirms(&shop).await;
    open().await?.declare_exchange("shop-events", "fanout").await?;
    open().await?.declare_queue("shop-orders", Table::default()).await?;
    assert_eq!(closed(open().await?.declare_queue("new", Table::default()).await), ACCESS_REFUSED);
    assert_eq!(closed(open().await?.declare_exchange("new", "fanout").await), ACCESS_REFUSED);
    assert_eq!(closed(open().await?.bind("shop-events", "secret", "").await), ACCESS_REFUSED);
    assert_eq!(closed(open().await?.bind("amq.topic", "shop-orders", "#").await), ACCESS_REFUSED);
    assert_eq!(closed(open().await?.consume("secret", 1).await), ACCESS_REFUSED);
    assert_eq!(closed(open().await?.get("secret").await), ACCESS_REFUSED);
    assert_eq!(closed(open().await?.delete_queue("secret").await), ACCESS_REFUSED);
    assert_eq!(closed(publish(&mut open().await?, "", "secret", "x").await), ACCESS_REFUSED);
    assert_eq!(closed(publish(&mut open().await?, "amq.topic", "", "x").await), ACCESS_REFUSED);

    let route = Route::to_queue("shop-orders");
    let from = |user: &'static str| BasicProperties {
        user_id: Some(user.into()),
        ..BasicProperties::default()
    };
    let forged = open().await?.publish_confirmed(&route, &from(USER), b"forged").await;
    assert_eq!(closed(forged), (Scope::Channel, 406));
    open().await?.publish_confirmed(&route, &from("shop"), b"genuine").await?;

    // G4: nothing that was refused is stored.
    let mut admin = connect(&mut cluster, follower).await?;
    assert_eq!(admin.queue_status("secret").await?.messages, 0);
    let stored = admin.get("shop-orders").await?.context("the queue is empty")?;
    assert_eq!(
        (stored.properties()?.user_id, stored.body),
        (Some("shop".into()), "genuine".into())
    );
    Ok(())
}
