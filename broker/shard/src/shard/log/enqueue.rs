//! Enqueue records: encodes the messages of an admitted publish, and appends them to the log.

use std::time::Duration;

use bellwether_log::{Enqueue, ProducerSequence, Record};
use bellwether_protocol::ids::{Offset, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::RoutingKey;
use bellwether_protocol::topic_log::is_topic_log_id;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::input::QueuePublish;

/// The size of a record whose messages have different due times. They are read one by one, and each
/// read costs a whole record. Such a publish is never coalesced, so its sequence numbers are exact
/// and a leader that has only its first records can tell where a retry continues (G7).
pub(super) const SCHEDULED_RECORD_BYTES: usize = 8 * 1024;

/// The circumstances in which messages are enqueued.
#[derive(Clone, Copy)]
pub struct Arrival<'a> {
    /// The record's time, by the log clock.
    pub time_ms: u64,
    /// The cluster time.
    pub wall_ms: u64,
    /// The time since the client accepted them.
    pub waited: Duration,
    /// Their routing key, unless the block is keyed.
    pub routing_key: &'a RoutingKey,
}

impl ReplicatedLog {
    /// Appends the messages of `publish` after its first `skip`. Returns the new end of the log.
    pub(super) fn enqueue(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
        skip: u32,
    ) -> Offset {
        if self.needs_screening(publish) {
            return self.enqueue_screened(ctx, publish, skip);
        }
        let enqueue = self.enqueue_record(ctx, publish, skip);
        self.rules.append(self, ctx, publish, enqueue)
    }

    pub(super) fn append_with_due_times(
        &mut self,
        ctx: &mut ShardContext,
        mut enqueue: Enqueue,
    ) -> Offset {
        if enqueue.attributes.len() > 1 && enqueue.has_due_times() {
            let count = enqueue.messages.count();
            let bytes = enqueue.messages.len();
            let per_record = (count as usize * SCHEDULED_RECORD_BYTES / bytes).max(1);
            while enqueue.messages.count() as usize > per_record {
                self.append_enqueue(ctx, enqueue.split_to(per_record as u32));
            }
        }
        self.append_enqueue(ctx, enqueue)
    }

    /// Appends the messages as dead letters that the length limit has refused.
    pub(super) fn enqueue_as_refused(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
    ) -> Offset {
        let mut enqueue = self.enqueue_record(ctx, publish, 0);
        enqueue.mark_refused();
        self.append_enqueue(ctx, enqueue)
    }

    fn enqueue_record(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
        skip: u32,
    ) -> Enqueue {
        let messages = match skip {
            0 => publish.messages.clone(),
            _ => publish.messages.slice(skip, publish.messages.count() - skip),
        };
        self.record_of(ctx, publish, skip, messages)
    }

    /// The record for `messages`, which follow the first `skip` of `publish`.
    pub(super) fn record_of(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
        skip: u32,
        messages: MessageBlock,
    ) -> Enqueue {
        self.counters.published_messages += u64::from(messages.count());
        self.counters.published_bytes += messages.len() as u64;
        let time_ms = self.enqueue_time(ctx);
        let waited = ctx.now.saturating_duration_since(publish.created_at);
        let arrival =
            Arrival { time_ms, wall_ms: ctx.time_ms, waited, routing_key: &publish.routing_key };
        let attributes = self.rules.attributes(self, &messages, arrival);
        Enqueue {
            producer: publish.producer.as_ref().map(|name| ProducerSequence {
                name: name.clone(),
                first: Seq(publish.first.0 + u64::from(skip)),
            }),
            time_ms,
            exchange: publish.exchange.clone(),
            routing_key: publish.routing_key.clone(),
            messages,
            attributes,
            screening: None,
            steps: None,
        }
    }

    pub fn append_enqueue(&mut self, ctx: &mut ShardContext, enqueue: Enqueue) -> Offset {
        if is_topic_log_id(self.id) {
            self.count_stream_offsets(enqueue.messages.count());
        }
        let base = ctx.logs.end(self.id);
        let record = Record::Enqueue(enqueue);
        let end = self.append(ctx, &record);
        if let Record::Enqueue(enqueue) = &record
            && let Some(term) = &mut self.term
        {
            term.traced.appended(ctx, base, &enqueue.messages);
        }
        end
    }
}
