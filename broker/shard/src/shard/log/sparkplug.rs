//! Sparkplug keys in a topic log. Under `mqtt-sparkplug`, a message with the key `spBv1___0.a` has
//! the topic `spBv1.0/a`. The leader stores that as its address, because the messages of all
//! protocols, links and dead letters pass here, and a replay must not depend on a setting (G20).

use bellwether_coordinator::records::FEATURE_LEVEL_VERIFIED_LOGS;
use bellwether_log::Enqueue;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::message::{ASKING_MESSAGES_MAX, MessageBlock};
use bellwether_protocol::topic_log::is_topic_log_id;
use bellwether_topics::Content;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::feature_level::broker_below_feature_level;
use crate::shard::input::QueuePublish;

/// Whether any message of `publish` needs a Sparkplug address. Such a publish takes several
/// records, so it must not be coalesced: a retry continues by its exact sequence numbers (G7).
pub(super) fn needs_addresses(ctx: &ShardContext, publish: &QueuePublish) -> bool {
    is_topic_log_id(publish.queue)
        && ctx.brokers.escapes_sparkplug
        && broker_below_feature_level(ctx, FEATURE_LEVEL_VERIFIED_LOGS).is_none()
        && Content::all_of(&publish.exchange, &publish.routing_key, &publish.messages)
            .any(|content| content.sparkplug_address().is_some())
}

/// Bounds what the addresses add to one publish.
pub(super) fn check_count(ctx: &ShardContext, publish: &QueuePublish) -> Result<(), ErrorBody> {
    let count = publish.messages.count();
    if count <= ASKING_MESSAGES_MAX || !needs_addresses(ctx, publish) {
        return Ok(());
    }
    let text = format!(
        "a frame may have {ASKING_MESSAGES_MAX} messages with a Sparkplug key, not {count}; split \
         them over several frames"
    );
    Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
}

impl ReplicatedLog {
    /// Appends a record for each message. Returns the new end of the log.
    pub(super) fn append_with_addresses(
        &mut self,
        ctx: &mut ShardContext,
        mut all: Enqueue,
    ) -> Offset {
        let original = all.clone();
        for content in
            Content::all_of(&original.exchange, &original.routing_key, &original.messages)
        {
            let mut one = all.split_to(1);
            if let Some(address) = content.sparkplug_address() {
                let (exchange, body) = address.wrap(&content.exchange, &content.body);
                let mut block = MessageBlock::builder();
                block.push_with_properties(content.headers.as_deref(), &body, content.properties);
                one.exchange = exchange;
                one.messages = block.finish();
            }
            one.routing_key = content.routing_key;
            self.append_enqueue(ctx, one);
        }
        ctx.logs.end(self.id)
    }
}
