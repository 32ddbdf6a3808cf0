//! Derives a work queue's rules from its definition: those for the state machine, and those for
//! publishes.

use std::time::Duration;

use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::MessageAttributes;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::ProducerName;
use bellwether_queue::{LeaderOptions, LinearDelays};

use super::expiry::{check_message_options, marks};
use super::length_limit::{check_capacity, has_length_limit, length_limit, message_size};
use super::priority::has_low_priorities;
use crate::shard::context::ShardContext;
use crate::shard::log::{PublishRules, ReplicatedLog};

/// The queue state machine's options.
pub(super) fn leader_options(definition: &QueueDefinition) -> LeaderOptions {
    let behavior = definition.behavior;
    LeaderOptions {
        yields_to_priority: behavior.is_quorum,
        forbids_requeue: behavior.forbids_requeue,
        linear_delays: LinearDelays {
            failed_ms: behavior.failed_delay_ms,
            failed_ms_max: behavior.failed_delay_ms_max,
            returned_ms: behavior.returned_delay_ms,
        },
        low_priorities: has_low_priorities(definition.limits),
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
        messages: &MessageBlock,
    ) -> Result<(), ErrorBody> {
        check_message_options(log, ctx, messages)
    }

    fn check_capacity(
        &self,
        log: &mut ReplicatedLog,
        producer: Option<&ProducerName>,
    ) -> Result<(), ErrorBody> {
        check_capacity(log, producer)
    }

    /// Under a length limit, each publish must be checked against it.
    fn may_coalesce(&self, log: &ReplicatedLog) -> bool {
        !has_length_limit(log.definition())
    }

    fn attributes(
        &self,
        log: &ReplicatedLog,
        messages: &MessageBlock,
        time_ms: u64,
        waited: Duration,
    ) -> Vec<MessageAttributes> {
        let definition = log.definition();
        let rules = (definition.limits, definition.behavior.is_quorum);
        marks(messages, rules, message_size(definition), time_ms, waited)
    }
}
