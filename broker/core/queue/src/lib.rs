//! The queue state machine: turns a queue's replicated log into deliveries. The crate uses no
//! clock, file or socket. Records and the time go in, and effects and new records come out. The
//! shard stores and replicates the records. `docs/internals/guarantees.md` states G1 to G29.
//!
//! # Messages are offsets
//!
//! Each enqueued message takes one log offset, which identifies it from then on. The state machine
//! holds no message bodies, only sets of offsets and attributes per *run* of consecutive offsets.
//! An [`Effect::Deliver`] names a run, and the caller reads the bodies from the log.
//!
//! # Two layers of state
//!
//! A [`Queue`] consists of:
//!
//! - The *replicated state* (`state.rs`), which only committed records change. It holds the
//!   unsettled messages, their requeue counts, priorities and deadlines, the dead letters, and each
//!   producer's last sequence number. A checkpoint (`checkpoint.rs`) is this state in bytes.
//! - The *leader's state* (`leader.rs`), which exists from [`Queue::start_leading`] to
//!   [`Queue::stop_leading`]. It holds the consumers, the messages that each one holds, and what
//!   the uncommitted records will change. A failover loses it.
//!
//! # Each record takes three steps
//!
//! 1. The leader *decides*. A method such as [`Queue::admit`], [`Queue::settle`] or
//!    [`Queue::purge`] checks a request, and says what to append.
//! 2. The caller *appends* the record with the window from [`Queue::stamp_window`], and calls
//!    [`Queue::appended`] at once. The leader's later decisions then take the record into account.
//! 3. The record *commits*. Every replica calls [`Queue::apply`] and [`Queue::apply_header`].
//!
//! `leader_records.rs` has the leader's part of steps 2 and 3. The leader stops delivering a
//! message as soon as its removal is appended. A new or requeued message, however, becomes
//! deliverable only when its record commits.
//!
//! # The life of a message
//!
//! ```text
//!  enqueue commits         dispatch          settle             removal commits
//! ----------------> ready ----------> held ---------> pending -----------------> removed
//!                     ^                                  |
//!                     +--------- requeue commits --------+
//! ```
//!
//! - **Publish.** [`Queue::admit`] compares the producer's sequence numbers with its last one in
//!   the log, committed or not, so that a retry is stored once (G7, `deduplication.rs`).
//!   [`Queue::screen`] then drops the messages whose key or publishing id the log already has
//!   (G26, `screening.rs`).
//! - **Deliver.** [`Queue::dispatch`] takes the ready messages by priority and then by offset
//!   (`waiting.rs`), and shares them among the consumers that have prefetch left (`dispatch/`). In
//!   a plain queue, a cursor separates the messages that this leader has dispatched from those that
//!   it has not, and a set holds the requeued ones below the cursor.
//! - **Settle.** [`Queue::settle`] takes messages from their consumer and frees its prefetch. They
//!   are *pending* until the record of the ack, or the records of [`Queue::requeue`], commit. A
//!   requeued message returns to its original position (G5).
//!
//! A message can also wait for its due time (`schedule.rs`), a retry delay (`retry_delays.rs`) or
//! an older message of its group (`groups.rs`). It can leave through expiry (`expiry.rs`), a length
//! limit (`length_limit.rs`), the delivery limit (`retries.rs`) or a purge. With dead-lettering, a
//! rejected, expired, dropped or poison message stays in the replicated state until its target
//! queues have stored it (`dead_letters.rs`), or within bounds if it has no target (`kept.rs`).
//! `LeaderState` lists every state of a message. The messages that a step publishes take offsets
//! too, but only to be transferred (G31, `steps.rs`).
//!
//! A stream uses the same replicated state. Reading removes nothing from it, and only retention
//! does (`stream.rs`).
//!
//! # Failover
//!
//! Deliveries are not logged, so a new leader does not know who holds a message, and treats a held
//! one as ready. Delivery is therefore at-least-once. Three mechanisms limit the effects:
//!
//! - A consumer that reattaches *claims* its messages and keeps them (`leader/claims.rs`).
//! - The *consumer log* tells the new leader which consumers to wait for (G13, `consumer_log.rs`).
//! - The *delivery window* in each batch header bounds what the old leader can have delivered, so
//!   the new leader need not mark the whole backlog as redelivered (G5, `delivery_window.rs`).
//!
//! # Invariants
//!
//! - Replicas that have applied the same records have equal states, down to the bytes of their
//!   checkpoints. Time reaches the replicated state only through records, so a message expires or
//!   is released only when a record says so.
//! - Only committed messages are delivered (G4).
//! - Within an epoch, at most one consumer holds a message, and prefetch is never exceeded (G6).
//! - A message whose settle is committed is never delivered again (G3). A leader therefore starts
//!   only when it has applied the log up to and including its epoch start.
//! - Every enqueued message is unsettled, is a waiting dead letter, or is in exactly one counter of
//!   removed messages (G9, [`Queue::counts`]).
//!
//! [`Queue::apply`] returns [`BrokenInvariant`] for a record that no correct leader can have
//! written, and the replica must then stop (G12).

