//! What a server costs at a device's pace: doing nothing, taking QoS 0 messages that nobody subscribes
//! to, and answering one subscription after another.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Result;
use bellwether_bench::load::cpu::CpuTime;
use bellwether_integration_tests::mqtt::Publish;
use serde::Serialize;
use tokio::time::{interval, sleep};

use super::client;
use super::servers::Servers;

const MESSAGE_INTERVAL: Duration = Duration::from_millis(5);
const PAYLOAD: &[u8] = &[0; 100];
const SUBSCRIPTIONS: u32 = 200;

#[derive(Debug, Serialize)]
pub struct Paced {
    /// CPU milliseconds per second, with one idle subscriber.
    idle_ms: f64,
    /// CPU microseconds per unmatched message, above the idle cost.
    unmatched_us: f64,
    /// Wall-clock microseconds per subscription.
    subscribe_us: f64,
}

pub async fn run(servers: &Servers, sample: Duration) -> Result<Paced> {
    let mut reader = client::connect(servers.endpoint(0), "paced-reader", 0, true).await?;
    let began = Instant::now();
    for number in 0..SUBSCRIPTIONS {
        reader.subscribe(&format!("paced/{number}/+"), 1).await?;
    }
    let subscribe_us = began.elapsed().as_micros() as f64 / f64::from(SUBSCRIPTIONS);

    let mut writer = client::connect(servers.endpoint(0), "paced-writer", 0, false).await?;
    sleep(sample).await;
    let before = CpuTime::read(&servers.brokers)?;
    sleep(sample).await;
    let idle = CpuTime::read(&servers.brokers)?.since(before).servers;

    let messages = sample.as_millis() / MESSAGE_INTERVAL.as_millis();
    let mut ticks = interval(MESSAGE_INTERVAL);
    let before = CpuTime::read(&servers.brokers)?;
    for _ in 0..messages {
        ticks.tick().await;
        writer.send(&Publish::new("unmatched", PAYLOAD, 0));
        writer.transport().flush().await?;
    }
    writer.ping().await?;
    let busy = CpuTime::read(&servers.brokers)?.since(before).servers;
    Ok(Paced {
        idle_ms: idle.as_millis() as f64 / sample.as_secs_f64(),
        unmatched_us: busy.saturating_sub(idle).as_micros() as f64 / messages as f64,
        subscribe_us,
    })
}

impl fmt::Display for Paced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Paced { idle_ms, unmatched_us, subscribe_us } = self;
        write!(
            f,
            "paced: CPU {idle_ms:.0} ms per idle second and {unmatched_us:.0} µs per unmatched \
             message; {subscribe_us:.0} µs per subscription"
        )
    }
}
