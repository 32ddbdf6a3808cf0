//! The publish rules of the queues behind exchanges: a delayed exchange's delay queue, and a
//! deduplicating exchange's cache, which is a delay queue without delays.

use bellwether_log::{Enqueue, MessageAttributes};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::Offset;
use bellwether_protocol::kept::{KeptNote, with_notes};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::unroutable::Unroutable;

use super::options::WorkQueueRules;
use crate::shard::context::ShardContext;
use crate::shard::input::QueuePublish;
use crate::shard::log::{Arrival, PublishRules, ReplicatedLog};

/// Maximum messages of a record that gets notes, which then take about 2 MiB.
const NOTED_MESSAGES_MAX: u32 = 1 << 16;

pub(super) struct DelayQueueRules;

impl PublishRules for DelayQueueRules {
    fn check_messages(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        WorkQueueRules.check_messages(log, ctx, publish)
    }

    fn check_capacity(
        &self,
        log: &mut ReplicatedLog,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        WorkQueueRules.check_capacity(log, publish)
    }

    fn held_back(&self, log: &ReplicatedLog, _: bool, is_transfer: bool) -> u64 {
        let is_cache = log.definition().behavior.is_exchange_cache;
        // A paused cache's backlogs wait for a backup, and not for full targets.
        if is_cache && log.is_paused() {
            return 0;
        }
        WorkQueueRules.held_back(log, !is_cache, is_transfer)
    }

    /// A delay queue splits its publishes.
    fn may_coalesce(&self, _: &ReplicatedLog, _: &ShardContext, _: &QueuePublish) -> bool {
        false
    }

    fn attributes(
        &self,
        log: &ReplicatedLog,
        messages: &MessageBlock,
        arrival: Arrival<'_>,
    ) -> Vec<MessageAttributes> {
        WorkQueueRules.attributes(log, messages, arrival)
    }

    fn append(
        &self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
        mut enqueue: Enqueue,
    ) -> Offset {
        log.add_origin(publish, &mut enqueue);
        let is_mandatory = publish.sender.as_ref().is_some_and(|sender| sender.is_mandatory);
        if !is_mandatory || log.definition().behavior.unroutable != Unroutable::KeepFailures {
            return WorkQueueRules.append(log, ctx, publish, enqueue);
        }
        while enqueue.messages.count() > NOTED_MESSAGES_MAX {
            let front = enqueue.split_to(NOTED_MESSAGES_MAX);
            WorkQueueRules.append(log, ctx, publish, as_mandatory(front));
        }
        WorkQueueRules.append(log, ctx, publish, as_mandatory(enqueue))
    }

    fn confirms_after_routing(&self, log: &ReplicatedLog) -> bool {
        log.definition().behavior.is_exchange_cache
    }
}

/// No publisher waits when a delayed message finds no route, so the queue must keep it.
fn as_mandatory(enqueue: Enqueue) -> Enqueue {
    Enqueue { messages: with_notes(&enqueue.messages, |_| KeptNote::Mandatory), ..enqueue }
}
