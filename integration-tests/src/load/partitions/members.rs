//! The members of the two groups. Each dies without a goodbye after a random time, and joins again
//! on a random broker.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bellwether_amqp::{Field, Method};
use bellwether_client::StreamPosition;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::producers::BODY_BYTES;
use super::{PARTITIONS, RETRY_DELAY, Run, nth_endpoint};
use crate::amqp::{self, Event};
use crate::driver::Driver;
use crate::stream::{self, Chunk, ClientFrame, Code, ServerFrame};

#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Native,
    Amqp,
    Stream,
}

pub(super) const MEMBERS: [Protocol; 6] = [
    Protocol::Native,
    Protocol::Native,
    Protocol::Amqp,
    Protocol::Stream,
    Protocol::Stream,
    Protocol::Stream,
];

const PREFETCH: u16 = 20;

pub(super) async fn join_and_die(run: Arc<Run>, protocol: Protocol, mut random: StdRng) {
    loop {
        let turn: usize = random.random_range(0..60);
        let lifetime = Duration::from_millis(random.random_range(100..20_000));
        run.note(&format!("a member joins over {protocol:?} for {lifetime:?}"));
        let ended = match protocol {
            Protocol::Native => timeout(lifetime, read_natively(&run)).await,
            Protocol::Amqp => timeout(lifetime, read_over_amqp(&run, turn)).await,
            Protocol::Stream => timeout(lifetime, read_and_store(&run, turn)).await,
        };
        if let Ok(Err(error)) = ended {
            run.note(&format!("a member failed over {protocol:?}: {error:#}"));
        }
        sleep(RETRY_DELAY * random.random_range(1..10)).await;
    }
}

async fn read_natively(run: &Run) -> Result<()> {
    let driver = Driver::connect(&run.reach, "member").await?;
    let mut committed = Vec::new();
    for partition in &run.stream.partitions {
        let cursors = driver.client().describe_stream(&partition.stream).await?.cursors;
        let cursor = cursors.iter().find(|cursor| cursor.name.as_str() == run.acking.name);
        committed.push(cursor.map_or(0, |cursor| cursor.offset));
    }
    let builder = driver.client().reader(&run.spec.name).from(StreamPosition::First);
    let mut reader =
        builder.cursor(run.acking.name).prefetch(PREFETCH.into()).start_partitioned().await?;
    loop {
        let message = reader.next().await?;
        let partition = message.partition();
        run.acking.process(partition, message.offset(), message.body(), committed[partition]);
        reader.ack(&message);
    }
}

async fn read_over_amqp(run: &Run, turn: usize) -> Result<()> {
    let mut connection = amqp::Connection::open(&nth_endpoint(&run.spec.amqp, turn)).await?;
    let qos = Method::BasicQos { prefetch_size: 0, prefetch_count: PREFETCH, global: false };
    connection.call(&qos).await?;
    for partition in 0..run.stream.partitions.len() {
        let arguments = [("x-stream-offset", "first"), ("x-stream-cursor", run.acking.name)];
        connection.send(&Method::BasicConsume {
            queue: run.name_of(partition).to_owned(),
            consumer_tag: partition.to_string(),
            no_local: false,
            no_ack: false,
            exclusive: false,
            nowait: true,
            arguments: arguments
                .into_iter()
                .map(|(name, text)| (name, Field::text(text)))
                .collect(),
        });
    }
    loop {
        let message = match connection.event().await? {
            Event::Message(message) => message,
            Event::Method(other) => bail!("unexpected {other:?}"),
        };
        let Method::BasicDeliver { consumer_tag, .. } = &message.method else {
            bail!("unexpected {:?}", message.method);
        };
        let headers = message.properties()?.headers.context("no headers")?;
        let offset =
            headers.get("x-stream-offset").and_then(Field::as_integer).context("no offset")?;
        run.acking.process(consumer_tag.parse()?, offset.try_into()?, &message.body, 0);
        connection.ack_up_to(message.tag());
    }
}

/// A single active consumer that stores an offset after each chunk, and resumes after the stored one.
async fn read_and_store(run: &Run, turn: usize) -> Result<()> {
    let group = run.storing.name;
    let mut connection =
        stream::Connection::open(&nth_endpoint(&run.spec.stream_protocol, turn)).await?;
    let properties = [("single-active-consumer", "true"), ("name", group)];
    for id in 0..PARTITIONS {
        let name = run.name_of(id.into());
        connection.subscribe(id, name, StreamPosition::Next, PREFETCH, &properties).await?;
    }
    // The next offset of each partition on which the member is active.
    let mut positions: [Option<u64>; PARTITIONS as usize] = Default::default();
    loop {
        match connection.frame().await? {
            ServerFrame::ConsumerUpdate { correlation, subscription, is_active } => {
                let partition = usize::from(subscription);
                positions[partition] = None;
                if is_active {
                    let stored = connection.query_offset(group, run.name_of(partition)).await?;
                    positions[partition] = Some(stored.map_or(0, |offset| offset + 1));
                }
                run.note(&format!(
                    "a member of partition {partition} is at {:?}",
                    positions[partition]
                ));
                let start = positions[partition].map(StreamPosition::Offset);
                connection.send(&ClientFrame::ConsumerUpdated {
                    correlation,
                    code: Code::OK,
                    start,
                });
            }
            ServerFrame::Deliver(chunk) => {
                let subscription = chunk.header.subscription;
                let offset = process_chunk(run, &chunk, &mut positions[usize::from(subscription)]);
                let stream = run.name_of(subscription.into()).to_owned();
                connection.send(&ClientFrame::StoreOffset {
                    name: group.to_owned(),
                    stream,
                    offset,
                });
                connection.send(&ClientFrame::Credit { subscription, chunks: 1 });
            }
            other => bail!("unexpected {other:?}"),
        }
    }
}

/// Returns the chunk's last offset.
fn process_chunk(run: &Run, chunk: &Chunk, position: &mut Option<u64>) -> u64 {
    let partition = usize::from(chunk.header.subscription);
    let first = chunk.header.first_offset;
    if *position != Some(first) {
        let what = format!("a member at {position:?} got a chunk from offset {first} on");
        run.recorder.broken(run.storing.ledger(partition).violation(what));
    }
    for (offset, message) in (first..).zip(&chunk.messages) {
        // The data section comes last.
        let body = &message[message.len().saturating_sub(BODY_BYTES)..];
        run.storing.process(partition, offset, body, 0);
    }
    *position.insert(first + chunk.messages.len() as u64) - 1
}
