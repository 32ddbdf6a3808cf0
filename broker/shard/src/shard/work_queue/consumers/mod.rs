//! The consumers attached to a leader. This directory delivers to them, controls their flow and
//! reports their settles. Other features refer to a consumer only by its key.

mod ack_timeout;
mod claim;
mod consumer;
mod deliver;
mod drain;
mod holds;
mod links;
mod pull;
mod release;
mod revocations;

use std::collections::{BTreeMap, BTreeSet};

use bellwether_protocol::client::Flow;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::OffsetRange;
use consumer::Consumer;
use drain::Drain;
use links::LinkConsumers;

use super::length_limit::loses_overflow;
use crate::shard::context::ShardContext;
use crate::shard::input::{ConsumerKey, ConsumerSettle};
use crate::shard::log::{ReplicatedLog, SettleId};
use crate::shard::relayed::{ActiveConsumers, Relayed};
use crate::shard::service::ConsumerSample;

/// The consumers of one leader term.
#[derive(Default)]
pub(super) struct Consumers {
    attached: BTreeMap<ConsumerKey, Consumer>,
    /// How many of them are not relayed.
    natives: usize,
    /// The subset that counts as using the queue.
    active: ActiveConsumers,
    /// The consumers whose pull may be ready to complete.
    pulling: BTreeSet<ConsumerKey>,
    /// At most one per attached consumer.
    drains: BTreeMap<ConsumerKey, Drain>,
    links: LinkConsumers,
}

/// What kind of consumer has stopped counting as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Departure {
    Native,
    Relayed,
    /// None: it did not count before, or it still does.
    Uncounted,
}

impl Consumers {
    /// The number of consumers, without relayed ones that pull or are cancelled.
    pub fn count(&self) -> u32 {
        self.active.count()
    }

    pub fn natives(&self) -> usize {
        self.natives
    }

    pub fn has_relayed(&self) -> bool {
        self.attached.len() > self.natives
    }

    pub fn is_empty(&self) -> bool {
        self.attached.is_empty()
    }

    pub fn contains(&self, key: ConsumerKey) -> bool {
        self.attached.contains_key(&key)
    }

    pub fn is_relayed(&self, key: ConsumerKey) -> bool {
        self.attached.get(&key).is_some_and(|consumer| consumer.relayed.is_some())
    }

    /// Whether the consumer is attached and has no held detach.
    pub fn is_staying(&self, key: ConsumerKey) -> bool {
        self.attached.get(&key).is_some_and(|consumer| !consumer.detaching)
    }

    pub fn staying(&self) -> impl Iterator<Item = ConsumerKey> {
        self.attached.iter().filter(|(_, consumer)| !consumer.detaching).map(|(key, _)| *key)
    }

    /// Records that the consumer's detach is held. Returns `false` if it was not staying.
    pub fn mark_detaching(&mut self, key: ConsumerKey) -> bool {
        let consumer = self.attached.get_mut(&key);
        consumer.is_some_and(|consumer| !std::mem::replace(&mut consumer.detaching, true))
    }

    /// Removes a consumer, if it is attached. The state machine still lists what it holds.
    pub fn remove(&mut self, log: &mut ReplicatedLog, key: ConsumerKey) -> Option<Departure> {
        self.recall_unsent(log, key);
        let Consumer { relayed, .. } = self.attached.remove(&key)?;
        self.drains.remove(&key);
        self.natives -= usize::from(relayed.is_none());
        if let Some(link) = relayed.and_then(|relayed| relayed.link()) {
            self.links.attached.remove(&link);
            log.machine_mut().return_uncounted(key.0);
        }
        Some(match (self.active.remove(key, relayed.as_ref()), relayed) {
            (true, Some(_)) => Departure::Relayed,
            (true, None) => Departure::Native,
            (false, _) => Departure::Uncounted,
        })
    }

    /// Tells a consumer that it is closed. The caller detaches it.
    pub fn close(&self, key: ConsumerKey, error: ErrorBody) {
        if let Some(consumer) = self.attached.get(&key) {
            consumer.sink.closed(error);
        }
    }

    /// Closes and forgets all consumers, at the end of the term.
    pub fn close_all(&mut self, error: &ErrorBody) {
        self.fail_drains(error);
        for consumer in std::mem::take(self).attached.into_values() {
            consumer.sink.closed(error.clone());
        }
    }

    /// Changes a relayed consumer's flow control. `None` if no such consumer is attached.
    pub fn regulate(
        &mut self,
        log: &mut ReplicatedLog,
        key: ConsumerKey,
        flow: Flow,
    ) -> Option<Departure> {
        let relayed = self.attached.get_mut(&key)?.relayed.as_mut()?;
        let before = *relayed;
        relayed.regulate(flow);
        let after = *relayed;
        let has_left = after.is_passive() && self.active.remove(key, Some(&before));
        if after.prefetch() < before.prefetch() || after.credit() < before.credit() {
            self.recall_unsent(log, key);
        }
        apply_relayed_limits(log, key, &after);
        Some(if has_left { Departure::Relayed } else { Departure::Uncounted })
    }

