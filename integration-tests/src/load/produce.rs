//! A native producer. It publishes stamped bodies at a steady rate and records each outcome.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::pace::Pace;
use crate::checker::{MessageId, ProducerIndex};
use crate::driver::{Driver, Pending};
use crate::recorder::Recorder;
use crate::stamp;

/// The pause before each message of a producer that is too far ahead of its consumers.
const LAGGING_PAUSE: Duration = Duration::from_millis(250);

/// A producer's behaviour.
#[derive(Clone, Debug)]
pub struct ProducerSpec {
    /// The producer's name, which lets the broker deduplicate retries.
    pub name: String,
    pub exchange: String,
    pub key: String,
    /// Messages per second, or 0 for as fast as the cluster accepts them.
    pub per_second: u32,
    /// The body size in bytes.
    pub bytes: usize,
    /// The most unconfirmed messages.
    pub window: usize,
    /// Whether an unroutable message is refused, rather than confirmed and dropped.
    pub mandatory: bool,
    /// Whether messages cycle through the priorities 0 to 9.
    pub urgent: bool,
    /// `key` is only a prefix: see [`stamp::key`].
    pub varies_key: bool,
    /// The undelivered messages at which it slows down.
    pub lag_max: Option<u64>,
}

impl ProducerSpec {
    /// A producer that publishes directly to `queue`.
    #[must_use]
    pub fn to_queue(name: &str, queue: &str) -> ProducerSpec {
        ProducerSpec {
            name: name.to_owned(),
            exchange: String::new(),
            key: queue.to_owned(),
            per_second: 1_000,
            bytes: 256,
            window: 500,
            mandatory: false,
            urgent: false,
            varies_key: false,
            lag_max: None,
        }
    }
}

pub(super) async fn run(
    driver: Driver,
    recorder: Arc<Recorder>,
    producer: ProducerIndex,
    spec: ProducerSpec,
    stop: CancellationToken,
) -> Result<()> {
    let (name, exchange, key) = (&spec.name, &spec.exchange, &spec.key);
    let sender = match spec.mandatory {
        true => driver.mandatory_producer(name, exchange, key, spec.window).await?,
        false => driver.producer(name, exchange, key, spec.window).await?,
    };
    let (pending, outcomes) = mpsc::channel(spec.window);
    let waiting = tokio::spawn(record_outcomes(Arc::clone(&recorder), outcomes));
    let mut pace = Pace::new(spec.per_second);
    while !stop.is_cancelled() {
        pace.next().await;
        if spec.lag_max.is_some_and(|max| recorder.lag(producer) > max) {
            tokio::time::sleep(LAGGING_PAUSE).await;
        }
        let (message, begun) = (recorder.publish(producer), Instant::now());
        let priority = if spec.urgent { (message.number % 10) as u8 } else { 0 };
        let key = spec.varies_key.then(|| stamp::key(key, message));
        match sender.send_with(stamp::body(message, spec.bytes), priority, key).await {
            Ok(receipt) => pending.send((message, begun, receipt)).await?,
            Err(failure) => {
                recorder.published(message, failure.outcome, &failure.why);
            }
        }
    }
    drop(pending);
    waiting.await?;
    sender.close().await;
    Ok(())
}

async fn record_outcomes(
    recorder: Arc<Recorder>,
    mut outcomes: mpsc::Receiver<(MessageId, Instant, Pending)>,
) {
    while let Some((message, begun, receipt)) = outcomes.recv().await {
        match receipt.outcome().await {
            Ok(()) => recorder.confirmed(message, begun.elapsed()),
            Err(failure) => recorder.published(message, failure.outcome, &failure.why),
        }
    }
}
