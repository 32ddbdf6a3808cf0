//! Admits consumers to a leader, or holds them until it may deliver.

use bellwether_protocol::client::{ConsumerHistory, Flow};
use bellwether_protocol::error::ErrorBody;

use super::auto_delete::UsageTracker;
use super::consumers::Consumers;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::{AttachConsumer, ConsumerKey};
use crate::shard::log::ReplicatedLog;
use crate::shard::relayed::{Relayed, not_relayed_error};
use crate::shard::request::send_reply;

/// Maximum attaches held until a new leader serves. Further consumers are told to look up the
/// leader again.
const HELD_ATTACHES_MAX: usize = 4096;
/// Maximum claim ranges, at 16 bytes each, across all held attaches.
const HELD_CLAIM_RANGES_MAX: usize = 1_000_000;

/// The consumers that wait to attach. The second field is `None` for a native one.
#[derive(Default)]
pub(super) struct HeldAttaches(Vec<(AttachConsumer, Option<Relayed>)>);

impl HeldAttaches {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has_relayed(&self) -> bool {
        self.0.iter().any(|(_, relayed)| relayed.is_some())
    }

    /// The number of native consumers, and how many of them return from the previous leader.
    pub fn natives(&self) -> (usize, usize) {
        let natives = || self.0.iter().filter(|(_, relayed)| relayed.is_none());
        (natives().count(), natives().filter(|(attach, _)| counts_as_return(attach)).count())
    }

    pub fn remove(&mut self, key: ConsumerKey) {
        self.0.retain(|(attach, _)| attach.consumer != key);
    }

    /// Changes the flow control of a relayed consumer that waits.
    pub fn regulate(&mut self, key: ConsumerKey, flow: Flow) -> Result<(), ErrorBody> {
        let held = self.0.iter_mut().find(|(attach, _)| attach.consumer == key);
        let relayed = held.and_then(|(_, relayed)| relayed.as_mut());
        relayed.map(|relayed| relayed.regulate(flow)).ok_or_else(not_relayed_error)
    }

    pub fn refuse(&mut self, error: &ErrorBody) {
        for (attach, _) in std::mem::take(&mut self.0) {
            send_reply(attach.reply, Err(error.clone()));
        }
    }

    /// Holds an attach, or returns it if too much is held.
    fn hold(&mut self, attach: AttachConsumer, relayed: Option<Relayed>) -> Option<AttachConsumer> {
        let ranges =
            |attach: &AttachConsumer| attach.claim.as_ref().map_or(0, |claim| claim.ranges.len());
        let held: usize = self.0.iter().map(|(held, _)| ranges(held)).sum();
        if self.0.len() < HELD_ATTACHES_MAX && held + ranges(&attach) <= HELD_CLAIM_RANGES_MAX {
            self.0.push((attach, relayed));
            return None;
        }
        Some(attach)
    }
}

/// The handler of attaches, with the features that an attach changes.
pub(super) struct AttachHandler<'a> {
    pub held: &'a mut HeldAttaches,
    pub consumers: &'a mut Consumers,
    pub usage: &'a mut UsageTracker,
}

