//! Publishing on the leader: admission checks, deduplication by the queue state machine (G7), and
//! the append to the log. The confirm follows once the record is committed (G1).

use std::time::Duration;

use bellwether_journal::{DiskLevel, Headroom};
use bellwether_log::{Enqueue, MessageAttributes, ProducerSequence, Record};
use bellwether_protocol::client::QueueClass;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{BrokerId, Offset, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::EVENT_EXCHANGE;
use bellwether_protocol::names::{ProducerName, RoutingKey};
use bellwether_queue::{Admission, DEAD_LETTERS_MAX, LinkProducer};

use super::coalesce::{FollowingPublishes, coalesce};
use super::{ReplicatedLog, Waiter};
use crate::names::amqp_producer::is_amqp_producer;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::QueuePublish;

/// Maximum publishes held until a new leader serves, which takes one round trip to its followers.
/// Further ones get a retryable error.
const HELD_PUBLISHES_MAX: usize = 4096;

/// The size of a record whose messages have different due times. They are read one by one, and each
/// read costs a whole record. Such a publish is never coalesced, so its sequence numbers are exact
/// and a leader that has only its first records can tell where a retry continues (G7).
pub(super) const SCHEDULED_RECORD_BYTES: usize = 8 * 1024;

/// What a kind of queue decides about a publish.
pub(crate) trait PublishRules: Sync {
    /// Rejects messages that this queue cannot store, whether or not they are new.
    fn check_messages(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody>;

    /// Rejects new messages if the queue is full. Not called for a partly stored publish, for which
    /// "not done" would be false.
    fn check_capacity(
        &self,
        log: &mut ReplicatedLog,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody>;

    /// Whether publishes may join an admitted one without a check of their own.
    fn may_coalesce(&self, log: &ReplicatedLog) -> bool;

    /// The attributes to store with messages.
    fn attributes(
        &self,
        log: &ReplicatedLog,
        messages: &MessageBlock,
        arrival: Arrival<'_>,
    ) -> Vec<MessageAttributes>;
}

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

/// The publishes that wait until the leadership is decided.
#[derive(Default)]
pub(super) struct HeldPublishes(Vec<QueuePublish>);

impl HeldPublishes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn refuse(&mut self, ctx: &mut ShardContext, error: &ErrorBody) {
        for publish in std::mem::take(&mut self.0) {
            ctx.outcome(&publish.origin, publish.token, Err(error.clone()));
        }
    }
}

impl ReplicatedLog {
    /// Handles a publish, together with those in `following` that fit into the same record.
    pub fn publish(
        &mut self,
        ctx: &mut ShardContext,
        publish: QueuePublish,
        following: &mut FollowingPublishes,
    ) {
        if self.is_isolated(ctx) {
            let error = self.isolated_error(ctx);
            return ctx.outcome(&publish.origin, publish.token, Err(error));
        }
        if self.replica.is_moving() {
            return self.hold_or_reject_publish(ctx, publish);
        }
        if let Err(error) = self.check_accepts(ctx, &publish)
            && let Some(error) = self.refusal_unless_duplicate(&publish, error)
        {
            ctx.guards.held(match error.code {
                ErrorCode::NotEnoughReplicas => Guard::PublishBelowMinIsrRefused,
                ErrorCode::DiskFull => Guard::PublishToFullDiskRefused,
                ErrorCode::QueueFull => Guard::PublishWithoutMemoryRefused,
                _ => Guard::PublishToNonLeaderRefused,
            });
            let error = retried_for_amqp(error, publish.producer.as_ref());
            return ctx.outcome(&publish.origin, publish.token, Err(error));
        }
        let Some(term) = &self.term else { return };
        // A publish that waits for the takeover must not be overtaken.
        if !self.is_serving() || self.is_taking_over() && !term.held_publishes.is_empty() {
            return self.hold_or_reject_publish(ctx, publish);
        }
        if let Err(error) = self.rules.check_messages(self, ctx, &publish) {
            let error = retried_for_amqp(error, publish.producer.as_ref());
            return ctx.outcome(&publish.origin, publish.token, Err(error));
        }
        if let Some(ids) = &publish.ids
            && let Err(error) = self.check_ids(ctx, ids, &publish.messages)
        {
            return ctx.outcome(&publish.origin, publish.token, Err(error));
        }
        match publish.producer.as_ref().and_then(LinkProducer::of) {
            Some(producer) => self.publish_from_link(ctx, producer, publish),
            None => self.deduplicate_and_append(ctx, publish, following),
        }
    }

    fn deduplicate_and_append(
        &mut self,
        ctx: &mut ShardContext,
        mut publish: QueuePublish,
        following: &mut FollowingPublishes,
    ) {
        if let Err(error) = self.check_source(ctx, publish.producer.as_ref()) {
            return ctx.outcome(&publish.origin, publish.token, Err(error));
        }
        let admission = self.deduplicate(&mut publish);
        if let Admission::Append { skip } = admission
            && let Err(error) = self.check_due_times(ctx, &publish.messages, skip)
        {
            return ctx.outcome(&publish.origin, publish.token, Err(error));
        }
        let count = publish.messages.count();
        match admission {
            Admission::Refused(error) => self.refuse_or_dead_letter(ctx, publish, error),
            Admission::Append { skip: 0 } => self.append_new(ctx, publish, following),
            Admission::Append { skip: stored @ 1.. } => self.complete_resend(ctx, publish, stored),
            Admission::Duplicate => self.complete_resend(ctx, publish, count),
        }
    }

    /// Handles a publish of which nothing is stored. Only such a publish meets the length limit,
    /// because a message that may have been confirmed must not be rejected.
    fn append_new(
        &mut self,
        ctx: &mut ShardContext,
        mut publish: QueuePublish,
        following: &mut FollowingPublishes,
    ) {
        if let Err(error) = self.check_capacity(ctx, &publish) {
            return self.publish_to_full_queue(ctx, publish, error);
        }
        let joined = match self.rules.may_coalesce(self) {
            true => coalesce(&mut publish, following, ctx.brokers.keyed_records),
            false => Vec::new(),
        };
        let end = self.enqueue(ctx, &publish, 0);
        self.confirm_at_commit(ctx, end, publish, joined);
    }

    fn publish_to_full_queue(
        &mut self,
        ctx: &mut ShardContext,
        publish: QueuePublish,
        error: ErrorBody,
    ) {
        if self.has_only_duplicates(ctx, &publish) {
            // Messages that repeat a deduplication key need no space.
            let end = self.enqueue(ctx, &publish, 0);
            self.confirm_at_commit(ctx, end, publish, Vec::new());
        } else if self.is_taking_over() {
            // Messages that the previous leader's consumers hold still count toward the limit (G13).
            self.hold_or_reject_publish(ctx, publish);
        } else {
            self.refuse_or_dead_letter(ctx, publish, error);
        }
    }

    /// Handles a resend whose first `stored` messages are in the log, and appends the others.
    fn complete_resend(&mut self, ctx: &mut ShardContext, publish: QueuePublish, stored: u32) {
        // The first send may have been routed elsewhere. Confirming it as a duplicate because this
        // queue has later sequence numbers could confirm a message that is stored nowhere.
        if publish.may_be_rerouted {
            return ctx.outcome(&publish.origin, publish.token, Err(rerouted_error(&publish)));
        }
        ctx.environment.metrics.duplicate_messages.add(u64::from(stored));
        let end = if stored < publish.messages.count() {
            self.enqueue(ctx, &publish, stored)
        } else {
            // The original may be uncommitted, so the confirm waits for the whole log.
            ctx.logs.end(self.id)
        };
        self.confirm_at_commit(ctx, end, publish, Vec::new());
    }

    fn refuse_or_dead_letter(
        &mut self,
        ctx: &mut ShardContext,
        publish: QueuePublish,
        error: ErrorBody,
    ) {
        if !self.dead_letters_refusal(&publish, &error) {
            return ctx.outcome(&publish.origin, publish.token, Err(error));
        }
        let mut enqueue = self.enqueue_record(ctx, &publish, 0);
        enqueue.mark_refused();
        let end = self.append_enqueue(ctx, enqueue);
        self.confirm_at_commit(ctx, end, publish, Vec::new());
    }

    /// Asks the queue which of the messages it already has. Clears `publish.may_be_rerouted` if
    /// the answer is certain whatever route the first send took.
    fn deduplicate(&mut self, publish: &mut QueuePublish) -> Admission {
        let count = publish.messages.count();
        // The queue certainly has the last message that it stored for a producer, by any route.
        if publish.may_be_rerouted
            && count == 1
            && let Some(producer) = &publish.producer
        {
            publish.may_be_rerouted = self.machine.last_sequence(producer) != Some(publish.first);
        }
        let may_be_forgotten = publish.resent && self.machine.may_have_forgotten(publish.age_ms);
        self.machine.admit(
            publish.producer.as_ref(),
            publish.previous,
            publish.chained,
            publish.first,
            count,
            may_be_forgotten,
        )
    }

    /// Confirms a publish, and those that `joined` its record, once the log is committed to `end`.
    fn confirm_at_commit(
        &mut self,
        ctx: &mut ShardContext,
        end: Offset,
        publish: QueuePublish,
        joined: Vec<Waiter>,
    ) {
        let first = Waiter::Publish { origin: publish.origin, token: publish.token };
        let publishes = 1 + joined.len();
        for waiter in std::iter::once(first).chain(joined) {
            self.wait_for_commit(ctx, end, waiter);
        }
        let waiting = self.term.as_ref().map_or(0, |term| term.waits.len());
        ctx.waves.appended(self.id, publishes, waiting, end);
    }

    /// Handles the held publishes in order. If the leadership has moved, they fail with `NotLeader`.
    pub fn process_held_publishes(&mut self, ctx: &mut ShardContext) {
        let Some(term) = &mut self.term else { return };
        let mut publishes = std::mem::take(&mut term.held_publishes.0).into_iter().peekable();
        while let Some(publish) = publishes.next() {
            self.publish(ctx, publish, &mut publishes);
        }
    }

    /// Holds a publish until the leadership is decided, or rejects it if it cannot be held.
    fn hold_or_reject_publish(&mut self, ctx: &mut ShardContext, publish: QueuePublish) {
        ctx.guards.held(Guard::PublishHeld);
        match self.term.as_mut().map(|term| &mut term.held_publishes.0) {
            Some(held) if held.len() < HELD_PUBLISHES_MAX => held.push(publish),
            Some(_) | None => {
                let error = self.not_leader(ctx);
                ctx.outcome(&publish.origin, publish.token, Err(error));
            }
        }
    }

    /// Whether `reject-publish-dlx` applies to a transferred message. No connection could send its
    /// dead letter, so this queue stores it as one, which also deduplicates a resend (G7).
    fn dead_letters_refusal(&self, publish: &QueuePublish, error: &ErrorBody) -> bool {
        // For this producer, only the length limit has that code; see `retried_for_amqp`.
        error.code == ErrorCode::QueueFull
            && publish.producer.as_ref().is_some_and(ProducerName::is_of_dead_letters)
            && self.definition.behavior.dead_letters_refused
            && self.machine.counts().dead_letters_waiting < DEAD_LETTERS_MAX
    }

    pub(super) fn enqueue(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
        skip: u32,
    ) -> Offset {
        if self.needs_screening(ctx, publish) {
            return self.enqueue_screened(ctx, publish, skip);
        }
        let mut enqueue = self.enqueue_record(ctx, publish, skip);
        self.add_origin(ctx, publish, &mut enqueue);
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
        }
    }

    pub(super) fn append_enqueue(&mut self, ctx: &mut ShardContext, enqueue: Enqueue) -> Offset {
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

    /// The class that decides how full the disk may be. The event of a disk alarm must arrive during
    /// the alarm, and so must the events ahead of it.
    pub(super) fn class_of(&self, publish: &QueuePublish) -> QueueClass {
        match publish.exchange.as_str() {
            EVENT_EXCHANGE => QueueClass::Vital,
            _ => self.definition.class,
        }
    }

    /// Checks that publishes are accepted. This runs *before* the append, so that "not done" is
    /// true.
    pub(super) fn check_accepts_publishes(
        &self,
        ctx: &ShardContext,
        class: QueueClass,
    ) -> Result<(), ErrorBody> {
        let name = &self.definition.name;
        if self.term.is_none() {
            return Err(self.not_leader(ctx));
        }
        if self.replica.leader_epoch().is_none() {
            return Err(self.not_leader(ctx));
        }
        if self.is_deleting() {
            return Err(ErrorBody::not_done(
                ErrorCode::NoSuchQueue,
                format!("queue {name} is being deleted"),
            ));
        }
        if self.replica.lacks_min_isr(ctx.now) {
            let lack = if self.replica.lacks_second_rack(ctx.now) {
                "live in-sync replicas in only one rack, and min-racks is 2".to_owned()
            } else {
                let (_, min_isr) = self.definition.replication();
                format!("fewer live in-sync replicas than min_isr ({min_isr})")
            };
            let text = format!(
                "queue {name} has {lack}; start the brokers of its other replicas and send again"
            );
            return Err(ErrorBody::not_done(ErrorCode::NotEnoughReplicas, text));
        }
        if ctx.logs.disk_level() == DiskLevel::Starved {
            return Err(ErrorBody::not_done(
                ErrorCode::DiskFull,
                format!(
                    "the broker that leads queue {name} has no file descriptor left for its \
                     journal; settles and deletes still work. Raise its open file limit \
                     (LimitNOFILE) or close connections, then send again"
                ),
            ));
        }
        if self.overruns_index_memory() {
            return Err(self.index_memory.refusal(&self.definition));
        }
        if Self::is_disk_too_full(ctx, class) || !ctx.logs.has_space_for(0, Headroom::Ample) {
            return Err(ErrorBody::not_done(
                ErrorCode::DiskFull,
                format!(
                    "the disk of the broker that leads queue {name} is too full for a queue of \
                     class {class}; settles and deletes still work. Consume or free space, then \
                     send again"
                ),
            ));
        }
        if class != QueueClass::Vital
            && let Some(full) = self.required_full_follower(ctx)
        {
            return Err(ErrorBody::not_done(
                ErrorCode::DiskFull,
                format!(
                    "too few in-sync replicas of queue {name} have free space: the disk of broker \
                     {full} is too full; settles and deletes still work. Consume or free space, \
                     then send again"
                ),
            ));
        }
        Ok(())
    }

    /// Adapts a lack of space to a resend, whose messages may be stored already (G11).
    /// `None` means that the whole publish is a duplicate, which needs no space.
    fn refusal_unless_duplicate(
        &self,
        publish: &QueuePublish,
        error: ErrorBody,
    ) -> Option<ErrorBody> {
        let lacks_space = matches!(error.code, ErrorCode::DiskFull | ErrorCode::QueueFull);
        let last = publish.producer.as_ref().and_then(|name| self.machine.last_sequence(name));
        match last.filter(|last| lacks_space && publish.first <= *last) {
            None => Some(error),
            Some(last)
                if (last.0 - publish.first.0).saturating_add(1)
                    >= u64::from(publish.messages.count()) =>
            {
                None
            }
            Some(_) => Some(ErrorBody::unknown(error.code, error.message)),
        }
    }

    /// A follower with a full disk that the ISR needs for `min_isr` or a second rack. Publishes
    /// would use up the space it reserves for settles, after which nothing could be committed or
    /// freed (guarantee G10). Queues of class `vital` accept that risk.
    fn required_full_follower(&self, ctx: &ShardContext) -> Option<BrokerId> {
        let (state, _) = self.replica.state()?;
        let full = ctx.brokers.brokers.iter().filter(|record| record.disk_full);
        let is_another_member = |broker: &BrokerId| {
            *broker != self.replica.member().broker
                && state.isr.iter().any(|member| member.broker == *broker)
        };
        let above_min_isr = state.isr.len().saturating_sub(usize::from(state.min_isr));
        let full = full.map(|record| record.incarnation.broker).filter(is_another_member);
        let is_needed = |(at, broker): &(usize, BrokerId)| {
            *at >= above_min_isr || self.lacks_second_rack_with_space(ctx, *broker)
        };
        full.enumerate().find(is_needed).map(|(_, broker)| broker)
    }

    /// Whether the disk is too full for publishes to a queue of this class.
    fn is_disk_too_full(ctx: &ShardContext, class: QueueClass) -> bool {
        let level = ctx.logs.disk_level();
        match class {
            QueueClass::Bulk => ctx.logs.is_disk_filling(),
            QueueClass::Standard => level != DiskLevel::Ok,
            QueueClass::Vital => level >= DiskLevel::Critical,
        }
    }
}

/// An AMQP connection takes `QueueFull` for the length limit, and gives the messages up. Any other
/// lack of space therefore gets a code on which it blocks the publisher and retries.
pub(crate) fn retried_for_amqp(error: ErrorBody, producer: Option<&ProducerName>) -> ErrorBody {
    // A connection also publishes the dead letters of `reject-publish-dlx`.
    let is_of_amqp = |name: &ProducerName| is_amqp_producer(name) || name.is_of_dead_letters();
    match error.code == ErrorCode::QueueFull && producer.is_some_and(is_of_amqp) {
        true => ErrorBody { code: ErrorCode::DiskFull, ..error },
        false => error,
    }
}

fn rerouted_error(publish: &QueuePublish) -> ErrorBody {
    let text = format!(
        "message {} of the producer was resent after the bindings of exchange {:?} changed, or may \
         have changed; this queue has later messages from the producer and cannot tell whether it \
         has this one: it may be stored here, elsewhere, or nowhere",
        publish.first, publish.exchange
    );
    ErrorBody::unknown(ErrorCode::Rerouted, text)
}
