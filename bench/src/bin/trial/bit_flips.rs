//! Flips one bit at a time in the synced data of followers and leaders, both running and stopped.
//! Every flip must be reported. A flip in a ready message must be repaired from another replica,
//! and a leader must resign for it. Finally, every message is consumed and verified.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bellwether_integration_tests::cluster::Cluster;
use bellwether_integration_tests::damage::{self, Among};
use bellwether_integration_tests::driver::Driver;
use bellwether_integration_tests::eventually::eventually;
use bytes::Bytes;
use clap::Args;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

/// Disables leader rebalancing, so that a leadership moves only when its leader resigns.
pub const BROKER_FLAGS: [&str; 4] = ["--leader-settle", "1h", "--scrub-bytes-per-second", "256MiB"];

const QUEUE: &str = "trial";
/// The prefix of every message body.
const MARK: &str = "a message that waits";
/// Messages published before each flip.
const MESSAGES_EACH: u64 = 100;
/// The scrub starts a pass at most every 15 s.
const TIMEOUT: Duration = Duration::from_mins(1);
const SNAPSHOTS: &str = "bellwether_snapshots_received_total";

#[derive(Debug, Args)]
pub struct Options {
    /// Number of bit flips; twelve cover every case
    #[arg(long, default_value_t = 24)]
    times: u32,
    /// Seed for choosing the bits
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Clone, Copy)]
struct Case {
    leads: bool,
    runs: bool,
    among: Among,
}

impl Case {
    fn number(time: u32) -> Case {
        let among = [Among::All, Among::NewestBatch, Among::AllButBatches][time as usize % 3];
        Case { leads: time % 2 == 1, runs: time % 4 < 2, among }
    }
}

pub async fn run(mut cluster: Cluster, options: &Options) -> Result<bool> {
    let driver = cluster.driver().await?;
    driver.declare_queue(QUEUE, 3, None).await?;
    let mut random = StdRng::seed_from_u64(options.seed);
    let mut fetched = 0;
    let tried = async {
        for time in 0..options.times {
            cluster.whole(&[QUEUE]).await?;
            publish(&driver, u64::from(time) * MESSAGES_EACH).await?;
            print!("{:>3}  ", time + 1);
            let was_needed = flip(&mut cluster, &driver, Case::number(time), random.random());
            fetched += u32::from(was_needed.await?);
        }
        read_all(&driver, u64::from(options.times) * MESSAGES_EACH).await?;
        let crashes = cluster.crashes()?;
        ensure!(crashes.is_empty(), "{crashes:?}");
        anyhow::Ok(())
    };
    let violated = tried.await.err().map(|error| format!("{error:#}"));
    let report = json!({
        "trial": "bit-flips",
        "times": options.times,
        "seed": options.seed,
        "in_messages_that_wait": fetched,
        "ok": violated.is_none(),
        "violated": violated,
    });
    println!("{report}");
    Ok(violated.is_none())
}

fn body(number: u64) -> Bytes {
    format!("{MARK} {number:>1000}").into()
}

async fn publish(driver: &Driver, first: u64) -> Result<()> {
    let sender = driver.producer(&format!("trial-{first}"), "", QUEUE, 1).await?;
    for number in first..first + MESSAGES_EACH {
        sender.confirm(body(number)).await?;
    }
    sender.close().await;
    Ok(())
}

/// Flips one bit and waits for the repair. Returns whether the bit was in a ready message.
async fn flip(cluster: &mut Cluster, driver: &Driver, case: Case, draw: u64) -> Result<bool> {
    let seen = driver.describe(QUEUE).await?;
    let has_the_role = |id: &u32| (seen.leader == Some(*id)) == case.leads;
    let id = seen.replicas.iter().copied().find(has_the_role).context("the queue has no leader")?;
    let broker = cluster.broker(id);
    let reported = damage::reports(&broker.logged()?);
    let snapshots = if case.runs { broker.metric(SNAPSHOTS).await? } else { 0.0 };
    if !case.runs {
        broker.kill()?;
    }
    let (flipped, is_needed) =
        damage::turn_among(broker.data(), case.among, MARK.as_bytes(), draw)?;
    println!(
        "broker {id} {} and {}: {flipped}, {}",
        if case.leads { "leads" } else { "follows" },
        if case.runs { "runs" } else { "is down" },
        if is_needed { "in a ready message" } else { "elsewhere" },
    );
    cluster.start_brokers().await?;

    let broker = cluster.broker(id);
    eventually("the bit flip to be reported and repaired", TIMEOUT, async || {
        damage::ensure_reported(&broker.logged()?, reported)?;
        ensure!(!is_needed || broker.metric(SNAPSHOTS).await? > snapshots, "no snapshot arrived");
        ensure!(!flipped.lies_there(), "the flipped bit is still on disk");
        Ok(())
    })
    .await?;
    cluster.whole(&[QUEUE]).await?;
    let leader = driver.describe(QUEUE).await?.leader;
    ensure!(
        !is_needed || leader != Some(id),
        "broker {id} still leads after its replica was corrupted"
    );
    Ok(is_needed)
}

/// Checks that every message is delivered once, in order and intact.
async fn read_all(driver: &Driver, messages: u64) -> Result<()> {
    let ready = driver.describe(QUEUE).await?.counts.ready;
    ensure!(ready == messages, "{ready} messages are ready, but {messages} were confirmed");
    let mut inbox = driver.consumer(QUEUE, 100).await?;
    for number in 0..messages {
        let next = tokio::time::timeout(TIMEOUT, inbox.next()).await.ok().flatten();
        let parcel = next.with_context(|| format!("message {number} was not delivered"))?;
        ensure!(*parcel.body() == body(number), "message {number} is {:?}", parcel.body());
        parcel.ack().await?;
    }
    inbox.close().await;
    Ok(())
}