impl AttachHandler<'_> {
    /// Attaches a consumer, or holds it until this leader may deliver.
    pub fn attach(
        &mut self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        attach: AttachConsumer,
        relayed: Option<Relayed>,
    ) {
        if log.is_isolated(ctx) {
            return send_reply(attach.reply, Err(log.isolated_error(ctx)));
        }
        if !log.may_append() {
            return send_reply(attach.reply, Err(log.not_leader(ctx)));
        }
        if self.must_wait(log, ctx, &attach, relayed.as_ref()) {
            if let Some(attach) = self.held.hold(attach, relayed) {
                send_reply(attach.reply, Err(log.not_leader(ctx)));
            }
            return;
        }
        let attached = match self.consumers.add(log, ctx, &attach, relayed) {
            Ok(attached) => attached,
            Err(error) => return send_reply(attach.reply, Err(error)),
        };
        if relayed.is_none() && counts_as_return(&attach) {
            log.count_return(attach.consumer);
        }
        if log.is_taking_over()
            && let Some(ConsumerHistory { age_ms: Some(age_ms), was_served }) = attach.history
        {
            log.machine_mut().restore_place(attach.consumer.0, age_ms, was_served);
        }
        let is_passive = relayed.is_some_and(|relayed| relayed.is_passive());
        self.usage.consumer_attached(ctx.now, attach.terms.stays() && !is_passive);
        if relayed.is_some_and(|relayed| relayed.link().is_some())
            && let Some(starts) = log.link_epochs(ctx)
        {
            attach.sink.link_epochs(starts);
        }
        attach.sink.attached(attached);
        send_reply(attach.reply, Ok(()));
        self.consumers.update_flow_control(log, attach.consumer);
        ctx.touch(log.id());
    }

    /// Attaches the held consumers that need not wait any longer.
    pub fn process_held(&mut self, log: &mut ReplicatedLog, ctx: &mut ShardContext) {
        if self.held.is_empty() || !log.is_serving() || ctx.now < log.term().deliver_from() {
            return;
        }
        for (attach, relayed) in std::mem::take(&mut self.held.0) {
            self.attach(log, ctx, attach, relayed);
        }
    }

    fn must_wait(
        &self,
        log: &ReplicatedLog,
        ctx: &mut ShardContext,
        attach: &AttachConsumer,
        relayed: Option<&Relayed>,
    ) -> bool {
        // A consumer may settle its claim immediately. A deposed leader must have stopped
        // delivering by then, or it could deliver a message settled here (guarantee G3).
        if !log.is_serving() || ctx.now < log.term().deliver_from() {
            ctx.guards.held(Guard::AttachWaitsForLease);
            return true;
        }
        // A relay whose connection broke is back before the requeue of its messages has committed.
        // Its claim would fail, and its client would get them a second time (G6).
        let is_early =
            relayed.is_some() && attach.claim.is_some() && log.machine().has_uncommitted_requeues();
        // A returning runner is refused instead, because the takeover would wait for it.
        let waits_for_rival = self.consumers.has_rival_of(relayed) && !is_returning(attach);
        is_early
            || waits_for_rival
            || log.must_log_consumer_first(ctx.now, relayed.is_some())
            || waits_for_takeover(log, attach, relayed)
    }
}

/// Whether a new consumer must wait, because it may conflict with an exclusive one or with one that
/// it would exclude. Only relayed consumers are exclusive.
fn waits_for_takeover(
    log: &ReplicatedLog,
    attach: &AttachConsumer,
    relayed: Option<&Relayed>,
) -> bool {
    let may_conflict = match relayed {
        Some(relayed) if relayed.is_passive() => false,
        Some(relayed) if relayed.is_exclusive() => log.is_taking_over(),
        Some(_) | None => log.awaits_relays(),
    };
    may_conflict && !is_returning(attach)
}

/// An older client does not say whether it is returning, so it counts as if it were.
fn counts_as_return(attach: &AttachConsumer) -> bool {
    is_returning(attach) || attach.history.is_none()
}

fn is_returning(attach: &AttachConsumer) -> bool {
    attach.claim.is_some() || attach.history.is_some_and(|history| history.age_ms.is_some())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bellwether_protocol::client::Claim;
    use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId};
    use tokio::sync::oneshot;

    use super::*;
    use crate::shard::tests::isolation::CloseRecorder;

    fn attach(ranges: usize) -> AttachConsumer {
        let queue = QueueId(uuid::Uuid::from_u128(1));
        let ranges = vec![OffsetRange::new(Offset(0), Offset(1)); ranges];
        let (reply, _) = oneshot::channel();
        AttachConsumer {
            history: None,
            queue,
            consumer: ConsumerKey(1),
            prefetch: 1,
            prefetch_bytes: 0,
            claim: Some(Box::new(Claim { queue, epoch: Epoch(1), ranges })),
            priority: 0,
            terms: bellwether_protocol::client::ConsumerTerms::default(),
            sink: Arc::new(CloseRecorder::default()),
            reply,
        }
    }

    #[test]
    fn held_attaches_and_their_claimed_ranges_are_bounded() {
        let mut held = HeldAttaches::default();
        let few = (0..2 * HELD_ATTACHES_MAX).filter(|_| held.hold(attach(1), None).is_none());
        assert_eq!(few.count(), HELD_ATTACHES_MAX);

        let mut held = HeldAttaches::default();
        let large = (0..200).filter(|_| held.hold(attach(10_000), None).is_none());
        assert_eq!(large.count(), HELD_CLAIM_RANGES_MAX / 10_000);
    }
}
