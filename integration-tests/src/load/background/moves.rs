//! The move workload: moves messages between queues, and interrupts some of the moves.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use bellwether_client::HeaderValue;
use bellwether_client::admin::BrowsedMessage;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::Runner;
use crate::checker::{MessageId, QueueIndex};
use crate::stamp;

/// Messages browsed at a time.
const PAGE: u32 = 100;
/// The pause between two moves, in milliseconds.
const PAUSE_MS: std::ops::RangeInclusive<u64> = 100..=1_000;
/// The time after which an interrupted move is dropped, in milliseconds.
const INTERRUPTED_MS: std::ops::RangeInclusive<u64> = 1..=40;

impl Runner {
    pub(super) async fn run_moves(mut self, letters: usize, from: &[usize]) -> Result<()> {
        while self.pause(PAUSE_MS).await {
            // Redrive half of the time. Messages left in the dead-letter queue are consumed at the
            // end.
            let source = match self.random.random_bool(0.5) {
                true => letters,
                false => *from.choose(&mut self.random).unwrap_or(&letters),
            };
            let to_letters = (source != letters).then_some(letters);
            if let Err(error) = self.move_some(source, to_letters).await {
                self.recorder.note(&format!("a move failed or has an unknown outcome: {error:#}"));
            }
        }
        Ok(())
    }

    /// Moves some messages to `to`, or with `None` each to the queue that last dead-lettered it.
    async fn move_some(&mut self, from: usize, to: Option<usize>) -> Result<()> {
        let (name, index) = self.queues[from].clone();
        let browser = self.driver.client().browse(&name)?;
        let Some(page) = browser.page_messages(PAGE).next_page().await? else { return Ok(()) };
        let mut chosen: BTreeMap<usize, Vec<(MessageId, u64)>> = BTreeMap::new();
        for message in page {
            let Some(to) = to.or_else(|| self.source_queue(&message)) else { continue };
            // Skip an invalid body. The consumer that receives it reports it.
            if let (true, Ok(id)) = (self.random.random_bool(0.7), stamp::read(message.body())) {
                chosen.entry(to).or_default().push((id, message.offset()));
            }
        }
        let mut mover = self.driver.client().consumer(&name).mover().await?;
        for (to, messages) in chosen {
            let (to_name, to) = self.queues[to].clone();
            self.recorder.sends(&messages, index, to);
            let moving = mover.move_to(messages.iter().map(|(_, offset)| *offset), &to_name);
            let moved = if self.random.random_bool(0.2) {
                let soon = Duration::from_millis(self.random.random_range(INTERRUPTED_MS));
                // Drop the move with its consumer, as if the command were killed.
                tokio::time::timeout(soon, moving).await??
            } else {
                moving.await?
            };
            self.record_move(&messages, moved, index, to)?;
        }
        mover.close().await;
        Ok(())
    }

    /// Records a move only if all messages moved. Otherwise some were held or gone, and the count
    /// does not say which.
    fn record_move(
        &self,
        messages: &[(MessageId, u64)],
        moved: u64,
        from: QueueIndex,
        to: QueueIndex,
    ) -> Result<()> {
        ensure!(moved <= messages.len() as u64, "{moved} of {} were moved", messages.len());
        if moved == messages.len() as u64 {
            self.recorder.left(messages, from, to);
        }
        Ok(())
    }

    fn source_queue(&self, message: &BrowsedMessage) -> Option<usize> {
        let headers = message.headers().ok()?;
        let Some(HeaderValue::List(deaths)) = headers.0.get("x-death") else { return None };
        let Some(HeaderValue::Map(last)) = deaths.first() else { return None };
        let Some(HeaderValue::Text(queue)) = last.get("queue") else { return None };
        self.queues.iter().position(|(name, _)| name == queue)
    }
}
