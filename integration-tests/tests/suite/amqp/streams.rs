//! Streams over AMQP: a reader through a failover, and `migrate`.

use std::process::Stdio;

use anyhow::{Result, ensure};
use bellwether_client::{Client, HeaderValue, StreamOptions, StreamPosition};
use bellwether_integration_tests::amqp::third_party::PYTHON;
use bellwether_integration_tests::binary::bellwether;
use bellwether_integration_tests::cluster::Cluster;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use super::{TIMEOUT, start};

/// Prints each message's offset and body. Each ack follows the next delivery, so one message is
/// unacked during the failover.
const READER: &str = r#"
import sys, pika
channel = pika.BlockingConnection(pika.URLParameters(sys.argv[1])).channel()
channel.basic_qos(prefetch_count=5)
terms = {"x-stream-offset": "first", "x-stream-cursor": "billing"}
for method, properties, body in channel.consume("events", arguments=terms):
    if method.delivery_tag > 1:
        channel.basic_ack(method.delivery_tag - 1)
    print(properties.headers["x-stream-offset"], body.decode(), flush=True)
"#;

#[tokio::test(flavor = "multi_thread")]
async fn reader_keeps_its_channel_and_its_place_when_the_leader_is_killed() -> Result<()> {
    let mut cluster = start().await?;
    let client = declare(&cluster, &["events"]).await?;
    let follower = cluster.leader_of("events").await? % 3 + 1;
    let mut python = Command::new(PYTHON);
    python.args(["-B", "-c", READER, &url(&mut cluster, follower)]);
    let mut reader = python.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(reader.stdout.take().unwrap()).lines();

    for numbers in [0..20, 20..40] {
        publish(&client, numbers.clone()).await?;
        for number in numbers.clone() {
            assert_eq!(
                timeout(TIMEOUT, lines.next_line()).await??,
                Some(format!("{number} {number}"))
            );
        }
        if numbers.start == 0 {
            cluster.kill_leader_of("events").await?;
        }
    }
    reader.kill().await?;
    let mut next = client.reader("events").cursor("billing").start().await?;
    assert!((35..=39).contains(&timeout(TIMEOUT, next.next()).await??.offset()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn migrate_copies_a_stream_and_continues_without_duplicates() -> Result<()> {
    let mut cluster = start().await?;
    let client = declare(&cluster, &["events", "new"]).await?;
    let (from, connect) = (url(&mut cluster, 1), cluster.addresses().join(","));
    for numbers in [0..150, 150..160] {
        publish(&client, numbers).await?;
        let mut migrate = Command::new(bellwether()?);
        migrate.args([
            "migrate",
            "--from",
            &from,
            "--connect",
            &connect,
            "--rename",
            "events",
            "new",
        ]);
        let output = timeout(TIMEOUT, migrate.kill_on_drop(true).output()).await??;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    assert_eq!(client.describe_stream("new").await?.end, 160);
    let mut reader = client.reader("new").from(StreamPosition::First).start().await?;
    for number in 0..160 {
        let message = timeout(TIMEOUT, reader.next()).await??;
        assert_eq!(message.body(), number.to_string().as_bytes());
        assert_eq!(message.headers()?.0["x-source-offset"], HeaderValue::UInt(number));
    }
    Ok(())
}

async fn declare(cluster: &Cluster, streams: &[&str]) -> Result<Client> {
    let client = Client::connect(cluster.addresses()).await?;
    for stream in streams {
        client.declare_stream(stream, StreamOptions::default()).await?;
    }
    cluster.whole(streams).await?;
    Ok(client)
}

async fn publish(client: &Client, numbers: std::ops::Range<u64>) -> Result<()> {
    let producer = client.producer().to_queue("events").start().await?;
    for number in numbers {
        // `close` reports failed publishes.
        drop(producer.send(number.to_string()).await?);
    }
    Ok(producer.close().await?)
}

fn url(cluster: &mut Cluster, broker: u32) -> String {
    let at = cluster.broker(broker).amqp_endpoint();
    format!("amqp://{}:{}@{}/%2F", at.user, at.password, at.address)
}
