//! `bellwether migrate`, with the AMQP port of a second cluster as the source.

use std::ops::Range;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use bellwether_amqp::{BasicProperties, Field, Method, Table};
use bellwether_client::Client;
use bellwether_integration_tests::amqp::{PASSWORD, Publisher, Route, USER};
use bellwether_integration_tests::binary::bellwether;
use bellwether_integration_tests::cluster::{Cluster, Setup};
use bellwether_integration_tests::eventually::eventually;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::process::{Child, Command};

use super::{TIMEOUT, connect, get, publish, setup};

const QUEUE: &str = "orders";
const WINDOW: usize = 5;

struct Clusters {
    source: Cluster,
    target: Cluster,
    client: Client,
}

struct Ended {
    code: Option<i32>,
    summary: Value,
    errors: String,
}

impl Clusters {
    /// Declares [`QUEUE`] on both sides, with `arguments` at the target.
    async fn start(target_brokers: u32, arguments: &[(&str, Field)]) -> Result<Clusters> {
        let start = |brokers| Cluster::start_with(Setup { brokers, ..setup() });
        let (mut source, mut target) = tokio::try_join!(start(1), start(target_brokers))?;
        connect(&mut source, 1).await?.declare_queue(QUEUE, Table::default()).await?;
        let arguments = arguments.iter().cloned().collect();
        connect(&mut target, 1).await?.declare_queue(QUEUE, arguments).await?;
        let client = Client::connect(target.addresses()).await?;
        Ok(Clusters { source, target, client })
    }

    fn spawn(&mut self, arguments: &[&str]) -> Result<Child> {
        let from = self.source.broker(1).amqp_endpoint().address;
        spawn(&from, &self.target, arguments)
    }

    async fn migrate(&mut self, arguments: &[&str]) -> Result<Ended> {
        finish(self.spawn(arguments)?).await
    }

    async fn fill(&mut self, numbers: Range<usize>) -> Result<()> {
        let publisher = Publisher::open(&self.source.broker(1).amqp_endpoint(), 100).await?;
        for number in numbers {
            drop(publisher.send(&Route::to_queue(QUEUE), number.to_string().into()).await?);
        }
        publisher.close().await
    }

    async fn until_moved(&self, count: u64) -> Result<()> {
        eventually("moved messages", TIMEOUT, async || {
            ensure!(self.client.describe(QUEUE).await?.counts.enqueued >= count, "too few");
            Ok(())
        })
        .await
    }

    /// Consumes the target queue, checks that the first copies of `0..count` are in order, and
    /// returns the number of duplicates.
    async fn duplicates(&mut self, broker: u32, count: usize) -> Result<usize> {
        let stored = self.client.describe(QUEUE).await?.counts.ready as usize;
        let mut consumer = connect(&mut self.target, broker).await?;
        consumer.consume_without_acks(QUEUE).await?;
        let mut next = 0;
        for _ in 0..stored {
            let body = consumer.expect_message().await?.body;
            let number: usize = std::str::from_utf8(&body)?.parse()?;
            ensure!(number <= next, "{number} came before {next}");
            next += usize::from(number == next);
        }
        ensure!(next == count, "only {next} of {count} messages were moved");
        Ok(stored - count)
    }
}

fn spawn(from: &str, target: &Cluster, arguments: &[&str]) -> Result<Child> {
    let mut command = Command::new(bellwether()?);
    command.args(["migrate", "--json", "--from", &format!("amqp://{USER}@{from}")]);
    command.args(["--window", &WINDOW.to_string(), "--connect", &target.addresses().join(",")]);
    command.args(arguments).env_remove("BELLWETHER_BIN").env("BELLWETHER_FROM_PASSWORD", PASSWORD);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command.kill_on_drop(true).spawn()?)
}

async fn finish(child: Child) -> Result<Ended> {
    let output = tokio::time::timeout(2 * TIMEOUT, child.wait_with_output()).await??;
    let summary = match output.stdout.is_empty() {
        true => Value::Null,
        false => serde_json::from_slice(&output.stdout)?,
    };
    Ok(Ended { code: output.status.code(), summary, errors: String::from_utf8(output.stderr)? })
}

