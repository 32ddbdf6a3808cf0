//! Publishes with deduplication keys or publishing ids: appends them without their duplicates
//! (guarantee G26). Every such publish gets a record, and is confirmed when that is committed.

use bellwether_coordinator::records::QueueDefinition;
use bellwether_log::{Enqueue, KeyRecord, Record};
use bellwether_protocol::deduplication::{Marker, Role, Sender};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, Seq, SeqRange};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::publishing_ids::{Fence, PublisherName, PublishingIds};
use bellwether_queue::{PUBLISHERS_MAX, Screened, Submission};

use super::enqueue::SCHEDULED_RECORD_BYTES;
use super::{ReplicatedLog, Waiter};
use crate::shard::context::ShardContext;
use crate::shard::input::QueuePublish;
use crate::shard::request::{Reply, send_reply};
use bellwether_telemetry::memory::Pool;

/// Maximum messages of a screened record, whose keys then take 2 MiB. No coalesced publish has as
/// many, so a publish that is split has exact sequence numbers (G7).
const RECORD_MESSAGES_MAX: u32 = 1 << 17;

/// A stream accepts this many publishers even while their memory pool is full.
const RESERVED_PUBLISHERS: usize = 4096;

/// Maximum ranges in one report of duplicates, which must fit into a frame.
const REPORT_RANGES_MAX: usize = 1_000;

impl ReplicatedLog {
    /// Answers once the id and `fence` are committed. The lease shows that no other leader has a
    /// later id.
    pub fn answer_last_id(
        &mut self,
        ctx: &mut ShardContext,
        name: PublisherName,
        fence: Option<Fence>,
        reply: Reply<Option<u64>>,
    ) {
        if let Err(error) = self.check_leads(ctx) {
            return send_reply(reply, Err(error));
        }
        if !self.term().lease().is_valid(ctx.now) {
            return send_reply(reply, Err(self.not_leader(ctx)));
        }
        if let Some(Err(error)) = fence.map(|fence| self.append_fence(ctx, fence)) {
            return send_reply(reply, Err(error));
        }
        let id = self.machine.last_publishing_id(name);
        let end = ctx.logs.end(self.id);
        self.wait_for_commit(ctx, end, Waiter::LastPublishingId { id, reply });
    }

    /// Replaces only the fence that was announced as the previous one. Otherwise a late request
    /// could let a publisher pass again that a newer fence has shut out.
    fn append_fence(&mut self, ctx: &mut ShardContext, fence: Fence) -> Result<(), ErrorBody> {
        if !self.is_serving() || !self.may_append() {
            return Err(self.not_leader(ctx));
        }
        let name = fence.name.of_fence();
        let current = self.machine.last_publishing_id(name).unwrap_or(0);
        if current == fence.number {
            return Ok(());
        }
        if current != fence.previous {
            let text = "another client has just asked for this publisher's last id";
            return Err(ErrorBody::not_done(ErrorCode::InUse, text));
        }
        // A publisher that is known must be able to resume, even while the memory pool is full.
        let is_known = self.machine.last_publishing_id(fence.name).is_some();
        if !is_known {
            let is_full = |error| ErrorBody { code: ErrorCode::LimitReached, ..error };
            self.check_room_for(ctx, name).map_err(is_full)?;
        }
        self.append(ctx, &Record::Keys(KeyRecord::RestoredIds(vec![(name, fence.number)])));
        Ok(())
    }

    /// Refuses ids that one record cannot hold, and those of a publisher that is fenced or that the
    /// stream cannot remember.
    pub(super) fn check_ids(
        &self,
        ctx: &ShardContext,
        ids: &PublishingIds,
        messages: &MessageBlock,
    ) -> Result<(), ErrorBody> {
        if ids.messages() != u64::from(messages.count()) || messages.count() > RECORD_MESSAGES_MAX {
            let text = format!(
                "publishing ids must cover all messages of a publish, at most {RECORD_MESSAGES_MAX}"
            );
            return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
        }
        let fence = self.machine.last_publishing_id(ids.name.of_fence());
        if !ids.passes.is_empty() && fence.is_some_and(|fence| !ids.passes.contains(&fence)) {
            let text = format!(
                "a publisher of stream {} was replaced by one of the same name",
                self.name()
            );
            return Err(ErrorBody::unknown(ErrorCode::InUse, text));
        }
        self.check_room_for(ctx, ids.name)
    }