mod ack_timeout;
mod annotations;
mod backlog_sizes;
mod backup;
mod backup_state;
mod browse;
mod checkpoint;
mod clock_offsets;
mod consumer_log;
mod cut;
mod dead_letter_transfer;
mod dead_letters;
mod deduplication;
mod delivery_window;
mod dispatch;
mod expiry;
mod expiry_index;
mod export;
mod first_deliveries;
mod groups;
mod guard;
mod hold_times;
mod index;
mod index_memory;
mod index_rebuild;
mod inspect;
mod invariants;
mod kept;
mod key_backup;
mod key_tail;
mod keys;
mod leader;
mod leader_records;
mod length_limit;
mod link_origins;
mod log_tail;
mod offset_set;
mod options;
mod own_producer;
mod priorities;
mod producers;
mod range_map;
mod ranges;
mod requeue_counts;
mod requeued;
mod retries;
mod retry_delays;
mod salvage;
mod schedule;
mod screening;
mod sizes;
mod state;
mod steps;
mod stream;
mod timer_index;
mod transfer_backlog;
mod transfer_tracker;
mod waiting;

use std::collections::VecDeque;

use bellwether_log::{Record, RemovalReason};
use bellwether_protocol::client::{QueueCounts, RequeueCause};
use bellwether_protocol::error::{BrokenInvariant, ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange};

pub use annotations::Annotations;
pub use backlog_sizes::Measuring;
pub use browse::{BROWSE_RUNS_MAX, BrowsedRun};
pub use checkpoint::{CHECKPOINT_VERSION, RestoreError, checkpoint_version};
pub use clock_offsets::ClockOffsets;
pub use cut::{MissingCut, OPEN_CUT_BYTES_MAX};
pub use dead_letter_transfer::RoutingPoint;
pub use dead_letters::TRANSFER_MESSAGES_MAX;
pub use deduplication::Admission;
pub use expiry::EXPIRE_RUNS_MAX;
pub use export::ExportedRun;
pub use groups::{GROUPED_MESSAGES_MAX, GROUPS_MAX};
pub use guard::{Guard, Guards};
pub use hold_times::HoldTimes;
pub use inspect::ConsumerState;
pub use kept::{KEPT_AGE_MS_MAX, KEPT_BYTES_MAX, KEPT_MESSAGES_MAX, KeptBounds, KeptCause};
pub use keys::{KeyReport, PUBLISHERS_MAX};
pub use leader::{
    CLAIM_RUNS_MAX, Claimed, DISPATCH_MESSAGES_MAX, IN_FLIGHT_MAX, QUEUE_ANNOTATIONS_BYTES_MAX,
};
pub use length_limit::{DEAD_LETTERS_MAX, LengthLimit};
pub use link_origins::{LINK_MESSAGES_REMEMBERED, LINK_ORIGINS_MAX, LinkProducer};
pub use offset_set::OffsetSet;
pub use options::LeaderOptions;
pub use own_producer::OwnProducer;
pub use producers::{PRODUCER_RETENTION_MS, PRODUCERS_MAX};
pub use ranges::merged;
pub use requeued::LOW_PRIORITY_MIN;
pub use retry_delays::{CauseDelays, DELAYS_MAX};
pub use salvage::{LogUse, OFFSET_JUMP, Salvage, Salvaged};
pub use schedule::SCHEDULED_MAX;
pub use screening::{REBUILT_RETRIES_MAX, Screened, Submission};