async fn interrupt(child: Child) -> Result<Ended> {
    let id = child.id().context("migrate has ended")?;
    kill_process(Pid::from_raw(id.try_into()?).context("no process id")?, Signal::INT)?;
    finish(child).await
}

impl Ended {
    #[track_caller]
    fn expect(&self, code: i32, error: &str) -> &Value {
        assert_eq!(self.code, Some(code), "{}", self.errors);
        assert!(self.errors.contains(error) && !self.errors.contains(PASSWORD), "{}", self.errors);
        &self.summary
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_message_keeps_its_properties_and_address_and_is_not_routed_again() -> Result<()> {
    let mut clusters = Clusters::start(1, &[("x-max-priority", Field::U8(200))]).await?;
    let headers = [
        ("CC", Field::Array(vec![Field::text("eu.new")])),
        ("small", Field::I8(-3)),
        ("price", Field::Decimal { scale: 2, value: 107 }),
        ("at", Field::Timestamp(1_700_000_000)),
    ];
    let properties = BasicProperties {
        headers: Some(headers.into_iter().collect()),
        priority: Some(200),
        expiration: Some("3600000".into()),
        user_id: Some(USER.into()),
        correlation_id: Some(vec![0xff, 0].into()),
        ..BasicProperties::default()
    };
    let (mut old, mut new) =
        (connect(&mut clusters.source, 1).await?, connect(&mut clusters.target, 1).await?);
    new.declare_queue("bystander", Table::default()).await?;
    for (side, bound) in [(&mut old, QUEUE), (&mut new, "bystander")] {
        side.declare_exchange("events", "topic").await?;
        side.bind("events", bound, "#").await?;
    }
    publish(&mut old, "", QUEUE, "low priority").await?;
    let body = vec![7; 300_000];
    old.publish_confirmed(&Route::new("events", "eu.new"), &properties, &body).await?;

    let preview = clusters.migrate(&["--dry-run"]).await?;
    assert_eq!(preview.expect(0, "scheduled messages and pending dead letters stay")["waiting"], 2);
    let ended = clusters.migrate(&[]).await?;
    let summary = ended.expect(0, "");
    assert_eq!((&summary["moved"], &summary["redelivered"]), (&2.into(), &0.into()));
    assert_eq!(summary["skipped"][0]["queue"], "bystander");

    let moved = new.get(QUEUE).await?.context("the queue is empty")?;
    let Method::BasicGetOk { exchange, routing_key, .. } = &moved.method else { panic!() };
    assert_eq!((&exchange[..], &routing_key[..]), ("events", "eu.new"));
    assert_eq!(moved.properties()?, properties);
    assert!(moved.body == body);
    assert_eq!((get(&mut new, "bystander").await?, get(&mut old, QUEUE).await?), (None, None));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_when_migrate_or_either_side_is_killed() -> Result<()> {
    let mut clusters = Clusters::start(3, &[]).await?;
    clusters.target.whole(&[QUEUE]).await?;
    clusters.fill(0..400).await?;
    let mut killed = clusters.spawn(&["--follow"])?;
    clusters.until_moved(50).await?;
    killed.kill().await?;
    eventually("at most one window of messages on both sides", TIMEOUT, async || {
        let status = connect(&mut clusters.source, 1).await?.queue_status(QUEUE).await?;
        let moved = clusters.client.describe(QUEUE).await?.counts.enqueued as usize;
        let is_bounded = moved + status.messages as usize <= 400 + WINDOW;
        ensure!(status.consumers == 0 && is_bounded, "{moved} moved, {status:?}");
        Ok(())
    })
    .await?;

    let following = clusters.spawn(&["--follow"])?;
    clusters.until_moved(150).await?;
    let leader = clusters.target.kill_leader_of(QUEUE).await?;
    clusters.fill(400..800).await?;
    clusters.until_moved(450).await?;
    clusters.source.broker(1).kill()?;
    clusters.source.start_brokers().await?;
    clusters.fill(800..1200).await?;
    clusters.until_moved(900).await?;
    let ended = interrupt(following).await?;
    let redelivered = ended.expect(0, "retrying")["redelivered"].as_u64().context("no count")?;

    assert_eq!(clusters.migrate(&[]).await?.expect(0, "")["redelivered"], 0);
    let duplicates = clusters.duplicates(leader % 3 + 1, 1200).await?;
    // The crashed source also lost the acks that it had not synced, so the window is no bound here.
    assert!(duplicates as u64 <= redelivered, "{duplicates} duplicates, {redelivered} reported");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_length_limit_drops_nothing() -> Result<()> {
    let mut clusters = Clusters::start(1, &[("x-max-length", Field::I32(3))]).await?;
    clusters.fill(0..3).await?;
    let following = clusters.spawn(&["--follow"])?;
    clusters.until_moved(3).await?;
    clusters.fill(3..20).await?;
    clusters.migrate(&["--dry-run"]).await?.expect(1, "max_length");

    let mut consumer = connect(&mut clusters.target, 1).await?;
    consumer.consume(QUEUE, 1).await?;
    for number in 0..20 {
        let message = consumer.expect_message().await?;
        assert_eq!(message.body, number.to_string());
        consumer.ack_up_to(message.tag());
    }
    assert_eq!(interrupt(following).await?.expect(0, "")["moved"], 20);
    Ok(())
}

/// The length limit holds the second queue up until the first, which is done, has a new message.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_reaches_a_finished_queue_is_moved_too() -> Result<()> {
    const FINISHED: &str = "finished";
    let mut clusters = Clusters::start(1, &[("x-max-length", Field::I32(3))]).await?;
    let mut source = connect(&mut clusters.source, 1).await?;
    let mut target = connect(&mut clusters.target, 1).await?;
    source.declare_queue(FINISHED, Table::default()).await?;
    target.declare_queue(FINISHED, Table::default()).await?;
    let mut consumer = connect(&mut clusters.target, 1).await?;
    consumer.consume(QUEUE, 1).await?;
    clusters.fill(0..10).await?;
    let running = clusters.spawn(&["--concurrency", "1", "--queue", FINISHED, "--queue", QUEUE])?;
    clusters.until_moved(1).await?;
    publish(&mut source, "", FINISHED, "dead letter").await?;
    for _ in 0..10 {
        let message = consumer.expect_message().await?;
        consumer.ack_up_to(message.tag());
    }
    assert_eq!(finish(running).await?.expect(0, "")["moved"], 11);
    assert_eq!(get(&mut target, FINISHED).await?.as_deref(), Some("dead letter"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_check_moves_nothing_and_a_rename_moves_within_one_cluster() -> Result<()> {
    let mut cluster = Cluster::start_with(Setup { brokers: 1, ..setup() }).await?;
    let mut connection = connect(&mut cluster, 1).await?;
    for queue in [QUEUE, "new", "other"] {
        connection.declare_queue(queue, Table::default()).await?;
    }
    publish(&mut connection, "", QUEUE, "a").await?;
    let from = cluster.broker(1).amqp_endpoint().address;
    let migrate = async |arguments: &[&str]| finish(spawn(&from, &cluster, arguments)?).await;
    let and_rename = |old, new| ["--rename", QUEUE, "new", "--rename", old, new];

    migrate(&[]).await?.expect(2, "both a source and a target");
    migrate(&and_rename("missing", "other")).await?.expect(1, "does not exist at the source");
    migrate(&and_rename("other", "missing")).await?.expect(1, "does not exist in Bellwether");
    assert_eq!(migrate(&["--rename", QUEUE, "new"]).await?.expect(0, "")["moved"], 1);
    assert_eq!(get(&mut connection, "new").await?.as_deref(), Some("a"));
    Ok(())
}
