//! Workloads whose messages the broker holds back: until they are due, or until the previous
//! message of their group is acked. One producer feeds queues that have several consumers each.

mod history;
mod pipeline;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_client::{Message, Receipt};
use bellwether_protocol::delayed_exchange::{DELAY_HEADER, DELAY_QUEUE_PREFIX};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::history::History;
pub use self::pipeline::Pipeline;
use super::{RETRY_DELAY, Runner};
use crate::checker::MessageId;
use crate::driver::{Driver, Reach};
use crate::load::pace::Pace;
use crate::stamp;

/// The header that the grouped queue must be declared to group by.
pub const GROUP_HEADER: &str = "group";

const PER_SECOND: u32 = 50;
/// The producer pauses at this backlog. A group passes one message per commit, so slow commits
/// would otherwise let the backlog, and the time to drain it, grow with the length of the run.
const BACKLOG_MAX: usize = 500;
/// About as long as a fault, so that many messages wait through one.
const DELAYS_MS: RangeInclusive<u64> = 1..=5_000;
const CONSUMERS_PER_QUEUE: usize = 3;
const PREFETCH: u32 = 4;
/// How long a consumer holds a delivery. A successor that is delivered meanwhile is a violation.
const HOLD_MS: RangeInclusive<u64> = 0..=25;
const REQUEUE_PROBABILITY: f64 = 0.05;
const CRASH_PROBABILITY: f64 = 0.01;

/// What holds the messages back. The queues and the exchange must exist.
#[derive(Clone, Debug)]
pub enum HeldBy {
    /// Their own delay.
    Delay { queue: String },
    /// A delayed exchange that routes each message to all of `queues`.
    DelayedExchange { exchange: String, queues: Vec<String> },
    /// Their group.
    Group { queue: String },
}

impl HeldBy {
    /// Every queue that the messages pass through, in that order.
    #[must_use]
    pub fn queues(&self) -> Vec<String> {
        let delay_queue = match self {
            HeldBy::DelayedExchange { exchange, .. } => {
                Some(format!("{DELAY_QUEUE_PREFIX}{exchange}"))
            }
            HeldBy::Delay { .. } | HeldBy::Group { .. } => None,
        };
        delay_queue.into_iter().chain(self.targets().iter().cloned()).collect()
    }

    fn targets(&self) -> &[String] {
        match self {
            HeldBy::Delay { queue } | HeldBy::Group { queue } => std::slice::from_ref(queue),
            HeldBy::DelayedExchange { queues, .. } => queues,
        }
    }

    /// The exchange and routing key to publish to.
    fn address(&self) -> (&str, &str) {
        match self {
            HeldBy::Delay { queue } | HeldBy::Group { queue } => ("", queue),
            HeldBy::DelayedExchange { exchange, .. } => (exchange, ""),
        }
    }

    /// The message with this id, and its delay.
    fn message(&self, id: MessageId, random: &mut StdRng) -> Result<(Message, Duration)> {
        let message = Message::new(stamp::body(id, stamp::BYTES_MIN));
        let delay = Duration::from_millis(random.random_range(DELAYS_MS));
        Ok(match self {
            HeldBy::Delay { .. } => (message.with_delay(delay)?, delay),
            HeldBy::DelayedExchange { .. } => {
                (message.with_header(DELAY_HEADER, delay.as_millis().to_string())?, delay)
            }
            HeldBy::Group { .. } => {
                let group = history::group_of(id).to_string();
                (message.with_header(GROUP_HEADER, group)?, Duration::ZERO)
            }
        })
    }
}

