//! Moves messages, selected by offset, to other queues.

use std::sync::Arc;

use bellwether_protocol::client::{Basis, CLAIM_MESSAGES_MAX, SETTLE_RANGES_MAX, Settlement};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::names::QueueName;
use futures::future::join_all;

use super::Consumer;
use super::delivery::Settled;
use super::disposition::Disposition;
use super::inbox::Inbox;
use super::ranges::Ranges;
use super::settles::single_offset;
use crate::error::{MoveError, MoveFailure, SettleError};

/// Moves messages from one queue to others. Created by
/// [`ConsumerBuilder::mover`](super::ConsumerBuilder::mover).
///
/// Messages are selected by the offsets that [`Client::browse`](crate::Client::browse) reports.
/// Other messages stay in place and count as neither delivered nor requeued. A moved message
/// arrives unchanged and exactly once, even if this client or the leaders of both queues fail.
///
/// ```no_run
/// # async fn example(client: bellwether_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut mover = client.consumer("dead-letters").mover().await?;
/// let mut browser = client.browse("dead-letters")?;
/// while let Some(page) = browser.next_page().await? {
///     let orders = page.iter().filter(|message| message.routing_key().starts_with("order."));
///     mover.move_to(orders.map(|message| message.offset()), "orders").await?;
/// }
/// mover.close().await;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Mover {
    consumer: Consumer,
    basis: Option<Basis>,
}

impl Mover {
    pub(super) fn new(consumer: Consumer) -> Mover {
        Mover { consumer, basis: None }
    }

    /// States the log in which the offsets of the following moves were browsed. A move then fails
    /// if its offsets may hold other messages by now.
    pub fn set_basis(&mut self, basis: Basis) {
        self.basis = Some(basis);
    }

    /// Moves the messages at `offsets` to the queue `to` and returns how many were moved. Skips
    /// messages that a consumer holds or that no longer exist.
    ///
    /// Success means that this queue's leader will forward the messages and retry until they
    /// arrive. While the target refuses them, for example because it is full, they wait here like
    /// dead letters and block further moves from this queue.
    ///
    /// # Errors
    /// [`MoveError`] reports how many messages were moved and whether the rest are definitely still
    /// in place. Retrying the same offsets is safe, because no message is moved twice. Dropping the
    /// future is also safe: messages in flight may or may not be moved, and the rest stay in place.
    pub async fn move_to(
        &mut self,
        offsets: impl IntoIterator<Item = u64>,
        to: impl AsRef<str>,
    ) -> Result<u64, MoveError> {
        let mut moved = 0;
        match self.move_all(offsets, to, &mut moved).await {
            Ok(()) => Ok(moved),
            Err(why) => Err(MoveError { moved, why }),
        }
    }

    async fn move_all(
        &mut self,
        offsets: impl IntoIterator<Item = u64>,
        to: impl AsRef<str>,
        moved: &mut u64,
    ) -> Result<(), MoveFailure> {
        let disposition = Disposition {
            settlement: Settlement::Move,
            to: Some(QueueName::new(to)?),
            failure: None,
            step: None,
        };
        let chosen: Ranges =
            offsets.into_iter().map(|offset| single_offset(Offset(offset))).collect();
        for ranges in frames(chosen.into_vec()) {
            let mut left: u64 = ranges.iter().map(|range| range.count()).sum();
            // The broker reserves a limited number at a time, so repeat until none are left.
            while left > 0 {
                let mut taken = RequeueGuard { inbox: &self.consumer.inbox, armed: true };
                let moving =
                    taken.inbox.move_selected(ranges.clone(), self.basis, &disposition).await?;
                if moving.is_empty() {
                    taken.armed = false;
                    break;
                }
                let (done, failed) = outcome(moving).await;
                *moved += done;
                left = left.saturating_sub(done);
                match failed {
                    None => taken.armed = false,
                    // Another consumer got them first.
                    Some(SettleError::Stale { .. }) => {}
                    Some(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Closes the mover.
    pub async fn close(self) {
        self.consumer.close().await;
    }
}

/// Requeues the messages reserved for a mover unless they were moved. Otherwise they would be
/// unavailable until the mover closes, and the mover may not even know that it holds them.
struct RequeueGuard<'a> {
    inbox: &'a Arc<Inbox>,
    armed: bool,
}

impl Drop for RequeueGuard<'_> {
    fn drop(&mut self) {
        if self.armed {
            self.inbox.force_reattach();
        }
    }
}

/// Returns the number of messages settled by these frames, and the worst error among the rest.
async fn outcome(frames: Vec<(u64, Settled)>) -> (u64, Option<SettleError>) {
    let answers = frames.into_iter().map(|(messages, settled)| async move {
        match settled.await {
            Ok(()) => (messages, None),
            Err(error) => (0, Some(error)),
        }
    });
    let (settled, failed): (Vec<u64>, Vec<Option<SettleError>>) =
        join_all(answers).await.into_iter().unzip();
    (settled.iter().sum(), failed.into_iter().flatten().reduce(SettleError::or_worse))
}

/// Splits a range into parts that each fit in one request.
fn parts(range: OffsetRange) -> impl Iterator<Item = OffsetRange> {
    let mut first = range.first;
    std::iter::from_fn(move || {
        let part = OffsetRange::new(first, first.plus(CLAIM_MESSAGES_MAX).min(range.end));
        first = part.end;
        (part.count() > 0).then_some(part)
    })
}

/// Groups ranges into requests, within the per-request limits on ranges and messages.
fn frames(ranges: Vec<OffsetRange>) -> Vec<Vec<OffsetRange>> {
    let (mut frames, mut messages) = (vec![Vec::new()], 0);
    for range in ranges.into_iter().flat_map(parts) {
        messages += range.count();
        let is_full = |frame: &Vec<OffsetRange>| frame.len() >= SETTLE_RANGES_MAX;
        if frames.last().is_none_or(is_full) || messages > CLAIM_MESSAGES_MAX {
            frames.push(Vec::new());
            messages = range.count();
        }
        if let Some(frame) = frames.last_mut() {
            frame.push(range);
        }
    }
    frames.retain(|frame| !frame.is_empty());
    frames
}
