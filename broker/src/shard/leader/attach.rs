//! Attaches consumers to a leader and validates their claims to messages that a previous leader
//! delivered.

use std::sync::Arc;

use bellwether_journal::ReadResult;
use bellwether_log::EpochHistory;
use bellwether_protocol::client::{Claim, ConsumerAttached, ConsumerHistory};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId};

use super::deliver::Consumer;
use super::relayed::Relayed;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::AttachConsumer;
use crate::shard::queue::{LocalQueue, send_reply};

impl LocalQueue {
    /// Attaches a consumer, or holds it until this leader may deliver. `relayed` is `None` for a
    /// native consumer.
    pub fn attach(
        &mut self,
        ctx: &mut ShardContext,
        attach: AttachConsumer,
        relayed: Option<Relayed>,
    ) {
        if self.is_isolated(ctx) {
            return send_reply(attach.reply, Err(self.isolated_error(ctx)));
        }
        let (error, is_unlogged) =
            (self.not_leader(ctx), self.must_log_first(ctx, relayed.is_some()));
        let Some(leader) = self.leader.as_mut().filter(|leader| !leader.deleting) else {
            return send_reply(attach.reply, Err(error));
        };
        if self.replica.leader_epoch().is_none() {
            return send_reply(attach.reply, Err(error));
        }
        // A consumer may settle its claim immediately. A deposed leader must have stopped
        // delivering by then, or it could deliver a message settled here (guarantee G3).
        if !leader.serving || ctx.now < leader.deliver_from {
            ctx.guards.held(Guard::ConsumerAttachedLater);
            if let Some(attach) = leader.hold_attach(attach, relayed) {
                send_reply(attach.reply, Err(error));
            }
            return;
        }
        // A relay whose connection broke is back before the requeue of its messages has committed.
        // Its claim would fail, and its client would get them a second time (G6).
        let is_early =
            relayed.is_some() && attach.claim.is_some() && self.machine.has_uncommitted_requeues();
        let must_yield =
            leader.takeover.as_ref().is_some_and(|one| one.holds(&attach, relayed.as_ref()));
        if is_early || is_unlogged || must_yield {
            if let Some(attach) = leader.hold_attach(attach, relayed) {
                send_reply(attach.reply, Err(error));
            }
            return;
        }
        // An operator may move messages beside an exclusive consumer.
        if !attach.terms.chooses()
            && let Err(error) = leader.active.admit(relayed.as_ref())
        {
            return send_reply(attach.reply, Err(error));
        }
        let epoch = leader.epoch;
        self.add_consumer(ctx, epoch, attach, relayed);
    }

    /// Registers an admitted consumer and grants its claim.
    fn add_consumer(
        &mut self,
        ctx: &mut ShardContext,
        epoch: Epoch,
        attach: AttachConsumer,
        relayed: Option<Relayed>,
    ) {
        self.machine.attach(attach.consumer.0, attach.prefetch, attach.priority);
        if let Some(relayed) = &relayed {
            self.apply_relayed_limits(attach.consumer, relayed);
        }
        if attach.terms.chooses() {
            self.machine.exclude_from_dispatch(attach.consumer.0);
        }
        let mut consumer = Consumer::new(Arc::clone(&attach.sink), attach.prefetch_bytes);
        let mut attached =
            ConsumerAttached { epoch, queue: self.id, held: Vec::new(), settled: Vec::new() };
        // After an unclean leader election, the same offset may hold a different message.
        let forced = self.replica.last_forced_epoch();
        let is_same_log = |claim: &Claim| claim.queue == self.id && claim.epoch >= forced;
        if attach.claim.as_ref().is_some_and(|claim| !is_same_log(claim)) {
            ctx.guards.held(Guard::ClaimOfForcedAwayIgnored);
        }
        let claimed = attach.claim.as_deref().filter(|claim| is_same_log(claim));
        let ranges = claimed.map(|claim| valid_claim_ranges(claim, ctx.logs.epochs(self.id)));
        if let Some(ranges) = ranges.filter(|ranges| !ranges.is_empty()) {
            match self.machine.claim(attach.consumer.0, &ranges) {
                Ok(claimed) => {
                    let messages = claimed.held.iter().map(|range| range.count()).sum();
                    let bytes = estimate_bytes(ctx, self.id, &claimed.held, attach.prefetch_bytes);
                    consumer.add_claimed(messages, bytes);
                    attached.held = claimed.held;
                    attached.settled = match attach.terms.moves {
                        true => claimed.settled,
                        false => self.machine.without_moved(claimed.settled),
                    };
                }
                Err(error) => {
                    // The consumer holds nothing yet, so there is nothing to requeue.
                    let _nothing = self.machine.detach(attach.consumer.0, 0);
                    return send_reply(attach.reply, Err(error));
                }
            }
        }
        consumer.pulls =
            self.apply_consumer_terms(ctx.now, attach.consumer, attach.terms, &attached.held);
        consumer.relayed = relayed;
        self.count_return(&attach, relayed.is_none());
        if let Some(leader) = &mut self.leader {
            leader.native_consumers += usize::from(relayed.is_none());
            let is_passive = relayed.is_some_and(|relayed| relayed.is_passive());
            leader.usage.consumer_attached(ctx.now, attach.terms.stays() && !is_passive);
            leader.active.add(attach.consumer, relayed.as_ref());
            leader.consumers.insert(attach.consumer, consumer);
        }
        attach.sink.attached(attached);
        send_reply(attach.reply, Ok(()));
        self.update_flow_control(attach.consumer);
        ctx.touch(self.id);
    }

