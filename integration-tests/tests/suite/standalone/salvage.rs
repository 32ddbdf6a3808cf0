//! A property test: a standalone broker's files are damaged at a seeded place. Every confirmed
//! message that was not acked is then delivered, or `recover` reports it as possibly lost. No stream
//! offset comes to mean another message.
//!
//! `BELLWETHER_DAMAGE_SEEDS=FIRST..END` runs other seeds.

use std::collections::BTreeSet;
use std::ops::Range;

use bellwether_client::admin::BrokerAddress;
use bellwether_client::{Client, ReadError, StreamOptions, StreamPosition};
use futures::{StreamExt as _, TryFutureExt as _, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use super::*;

const SEEDS: Range<u64> = 0..16;
const SEEDS_AT_ONCE: usize = 4;
const QUEUES: [&str; 2] = ["orders", "mail"];
const STREAM: &str = "events";
const SECTOR_BYTES: u64 = 512;

/// Nothing is promised for the last second before a crash, so the broker idles for longer.
const IDLE_BEFORE_KILL: Duration = Duration::from_millis(2_500);

/// The numbers of the messages that must arrive, and of those that were acked.
#[derive(Default)]
struct Expected {
    waiting: BTreeSet<u64>,
    acked: BTreeSet<u64>,
}

/// A message's offset and number.
type Received = (u64, u64);

/// What `recover` has reported for one queue.
#[derive(Debug, Default)]
struct Reported {
    possibly_lost: u64,
    may_repeat: u64,
}

#[tokio::test(flavor = "multi_thread")]
async fn every_message_is_delivered_or_reported_after_damage_at_a_seeded_place() -> Result<()> {
    let seeds = match std::env::var("BELLWETHER_DAMAGE_SEEDS") {
        Ok(text) => {
            let (first, end) = text.split_once("..").context("expected FIRST..END")?;
            first.parse()?..end.parse()?
        }
        Err(_) => SEEDS,
    };
    let run =
        |seed| async move { check(seed).await.err().map(|it| format!("seed {seed}: {it:#}")) };
    let results = stream::iter(seeds).map(run).buffer_unordered(SEEDS_AT_ONCE);
    let failures: Vec<String> = results.collect::<Vec<_>>().await.into_iter().flatten().collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

async fn check(seed: u64) -> Result<()> {
    let (machine, mut random) = (Machine::new()?, StdRng::seed_from_u64(seed));
    let mut expected: [Expected; 3] = Default::default();
    // Each start begins a segment, and a clean stop writes checkpoints.
    for is_killed in [random.random(), seed / 4 % 2 == 1] {
        let mut broker = machine.serve(FIRST_START, vec![]).await?;
        work(&machine, &mut random, &mut expected).await?;
        if is_killed {
            tokio::time::sleep(IDLE_BEFORE_KILL).await;
            broker.kill()?;
        } else {
            broker.terminate()?;
            ensure!(broker.end(TIMEOUT).await?.success());
        }
    }
    let damage = damage(&machine, seed % 4, &mut random)?;
    let verified = verify(&machine, &expected).await;
    let log = fs::read_to_string(machine.path("log"))?;
    let notable = log.lines().filter(|line| line.contains("WARN") || line.contains("ERROR"));
    let notable: Vec<_> = notable.take(12).collect();
    let reported = verified.with_context(|| format!("{damage}\n{}\n", notable.join("\n")))?;
    println!("seed {seed}: {damage}: {reported:?}");
    Ok(())
}

async fn connect(machine: &Machine) -> Result<Client> {
    Ok(Client::builder().login("admin", "secret").connect([machine.native.address()]).await?)
}

/// Publishes to the queues and the stream in turns, and acks some messages of each queue.
async fn work(machine: &Machine, random: &mut StdRng, expected: &mut [Expected; 3]) -> Result<()> {
    let client = connect(machine).await?;
    client.declare_stream(STREAM, StreamOptions::default()).await?;
    let mut producers = Vec::new();
    for queue in QUEUES {
        client.declare(queue).await?;
    }
    for name in [QUEUES[0], QUEUES[1], STREAM] {
        producers.push(client.producer().to_queue(name).start().await?);
    }
    for turn in 0..30 {
        let Expected { waiting, acked } = &mut expected[turn % 3];
        let number = (waiting.len() + acked.len()) as u64;
        let body = format!("{number} {}", "x".repeat(random.random_range(0..1_500)));
        producers[turn % 3].send_and_confirm(body).await?;
        waiting.insert(number);
    }
    for (queue, Expected { waiting, acked }) in QUEUES.into_iter().zip(expected) {
        let mut consumer = client.consumer(queue).prefetch(1).start().await?;
        for _ in 0..random.random_range(0..5) {
            let delivery = consumer.next().await.context("the consumer ended")??;
            let number = number_of(delivery.body())?;
            delivery.ack().await?;
            waiting.remove(&number);
            acked.insert(number);
        }
        consumer.close().await;
    }
    Ok(client.close().await?)
}

fn number_of(body: &[u8]) -> Result<u64> {
    Ok(std::str::from_utf8(body)?.split(' ').next().unwrap_or_default().parse()?)
}

/// Damages one file, in three of four cases a segment. Returns a description.
fn damage(machine: &Machine, kind: u64, random: &mut StdRng) -> Result<String> {
    let wants_segment = random.random_ratio(3, 4);
    let mut files = Vec::new();
    for directory in ["data", "data/standalone"] {
        for entry in fs::read_dir(machine.path(directory))? {
            let entry = entry?;
            let (name, about) =
                (entry.file_name().to_string_lossy().into_owned(), entry.metadata()?);
            let has_data = about.is_file() && about.len() > 0 && !name.starts_with("spare-");
            if has_data && name.starts_with("segment-") == wants_segment {
                files.push(format!("{directory}/{name}"));
            }
        }
    }
    files.sort();
    let name = &files[random.random_range(0..files.len())];
    let bytes = fs::read(machine.path(name))?;
    let mut sectors = bytes.chunks(SECTOR_BYTES as usize);
    let zeros = [0; SECTOR_BYTES as usize];
    let used = sectors.rposition(|sector| sector != zeros).map_or(1, |last| last + 1) as u64;
    let at = (random.random::<f64>() * (used * SECTOR_BYTES).min(bytes.len() as u64) as f64) as u64;
    let file = fs::File::options().write(true).open(machine.path(name))?;
    let what = match kind {
        0 => {
            let flipped = bytes[at as usize] ^ (1u8 << random.random_range(0..8u32));
            file.write_all_at(&[flipped], at).map(|()| "a flipped bit")
        }
        1 => file.write_all_at(&zeros, at - at % SECTOR_BYTES).map(|()| "a zeroed sector"),
        2 => file.set_len(at).map(|()| "a truncation"),
        _ => fs::remove_file(machine.path(name)).map(|()| "a removal"),
    };
    Ok(format!("{} of {name} at {at}", what?))
}

async fn verify(machine: &Machine, expected: &[Expected; 3]) -> Result<Vec<Reported>> {
    let mut broker = machine.serve("", vec![]).await?;
    let (client, mut all) = (connect(machine).await?, Vec::new());
    for (name, expected) in [QUEUES[0], QUEUES[1], STREAM].into_iter().zip(expected) {
        let reading = tokio::time::timeout(TIMEOUT, read_or_salvage(machine, &client, name));
        let (received, reported) = reading.await.with_context(|| format!("{name} is stuck"))??;
        let numbers: BTreeSet<u64> = received.iter().map(|(_, number)| *number).collect();
        let missing = Vec::from_iter(expected.waiting.difference(&numbers));
        ensure!(missing.len() as u64 <= reported.possibly_lost, "{name}: {missing:?} {reported:?}");
        let repeated = Vec::from_iter(expected.acked.intersection(&numbers));
        ensure!(repeated.len() as u64 <= reported.may_repeat, "{name}: {repeated:?} {reported:?}");
        if name == STREAM {
            let end = expected.waiting.len() as u64;
            let is_right = |(offset, number): &Received| offset == number || *offset >= end;
            ensure!(received.iter().all(is_right), "an offset changed its meaning: {received:?}");
        }
        all.push(reported);
    }
    // The salvaged logs must be whole at the next start, even before compaction has run.
    broker.kill()?;
    let _broker = machine.serve("", vec![]).await?;
    let log = fs::read_to_string(machine.path("log"))?;
    ensure!(!log.contains("log found corrupt"), "a log is corrupt again");
    Ok(all)
}

/// Reads everything. Damage can show at the start or at a read, and is salvaged whenever it does.
async fn read_or_salvage(
    machine: &Machine,
    client: &Client,
    name: &str,
) -> Result<(Vec<Received>, Reported)> {
    let (mut reported, mut last_number) = (Reported::default(), 1_000_000);
    loop {
        last_number += 1;
        // A stopped queue fails the read, and then the other branch completes.
        let reading = read_through(client, name, last_number);
        let reading = reading.inspect_err(|error| println!("reading {name} failed: {error:#}"));
        tokio::select! {
            Ok(received) = reading => {
                return Ok((received, reported));
            }
            damaged = until_damaged(client, name) => damaged?,
        }
        let output = machine.admin(&format!("recover {name} --force --yes --json")).await?;
        let mut values = serde_json::Deserializer::from_str(&output).into_iter::<Value>();
        let report = values.next().context("there is no report")??;
        let count = |key: &str| report["salvage"][key].as_u64().context("a count is missing");
        reported.possibly_lost += count("lost")? + count("unreadable")?;
        reported.may_repeat += count("may_repeat")?;
        ensure!(client.queue_condition(name).await?.taint.is_some(), "{name} is not tainted");
        eventually("a leader", TIMEOUT, async || Ok(client.describe(name).await.map(drop)?))
            .await?;
    }
}

/// Publishes a message with `last_number`, and reads up to it without acking.
async fn read_through(client: &Client, name: &str, last_number: u64) -> Result<Vec<Received>> {
    let producer = client.producer().to_queue(name).start().await?;
    producer.send_and_confirm(last_number.to_string()).await?;
    let mut received: Vec<Received> = Vec::new();
    let is_open = |received: &[Received]| received.last().is_none_or(|last| last.1 != last_number);
    if name == STREAM {
        let mut reader = client.reader(name).from(StreamPosition::First).start().await?;
        while is_open(&received) {
            match reader.next().await {
                Ok(message) => received.push((message.offset(), number_of(message.body())?)),
                Err(ReadError::Overtaken { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        return Ok(received);
    }
    let mut consumer = client.consumer(name).prefetch(1_000).start().await?;
    let mut held = Vec::new();
    while is_open(&received) {
        let delivery = consumer.next().await.context("the consumer ended")??;
        received.push((delivery.offset(), number_of(delivery.body())?));
        held.push(delivery);
    }
    Ok(received)
}

async fn until_damaged(client: &Client, name: &str) -> Result<()> {
    eventually("damage or the last message", TIMEOUT, async || {
        let live = client.queue_condition(name).await?.live.pop().context("no live broker")?;
        let broker = BrokerAddress { broker: live.life.broker, address: live.address };
        let copy = client.replica_status(&broker, name, false, None, TIMEOUT).await?.copy;
        ensure!(copy.as_ref().is_some_and(|copy| copy.is_damaged()), "{copy:?}");
        Ok(())
    })
    .await
}
