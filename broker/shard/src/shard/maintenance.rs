//! Shard maintenance: ticks, journal progress, I/O completions, checkpoints and compaction.

use std::time::Duration;

use bellwether_journal::{
    CompactionRequest, CorruptionReport, DiskLevel, JournalEvent, LiveMessages, QueueExtent,
};
use bellwether_protocol::ids::{Offset, QueueId};
use bellwether_replication::Event;

use super::background_io::{IoCompletion, ReadPurpose};
use super::guard::Guard;
use super::turn::Shard;
use crate::names::QueueKind;
use bellwether_telemetry::health::HealthIssue;

/// The tick interval for queues with time-driven work.
pub(super) const TICK: Duration = Duration::from_millis(10);
/// Ticks between checks for lagging or absent followers. That gives several checks per lag limit.
const LAG_CHECK_TICKS: u64 = 5;
/// Ticks between checks for leaderships that belong on another broker.
const LEADER_MOVE_TICKS: u64 = 10;
/// Maximum concurrent leadership moves per shard. Each is a coordinator write that clients wait
/// for.
const LEADER_MOVES_MAX: usize = 16;
/// The same on a slow broker, whose clients are waiting anyway and whose moves each take long.
const SLOW_LEADER_MOVES_MAX: usize = 1_024;

/// How often the memory of the log indexes is measured, and paused followers are polled. With many
/// queues that takes milliseconds.
const INDEX_COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// A tick reviews no further producer table once it has visited this many producers.
const REVIEWED_PRODUCERS_MAX: usize = 20_000;

impl Shard {
    pub(super) fn tick(&mut self, paused: bool) {
        let watches = self.ticks.is_multiple_of(LAG_CHECK_TICKS);
        let is_review_due =
            self.indexes_counted.is_none_or(|at| self.context.now >= at + INDEX_COUNT_INTERVAL);
        self.ticks += 1;
        if paused {
            self.for_each_queue(|queue, ctx| queue.step(ctx, Event::Paused));
        }
        let mut delivery_start = None;
        for id in self.timers.ticking(watches, is_review_due) {
            self.with_queue(id, |queue, ctx| {
                let start = queue.log().current_term().map(|term| term.deliver_from());
                let start = start.filter(|start| *start > ctx.now);
                delivery_start = delivery_start.into_iter().chain(start).min();
                if queue.log().replica().wants_ticks() || queue.log().replica().wants_slow_ticks() {
                    queue.step(ctx, Event::Tick);
                    queue.redirect_clients_if_isolated(ctx);
                    queue.note_isolation(ctx);
                }
            });
        }
        self.next_delivery_start = delivery_start;
        for id in self.timers.due(self.context.now) {
            self.context.touch(id);
        }
        if self.ticks.is_multiple_of(LEADER_MOVE_TICKS) {
            self.move_leaderships();
            self.record_commits();
        }
        if is_review_due {
            self.indexes_counted = Some(self.context.now);
            self.review_index_memory();
            self.poll_disk_space();
            self.poll_set_asides();
            self.plan_producer_reviews();
            self.for_each_queue(|queue, ctx| queue.log_mut().review_keys(ctx));
        }
        self.review_producers();
        self.context.log_bursts.log_suppressed(self.context.now);
        self.context.removals.tick(self.context.now);
        self.checkpoint_long_logs();
    }

    /// Makes the next tick the last of its round. An idle shard has only that one, which moves
    /// leaderships and records commits.
    pub(super) fn count_skipped_ticks(&mut self) {
        self.ticks = (self.ticks + 1).next_multiple_of(LEADER_MOVE_TICKS) - 1;
    }

    /// Bounds the replay at a restart. The journal reports a skipped log again as it grows.
    pub(super) fn checkpoint_long_logs(&mut self) {
        for id in self.context.logs.take_checkpoint_due() {
            let Some(queue) = self.queues.get(&id) else { continue };
            if queue.log().has_outgrown_checkpoint(&self.context.logs) {
                self.checkpoint(id);
            }
        }
    }