use cut::Cuts;
use leader::LeaderState;
use offset_set::ALL_OFFSETS;
use retries::Retries;
use state::State;

/// Maximum distinct expiry deadlines in a queue, not counting uncommitted publishes: 2 million.
/// Each takes 16 bytes in memory, and space in every checkpoint, which must fit into one journal
/// segment. Adjacent messages with the same deadline count once per 1,024 offsets.
pub const DEADLINES_MAX: usize = 2_000_000;

/// The state machine of one queue.
#[derive(Debug, Default)]
pub struct Queue {
    state: State,
    serving: Option<Box<LeaderState>>,
    /// The applied offset of the checkpoint that this queue was restored from.
    restored: Offset,
    /// The dead letters that were most recently transferred to other queues.
    recent_dead_letters: VecDeque<OffsetRange>,
    cuts: Cuts,
    guards: Guards,
}

/// Number of transferred dead-letter runs to remember: 4,096, which covers at least four transfers.
/// A consumer whose settle of one of them went unanswered must not be told that it is settled.
const RECENT_DEAD_LETTER_RUNS_MAX: usize = 4 * TRANSFER_MESSAGES_MAX as usize;

/// An action for the caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Deliver these consecutive messages to the consumer with this key. They are committed, and
    /// the consumer has capacity for them.
    Deliver {
        consumer: u64,
        run: OffsetRange,
        /// Whether they may have been delivered before.
        redelivered: bool,
        /// How many times they were requeued.
        returns: u32,
    },
    /// These messages are permanently settled or removed, so their bytes are no longer needed.
    Removed { run: OffsetRange },
    /// This many messages became dead letters.
    DeadLettered { messages: u64 },
    /// A committed purge removed this many messages.
    Purged { messages: u64 },
}

impl Queue {
    /// An empty queue at offset 0.
    #[must_use]
    pub fn new() -> Queue {
        Queue::default()
    }

    /// Takes the counts of how often each guard has fired since the last call.
    pub fn take_guards(&mut self) -> Guards {
        self.guards.take()
    }

    /// Every record below this offset has been applied.
    #[must_use]
    pub fn applied(&self) -> Offset {
        self.state.applied
    }