    fn check_room_for(&self, ctx: &ShardContext, name: PublisherName) -> Result<(), ErrorBody> {
        let known = PUBLISHERS_MAX - self.machine.publisher_capacity();
        let is_pool_full = ctx.environment.metrics.memory.is_full(Pool::Producers);
        // At the maximum, a new name replaces the oldest and needs no memory.
        let needs_memory = (RESERVED_PUBLISHERS..PUBLISHERS_MAX - 1).contains(&known);
        if !is_pool_full || !needs_memory || self.machine.last_publishing_id(name).is_some() {
            return Ok(());
        }
        let text = format!(
            "stream {} remembers {known} names and fences of publishers, and its broker has no memory \
             for more; reuse a name, publish without one, or raise memory-limit",
            self.name()
        );
        Err(ErrorBody::not_done(ErrorCode::NotAllowed, text))
    }

    /// What marks the messages that are read from this queue, if it deduplicates.
    pub fn marker(&self, ctx: &ShardContext) -> Option<Marker> {
        let marker = Marker::new(self.id, self.definition.behavior.deduplication.as_ref()?);
        // Nobody holds the messages of a stream or an exchange.
        let tracks_holders = self.machine.key_window().follows_messages;
        Some(marker.with_recall(ctx.recalls_header_keys).with_tracking(tracks_holders))
    }

    pub(super) fn needs_screening(&self, publish: &QueuePublish) -> bool {
        self.key_settings().is_some() || publish.ids.is_some()
    }

    pub(super) fn has_only_duplicates(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
    ) -> bool {
        if !self.needs_screening(publish) || publish.messages.count() > RECORD_MESSAGES_MAX {
            return false;
        }
        let time_ms = self.enqueue_time(ctx);
        self.update_key_window(ctx);
        let submission = submission(&self.definition, publish, time_ms);
        self.machine.screen(&submission, &publish.messages).stored.is_empty()
    }

    /// Appends the messages after the first `skip`, and returns the new log end.
    pub(super) fn enqueue_screened(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
        mut skip: u32,
    ) -> Offset {
        let time_ms = self.enqueue_time(ctx);
        self.update_key_window(ctx);
        let per_record = messages_per_record(publish);
        let mut rest = publish.messages.slice(skip, publish.messages.count() - skip);
        while rest.count() > per_record {
            self.append_screened(ctx, publish, skip, &rest.split_to(per_record), time_ms);
            skip += per_record;
        }
        self.append_screened(ctx, publish, skip, &rest, time_ms)
    }

    /// Stores the publisher for the queues that screen the messages later.
    pub fn add_origin(&self, publish: &QueuePublish, enqueue: &mut Enqueue) {
        if let Some(origin) = submission(&self.definition, publish, enqueue.time_ms).origin() {
            enqueue.screening.get_or_insert_default().origin = Some(origin);
        }
    }

    /// In a delay queue, makes a restored message arrive. The backup lacks its publisher, who may
    /// have held the only other copy (G26).
    pub(super) fn add_restore_as_origin(&self, enqueue: &mut Enqueue) {
        if self.definition.behavior.is_delay_queue {
            let origin = Sender { role: Role::Restore, ..Sender::default() };
            enqueue.screening.get_or_insert_default().origin = Some(origin);
        }
    }

