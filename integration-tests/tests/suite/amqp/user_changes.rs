//! A change of a user holds on every broker once it is answered.

use std::time::Duration;

use anyhow::{Context, Result};
use bellwether_client::admin::{Password, Permissions, UserName, UserTag};
use bellwether_client::{Client, VirtualHost};
use bellwether_integration_tests::amqp::{Connection, Endpoint, Scope};
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::network::{Direction, Station};

use super::{closed, setup};

/// How much later than broker 1 the others hear from ZooKeeper. A login begins well within it.
const LAG: Duration = Duration::from_millis(100);

#[tokio::test(flavor = "multi_thread")]
async fn answered_change_holds_on_brokers_that_lag_behind_zookeeper() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { network: true, ..setup() }).await?;
    let is_zookeeper = |other| matches!(other, Station::Server(_));
    for broker in [2, 3] {
        cluster.network()?.change(broker, is_zookeeper, Direction::In, |lane| lane.delay = LAG);
    }
    let first = [cluster.broker(1).address()];
    let mut log_in = async |broker, password: &str| {
        let address = cluster.broker(broker).amqp_endpoint().address;
        Connection::open(&Endpoint::new(&address, "ann", password)).await
    };
    let (ann, host) = (UserName::new("ann")?, VirtualHost::default());
    let all = Permissions { configure: ".*".into(), write: ".*".into(), read: ".*".into() };
    let admin = Client::connect(&first).await?;

    admin.add_user(&ann, &Password::new("pencil")?, Vec::new()).await?;
    assert_eq!(closed(log_in(2, "pencil").await), (Scope::Connection, 530));
    admin.set_permissions(&ann, &host, Some(all)).await?;
    log_in(3, "pencil").await.context("new permissions")?;

    // These changes end the login that asks for them, which must still get its answer.
    admin.set_tags(&ann, vec![UserTag::Administrator], false).await?;
    let own = Client::builder().login("ann", "pencil").connect(&first).await?;
    own.set_password(&ann, &Password::new("crayon")?).await.context("own password")?;
    log_in(2, "crayon").await.context("new password")?;
    let own = Client::builder().login("ann", "crayon").connect(&first).await?;
    own.delete_user(&ann, true).await.context("own deletion")?;
    assert_eq!(closed(log_in(3, "crayon").await), (Scope::Connection, 403));
    Ok(())
}
