//! STOMP on real brokers. The tests of the protocol itself are in integration-tests/end-to-end.

use anyhow::Result;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::stomp::Connection;

#[tokio::test(flavor = "multi_thread")]
async fn messages_with_a_receipt_survive_a_killed_leader() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup::shared(1).with_mqtt_and_stomp()).await?;
    let mut first = Connection::open(&cluster.broker(1).stomp_endpoint()).await?;
    first.publish("/queue/orders", b"0").await?;
    cluster.whole(&["orders"]).await?;
    let follower = cluster.leader_of("orders").await? % 3 + 1;
    let mut client = Connection::open(&cluster.broker(follower).stomp_endpoint()).await?;

    for number in 1..20 {
        if number == 10 {
            cluster.kill_leader_of("orders").await?;
        }
        client.publish("/queue/orders", number.to_string().as_bytes()).await?;
    }
    client.subscribe("/queue/orders", "client-individual").await?;
    for number in 0..20 {
        let message = client.frame().await?;
        assert_eq!(message.body, number.to_string());
        client.ack(&message).await?;
    }
    Ok(())
}