    /// Applies the committed record at `base`, which must equal [`Queue::applied`].
    ///
    /// # Errors
    /// [`BrokenInvariant`] if no correct leader can have written this record here. The queue must
    /// then stop.
    pub fn apply(
        &mut self,
        base: Offset,
        record: &Record,
        effects: &mut Vec<Effect>,
    ) -> Result<(), BrokenInvariant> {
        let mut gone = Vec::new();
        let bytes_before = self.state.sizes.total();
        let ends_transfer =
            matches!(record, Record::CompleteTransfer { .. } | Record::TransferProgress { .. });
        let moved: Option<OffsetSet> =
            ends_transfer.then(|| self.state.dead_letters.moved().collect());
        let steps_before = self.state.dead_letters.step_count();
        self.cuts.before_apply(&self.state, record);
        self.state.apply(base, record, &mut gone)?;
        if cfg!(debug_assertions) {
            self.state.assert_invariants();
        }
        if self.state.backup.import.is_some()
            && let Some(run) = self.continue_import(base, record)
            && let Some(serving) = &mut self.serving
        {
            serving.on_imported(run, &self.state);
        }
        let new_heads = self.state.is_grouped.then(|| self.state.index.groups.take_new_heads());
        if let Some(serving) = &mut self.serving {
            if let Some(new_heads) = &new_heads {
                for run in new_heads.iter() {
                    serving.waiting.unblock(run, &self.state);
                }
            }
            serving.length.on_removed(bytes_before.saturating_sub(self.state.sizes.total()));
            serving.on_committed(base, record, &gone, &self.state, &mut self.guards)?;
            if let Some(moved) = &moved {
                serving.requeue_failed_moves(moved, &self.state);
            }
        }
        if let Record::Purge { .. } = record {
            let messages = gone.iter().map(|run| run.count()).sum();
            effects.push(Effect::Purged { messages });
        }
        // No consumer claims the messages of steps, which would push real dead letters out.
        let ended_steps = steps_before.saturating_sub(self.state.dead_letters.step_count());
        let has_others = || gone.iter().map(|run| run.count()).sum::<u64>() > ended_steps;
        if let Some(moved) = moved.filter(|_| has_others()) {
            self.remember_dead_letters(&gone, &moved);
        }
        if let Record::DeadLetter { .. } = record {
            let messages = gone.iter().map(|run| run.count()).sum();
            effects.push(Effect::DeadLettered { messages });
            return Ok(());
        }
        // Moved messages are still needed until the target queue has stored them.
        if let Record::Transfer(_) = record {
            return Ok(());
        }
        if !self.state.annotations.is_empty() {
            self.state.annotations.remove_runs(&gone);
        }
        effects.extend(gone.into_iter().map(|run| Effect::Removed { run }));
        Ok(())
    }

    /// Adds the runs that a transfer has delivered, except `moved`, to the recent dead letters.
    fn remember_dead_letters(&mut self, transferred: &[OffsetRange], moved: &OffsetSet) {
        self.recent_dead_letters.extend(transferred.iter().filter(|run| !moved.contains(**run)));
        let excess = self.recent_dead_letters.len().saturating_sub(RECENT_DEAD_LETTER_RUNS_MAX);
        self.recent_dead_letters.drain(..excess);
    }

    /// Starts serving consumers as the leader of `epoch`. Call it only after every record up to and
    /// including the epoch start is applied. Otherwise a message could be delivered despite a
    /// settle from an older epoch (guarantee G3). The messages within the delivery window may have
    /// been delivered before, so they are marked as redelivered.
    pub fn start_leading(&mut self, epoch: Epoch, options: LeaderOptions) {
        self.serving = Some(Box::new(LeaderState::new(epoch, options, &self.state)));
    }