    /// Also checkpoints each stream that overruns its share, which makes its index sparse.
    fn review_index_memory(&mut self) {
        let mut streams = Vec::new();
        for (id, queue) in &mut self.queues {
            if queue.log_mut().review_index_memory(&self.context)
                && QueueKind::of(*id).is_stream()
                && queue.log().is_worth_folding(&self.context.logs)
            {
                streams.push(*id);
            }
        }
        for id in streams {
            self.checkpoint(id);
        }
    }

    /// Begins a round of reviews, unless the last one is still running.
    fn plan_producer_reviews(&mut self) {
        if self.producer_reviews.is_empty() {
            let due = self.queues.iter().filter(|(_, queue)| queue.log().has_producers_to_review());
            self.producer_reviews.extend(due.map(|(id, _)| *id));
        }
    }

    fn review_producers(&mut self) {
        if self.producer_reviews.is_empty() {
            return;
        }
        let Some(known) = self.context.environment.retry_floors.known() else {
            return self.producer_reviews.clear();
        };
        let mut visited = 0;
        while visited < REVIEWED_PRODUCERS_MAX
            && let Some(id) = self.producer_reviews.pop()
        {
            if let Some(queue) = self.queues.get_mut(&id) {
                visited += queue.log_mut().review_producers(&mut self.context, &known);
            }
        }
    }

    /// Moves leaderships to their preferred brokers, at most `LEADER_MOVES_MAX` at a time.
    fn move_leaderships(&mut self) {
        // A queue whose leadership is moving is in both the ticking and the misplaced set.
        let moving = |id: &QueueId| {
            self.queues.get(id).is_some_and(|q| q.log().replica().is_transferring_leadership())
        };
        let is_slow = self.context.brokers.slow().contains(&self.context.environment.member.broker);
        let moves_max = if is_slow { SLOW_LEADER_MOVES_MAX } else { LEADER_MOVES_MAX };
        let mut moves = moves_max.saturating_sub(self.timers.count_moving(moving));
        for id in self.timers.misplaced() {
            if moves == 0 {
                return;
            }
            // A turn for a queue costs many times as much as this check.
            let must_stay = self.queues.get(&id).is_some_and(|queue| {
                queue.log().replica().is_non_preferred_leader()
                    && !queue.may_move_leadership(self.context.now)
            });
            if must_stay {
                continue;
            }
            self.with_queue(id, |queue, ctx| {
                if queue.may_move_leadership(ctx.now) {
                    moves -= 1;
                    queue.hand_over(ctx, Event::MoveLeadership);
                }
            });
        }
    }

    /// Checkpoints the applied state, so that a restart need not replay it and the log can be
    /// freed.
    pub(super) fn checkpoint(&mut self, id: QueueId) {
        let Some(queue) = self.queues.get(&id) else { return };
        let replica = queue.log().replica();
        if replica.stop_reason().is_some()
            || replica.awaits_snapshot()
            || queue.log().is_receiving_snapshot()
        {
            return;
        }
        let at = queue.log().machine().applied();
        if self.context.logs.checkpointed(id).is_some_and(|(last, _)| at <= last) {
            return;
        }
        self.write_checkpoint(id);
    }

    /// Checkpoints the queues at a clean stop, as far as that delays it little. The next start then
    /// replays nothing, so damage to settled messages and to other records cannot matter.
    pub(super) fn checkpoint_before_stop(&mut self) {
        // A full disk needs its reserve for freeing space.
        if self.store_failed.is_some() || self.context.logs.disk_level() != DiskLevel::Ok {
            return;
        }
        let durable = self.queues.keys().filter(|id| !QueueKind::of(**id).is_ephemeral());
        for id in Vec::from_iter(durable.copied()) {
            if !self.context.logs.has_capacity() {
                break;
            }
            if self.context.logs.contains(id)
                && self.queues[&id].log().machine().applied() > Offset(0)
            {
                self.checkpoint(id);
            }
        }
        self.context.logs.flush();
    }