impl Runner {
    pub(super) async fn run_held(mut self, held: &HeldBy) -> Result<()> {
        let is_grouped = matches!(held, HeldBy::Group { .. });
        let history = |queue: &String| History::new(queue, is_grouped, Arc::clone(&self.recorder));
        let histories: Vec<_> = held.targets().iter().map(history).map(Arc::new).collect();
        let (mut consumers, drained) = (JoinSet::new(), CancellationToken::new());
        for history in &histories {
            for _ in 0..CONSUMERS_PER_QUEUE {
                let random = StdRng::seed_from_u64(self.random.random());
                let consume = consume(self.reach.clone(), Arc::clone(history), random);
                consumers.spawn(drained.clone().run_until_cancelled_owned(consume));
            }
        }
        self.publish_held(held, &histories, BACKLOG_MAX).await?;
        let is_drained = self.wait_until_empty(&held.queues()).await;
        drained.cancel();
        consumers.join_all().await;
        histories.iter().for_each(|history| history.finish(is_drained));
        Ok(())
    }

    /// Publishes until the workload is stopped, and waits for every outcome. `backlog_max` limits
    /// the confirmed backlog, and also the unconfirmed messages.
    async fn publish_held(
        &mut self,
        held: &HeldBy,
        histories: &[Arc<History>],
        backlog_max: usize,
    ) -> Result<()> {
        let (exchange, key) = held.address();
        let producer = self.other.client().producer().exchange(exchange).routing_key(key);
        let producer = producer.window(backlog_max).start().await?;
        let index = self.recorder.transient_producer(&[]);
        let (pending, mut receipts) = mpsc::channel::<(MessageId, Receipt)>(backlog_max);
        let recorder = Arc::clone(&self.recorder);
        let send = async move {
            let (mut pace, mut id) =
                (Pace::new(PER_SECOND), MessageId { producer: index.0, number: 0 });
            while !self.stop.is_cancelled() {
                pace.next().await;
                if histories.iter().any(|history| history.backlog() >= backlog_max) {
                    continue;
                }
                id.number += 1;
                let (message, delay) = held.message(id, &mut self.random)?;
                histories.iter().for_each(|history| history.publish(id, delay));
                pending.send((id, producer.send(message).await?)).await?;
            }
            anyhow::Ok(producer)
        };
        let confirm = async {
            while let Some((id, receipt)) = receipts.recv().await {
                match receipt.await {
                    Ok(()) => histories.iter().for_each(|history| history.confirmed(id)),
                    Err(error) => recorder.note(&format!("{id} was not confirmed: {error}")),
                }
            }
        };
        tokio::join!(send, confirm).0.map(drop)
    }

    /// Reports a queue that does not drain as stuck, and then returns `false`.
    async fn wait_until_empty(&self, queues: &[String]) -> bool {
        for queue in queues {
            let empty = || async move {
                let counts = self.driver.describe(queue).await?.counts;
                let waiting = counts.ready + counts.delivered + counts.dead_letters_waiting;
                ensure!(waiting == 0, "{counts:?}");
                anyhow::Ok(())
            };
            if !self.retry_until_done(queue, "the check that it is empty", empty).await {
                return false;
            }
        }
        true
    }
}

/// Consumes forever, on a new connection after each crash or error.
async fn consume(reach: Reach, history: Arc<History>, mut random: StdRng) {
    loop {
        if let Err(error) = consume_until_crash(&reach, &history, &mut random).await {
            history.note(&format!("a consumer failed: {error:#}"));
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

async fn consume_until_crash(reach: &Reach, history: &History, random: &mut StdRng) -> Result<()> {
    let driver = Driver::connect(reach, "consumer").await?;
    let mut consumer = driver.client().consumer(history.queue()).prefetch(PREFETCH).start().await?;
    while let Some(delivery) = consumer.next().await {
        let delivery = delivery?;
        let message = history.delivered(&delivery);
        tokio::time::sleep(Duration::from_millis(random.random_range(HOLD_MS))).await;
        if random.random_bool(CRASH_PROBABILITY) {
            // Leave first, or dropping the delivery would be an ordinary requeue.
            drop(consumer);
            break;
        }
        // A failed settle needs no handling, because the message is then redelivered.
        if random.random_bool(REQUEUE_PROBABILITY) {
            drop(delivery.requeue());
        } else {
            if let Some(message) = message {
                history.ack(message);
            }
            drop(delivery.ack());
        }
    }
    Ok(())
}