    /// Gives restored messages the keys of their headers. None of them is dropped.
    pub(super) fn add_restored_keys(&mut self, enqueue: &mut Enqueue) {
        let sender = Sender { role: Role::Restore, ..Sender::default() };
        let submission = Submission {
            queue: self.id,
            settings: self.definition.behavior.deduplication.as_ref(),
            ids: None,
            producer: None,
            sender: Some(&sender),
            exchange: &enqueue.exchange,
            routing_key: &enqueue.routing_key,
            time_ms: enqueue.time_ms,
        };
        enqueue.screening = self.machine.screen(&submission, &enqueue.messages).screening;
    }

    /// Appends a record that removes messages for an operator, frees their keys, and returns the
    /// new log end.
    pub fn append_removal(&mut self, ctx: &mut ShardContext, record: &Record) -> Offset {
        let given_up = if let Record::Settle { ranges, .. } = record {
            self.machine.give_up_keys(ranges)
        } else if let Record::Purge { below, held } = record {
            self.machine.give_up_purged_keys(*below, held)
        } else {
            Vec::new()
        };
        let mut end = self.append(ctx, record);
        for keys in given_up {
            end = self.append(ctx, &Record::Keys(keys));
        }
        end
    }

    /// Appends one record for `messages`, which follow the first `skip` of `publish`.
    fn append_screened(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
        skip: u32,
        messages: &MessageBlock,
        time_ms: u64,
    ) -> Offset {
        let submission = submission(&self.definition, publish, time_ms);
        let Screened { stored, screening, is_new, kept } =
            self.machine.screen(&submission, messages);
        if let Some(kept) = kept {
            self.append_kept_retries(ctx, publish, kept);
        }
        if publish.wants_duplicates() {
            report_duplicates(publish, publish.first.0 + u64::from(skip), &is_new);
        }
        ctx.environment
            .metrics
            .duplicate_messages
            .add(u64::from(messages.count() - stored.count()));
        let mut enqueue = Enqueue { screening, ..self.record_of(ctx, publish, skip, stored) };
        if enqueue.messages.is_empty() {
            enqueue.attributes.clear();
            return self.append(ctx, &Record::Keys(KeyRecord::Dropped(Box::new(enqueue))));
        }
        self.add_origin(publish, &mut enqueue);
        self.append_enqueue(ctx, enqueue)
    }

    /// The record takes no sequence numbers and precedes the one that does. A failover between the
    /// two can therefore repeat a kept retry, but not lose it (G26).
    fn append_kept_retries(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
        messages: MessageBlock,
    ) {
        let mut enqueue = Enqueue { producer: None, ..self.record_of(ctx, publish, 0, messages) };
        enqueue.mark_refused();
        self.append_enqueue(ctx, enqueue);
    }
}

/// `is_new` starts at the sequence number `first`.
fn report_duplicates(publish: &QueuePublish, mut first: u64, is_new: &[bool]) {
    let mut ranges = Vec::new();
    for run in is_new.chunk_by(|one, next| one == next) {
        let last = first + (run.len() as u64 - 1);
        if !run[0] {
            ranges.push(SeqRange { first: Seq(first), last: Seq(last) });
        }
        first = last.saturating_add(1);
    }
    for part in ranges.chunks(REPORT_RANGES_MAX) {
        publish.origin.duplicates(publish.token, part.to_vec());
    }
}

fn submission<'a>(
    definition: &'a QueueDefinition,
    publish: &'a QueuePublish,
    time_ms: u64,
) -> Submission<'a> {
    Submission {
        queue: definition.queue,
        settings: definition.behavior.deduplication.as_ref(),
        ids: publish.ids.as_deref(),
        producer: publish.producer.as_ref(),
        sender: publish.sender.as_deref(),
        exchange: &publish.exchange,
        routing_key: &publish.routing_key,
        time_ms,
    }
}

/// A publish with ids takes one record, so that the messages of an id are all stored or none is.
fn messages_per_record(publish: &QueuePublish) -> u32 {
    let messages = &publish.messages;
    if publish.ids.is_some() || !messages.has_schedules() {
        return RECORD_MESSAGES_MAX;
    }
    (messages.count() as usize * SCHEDULED_RECORD_BYTES / messages.len()).max(1) as u32
}
