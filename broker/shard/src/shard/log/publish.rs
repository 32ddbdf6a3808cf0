//! Publishing on the leader: decides whether a publish is stored, and when it is confirmed.
//!
//! | Step | Question | If not |
//! |---|---|---|
//! | 1. `check_leader` | Can this broker store messages now? | Refuse it, or hold it |
//! | 2. `check_content` | Are the messages valid for this queue? | Refuse it |
//! | 3. `check_source` | Can the queue still tell the resends of a transfer's source (G7)? | Refuse it |
//! | 4. `find_stored` | Are the messages all new, by their sequence numbers (G7)? | `complete_resend` |
//! | 5. `check_due_times` | Can the due times of the new ones be trusted, also in a resend (G15)? | Refuse it |
//! | 6. `append_new` | Do the queue's and the tenant's limits allow them? | `publish_to_full_queue` |
//! | 7. `confirm_at_commit` | Is their record committed (G1)? | Wait |
//!
//! *Invariants:* every publish gets one outcome. A refusal precedes any append, so "not done" is
//! true of this send (G11); the sender knows whether an earlier one is in doubt. Every confirm
//! waits for a commit, also that of a duplicate.
//!
//! `availability.rs` has the reasons of step 1, `held_publishes.rs` the publishes that wait, and
//! `enqueue.rs` the records. A shovel or federation link numbers its messages differently, so
//! `link_publish.rs` takes its publishes after step 2. `session_caps.rs` adds a topic log's answer
//! for full MQTT sessions.

use bellwether_log::{Enqueue, MessageAttributes};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Offset;
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::ProducerName;
use bellwether_queue::{Admission, DEAD_LETTERS_MAX, LinkProducer};

use super::availability::retryable_for_amqp;
use super::coalesce::{FollowingPublishes, coalesce};
use super::enqueue::Arrival;
use super::{ReplicatedLog, Waiter};
use crate::shard::context::ShardContext;
use crate::shard::input::QueuePublish;

