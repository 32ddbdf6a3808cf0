//! Registers a consumer, and validates its claim to messages that a previous leader delivered.

use std::sync::Arc;

use bellwether_journal::ReadResult;
use bellwether_log::EpochHistory;
use bellwether_protocol::client::{Claim, ConsumerAttached};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};

use super::consumer::Consumer;
use super::pull::Pulls;
use super::{Consumers, ack_timeout, apply_relayed_limits};
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::AttachConsumer;
use crate::shard::log::ReplicatedLog;
use crate::shard::relayed::Relayed;

impl Consumers {
    /// Registers a consumer and grants its claim. The caller tells the consumer.
    pub fn add(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        attach: &AttachConsumer,
        relayed: Option<Relayed>,
    ) -> Result<ConsumerAttached, ErrorBody> {
        let (key, terms) = (attach.consumer, attach.terms);
        if self.has_rival_of(relayed.as_ref()) {
            return Err(ErrorBody::not_done(ErrorCode::InUse, "the link has another runner"));
        }
        // An operator may move messages beside an exclusive consumer.
        if !terms.chooses() {
            self.active.admit(relayed.as_ref())?;
        }
        log.machine_mut().attach(key.0, attach.prefetch, attach.priority);
        if let Some(relayed) = &relayed {
            apply_relayed_limits(log, key, relayed);
        }
        if terms.chooses() {
            log.machine_mut().exclude_from_dispatch(key.0);
        }
        let mut consumer = Consumer::new(key, Arc::clone(&attach.sink), attach.prefetch_bytes);
        let attached = grant_claim(log, ctx, attach, &mut consumer).inspect_err(|_| {
            // The consumer holds nothing yet, so there is nothing to requeue.
            let _nothing = log.machine_mut().detach(key.0, 0);
        })?;
        for run in &attached.held {
            consumer.hold_times.note(log.machine(), *run, log.led_for_ms(ctx.now));
        }
        if terms.ack_timeout_ms > 0 {
            log.machine_mut().set_ack_timeout(key.0, terms.ack_timeout_ms.into());
            ack_timeout::start_timers(log, ctx.now, key, attached.held.iter().copied());
        }
        if terms.pulls {
            log.machine_mut().grant(key.0, 0);
        }
        (consumer.pulls, consumer.relayed) = (terms.pulls.then(Pulls::default), relayed);
        self.natives += usize::from(relayed.is_none());
        self.active.add(key, relayed.as_ref());
        self.links.attached.extend(relayed.and_then(|relayed| Some((relayed.link()?, key))));
        self.attached.insert(key, consumer);
        Ok(attached)
    }
}

fn grant_claim(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    attach: &AttachConsumer,
    consumer: &mut Consumer,
) -> Result<ConsumerAttached, ErrorBody> {
    let (epoch, queue) = (log.term().epoch(), log.id());
    let mut attached = ConsumerAttached { epoch, queue, held: Vec::new(), settled: Vec::new() };
    let Some(claim) = attach.claim.as_deref() else { return Ok(attached) };
    // After an unclean leader election, the same offset may hold a different message.
    if claim.queue != queue || claim.epoch < log.replica().last_forced_epoch() {
        ctx.guards.held(Guard::ClaimBeforeUncleanElectionIgnored);
        return Ok(attached);
    }
    let ranges = valid_claim_ranges(claim, ctx.logs.epochs(queue));
    if ranges.is_empty() {
        return Ok(attached);
    }
    let claimed = log.machine_mut().claim(attach.consumer.0, &ranges)?;
    let messages = claimed.held.iter().map(|range| range.count()).sum();
    consumer.add_held(messages, estimate_bytes(ctx, queue, &claimed.held, attach.prefetch_bytes));
    attached.held = claimed.held;
    attached.settled = match attach.terms.moves {
        true => claimed.settled,
        false => log.machine().without_moved(claimed.settled),
    };
    Ok(attached)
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
    use bellwether_protocol::ids::Epoch;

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