    fn write_checkpoint(&mut self, id: QueueId) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        queue.log_mut().write_checkpoint(&mut self.context.logs);
    }

    pub(super) fn handle_journal_progress(&mut self) {
        for progress in self.context.logs.poll_events() {
            match progress {
                JournalEvent::Durable { queue, .. } if self.unsaved.contains_key(&queue) => {
                    self.unsaved.insert(queue, true);
                }
                JournalEvent::Durable { queue, end } => {
                    self.with_log(queue, |log, ctx| Some(log.on_durable(ctx, end)));
                }
                JournalEvent::Installed { queue, end } => {
                    self.with_queue(queue, |queue, ctx| queue.on_snapshot_installed(ctx, end));
                }
                JournalEvent::Compact(request) => self.compact(request),
                JournalEvent::Corrupt { queue, what } => {
                    self.with_queue(queue, |queue, ctx| queue.on_log_corrupt(ctx, &what));
                }
                JournalEvent::SegmentCorrupt(suspicion) => self.verify_suspect(&suspicion),
                JournalEvent::MetadataCorrupt { queue, what } => {
                    self.rewrite_checkpoint(queue, &what)
                }
                JournalEvent::Disk(level) => {
                    tracing::debug!(?level, "the disk space level changed");
                    let starved = level == DiskLevel::Starved;
                    let full = level != DiskLevel::Ok && !starved;
                    let metrics = &self.context.environment.metrics;
                    metrics.disk_full.set(u64::from(full));
                    metrics.journal_starved.set(u64::from(starved));
                    let none = level == DiskLevel::Full;
                    if std::mem::replace(&mut self.disk_exhausted, none) != none {
                        self.for_each_queue(|queue, ctx| queue.step(ctx, Event::JournalFull(none)));
                    }
                }
                JournalEvent::Failed(why) => {
                    tracing::error!(
                        %why,
                        "the journal failed: all replicas in this store are stopped; repair the \
                         storage and restart the broker"
                    );
                    self.context.guards.held(Guard::FailedJournalStopsReplicas);
                    self.context.environment.metrics.journal_failed.set(1);
                    self.context.environment.health.raise(HealthIssue::StoreFailed(why.clone()));
                    self.for_each_queue(|queue, ctx| {
                        queue.step(ctx, Event::StoreFailed { why: why.clone() })
                    });
                    self.store_failed = Some(why);
                }
            }
        }
    }

    fn compact(&mut self, request: CompactionRequest) {
        let mut live = Vec::new();
        let mut to_checkpoint = Vec::new();
        for extent in &request.queues {
            let log = self.queues.get(&extent.queue).map(|queue| queue.log());
            match log.and_then(|log| log.live_under_old_checkpoint(&self.context.logs, extent)) {
                Some(messages) => live.push(messages),
                None => to_checkpoint.push(extent.clone()),
            }
        }
        live.extend(self.live_ranges(&to_checkpoint));
        for queue in live.iter().filter_map(|live| self.queues.get(&live.queue)) {
            self.context
                .logs
                .retain_from(queue.log().id(), queue.log().tail_needed_from(&self.context));
        }
        self.context.logs.compact(request, &live);
        self.update_log_starts(&live);
    }

    /// Reads the suspect data that is still needed, so that corruption in it is handled as usual.
    /// Corruption in unneeded data is harmless.
    fn verify_suspect(&mut self, suspicion: &CorruptionReport) {
        let live = self.live_ranges(&suspicion.queues);
        for (queue, request) in self.context.logs.verification_reads(suspicion, &live) {
            self.context.read_on_disk(queue, ReadPurpose::Verify, request);
        }
        self.update_log_starts(&live);
    }

    /// Rewrites a checkpoint that is corrupt on disk from the state in memory. If that state is
    /// unusable, treats the log as corrupt.
    pub(super) fn rewrite_checkpoint(&mut self, id: QueueId, what: &str) {
        let before = self.context.logs.checkpointed(id).map_or(Offset(0), |(at, _)| at);
        let intact = self.queues.get(&id).filter(|queue| {
            let replica = queue.log().replica();
            replica.stop_reason().is_none()
                && !replica.awaits_snapshot()
                && !queue.log().is_receiving_snapshot()
                && queue.log().machine().applied() >= before
        });
        match intact {
            Some(queue) => {
                tracing::warn!(queue = %queue.log().name(), what, "a queue's state on disk is damaged; rewriting it");
                self.context.guards.held(Guard::CorruptCheckpointRewritten);
                self.write_checkpoint(id);
            }
            None => self.with_queue(id, |queue, ctx| queue.on_log_corrupt(ctx, what)),
        }
    }

    /// Checkpoints each queue and returns its unsettled ranges as of that checkpoint.
    pub(super) fn live_ranges(&mut self, needs: &[QueueExtent]) -> Vec<LiveMessages> {
        let mut live = Vec::with_capacity(needs.len());
        for need in needs {
            // Checkpoint even if the last one covers these offsets, or compaction would remove
            // messages that it still lists as unsettled. A leader restarting from it could serve no
            // snapshot until their settles commit again, which may need the very replica that
            // requests the snapshot.
            let before = self.context.logs.checkpointed(need.queue);
            self.checkpoint(need.queue);
            let Some(queue) = self.queues.get(&need.queue) else { continue };
            let kept = self.context.logs.checkpointed(need.queue).map(|(at, _)| at);
            if kept > before.map(|(at, _)| at) {
                self.context.guards.held(Guard::CheckpointBeforeCompaction);
            }
            // Keep everything not known to be settled. During a snapshot install, the journal may
            // already hold the new log.
            if queue.log().replica().stop_reason().is_none()
                && !queue.log().is_being_replaced()
                && kept == Some(queue.log().machine().applied())
            {
                let is_long_lived = QueueKind::of(need.queue).is_stream();
                let unsettled = match is_long_lived {
                    true => vec![queue.log().machine().retained_extent()],
                    false => queue.log().machine().unsettled_in(need.offsets),
                };
                let mut messages = LiveMessages {
                    queue: need.queue,
                    unsettled,
                    unsettled_now: None,
                    is_long_lived,
                };
                queue.log().keep_pinned(need, &mut messages);
                live.push(messages);
            } else {
                self.context.guards.held(Guard::CompactionKeepsUnsettled);
            }
        }
        live
    }

    fn update_log_starts(&mut self, live: &[LiveMessages]) {
        for queue in live {
            if let Some(queue) = self.queues.get_mut(&queue.queue) {
                queue.log_mut().update_start(&self.context);
            }
        }
    }

    pub(super) fn handle_completion(&mut self, answer: IoCompletion) {
        match answer {
            IoCompletion::Cas { queue, version, state, outcome } => {
                self.with_queue(queue, |queue, ctx| {
                    queue.step(ctx, Event::Cas { version, state, outcome });
                })
            }
            IoCompletion::Read { queue, purpose, result: Ok(batches), held: _held } => {
                self.with_queue(queue, |queue, ctx| queue.read_done(ctx, &purpose, &batches));
            }
            IoCompletion::SetAside { queue, ticket, result } => {
                self.with_log(queue, |log, ctx| log.on_set_aside(ctx, ticket, result));
            }
            IoCompletion::RetryRead { queue, purpose } => {
                self.with_queue(queue, |queue, ctx| queue.retry_read(ctx, &purpose));
            }
            IoCompletion::Read { queue, purpose, result: Err(error), held: _ } => {
                self.with_queue(queue, |queue, ctx| queue.read_failed(ctx, purpose, &error));
            }
        }
    }
}
