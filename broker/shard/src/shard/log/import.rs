//! Restores on the leader: appends saved messages with their own times and states. Length limits do
//! not refuse them, but a lack of disk space or memory does. One page is uncommitted at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use bellwether_log::{
    BackupRecord, Enqueue, Import, MessageAttributes, MessageState, ProducerSequence, Record,
    RemovalReason, StepAddress,
};
use bellwether_protocol::client::RESTORE_HOLDER;
use bellwether_protocol::deduplication::widen_all_marks;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId, Seq};
use bellwether_protocol::names::{ProducerName, QueueName};
use bellwether_protocol::saved::{DepartureReason, SavedPage, SavedRun, SavedState};
use bytes::Bytes;

use super::{Arrival, ReplicatedLog};
use crate::names::QueueKind;
use crate::shard::context::ShardContext;

/// Later times are cut to this one, millions of years away, so that no sum of times overflows.
const TIME_MS_MAX: u64 = 1 << 56;

impl ReplicatedLog {
    /// Whether a restore has stored the message at `offset` as a dead letter.
    pub fn is_restored_dead_letter(&self, offset: Offset) -> bool {
        self.term.as_ref().is_some_and(|term| term.restored_dead_letters.has(offset))
    }

    /// Takes the waiting dead letters for restored ones, if a restore began under an earlier leader.
    pub fn inherit_restored_dead_letters(&mut self) {
        if self.machine.pauses().contains(&RESTORE_HOLDER)
            && let Some(term) = &mut self.term
        {
            term.restored_dead_letters.extend(self.machine.waiting_dead_letters());
        }
    }

    /// Appends `page` if the queue has exactly `stored` messages of the restore. Returns how many
    /// it has once the log is committed.
    pub(super) fn import(
        &mut self,
        ctx: &mut ShardContext,
        restore: u64,
        stored: u64,
        keeps_offsets: bool,
        page: SavedPage,
        targets: &BTreeMap<QueueName, QueueId>,
    ) -> Result<u64, ErrorBody> {
        self.check_import_is_committed()?;
        let count = page.count();
        if count == 0 || stored != self.machine.imported(restore) {
            return Ok(self.machine.imported(restore));
        }
        self.renew_pause(ctx, RESTORE_HOLDER)?;
        self.check_accepts_import(ctx)?;
        let is_stream = QueueKind::of(self.id).is_stream();
        if is_stream {
            self.check_stream_page(&page, keeps_offsets)?;
        }
        // These may append records, which must not come between the import and its enqueues.
        let now_ms = self.enqueue_time(ctx);
        self.update_key_window(ctx);
        let mut earliest_ms = if is_stream { self.machine.earliest_import_ms() } else { 0 };
        let states = page.0.iter().map(|run| self.state_of(&run.state, targets, now_ms)).collect();
        let first_seq = match self.transfer_record(ctx, Vec::new(), Vec::new()) {
            Record::Transfer(transfer) => transfer.first,
            _ => Seq(1),
        };
        let import = Import { restore, first_seq, states };
        self.append(ctx, &Record::Backup(BackupRecord::Import(import)));
        for run in page.0 {
            let time_ms = match run.state.due_ms {
                Some(_) => self.deadline_ms(run.time_ms),
                None => self.clock_offsets().log_time_ms(run.time_ms),
            };
            let time_ms = time_ms.min(now_ms).max(earliest_ms);
            if is_stream {
                earliest_ms = time_ms;
            }
            if run.state.departure.as_ref().is_some_and(|it| it.reason == DepartureReason::Step) {
                self.append_restored(ctx, &step_record(run, targets, time_ms));
                continue;
            }
            let stays = run.state.departure.is_none();
            let mut enqueue = self.enqueue_of(ctx, run, time_ms);
            if stays && self.key_settings().is_some() {
                self.add_restored_keys(&mut enqueue);
            }
            self.add_restore_as_origin(&mut enqueue);
            let first = ctx.logs.end(self.id);
            self.append_restored(ctx, &Record::Enqueue(enqueue));
            if !stays && let Some(term) = &mut self.term {
                let run = OffsetRange::new(first, ctx.logs.end(self.id));
                term.restored_dead_letters.insert(run);
            }
        }
        Ok(stored + count)
    }

    /// Appends the keys or publishing ids of `page` that the queue lacks.
    pub(super) fn import_keys(
        &mut self,
        ctx: &mut ShardContext,
        page: Bytes,
    ) -> Result<(), ErrorBody> {
        if page.is_empty() {
            return Ok(());
        }
        self.check_import_is_committed()?;
        self.renew_pause(ctx, RESTORE_HOLDER)?;
        self.check_accepts_import(ctx)?;
        let time_ms = self.enqueue_time(ctx);
        self.update_key_window(ctx);
        let offset_ms = self.clock_offsets().current().offset_ms;
        let record = self.machine.import_keys(page, time_ms, offset_ms)?;
        self.append_restored(ctx, &Record::Keys(record));
        Ok(())
    }

    /// Appends a record that must be committed before a restore takes its next step.
    pub fn append_restored(&mut self, ctx: &mut ShardContext, record: &Record) {
        let end = self.append(ctx, record);
        if let Some(term) = &mut self.term {
            term.import_end = end;
        }
    }

    /// The retryable error for a step that would rest on an uncommitted one.
    pub fn check_import_is_committed(&self) -> Result<(), ErrorBody> {
        if self.machine.applied() >= self.term().import_end {
            return Ok(());
        }
        let text = format!("queue {} has yet to commit restored messages; try again", self.name());
        Err(ErrorBody::not_done(ErrorCode::OutOfSequence, text))
    }