    /// Applies changed options. Those that only a declaration can set keep their original values.
    pub fn set_options(&mut self, options: LeaderOptions) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.set_options(options);
            serving.waiting.set_options(options);
            serving.dead_letters = options.dead_letters;
            serving.retries = Retries::new(options);
            serving.length.set_limit(options.length_limit);
        }
    }

    /// Discards the leader's state: the consumers, the messages they held, and its tracking of
    /// uncommitted records.
    pub fn stop_leading(&mut self) {
        self.serving = None;
        if let Some(keys) = &mut self.state.keys {
            keys.drop_index();
        }
    }

    /// The ready messages with a low priority that wait behind messages without a priority.
    #[must_use]
    pub fn outranked(&self) -> u64 {
        self.serving.as_ref().map_or(0, |serving| serving.waiting.outranked())
    }

    /// The epoch in which this replica leads, if it does.
    #[must_use]
    pub fn serving_epoch(&self) -> Option<Epoch> {
        self.serving.as_ref().map(|serving| serving.epoch)
    }

    /// Handles a record that the leader appended at `base`. Call it exactly once per record.
    pub fn appended(&mut self, base: Offset, record: &Record) {
        if let Some(serving) = &mut self.serving {
            serving.appended(base, record, &self.state);
        }
    }

    /// The latest timestamp in any record, committed or not. A new record's timestamp must not be
    /// lower.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.serving.as_ref().map_or(self.state.time_ms, |serving| serving.tail.time_ms())
    }

    /// How the committed log's time relates to wall-clock time.
    #[must_use]
    pub fn clock_offsets(&self) -> &ClockOffsets {
        &self.state.clock_offsets
    }

    /// Attaches a consumer under a `key` that is unique within the epoch. It holds at most
    /// `prefetch` messages at a time, and gets none while a consumer of higher `priority` has
    /// capacity.
    pub fn attach(&mut self, key: u64, prefetch: u32, priority: i16) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.attach(key, prefetch, priority);
            if serving.dispatcher.is_standby(key) {
                self.guards.held(Guard::SingleActive);
            }
        }
    }

    /// Detaches a consumer, and returns the records to append that requeue its messages. Those
    /// messages are neither ready nor held until the records are committed. For `now_ms` see
    /// [`Queue::requeue`].
    #[must_use]
    pub fn detach(&mut self, key: u64, now_ms: u64) -> Vec<Record> {
        let Some(serving) = &mut self.serving else { return Vec::new() };
        let ranges = serving.detach(key, &self.state);
        if ranges.is_empty() {
            return Vec::new();
        }
        if serving.dispatcher.is_standby(key) && serving.dispatcher.is_handing_over() {
            self.guards.held(Guard::RequeueBeforeNextActiveConsumer);
        }
        self.requeue(ranges, now_ms)
    }

    /// Builds the records that requeue (nack) `ranges`, as returned by [`Queue::settle`]. Messages
    /// return to their original position. Those that have reached the delivery limit (poison
    /// messages) are removed, and no later leader delivers them. Retry delays start at `now_ms`, on
    /// the clock of [`Queue::advance_time`].
    #[must_use]
    pub fn requeue(&mut self, ranges: Vec<OffsetRange>, now_ms: u64) -> Vec<Record> {
        self.requeue_because(RequeueCause::Failed, None, ranges, now_ms)
    }

    /// Like [`Queue::requeue`], with `delay_ms` or otherwise the retry delay of `cause`. Messages
    /// that were never sent need no record: see [`Queue::recall`].
    #[must_use]
    pub fn requeue_because(
        &mut self,
        cause: RequeueCause,
        delay_ms: Option<u64>,
        ranges: Vec<OffsetRange>,
        now_ms: u64,
    ) -> Vec<Record> {
        let Some(serving) = &self.serving else { return Vec::new() };
        let (requeued, poison) = serving.retries.split(ranges, &self.state);
        let mut records = Vec::new();
        if !requeued.is_empty() {
            records.push(serving.retries.record(cause, delay_ms, requeued, now_ms, &self.state));
        }
        if !poison.is_empty() {
            self.guards.held(Guard::DeliveryLimit);
            records.push(serving.removal_record(RemovalReason::Undeliverable, poison));
        }
        records
    }

    /// Limits a pull consumer to `messages` more deliveries, until the next grant. A consumer that
    /// never had a grant is limited only by its prefetch.
    pub fn grant(&mut self, key: u64, messages: u64) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.grant(key, messages);
        }
    }

    /// The unused part of a consumer's grant.
    #[must_use]
    pub fn granted(&self, key: u64) -> u64 {
        self.serving.as_ref().map_or(0, |serving| serving.consumers().granted(key))
    }

    /// Limits a newly attached consumer to the messages that it gets through [`Queue::acquire`].
    /// When it detaches, the ones it still holds return to their previous state.
    pub fn exclude_from_dispatch(&mut self, key: u64) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.exclude(key);
        }
    }

    /// Stops deliveries to this consumer until [`Queue::resume`].
    pub fn pause(&mut self, key: u64) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.set_paused(key, true);
            self.guards.held(Guard::FullOutboxPausesDelivery);
        }
    }

    /// Resumes deliveries to this consumer.
    pub fn resume(&mut self, key: u64) {
        if let Some(serving) = &mut self.serving {
            serving.dispatcher.set_paused(key, false);
        }
    }

    /// Settles (acks or nacks) messages that a consumer holds: all of `ranges` or none. The
    /// returned ranges are no longer held and do not count against its prefetch. The caller must
    /// append them in a [`Record::Settle`], or for a requeue in the records of [`Queue::requeue`].
    /// Several settles can share a record: see [`merged`].
    ///
    /// # Errors
    /// Not done: `Stale` if the messages were delivered in another epoch or the consumer does not
    /// hold them.
    pub fn settle(
        &mut self,
        key: u64,
        epoch: Epoch,
        ranges: &[OffsetRange],
    ) -> Result<Vec<OffsetRange>, ErrorBody> {
        let Some(serving) = self.serving.as_mut().filter(|serving| serving.epoch == epoch) else {
            self.guards.held(Guard::StaleEpochSettleRefused);
            let message = format!(
                "the messages were delivered in epoch {epoch}, which is over; unsettled messages will be redelivered"
            );
            return Err(ErrorBody::not_done(ErrorCode::Stale, message));
        };
        serving.dispatcher.settle(key, ranges, &mut self.guards)?;
        serving.ack_timeouts.cancel(key, ranges);
        Ok(merged(ranges.to_vec()))
    }

    /// The record that dead-letters the rejected `ranges`, as returned by [`Queue::settle`]. `None`
    /// if dead-lettering is disabled.
    #[must_use]
    pub fn reject(&self, ranges: Vec<OffsetRange>) -> Option<Record> {
        let dies = self.serving.as_ref().is_some_and(|serving| serving.dead_letters);
        dies.then_some(Record::DeadLetter { why: RemovalReason::Rejected, ranges })
    }

    /// The record that removes all ready messages and spares those in flight. Append it before any
    /// other call on the queue.
    #[must_use]
    pub fn purge(&mut self) -> Record {
        let held = self
            .serving
            .as_ref()
            .map_or(Vec::new(), |serving| serving.consumers().in_flight_ranges());
        if !held.is_empty() {
            self.guards.held(Guard::PurgeSparesUnacked);
        }
        // Spare messages that are being moved, because they may come back before the purge is
        // committed.
        let held = merged(held.into_iter().chain(self.state.dead_letters.moved()).collect());
        Record::Purge { below: self.state.applied, held }
    }

    /// Advances the queue's clock to `now_ms`, on the leader's clock that also stamps its records.
    /// Expired messages are no longer delivered, and [`Queue::remove_expired`] builds their removal
    /// record. A message held by a consumer is removed when it is requeued. One call does limited
    /// work: see [`Queue::has_expiry_backlog`].
    pub fn advance_time(&mut self, now_ms: u64) {
        if let Some(serving) = &mut self.serving {
            serving.advance_time(now_ms, &self.state, &mut self.guards);
        }
    }

    /// Whether messages with a TTL of 0 were committed since [`Queue::expire_immediate`]. Their
    /// deadline equals their record's time, and [`Queue::advance_time`] spares them.
    #[must_use]
    pub fn has_immediate(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.expiry.has_immediate())
    }

    /// Expires the messages with a TTL of 0. Call it after [`Queue::dispatch`] has offered them.
    pub fn expire_immediate(&mut self) {
        if let Some(serving) = &mut self.serving {
            serving.expire_immediate(&self.state, &mut self.guards);
        }
    }

    /// The record that removes expired messages, as many as fit. Append it before any other call on
    /// the queue.
    #[must_use]
    pub fn remove_expired(&self) -> Option<Record> {
        self.serving.as_ref()?.remove_expired(&self.state)
    }

    /// Why the queue refuses more messages, if it does: its ready and uncommitted messages have
    /// reached a limit. Call it only for messages that are not duplicates. `for_dead_letters` means
    /// that they are dead letters from a queue.
    #[must_use]
    pub fn is_full(&mut self, for_dead_letters: bool) -> Option<String> {
        self.dead_letter_backlog(for_dead_letters)
            .or_else(|| self.overflow(for_dead_letters, false))
    }

    /// The part of [`Queue::is_full`] that applies whatever the length limit is.
    #[must_use]
    pub fn dead_letter_backlog(&mut self, for_dead_letters: bool) -> Option<String> {
        let full = self.serving.as_ref()?.dead_letter_backlog(&self.state, for_dead_letters)?;
        self.guards.held(Guard::FullQueueRefusesPublish);
        Some(full)
    }

    /// The pending dead letters, if a target does not take them. A burst that flows counts as none.
    #[must_use]
    pub fn blocked_dead_letters(&self, for_dead_letters: bool) -> u64 {
        let serving = self.serving.as_ref();
        serving.map_or(0, |serving| serving.blocked_dead_letters(&self.state, for_dead_letters))
    }

    /// The part of [`Queue::is_full`] that applies the length limit. With `after_dispatch`, the
    /// messages that consumers have capacity for do not count.
    #[must_use]
    pub fn overflow(&mut self, for_dead_letters: bool, after_dispatch: bool) -> Option<String> {
        let full =
            self.serving.as_ref()?.overflow(&self.state, for_dead_letters, after_dispatch)?;
        self.guards.held(Guard::FullQueueRefusesPublish);
        Some(full)
    }

    /// The record that drops the oldest ready messages if the queue is over its length limit.
    /// Append it before any other call on the queue.
    #[must_use]
    pub fn drop_oldest(&mut self) -> Option<Record> {
        let record = self.serving.as_ref()?.drop_oldest(&self.state)?;
        self.guards.held(Guard::OldestDropped);
        Some(record)
    }

    /// Whether any dispatched message has expired. The consumer may not have received it yet.
    #[must_use]
    pub fn has_expired_in_flight(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.expiry.has_expired_in_flight())
    }

    /// Revokes and returns the expired part of a run that was dispatched by [`Effect::Deliver`] but
    /// not yet sent to the consumer.
    pub fn revoke_expired(&mut self, key: u64, run: OffsetRange) -> Vec<OffsetRange> {
        let Some(serving) = &mut self.serving else { return Vec::new() };
        let recalled = serving.revoke_expired(key, run);
        if !recalled.is_empty() {
            self.guards.held(Guard::ExpiredDispatchRevoked);
        }
        recalled
    }

    /// Whether more messages have expired than [`Queue::advance_time`] has processed. If so, call
    /// it again. Nothing is delivered until the backlog is cleared.
    #[must_use]
    pub fn has_expiry_backlog(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.expiry.has_backlog())
    }

    /// Whether expired messages are waiting for their removal record.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.expiry.due() > 0)
    }

    /// The number of expiry deadlines, as counted for [`DEADLINES_MAX`].
    #[must_use]
    pub fn deadlines(&self) -> usize {
        self.state.deadlines.len()
    }

    /// The time of the next expiry or retry.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.serving.as_deref().and_then(LeaderState::next_deadline)
    }

    /// Whether [`Queue::dispatch`] would deliver anything.
    #[must_use]
    pub fn wants_dispatch(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.wants_dispatch(&self.state))
    }

    /// Whether a consumer has capacity for ready messages, but a record must be committed or an
    /// expiry backlog cleared before [`Queue::dispatch`] delivers them.
    #[must_use]
    pub fn is_dispatch_deferred(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.is_dispatch_deferred(&self.state))
    }

    /// Dispatches up to [`DISPATCH_MESSAGES_MAX`] ready messages as [`Effect::Deliver`], by
    /// priority and then in offset order, round-robin among the consumers with capacity.
    pub fn dispatch(&mut self, effects: &mut Vec<Effect>) {
        if let Some(serving) = &mut self.serving {
            serving.dispatch(&self.state, effects, &mut self.guards);
        }
    }

    /// The messages that a consumer holds, in order.
    #[must_use]
    pub fn held_by(&self, key: u64) -> Vec<OffsetRange> {
        self.serving.as_ref().map_or(Vec::new(), |serving| serving.consumers().held_by(key))
    }

    /// The number of messages that a consumer with capacity would get.
    #[must_use]
    pub fn ready(&self) -> u64 {
        self.serving.as_ref().map_or(0, |serving| serving.ready(&self.state))
    }

    /// The number of messages that wait for a consumer, a retry or their group. Unlike
    /// [`Queue::counts`], it leaves out scheduled messages, and expired, dropped and purged ones
    /// before their removal is committed.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        self.serving.as_ref().map_or(0, |serving| serving.waiting(&self.state))
    }

    /// Whether an enqueue is appended but not committed.
    #[must_use]
    pub fn has_uncommitted_messages(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.length.has_uncommitted())
    }

    /// Whether a requeue without a retry delay is appended but not committed.
    #[must_use]
    pub fn has_uncommitted_requeues(&self) -> bool {
        self.serving.as_ref().is_some_and(|serving| serving.waiting.has_returning())
    }

    /// Whether any committed message is neither settled nor removed.
    #[must_use]
    pub fn has_messages(&self) -> bool {
        !self.state.unsettled.is_empty()
    }

    /// The runs within `range` that are neither settled nor permanently removed, including dead
    /// letters.
    #[must_use]
    pub fn unsettled_in(&self, range: OffsetRange) -> Vec<OffsetRange> {
        let unsettled = self.state.unsettled.runs(range);
        match self.state.dead_letters.is_empty() {
            true => unsettled.collect(),
            false => merged(unsettled.chain(self.state.dead_letters.runs(range)).collect()),
        }
    }

    /// The number of messages that are neither settled nor permanently removed. A snapshot carries
    /// these.
    #[must_use]
    pub fn retained(&self) -> u64 {
        self.state.unsettled.len() + self.state.dead_letters.count()
    }

    /// All retained messages, at about a bit each however many runs they form.
    #[must_use]
    pub fn retained_set(&self) -> OffsetSet {
        let mut retained = self.state.unsettled.clone();
        retained.extend(self.state.dead_letters.runs(ALL_OFFSETS));
        retained
    }

    /// All retained messages, in runs.
    pub fn unsettled(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.unsettled_in(ALL_OFFSETS).into_iter()
    }

    /// The queue's message counters (guarantee G9). Bytes are counted only if the queue has a byte
    /// limit.
    #[must_use]
    pub fn counts(&self) -> QueueCounts {
        let State { enqueued, settled, purged, expired, undeliverable, dropped, applied, .. } =
            self.state;
        let delivered = self.serving.as_ref().map_or(0, |serving| serving.consumers().in_flight());
        let delayed = |serving: &LeaderState| {
            serving.waiting.delayed().messages().len() + serving.schedule.len()
        };
        QueueCounts {
            enqueued,
            ready: self.state.unsettled.len() - delivered,
            delayed: self.serving.as_deref().map_or(0, delayed),
            delivered,
            settled,
            purged,
            expired,
            undeliverable,
            dropped,
            dead_lettered: self.state.dead_lettered,
            dead_letters_waiting: self.state.dead_letters.count(),
            step_messages: self.step_messages(),
            consumers: self
                .serving
                .as_ref()
                .map_or(0, |serving| serving.consumers().count() as u32),
            bytes: self.state.sizes.total()
                + self.serving.as_ref().map_or(0, |serving| serving.length.backlog_ready_bytes()),
            high_watermark: applied,
            log_end: self
                .serving
                .as_ref()
                .map_or(applied, |serving| serving.tail.end().max(applied)),
        }
    }

    /// Evicts producers until at most `most` remain. Only for an unreplicated queue, because
    /// replicas would not evict the same ones.
    pub fn limit_producers(&mut self, most: usize) {
        self.state.evict_producers(most);
    }

    /// The number of producers tracked for deduplication.
    #[must_use]
    pub fn producers(&self) -> usize {
        self.state.producers.len()
    }
}