/// What a kind of queue decides about a publish.
pub(crate) trait PublishRules: Sync {
    /// Rejects messages that this queue cannot store, whether or not they are new.
    fn check_messages(
        &self,
        log: &ReplicatedLog,
        ctx: &ShardContext,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody>;

    /// Rejects new messages if the queue is full. Not called for a client's partly stored publish,
    /// which is completed instead. A link sends a refused publish again.
    fn check_capacity(
        &self,
        log: &mut ReplicatedLog,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody>;

    /// Whether the caps of the operator and the tenant let this publish pass.
    fn is_exempt_from_caps(&self, _: &ReplicatedLog, _: &QueuePublish) -> bool {
        false
    }

    /// How many of the messages that a publish could add to are outside the length limit.
    fn held_back(&self, log: &ReplicatedLog, has_schedules: bool, is_transfer: bool) -> u64 {
        let scheduled = if has_schedules { log.machine.scheduled() } else { 0 };
        scheduled + log.machine.blocked_dead_letters(is_transfer)
    }

    /// Whether a publish may share a record. Only the record's first one is checked for capacity.
    fn may_coalesce(&self, _: &ReplicatedLog, _: &ShardContext, _: &QueuePublish) -> bool {
        true
    }

    /// The attributes to store with messages.
    fn attributes(
        &self,
        _: &ReplicatedLog,
        _: &MessageBlock,
        _: Arrival,
    ) -> Vec<MessageAttributes> {
        Vec::new()
    }

    /// Appends the new messages of a publish, in one or more records. Returns the end of the log.
    fn append(
        &self,
        log: &mut ReplicatedLog,
        ctx: &mut ShardContext,
        _: &QueuePublish,
        enqueue: Enqueue,
    ) -> Offset {
        log.append_with_due_times(ctx, enqueue)
    }

    /// Whether a committed publish also waits until its messages have reached their queues.
    fn confirms_after_routing(&self, _: &ReplicatedLog) -> bool {
        false
    }
}

/// Whether a leader can decide about a publish.
enum Readiness {
    Ready,
    /// It is taking the queue over, or handing it over.
    NotYet,
}

impl ReplicatedLog {
    /// Handles a publish, together with those in `following` that fit into the same record.
    pub fn publish(
        &mut self,
        ctx: &mut ShardContext,
        publish: QueuePublish,
        following: &mut FollowingPublishes,
    ) {
        match self.check_leader(ctx, &publish) {
            Ok(Readiness::Ready) => {}
            Ok(Readiness::NotYet) => return self.hold_or_reject_publish(ctx, publish),
            Err(error) => return refuse(ctx, &publish, error),
        }
        if let Err(error) = self.check_content(ctx, &publish) {
            return refuse(ctx, &publish, error);
        }
        match publish.producer.as_ref().and_then(LinkProducer::of) {
            Some(producer) => self.publish_from_link(ctx, producer, publish),
            None => self.deduplicate_and_append(ctx, publish, following),
        }
    }

    fn check_leader(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
    ) -> Result<Readiness, ErrorBody> {
        if self.is_isolated(ctx) {
            return Err(self.isolated_error(ctx));
        }
        if self.replica.is_transferring_leadership() {
            return Ok(Readiness::NotYet);
        }
        self.check_available(ctx, publish)?;
        Ok(if self.must_hold_publishes() { Readiness::NotYet } else { Readiness::Ready })
    }

    fn check_content(
        &mut self,
        ctx: &mut ShardContext,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        self.rules
            .check_messages(self, ctx, publish)
            .map_err(|error| retryable_for_amqp(error, publish.producer.as_ref()))?;
        match &publish.ids {
            Some(ids) => self.check_ids(ctx, ids, &publish.messages),
            None => Ok(()),
        }
    }

    fn deduplicate_and_append(
        &mut self,
        ctx: &mut ShardContext,
        publish: QueuePublish,
        following: &mut FollowingPublishes,
    ) {
        if let Err(error) = self.check_source(ctx, publish.producer.as_ref()) {
            return refuse(ctx, &publish, error);
        }
        let admission = self.find_stored(&publish);
        if let Admission::Append { skip } = admission
            && let Err(error) = self.check_due_times(ctx, &publish.messages, skip)
        {
            return refuse(ctx, &publish, error);
        }
        let count = publish.messages.count();
        match admission {
            Admission::Refused(error) => self.refuse_or_dead_letter(ctx, publish, error),
            Admission::Append { skip: 0 } => self.append_new(ctx, publish, following),
            Admission::Append { skip: stored @ 1.. } => self.complete_resend(ctx, publish, stored),
            Admission::Duplicate => self.complete_resend(ctx, publish, count),
        }
    }

    /// Asks the queue which of the messages it already has, by the producer's sequence numbers.
    fn find_stored(&mut self, publish: &QueuePublish) -> Admission {
        let may_be_forgotten = publish.resent && self.machine.may_have_forgotten(publish.age_ms);
        self.machine.admit(
            publish.producer.as_ref(),
            publish.previous,
            publish.chained,
            publish.first,
            publish.messages.count(),
            may_be_forgotten,
        )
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
        if publish.is_refusable() {
            let end = self.enqueue_for_sessions(ctx, &mut publish);
            return self.confirm_at_commit(ctx, end, publish, Vec::new());
        }
        // The publishes that join skip steps 3 to 6, and `coalesce` takes only new ones.
        let may_join = |publish: &QueuePublish| self.rules.may_coalesce(self, ctx, publish);
        let joined = match may_join(&publish) {
            true => coalesce(&mut publish, following, may_join),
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
    fn complete_resend(&mut self, ctx: &mut ShardContext, mut publish: QueuePublish, stored: u32) {
        if self.may_lack_rerouted(&publish) {
            return refuse(ctx, &publish, rerouted_error(&publish));
        }
        if publish.is_refusable() {
            self.repeat_session_answer(ctx, &mut publish);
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

    /// Whether a resend only looks like a duplicate. The queue remembers just each producer's
    /// highest sequence number. If the bindings have changed since the first send, that send may
    /// have gone elsewhere, and a confirm could be for a message that is stored nowhere.
    fn may_lack_rerouted(&self, publish: &QueuePublish) -> bool {
        if !publish.may_be_rerouted {
            return false;
        }
        // The queue certainly has the last message that it stored for a producer, by any route.
        let last = publish.producer.as_ref().and_then(|name| self.machine.last_sequence(name));
        let is_last_stored = publish.messages.count() == 1 && last == Some(publish.first);
        !is_last_stored
    }

    fn refuse_or_dead_letter(
        &mut self,
        ctx: &mut ShardContext,
        publish: QueuePublish,
        error: ErrorBody,
    ) {
        if !self.dead_letters_refusal(&publish, &error) {
            return refuse(ctx, &publish, error);
        }
        let end = self.enqueue_as_refused(ctx, &publish);
        self.confirm_at_commit(ctx, end, publish, Vec::new());
    }

    /// Whether `reject-publish-dlx` applies to a transferred message. No connection could send its
    /// dead letter, so this queue stores it as one, which also deduplicates a resend (G7).
    fn dead_letters_refusal(&self, publish: &QueuePublish, error: &ErrorBody) -> bool {
        // For this producer, only the length limit has that code; see `retryable_for_amqp`.
        error.code == ErrorCode::QueueFull
            && publish.producer.as_ref().is_some_and(ProducerName::is_of_dead_letters)
            && self.definition.behavior.dead_letters_refused
            && self.machine.pending_dead_letters() < DEAD_LETTERS_MAX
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
        // The shard batches its appends while many publishes await their commit.
        let waiting = self.term.as_ref().map_or(0, |term| term.waits.len());
        ctx.waves.appended(self.id, publishes, waiting, end);
    }
}

fn refuse(ctx: &mut ShardContext, publish: &QueuePublish, error: ErrorBody) {
    ctx.outcome(&publish.origin, publish.token, Err(error));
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
