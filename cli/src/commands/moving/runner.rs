//! Message move loop: browses the source queue and moves the selected messages in batches, with
//! rate limiting and statistics.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_client::{
    BrowsedMessage, Client, Described, Headers, MoveError, Mover, Outcome, QueryError, QueueName,
};
use bellwether_management::operations::moving::{
    BATCH_MAX, free_capacity, move_with_retry, wait_for_enqueued,
};
use indicatif::ProgressBar;
use tokio::time::Instant;

use super::super::table::counted;
use super::MoveOptions;
use crate::outcome::Failure;
use crate::signals::Signals;

/// Message counts by outcome.
#[derive(Debug, Default)]
pub(super) struct MoveStats {
    /// Messages moved, by destination queue.
    pub moved: BTreeMap<QueueName, u64>,
    /// Messages whose outcome is unknown.
    pub unknown: u64,
    /// Messages left in place because their destination queue no longer exists, by destination.
    pub missing_destination: BTreeMap<QueueName, u64>,
}

pub(super) struct MoveRunner<'a> {
    pub client: &'a Client,
    pub mover: Mover,
    pub signals: Signals,
    pub pace: &'a MoveOptions,
    pub bar: ProgressBar,
    pub stats: MoveStats,
}

impl MoveRunner<'_> {
    /// Moves messages oldest first, until the queue is exhausted, `--max` is reached or a signal
    /// arrives.
    pub async fn run(
        &mut self,
        from: &QueueName,
        to: impl Fn(&Headers) -> Option<QueueName>,
    ) -> Result<(), Failure> {
        let (began, mut left) = (Instant::now(), self.pace.max.unwrap_or(u64::MAX));
        let mut search = self.pace.filter.search_to_change(self.client, from)?;
        while left > 0 {
            let page = async { Ok(search.next_page(u64::MAX).await?) };
            let Some(page) = self.signals.interruptible(page).await? else { return Ok(()) };
            self.mover.set_basis(page.basis);
            let mut next = with_destinations(&page.matches, &to);
            while left > 0 && !next.is_empty() {
                let now = usize::try_from(left).unwrap_or(usize::MAX).min(next.len());
                let later = next.split_off(now);
                for (queue, offsets) in by_queue(next) {
                    left -= self.move_to_queue(&offsets, &queue, began).await?;
                }
                next = later;
            }
        }
        Ok(())
    }

    /// Moves messages to `to` at the requested rate, if that queue exists. Returns the number
    /// that were or may have been moved.
    async fn move_to_queue(
        &mut self,
        offsets: &[u64],
        to: &QueueName,
        began: Instant,
    ) -> Result<u64, Failure> {
        let client = self.client;
        let seen = self.signals.interruptible(async { Ok(client.describe(to).await) }).await?;
        if matches!(seen, Err(QueryError::NoSuchQueue { .. })) {
            *self.stats.missing_destination.entry(to.clone()).or_default() += offsets.len() as u64;
            return Ok(0);
        }
        let mut moved = 0;
        for batch in offsets.chunks(self.batch()) {
            moved += self.move_batch(batch, to).await?;
            self.throttle(began).await?;
        }
        Ok(moved)
    }

    /// The batch size: a tenth of `--rate`, which keeps the rate smooth.
    fn batch(&self) -> usize {
        self.pace.rate.map_or(BATCH_MAX, |rate| (rate as usize / 10).clamp(1, BATCH_MAX))
    }

    async fn throttle(&mut self, began: Instant) -> Result<(), Failure> {
        let Some(rate) = self.pace.rate else { return Ok(()) };
        let moved: u64 = self.stats.moved.values().sum();
        let takes = Duration::from_secs_f64(moved as f64 / f64::from(rate));
        let pause = async {
            tokio::time::sleep_until(began + takes).await;
            Ok(())
        };
        self.signals.interruptible(pause).await
    }

    async fn move_batch(&mut self, offsets: &[u64], to: &QueueName) -> Result<u64, Failure> {
        let client = self.client;
        let mut rest = offsets;
        let mut moved = 0;
        while !rest.is_empty() {
            let seen = self.signals.interruptible(async { Ok(client.describe(to).await?) }).await?;
            let room = room_in(&seen)?;
            let (now, later) =
                rest.split_at(rest.len().min(usize::try_from(room).unwrap_or(usize::MAX)));
            let done = self.move_now(now, to).await?;
            if room < u64::MAX {
                let enqueued = seen.counts.enqueued + done;
                let arrived = async { Ok(wait_for_enqueued(client, to, enqueued).await?) };
                self.signals.interruptible(arrived).await?;
            }
            (moved, rest) = (moved + done, later);
        }
        Ok(moved)
    }

    /// Moves one batch. The first signal lets the request finish so that its outcome is known. A
    /// second signal abandons it, and the outcome is reported as unknown (G11).
    async fn move_now(&mut self, offsets: &[u64], to: &QueueName) -> Result<u64, Failure> {
        let mut is_stopped = false;
        let ended = {
            let signals = &mut self.signals;
            let stopped = async {
                signals.next().await;
                is_stopped = true;
                signals.next().await;
            };
            tokio::select! {
                ended = move_with_retry(&mut self.mover, offsets, to) => Some(ended),
                () = stopped => None,
            }
        };
        let unknown_before = self.stats.unknown;
        let (moved, failed) = match ended {
            Some(Ok((moved, unknown))) => {
                self.stats.unknown += unknown;
                (moved, is_stopped.then_some(Failure::Interrupted))
            }
            Some(Err(MoveError { moved, why })) => {
                if why.outcome() == Outcome::Unknown {
                    self.stats.unknown += offsets.len() as u64 - moved;
                }
                (moved, Some(why.into()))
            }
            None => {
                self.stats.unknown += offsets.len() as u64;
                let text = "stopped by a signal before the last messages were confirmed";
                (0, Some(Failure::Unknown(text.to_owned())))
            }
        };
        if moved > 0 {
            *self.stats.moved.entry(to.clone()).or_default() += moved;
            self.bar.inc(moved);
        }
        failed.map_or(Ok(moved + self.stats.unknown - unknown_before), Err)
    }
}

/// The offset and destination of each message that has a destination, oldest first.
fn with_destinations(
    messages: &[BrowsedMessage],
    to: impl Fn(&Headers) -> Option<QueueName>,
) -> Vec<(u64, QueueName)> {
    let choose = |message: &BrowsedMessage| {
        Some((message.offset(), to(&message.headers().unwrap_or_default())?))
    };
    messages.iter().filter_map(choose).collect()
}

fn by_queue(chosen: Vec<(u64, QueueName)>) -> BTreeMap<QueueName, Vec<u64>> {
    let mut queues: BTreeMap<QueueName, Vec<u64>> = BTreeMap::new();
    for (offset, queue) in chosen {
        queues.entry(queue).or_default().push(offset);
    }
    queues
}

/// How many more messages the queue accepts, or an error if it is full.
fn room_in(queue: &Described) -> Result<u64, Failure> {
    match free_capacity(queue) {
        0 => Err(Failure::NotDone(format!(
            "queue {} is full (with {}) and refuses more; the remaining messages were left in \
             place. Consume from it, then run the command again",
            queue.queue.name,
            counted(queue.counts.ready, "message", "messages")
        ))),
        room => Ok(room),
    }
}
