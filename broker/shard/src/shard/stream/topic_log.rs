//! A topic log's rules for publishes: those of a stream, with MQTT's special cases.
//!
//! Under `mqtt-sparkplug`, a message with the key `spBv1___0.a` has the topic `spBv1.0/a`. The
//! leader stores that as its address, because the messages of all protocols, links and dead letters
//! pass here, and a replay must not depend on a setting (G20).

use bellwether_log::Enqueue;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::message::{ASKING_MESSAGES_MAX, MessageBlock};
use bellwether_topics::Content;

use super::StreamRules;
use crate::shard::context::ShardContext;
use crate::shard::input::QueuePublish;
use crate::shard::log::{PublishRules, ReplicatedLog};

/// The most headers of an empty message that a full topic log still takes.
const CLEARING_BYTES_MAX: usize = 256;

pub(super) struct TopicLogRules;

impl PublishRules for TopicLogRules {
    /// Also bounds what the Sparkplug addresses add to one publish.
    fn check_messages(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        StreamRules.check_messages(log, ctx, publish)?;
        let count = publish.messages.count();
        if count <= ASKING_MESSAGES_MAX || !needs_addresses(ctx, publish) {
            return Ok(());
        }
        let text = format!(
            "a frame may have {ASKING_MESSAGES_MAX} messages with a Sparkplug key, not {count}; \
             split them over several frames"
        );
        Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
    }

    fn check_capacity(
        &self,
        log: &mut ReplicatedLog,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        StreamRules.check_capacity(log, publish)
    }

    /// Commands make room, and so does an empty message, which deletes a retained one.
    fn is_exempt_from_caps(&self, log: &ReplicatedLog, publish: &QueuePublish) -> bool {
        log.is_topic_command(publish) || may_clear_retained(publish)
    }

    /// No other publish may share the exemption of an empty one. A publish with addresses takes
    /// several records, and its retry continues by its exact sequence numbers (G7).
    fn may_coalesce(&self, _: &ReplicatedLog, ctx: &ShardContext, publish: &QueuePublish) -> bool {
        !may_clear_retained(publish) && !needs_addresses(ctx, publish)
    }

    fn append(
        &self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
        mut all: Enqueue,
    ) -> Offset {
        if !needs_addresses(ctx, publish) {
            return log.append_enqueue(ctx, all);
        }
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
            log.append_enqueue(ctx, one);
        }
        ctx.logs.end(log.id())
    }
}

fn may_clear_retained(publish: &QueuePublish) -> bool {
    publish.messages.iter().all(|it| it.body.is_empty() && it.size() <= CLEARING_BYTES_MAX)
}

/// Whether any message of `publish` needs a Sparkplug address.
fn needs_addresses(ctx: &ShardContext, publish: &QueuePublish) -> bool {
    ctx.brokers.escapes_sparkplug
        && Content::all_of(&publish.exchange, &publish.routing_key, &publish.messages)
            .any(|content| content.sparkplug_address().is_some())
}