    /// Pauses or resumes dispatch to this consumer according to its capacity.
    pub fn update_flow_control(&self, log: &mut ReplicatedLog, key: ConsumerKey) {
        let Some(consumer) = self.attached.get(&key) else { return };
        if let Some(credit) = consumer.credit() {
            log.machine_mut().grant(key.0, credit.saturating_sub(consumer.unsent()));
        }
        let is_paused =
            self.links.is_paused && consumer.relayed.is_some_and(|it| it.link().is_some());
        match !is_paused && consumer.has_capacity(loses_overflow(log.definition())) {
            true => log.machine_mut().resume(key.0),
            false => log.machine_mut().pause(key.0),
        }
    }

    /// Makes the messages that were assigned to a consumer but not sent ready again. They were
    /// never delivered, so this is no requeue.
    pub fn recall_unsent(&mut self, log: &mut ReplicatedLog, key: ConsumerKey) {
        let Some(consumer) = self.attached.get_mut(&key) else { return };
        let unsent = [consumer.sink.take_unwritten(), consumer.take_unsent()].concat();
        match consumer.relayed {
            // AMQP applications discard a failed message that has the mark, so it must be true.
            Some(_) => log.machine_mut().recall(key.0, &unsent),
            None => log.machine_mut().recall_in_order(key.0, &unsent),
        }
    }

    /// Recalls the unsent messages of all push consumers. A pull would end empty if its messages
    /// were recalled.
    pub fn recall_all_unsent(&mut self, log: &mut ReplicatedLog) {
        let pushed = self.attached.iter().filter(|(_, one)| one.pulls.is_none());
        let unsent = pushed.filter(|(_, one)| one.has_pending_deliveries());
        for key in unsent.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.recall_unsent(log, key);
            self.update_flow_control(log, key);
        }
    }

    /// Rejects a settle that crossed a revocation of its messages (guarantee G6).
    pub fn check_not_revoked(&self, settle: &ConsumerSettle) -> Result<(), ErrorBody> {
        let (Some(seen), Some(consumer)) =
            (settle.revocations_seen, self.attached.get(&settle.consumer))
        else {
            return Ok(());
        };
        consumer.revocations.check(seen, &settle.ranges)
    }

    /// Rejects a request for messages that were not sent to the consumer yet.
    pub fn check_delivered(
        &self,
        ctx: &mut ShardContext,
        key: ConsumerKey,
        ranges: &[OffsetRange],
    ) -> Result<(), ErrorBody> {
        self.attached.get(&key).map_or(Ok(()), |consumer| consumer.check_delivered(ctx, ranges))
    }

    /// Frees the prefetch of `messages` that the consumer has settled.
    pub fn release(&mut self, log: &mut ReplicatedLog, key: ConsumerKey, messages: u64) {
        if let Some(consumer) = self.attached.get_mut(&key) {
            consumer.release(messages);
        }
        self.update_flow_control(log, key);
    }

    /// Confirms committed settles, with one cumulative confirm per consumer.
    pub fn confirm_settles(&mut self, mut settles: Vec<SettleId>) {
        settles.retain(|(key, number)| {
            let Some(consumer) = self.attached.get_mut(key) else { return false };
            consumer.settled = consumer.settled.max(*number);
            !std::mem::replace(&mut consumer.confirm_pending, true)
        });
        for (key, _) in settles {
            if let Some(consumer) = self.attached.get_mut(&key) {
                consumer.confirm_pending = false;
                consumer.sink.settled(consumer.settled);
            }
        }
    }

    pub fn fail_settle(&self, (key, number): SettleId, error: ErrorBody) {
        if let Some(consumer) = self.attached.get(&key) {
            consumer.sink.settle_failed(number, error);
        }
    }

    /// Samples the native consumers, and the relayed ones that wait for their turn.
    pub fn samples(&self, log: &ReplicatedLog) -> Vec<ConsumerSample> {
        let sample = |(key, consumer): (&ConsumerKey, &Consumer)| {
            let state = log.machine().consumer_state(key.0)?;
            (consumer.relayed.is_none() || state.waits).then(|| ConsumerSample {
                key: *key,
                queue: (log.definition().virtual_host.clone(), log.name().clone()),
                relayed_by: consumer.sink.relayed_by(),
                state,
            })
        };
        self.attached.iter().filter_map(sample).collect()
    }

    #[cfg(test)]
    pub fn pulling_count(&self) -> usize {
        self.pulling.len()
    }
}

/// Passes a relayed consumer's prefetch and role to the state machine.
fn apply_relayed_limits(log: &mut ReplicatedLog, key: ConsumerKey, relayed: &Relayed) {
    log.machine_mut().set_prefetch(key.0, relayed.prefetch());
    log.machine_mut().deal_singly(key.0);
    if relayed.pulls() {
        log.machine_mut().make_passive(key.0);
    } else if relayed.is_passive() {
        log.machine_mut().cancel(key.0);
    }
}
