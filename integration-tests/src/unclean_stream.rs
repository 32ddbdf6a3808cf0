//! An unclean election of a stream while each of its replicas has a reader. The election loses
//! confirmed messages, so it uses a stream of its own, which it deletes afterwards.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_client::{Client, Reader, StreamOptions, StreamPosition};
use tokio::process::Command;
use tokio::time::timeout;

use crate::binary::bellwether;
use crate::cluster::Cluster;
use crate::driver::{Driver, Reach};
use crate::eventually::eventually;

/// The stream's name.
pub const STREAM: &str = "unclean-stream";

const TIMEOUT: Duration = Duration::from_mins(1);

/// Messages that every replica has.
const KEPT: Range<u64> = 0..10;
/// Messages that the forced leader lacks.
const LOST: Range<u64> = 10..20;
/// Its own messages, which reuse the lost ones' offsets.
const NEW: Range<u64> = 10..30;

/// Runs the scenario on at least three brokers, and returns what the readers got wrong (G16).
pub async fn run(cluster: &mut Cluster) -> Result<Vec<String>> {
    let driver = cluster.driver().await?;
    let client = driver.client();
    client.declare_stream(STREAM, StreamOptions::default()).await?;
    let view =
        cluster.until(STREAM, "three in-sync replicas", |view| view.in_sync.len() == 3).await?;
    let lagging =
        *view.in_sync.iter().find(|id| Some(**id) != view.leader).context("no follower")?;
    let mut readers = Vec::new();
    for broker in &view.in_sync {
        readers.push(read_at(cluster, *broker, STREAM).await?);
    }
    // This one takes its messages only after the election.
    let mut slow = [read_at(cluster, lagging, STREAM).await?];
    publish(client, KEPT, "kept").await?;
    let mut wrong = check(&mut readers, KEPT, "kept").await;

    cluster.broker(lagging).kill()?;
    cluster.until(STREAM, "a smaller ISR", |view| !view.in_sync.contains(&lagging)).await?;
    publish(client, LOST, "lost").await?;
    wrong.extend(check(&mut readers, LOST, "lost").await);

    cluster.kill_all()?;
    force_leader(cluster, lagging).await?;
    cluster.start_brokers().await?;
    cluster.whole(&[STREAM]).await?;
    publish(client, NEW, "new").await?;
    wrong.extend(check(&mut readers, NEW, "new").await);
    wrong.extend(check(&mut slow, KEPT, "kept").await);

    // The followers had committed the lost messages, and must not serve them now.
    readers.clear();
    for broker in &view.in_sync {
        readers.push(read_at(cluster, *broker, STREAM).await?);
    }
    wrong.extend(check(&mut readers, KEPT, "kept").await);
    wrong.extend(check(&mut readers, NEW, "new").await);
    client.delete(STREAM).await?;
    Ok(wrong)
}

/// Starts a reader of the whole stream on a new client that is connected to `broker`.
pub async fn read_at(cluster: &mut Cluster, broker: u32, stream: &str) -> Result<Reader> {
    let reach = Reach { addresses: vec![cluster.broker(broker).address()], ..cluster.reach() };
    let driver = Driver::connect(&reach, "reader").await?;
    Ok(driver.client().reader(stream).from(StreamPosition::First).start().await?)
}

async fn publish(client: &Client, offsets: Range<u64>, body: &str) -> Result<()> {
    let producer = client.producer().to_queue(STREAM).start().await?;
    for _ in offsets {
        producer.send_and_confirm(body.to_owned()).await?;
    }
    Ok(())
}

/// Describes each reader's first message that differs from the expected ones.
async fn check(readers: &mut [Reader], offsets: Range<u64>, body: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    for reader in readers {
        for offset in offsets.clone() {
            match timeout(TIMEOUT, reader.next()).await {
                Ok(Ok(got)) if got.offset() == offset && &got.body()[..] == body.as_bytes() => {}
                other => {
                    wrong.push(format!("expected the {body} message {offset}, got {other:?}"));
                    break;
                }
            }
        }
    }
    wrong
}

/// Starts only `broker`, and makes it the leader.
async fn force_leader(cluster: &mut Cluster, broker: u32) -> Result<()> {
    let broker = cluster.broker(broker);
    broker.start()?;
    broker.ready().await?;
    let address = broker.address();
    eventually("the unclean election", TIMEOUT, async || {
        let mut command = Command::new(bellwether()?);
        command.args(["recover", STREAM, "--force", "--yes", "--connect", &address]);
        let output = command.kill_on_drop(true).output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    })
    .await
}
