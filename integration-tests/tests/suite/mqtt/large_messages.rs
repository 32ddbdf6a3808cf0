//! Compaction and restores append the largest accepted messages to the topic log again (G20).

use anyhow::Result;
use bellwether_amqp::{BasicProperties, Field};
use bellwether_client::Message;
use bellwether_integration_tests::amqp::Route;
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::mqtt::{Connect, Publish};
use bellwether_protocol::message::{HEADERS_ALLOWANCE_BYTES, HEADERS_BYTES_MAX, MESSAGE_BYTES_MAX};
use bellwether_protocol::topic_log::{EXCHANGE, QUEUE};

use super::protocol::over_amqp;
use super::{client, open, setup};

const DEVICE: &str = "device";

#[tokio::test(flavor = "multi_thread")]
async fn largest_messages_of_each_protocol_survive_a_restore() -> Result<()> {
    let mut cluster = with_offline_session().await?;
    let bodies = [
        publish_with_large_headers(&mut cluster).await?,
        publish_with_long_topic(&mut cluster).await?,
        publish_with_many_bcc_keys(&mut cluster).await?,
    ];
    restore_and_receive(&mut cluster, &bodies).await
}

async fn with_offline_session() -> Result<Cluster> {
    let mut setup = setup();
    setup.options.arguments.extend(["--memory-limit", "1GiB"].map(str::to_owned));
    let mut cluster = Cluster::start_with(setup).await?;
    let mut device = open(&mut cluster, 1, &Connect::persistent(DEVICE)).await?;
    device.subscribe("large/#", 1).await?;
    device.disconnect().await?;
    cluster.whole(&[QUEUE]).await?;
    Ok(cluster)
}

async fn publish_with_large_headers(cluster: &mut Cluster) -> Result<Vec<u8>> {
    let padding = "h".repeat(HEADERS_ALLOWANCE_BYTES);
    let empty = Message::new("").with_header("padding", padding)?;
    let body = vec![b'n'; MESSAGE_BYTES_MAX + HEADERS_ALLOWANCE_BYTES - empty.size()];
    let driver = cluster.driver().await?;
    let builder = driver.client().producer().exchange(EXCHANGE).allow_added_headers();
    let producer = builder.start().await?;
    producer.send_and_confirm(empty.with_body(body.clone()).with_key("large.native")?).await?;
    Ok(body)
}

async fn publish_with_long_topic(cluster: &mut Cluster) -> Result<Vec<u8>> {
    let topic = format!("large/{}", "t".repeat(50_000));
    let body = vec![b'm'; MESSAGE_BYTES_MAX - HEADERS_BYTES_MAX];
    client(cluster, 2).await?.publish(Publish::new(&topic, body.clone(), 1)).await?;
    Ok(body)
}

/// The keys nearly fill an AMQP frame, so the record is larger than any frame for a native client.
async fn publish_with_many_bcc_keys(cluster: &mut Cluster) -> Result<Vec<u8>> {
    let keys = Field::Array(vec![Field::text(&"k".repeat(255)); 500]);
    let headers = Some([("BCC", keys)].into_iter().collect());
    let properties = BasicProperties { headers, ..BasicProperties::default() };
    let body = vec![b'a'; MESSAGE_BYTES_MAX - 1024];
    let route = Route::new(EXCHANGE, "large.amqp");
    over_amqp(cluster).await?.publish_confirmed(&route, &properties, &body).await?;
    Ok(body)
}

/// Receives on a follower, which reads the records through the relay.
async fn restore_and_receive(cluster: &mut Cluster, bodies: &[Vec<u8>]) -> Result<()> {
    let driver = cluster.driver().await?;
    let export = driver.client().export_sessions().await?;
    assert!(driver.client().delete_session(DEVICE).await?);
    assert_eq!(driver.client().import_sessions(&export).await?, 1);
    let follower = cluster.leader_of(QUEUE).await? % 3 + 1;
    let mut device = open(cluster, follower, &Connect::persistent(DEVICE)).await?;
    for (index, body) in bodies.iter().enumerate() {
        let is_intact = device.receive().await?.payload == *body;
        assert!(is_intact, "message {index}");
    }
    Ok(())
}
