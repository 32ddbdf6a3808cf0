//! Users imported from RabbitMQ, and the deletion of virtual hosts.

use anyhow::Result;
use bellwether_amqp::{BasicProperties, Table};
use bellwether_client::admin::{
    AccountUpdate, Grant, HashAlgorithm, PasswordHash, Permissions, Put, PutOutcome, UserName, tag,
};
use bellwether_client::{Client, VirtualHost};
use bellwether_integration_tests::amqp::{Connection, Endpoint, Route, Scope};
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::eventually::eventually;

use super::{TIMEOUT, closed, publish, start};

/// The puts that import the user `app` with the password `pencil` into the virtual host `shop`.
fn import(write: &str, tags: &[&str]) -> Result<[Put; 3]> {
    let (app, shop) = (UserName::new("app")?, VirtualHost::new("shop")?);
    let mut update = AccountUpdate::new(app.clone());
    update.secret = Some(PasswordHash::of(HashAlgorithm::Sha256, *b"salt", "pencil").into());
    update.tags = Some(tags.iter().map(|tag| (*tag).to_owned()).collect());
    let may = Permissions { configure: ".*".into(), write: write.into(), read: ".*".into() };
    let grant = Grant::converted(shop.clone(), may.clone(), may);
    Ok([Put::VirtualHost(shop, None), Put::Account(update), Put::Grant(app, grant)])
}

async fn put_all(admin: &Client, puts: [Put; 3]) -> Result<Vec<PutOutcome>> {
    let mut outcomes = Vec::new();
    for put in puts {
        outcomes.push(admin.put(put).await?);
    }
    Ok(outcomes)
}

async fn open(cluster: &mut Cluster, broker: u32) -> Result<Connection> {
    let endpoint = Endpoint::new(&cluster.broker(broker).amqp_endpoint().address, "app", "pencil");
    let endpoint = Endpoint { virtual_host: "shop".to_owned(), ..endpoint };
    let mut connection = Connection::open(&endpoint).await?;
    connection.select_confirms().await?;
    Ok(connection)
}

#[tokio::test(flavor = "multi_thread")]
async fn imported_user_logs_in_everywhere_and_keeps_rabbitmqs_rules() -> Result<()> {
    let mut cluster = start().await?;
    let admin = Client::connect(cluster.addresses()).await?;
    assert_eq!(put_all(&admin, import("orders", &[])?).await?, [PutOutcome::Created; 3]);
    let mut app = open(&mut cluster, 3).await?;
    app.declare_queue("orders", Table::default()).await?;

    let native = Client::builder().virtual_host("shop").login("app", "pencil");
    let addresses = cluster.addresses();
    let native = eventually("a SCRAM login", TIMEOUT, async || {
        Ok(native.clone().connect(&addresses).await?)
    });
    let own = native.await?.whoami().await?;
    assert_eq!(own.map(|account| account.user), Some(UserName::new("app")?));
    assert_eq!(put_all(&admin, import("orders", &[])?).await?, [PutOutcome::Unchanged; 3]);
    assert_eq!(closed(publish(&mut app, "", "orders", "x").await), (Scope::Channel, 403));

    put_all(&admin, import(r"amq\.default", &[tag::IMPERSONATOR])?).await?;
    let from = BasicProperties { user_id: Some("other".into()), ..BasicProperties::default() };
    let (route, mut app) = (Route::to_queue("orders"), open(&mut cluster, 2).await?);
    app.publish_confirmed(&route, &from, b"x").await?;
    put_all(&admin, import(r"amq\.default", &[])?).await?;
    assert_eq!(closed(app.publish_confirmed(&route, &from, b"x").await), (Scope::Channel, 406));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_closes_only_when_its_password_stops_matching() -> Result<()> {
    let mut cluster = start().await?;
    let admin = Client::connect([cluster.broker(1).address()]).await?;
    put_all(&admin, import(".*", &[])?).await?;
    let mut app = open(&mut cluster, 1).await?;
    let set_hash = async |salt: [u8; 4], password: &str| {
        let mut update = AccountUpdate::new(UserName::new("app")?);
        update.secret = Some(PasswordHash::of(HashAlgorithm::Sha256, salt, password).into());
        anyhow::Ok(admin.put(Put::Account(update)).await?)
    };
    assert_eq!(set_hash(*b"more", "pencil").await?, PutOutcome::Updated);
    app.declare_queue("orders", Table::default()).await?;
    admin
        .set_password(&UserName::new("app")?, &bellwether_client::admin::Password::new("pencil")?)
        .await?;
    app.declare_queue("orders", Table::default()).await?;
    set_hash(*b"more", "pen").await?;
    assert_eq!(closed(app.queue_status("orders").await), (Scope::Connection, 320));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_virtual_host_closes_its_connections_and_comes_back_empty() -> Result<()> {
    let mut cluster = start().await?;
    let (admin, shop) = (Client::connect(cluster.addresses()).await?, VirtualHost::new("shop")?);
    put_all(&admin, import(".*", &[])?).await?;
    let mut app = open(&mut cluster, 2).await?;
    app.declare_exclusive("").await?;
    app.declare_exchange("events", "fanout").await?;
    for number in 0..9 {
        app.declare_queue(&format!("q{number}"), Table::default()).await?;
        app.bind("events", &format!("q{number}"), "").await?;
    }
    publish(&mut app, "events", "", "old").await?;
    let mut busy = open(&mut cluster, 3).await?;
    let declaring = async {
        for number in 0..1_000 {
            busy.declare_queue(&format!("busy{number}"), Table::default()).await?;
        }
        Ok(())
    };

    let (deleted, idle, busy) =
        tokio::join!(admin.delete_virtual_host(&shop), app.expect_event(), declaring);
    assert!(deleted?);
    assert_eq!([closed(idle), closed(busy)], [(Scope::Connection, 320); 2]);
    assert_eq!(admin.find_virtual_host(&shop).await?, None);
    assert!(!admin.delete_virtual_host(&shop).await?);
    assert_eq!(closed(open(&mut cluster, 1).await), (Scope::Connection, 530));

    // G8
    let outcomes = put_all(&admin, import(".*", &[])?).await?;
    assert_eq!(outcomes, [PutOutcome::Created, PutOutcome::Unchanged, PutOutcome::Created]);
    let native = Client::builder().virtual_host("shop").connect(cluster.addresses()).await?;
    assert_eq!((native.queues().await?.len(), native.bindings(None).await?.len()), (0, 0));
    let again = open(&mut cluster, 1).await?.declare_queue("q0", Table::default()).await?;
    assert_eq!(again.messages, 0);
    Ok(())
}
