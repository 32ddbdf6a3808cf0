//! Lateness: the time from a message's due time to its delivery, compared with the confirm latency
//! of plain messages at the same rate. The brokers share this process's clock.

use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use bellwether_client::{Client, Consumer, Message, Receipt};
use bellwether_integration_tests::cluster::Cluster;
use hdrhistogram::Histogram;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use tokio::sync::mpsc;

use crate::phases::{BODY_BYTES, CATCH_UP_TIMEOUT, Meter, PREFETCH, WINDOW};

/// Short, so that messages become due while others are published.
const DELAYS_MS: Range<u64> = 100..1_000;

#[derive(Debug, Serialize)]
pub struct Lateness {
    per_second: f64,
    pub confirm_p99_ms: f64,
    late_p50_ms: f64,
    pub late_p99_ms: f64,
    /// Messages that were delivered before their due time, which violates G15.
    pub early: u64,
}

/// Sends plain and then scheduled messages through the empty `queue`, each kind for `time`.
pub async fn measure(
    cluster: &mut Cluster,
    queue: &str,
    per_second: f64,
    time: Duration,
) -> Result<Lateness> {
    let messages = (per_second * time.as_secs_f64()) as u64;
    let plain = run_phase(cluster, queue, (messages, per_second), false).await?;
    let scheduled = run_phase(cluster, queue, (messages, per_second), true).await?;
    let ms = |micros: &Histogram<u64>, quantile| micros.value_at_quantile(quantile) as f64 / 1e3;
    let lateness = Lateness {
        per_second: per_second.round(),
        confirm_p99_ms: ms(&plain.confirm_us, 0.99),
        late_p50_ms: ms(&scheduled.late_us, 0.5),
        late_p99_ms: ms(&scheduled.late_us, 0.99),
        early: scheduled.early,
    };
    let Lateness { confirm_p99_ms, late_p99_ms, early, .. } = lateness;
    println!("p99: plain confirm {confirm_p99_ms} ms, lateness {late_p99_ms} ms; {early} early");
    Ok(lateness)
}

struct Latencies {
    confirm_us: Histogram<u64>,
    late_us: Histogram<u64>,
    early: u64,
}

async fn run_phase(
    cluster: &mut Cluster,
    queue: &str,
    (messages, per_second): (u64, f64),
    is_scheduled: bool,
) -> Result<Latencies> {
    let (producing, consuming) = (cluster.driver().await?, cluster.driver().await?);
    let consumer = consuming.client().consumer(queue).prefetch(PREFETCH).start().await?;
    let consumer = tokio::spawn(consume(consumer, messages));
    let meter = Meter::start(cluster)?;
    let confirm_us = publish(producing.client(), queue, messages, per_second, is_scheduled).await?;
    let kind = if is_scheduled { "delayed" } else { "plain" };
    println!("paced, {kind:7} {}", meter.finish(messages)?);
    let consumed = tokio::time::timeout(CATCH_UP_TIMEOUT, consumer).await;
    let (late_us, early) = consumed.context("not every message was delivered")???;
    Ok(Latencies { confirm_us, late_us, early })
}

/// Returns the confirm latencies. Each body starts with the due time in Unix milliseconds.
async fn publish(
    client: &Client,
    queue: &str,
    messages: u64,
    per_second: f64,
    is_scheduled: bool,
) -> Result<Histogram<u64>> {
    let producer = client.producer().to_queue(queue).window(WINDOW).start().await?;
    let (pending, mut receipts) = mpsc::channel::<(Receipt, Instant)>(WINDOW);
    let confirms = tokio::spawn(async move {
        let mut confirm_us = Histogram::<u64>::new(3)?;
        while let Some((receipt, sent)) = receipts.recv().await {
            receipt.await?;
            confirm_us.record(sent.elapsed().as_micros() as u64)?;
        }
        anyhow::Ok(confirm_us)
    });
    let (began, mut random) = (Instant::now(), StdRng::seed_from_u64(2));
    for n in 0..messages {
        let turn = began + Duration::from_secs_f64(n as f64 / per_second);
        if turn > Instant::now() {
            tokio::time::sleep_until(turn.into()).await;
        }
        let delay_ms = if is_scheduled { random.random_range(DELAYS_MS) } else { 0 };
        let due_ms = UNIX_EPOCH.elapsed()?.as_millis() as u64 + delay_ms;
        let mut body = vec![b'x'; BODY_BYTES];
        body[..8].copy_from_slice(&due_ms.to_be_bytes());
        let mut message = Message::new(body);
        if is_scheduled {
            message = message.with_due_time(from_unix_ms(due_ms))?;
        }
        let sent = Instant::now();
        if pending.send((producer.send(message).await?, sent)).await.is_err() {
            break;
        }
    }
    drop(pending);
    let confirm_us = confirms.await??;
    producer.close().await?;
    Ok(confirm_us)
}

/// Returns how late the messages were, and how many were early.
async fn consume(mut consumer: Consumer, messages: u64) -> Result<(Histogram<u64>, u64)> {
    let (mut late_us, mut early, mut last_ack) = (Histogram::<u64>::new(3)?, 0, None);
    for _ in 0..messages {
        let delivery = consumer.next().await.context("the consumer was detached")??;
        let due_ms = delivery.body().first_chunk().context("a body is too short")?;
        match from_unix_ms(u64::from_be_bytes(*due_ms)).elapsed() {
            Ok(late) => late_us.record(late.as_micros() as u64)?,
            Err(_) => early += 1,
        }
        last_ack = Some(delivery.ack());
    }
    if let Some(ack) = last_ack {
        ack.await?;
    }
    consumer.close().await;
    Ok((late_us, early))
}

fn from_unix_ms(ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(ms)
}
