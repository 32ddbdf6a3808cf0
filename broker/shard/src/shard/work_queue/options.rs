//! Derives a work queue's rules from its definition: those for the state machine, and those for
//! publishes.

use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::MessageAttributes;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::message::MessageBlock;
use bellwether_queue::{CauseDelays, LeaderOptions};

use super::attributes::attributes;
use super::expiry::check_message_options;
use super::length_limit::{check_capacity, has_length_limit, length_limit};
use super::priority::has_low_priorities;
use super::{groups, schedule};
use crate::shard::context::ShardContext;
use crate::shard::input::QueuePublish;
use crate::shard::log::{Arrival, PublishRules, ReplicatedLog};

/// The queue state machine's options.
pub(super) fn leader_options(definition: &QueueDefinition) -> LeaderOptions {
    let behavior = &definition.behavior;
    LeaderOptions {
        yields_to_priority: behavior.is_quorum,
        forbids_requeue: behavior.forbids_requeue,
        cause_delays: CauseDelays {
            failed_ms: behavior.failed_delay_ms,
            ms_max: behavior.delay_ms_max,
            factor_percent: behavior.delay_factor_percent,
            jitter_percent: behavior.delay_jitter_percent,
            returned_ms: behavior.returned_delay_ms,
        },
        is_grouped: behavior.group_by.is_some(),
        is_delay_queue: behavior.is_delay_queue,
        is_paused: definition.paused,
        // Once priorities are ignored, every new message would outrank the stored low ones. These
        // are delivered first instead.
        low_priorities: has_low_priorities(definition.limits) && !behavior.ignores_priorities,
        single_active_consumer: definition.single_active_consumer,
        delivery_limit: definition.limits.delivery_limit.unwrap_or(0),
        length_limit: length_limit(definition.limits),
        dead_letters: definition.dead_letters.exchange.is_some(),
        retries: definition.limits.retries,
    }
}

pub(super) struct WorkQueueRules;

impl PublishRules for WorkQueueRules {
    fn check_messages(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        check_message_options(log, &publish.messages)?;
        schedule::check_messages(log, ctx, &publish.messages)?;
        groups::check_keys(log, publish)
    }

    fn check_capacity(
        &self,
        log: &mut ReplicatedLog,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        let full =
            schedule::overflow(log, &publish.messages).or_else(|| groups::overflow(log, publish));
        check_capacity(log, publish.producer.as_ref(), full)
    }

    /// Under a length limit or with groups, each publish must be checked.
    fn may_coalesce(&self, log: &ReplicatedLog, _: &ShardContext, _: &QueuePublish) -> bool {
        let definition = log.definition();
        !has_length_limit(definition) && definition.behavior.group_by.is_none()
    }

    fn attributes(
        &self,
        log: &ReplicatedLog,
        messages: &MessageBlock,
        arrival: Arrival<'_>,
    ) -> Vec<MessageAttributes> {
        attributes(log.definition(), messages, arrival)
    }
}