    fn check_accepts_import(&self, ctx: &ShardContext) -> Result<(), ErrorBody> {
        self.check_accepts_publishes(ctx, self.definition.class)?;
        let name = self.name();
        // One wrong clock must not expire restored messages or make them due (G15).
        if ctx.clock.agreed().is_none() {
            let text = format!(
                "queue {name} accepts no restore until a majority of the brokers agree on the \
                 time; start the other brokers or correct their clocks"
            );
            return Err(ErrorBody::not_done(ErrorCode::NotEnoughReplicas, text));
        }
        let Some(what) = self.machine.import_overflow() else { return Ok(()) };
        let text = format!("queue {name} has too many {what}; consume some messages");
        Err(ErrorBody::not_done(ErrorCode::QueueFull, text))
    }

    fn check_stream_page(&self, page: &SavedPage, keeps_offsets: bool) -> Result<(), ErrorBody> {
        let name = self.name();
        let mut next = self.machine.stream_offsets().end;
        for run in &page.0 {
            if run.state != SavedState::default() {
                let text = format!(
                    "{name} is a stream, but these messages were saved from a queue; declare it as a queue"
                );
                return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
            }
            if keeps_offsets && (run.first != next || self.machine.has_uncommitted_messages()) {
                let text = format!(
                    "stream {name} has received other messages, so offset {} cannot be restored; \
                     delete the stream, declare it again and start over",
                    run.first
                );
                return Err(ErrorBody::not_done(ErrorCode::InUse, text));
            }
            next = next.plus(run.count());
        }
        Ok(())
    }

    fn state_of(
        &self,
        saved: &SavedState,
        ids: &BTreeMap<QueueName, QueueId>,
        now_ms: u64,
    ) -> MessageState {
        let Some(departure) = &saved.departure else {
            if saved.is_marked_redelivered() {
                return MessageState::Redelivered;
            }
            let retry_ms = saved.retry_ms.map(|at| self.deadline_ms(at)).filter(|at| *at > now_ms);
            return MessageState::Unsettled { returns: saved.returns, retry_ms };
        };
        MessageState::Leaving {
            why: match departure.reason {
                DepartureReason::Expired => RemovalReason::Expired,
                DepartureReason::Undeliverable => RemovalReason::Undeliverable,
                DepartureReason::Dropped => RemovalReason::Dropped,
                DepartureReason::Rejected => RemovalReason::Rejected,
                DepartureReason::Moved => RemovalReason::Moved,
                // Their record says where they go, so they take the state that changes nothing.
                DepartureReason::Step => {
                    return MessageState::Unsettled { returns: 0, retry_ms: None };
                }
            },
            targets: departure.targets.iter().filter_map(|name| ids.get(name).copied()).collect(),
            time_ms: self.clock_offsets().log_time_ms(departure.time_ms).min(now_ms),
            is_stored: departure.is_stored,
        }
    }

    /// Priorities, groups and sizes follow from the messages. Only the times come from the backup.
    fn enqueue_of(&self, ctx: &ShardContext, run: SavedRun, time_ms: u64) -> Enqueue {
        let SavedRun { exchange, routing_key, messages, state, .. } = run;
        let messages = widen_all_marks(&messages);
        let arrival = Arrival {
            time_ms,
            wall_ms: ctx.time_ms,
            waited: Duration::ZERO,
            routing_key: &routing_key,
        };
        let mut attributes = self.rules.attributes(self, &messages, arrival);
        let mut due_ms = None;
        let mut expires_ms = None;
        // A message that is leaving the queue is neither scheduled nor subject to expiry.
        if state.departure.is_none() {
            due_ms = state.due_ms.map(|at| self.deadline_ms(at));
            // An earlier expiry would stand for a TTL of 0, or for a refused message.
            expires_ms = state.expires_ms.map(|at| self.deadline_ms(at).max(time_ms + 1));
        }
        let has_times = due_ms.is_some() || expires_ms.is_some();
        if attributes.is_empty() && has_times {
            attributes.push(MessageAttributes { count: messages.count(), ..Default::default() });
        }
        for mark in &mut attributes {
            mark.due_ms = due_ms;
            mark.expires_ms = expires_ms;
            if !state.is_sized {
                mark.bytes = 0;
            }
        }
        // The producer's name is what marks a dead letter. Offsets serve as its sequence numbers.
        let producer = state.was_dead_lettered.then(|| ProducerSequence {
            name: ProducerName::of_dead_letters(QueueId(uuid::Uuid::nil())),
            first: Seq(ctx.logs.end(self.id).0),
        });
        Enqueue {
            producer,
            time_ms,
            exchange,
            routing_key,
            messages,
            attributes,
            screening: None,
            steps: None,
        }
    }

    /// The log time that is as far from now as `unix_ms` is. The log stores 0 for "never".
    fn deadline_ms(&self, unix_ms: u64) -> u64 {
        unix_ms
            .saturating_sub_signed(self.clock_offsets().current().offset_ms)
            .clamp(1, TIME_MS_MAX)
    }
}

/// The record for saved messages of steps, which wait for a transfer to the targets that lack them.
fn step_record(run: SavedRun, ids: &BTreeMap<QueueName, QueueId>, time_ms: u64) -> Record {
    let targets: Vec<_> = run.targets().iter().filter_map(|name| ids.get(name).copied()).collect();
    let SavedRun { exchange, routing_key, messages, .. } = run;
    // The backup does not say whether a delayed exchange may drop them.
    let address = StepAddress { exchange, routing_key, targets, is_mandatory: true };
    Record::Enqueue(Enqueue::of_steps(time_ms, Vec::new(), vec![(address, messages)]))
}