    /// During a takeover, counts a consumer that has attached and restores its place.
    fn count_return(&mut self, attach: &AttachConsumer, is_native: bool) {
        let takeover = self.leader.as_mut().and_then(|leader| leader.takeover.as_mut());
        let Some(takeover) = takeover else { return };
        if is_native {
            takeover.count_native(attach);
        }
        if let Some(ConsumerHistory { age_ms: Some(age_ms), was_served }) = attach.history {
            self.machine.restore_place(attach.consumer.0, age_ms, was_served);
        }
    }

    /// Attaches the held consumers that need not wait any longer.
    pub(crate) fn process_held_attaches(&mut self, ctx: &mut ShardContext) {
        let Some(leader) = &mut self.leader else { return };
        if leader.held_attaches.is_empty() || !leader.serving || ctx.now < leader.deliver_from {
            return;
        }
        for (attach, relayed) in std::mem::take(&mut leader.held_attaches) {
            self.attach(ctx, attach, relayed);
        }
    }
}

/// Estimates the size of these messages, up to about `prefetch_bytes`, without reading from disk.
fn estimate_bytes(
    ctx: &ShardContext,
    queue: QueueId,
    ranges: &[OffsetRange],
    prefetch_bytes: u64,
) -> u64 {
    if prefetch_bytes == 0 {
        return 0;
    }
    let bytes_max = usize::try_from(prefetch_bytes).unwrap_or(usize::MAX);
    match ctx.logs.read_live(queue, ranges, bytes_max) {
        ReadResult::Ready(batches) => batches.iter().map(|batch| batch.bytes().len() as u64).sum(),
        ReadResult::OnDisk(request) => request.bytes(),
        ReadResult::Gone => 0,
    }
}

/// The part of a claim whose offsets still refer to the delivered messages: those below the start
/// of the first epoch after the claim's. After an unclean leader election, higher offsets may hold
/// messages that nobody has received.
fn valid_claim_ranges(claim: &Claim, epochs: &EpochHistory) -> Vec<OffsetRange> {
    let behind = epochs.starts().iter().find(|(epoch, _)| *epoch > claim.epoch);
    let end = behind.map_or(Offset(u64::MAX), |(_, start)| *start);
    let below = |range: &OffsetRange| OffsetRange::new(range.first, range.end.min(end));
    claim.ranges.iter().map(below).filter(|range| range.first < range.end).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, end: u64) -> OffsetRange {
        OffsetRange::new(Offset(first), Offset(end))
    }

    fn claimed(epoch: u64, ranges: &[OffsetRange]) -> Vec<OffsetRange> {
        let starts = [(1, 0), (3, 10), (6, 25)].map(|(epoch, at)| (Epoch(epoch), Offset(at)));
        let queue = QueueId(uuid::Uuid::from_u128(1));
        let claim = Claim { queue, epoch: Epoch(epoch), ranges: ranges.to_vec() };
        valid_claim_ranges(&claim, &EpochHistory::new(starts.to_vec()).unwrap())
    }

    /// Messages 20 to 30 were delivered in epoch 5 and then lost in an unclean election. Epoch 6
    /// has other messages from offset 25, which an ack of the old deliveries must not settle.
    #[test]
    fn claim_excludes_offsets_written_in_a_later_epoch() {
        assert_eq!(claimed(5, &[range(20, 30)]), [range(20, 25)]);
        assert_eq!(claimed(5, &[range(2, 4), range(26, 30)]), [range(2, 4)]);
        assert_eq!(claimed(1, &[range(2, 12)]), [range(2, 10)]);
    }

    #[test]
    fn deliveries_of_the_current_epoch_can_be_claimed_in_full() {
        assert_eq!(claimed(6, &[range(2, 4), range(26, 30)]), [range(2, 4), range(26, 30)]);
    }
}
