//! The leader's side of dead-lettering and of moving messages to other queues: selects the next
//! transfer and assigns its sequence numbers. One transfer runs at a time, beside the backlogs of
//! the targets that have fallen behind.

use bellwether_log::{Enqueue, Record, RemovalReason, Transfer, TransferRun};
use bellwether_protocol::ids::{Offset, OffsetRange, POSITION_MAX, QueueId, Seq};

use crate::offset_set::OffsetSet;
use crate::state::State;
use crate::{Guard, Queue};

/// Transfer sequence numbers per millisecond: about a million, more than any queue uses. They track
/// the clock until the year 2109, and then simply count up.
const SEQS_PER_MS: u64 = 1 << 20;

/// A point in a delay queue's work: the messages below `offset` that are due before `due_ms`.
#[derive(Clone, Copy, Debug)]
pub struct RoutingPoint {
    offset: Offset,
    due_ms: u64,
}

impl RoutingPoint {
    #[must_use]
    pub fn covers(self, other: RoutingPoint) -> bool {
        self.offset >= other.offset && self.due_ms >= other.due_ms
    }
}

impl Queue {
    /// The point that covers the applied messages without a delay. Such a message is due 1 ms after
    /// its record's time.
    #[must_use]
    pub fn undelayed_messages(&self) -> RoutingPoint {
        RoutingPoint { offset: self.state.applied, due_ms: self.state.time_ms.saturating_add(2) }
    }

    /// The point up to which every message has entered a transfer, or is kept as unroutable. It is
    /// reached under load too, because nothing is released while a routable message waits.
    /// `None` while a new leader cannot tell.
    #[must_use]
    pub fn routed_messages(&self) -> Option<RoutingPoint> {
        let index = &self.state.index;
        let serving = self.serving.as_ref().filter(|_| index.missing_from().is_none())?;
        let dead = &self.state.dead_letters;
        let waiting = serving.transfers.next_batch(dead);
        let lowest = waiting.iter().map(|letter| letter.run.first).min();
        Some(RoutingPoint {
            offset: lowest.unwrap_or(self.state.applied),
            due_ms: index.due_times.first().unwrap_or(u64::MAX),
        })
    }

    /// The first sequence number of the transfer in progress.
    #[must_use]
    pub fn current_transfer_start(&self) -> Option<Seq> {
        self.state.dead_letters.current().map(|transfer| transfer.first)
    }

    /// Whether the queue has dead letters.
    #[must_use]
    pub fn has_dead_letters(&self) -> bool {
        !self.state.dead_letters.is_empty()
    }

    /// The dead letters that are in no transfer or backlog.
    pub fn waiting_dead_letters(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        self.state.dead_letters.waiting_by_reason().iter().flat_map(OffsetSet::iter)
    }

    /// The number of dead letters, moved messages and messages of steps, without kept messages.
    #[must_use]
    pub fn pending_dead_letters(&self) -> u64 {
        let kept = self.serving.as_ref().map_or(0, |serving| serving.transfers.known_kept());
        self.state.dead_letters.count() - kept
    }

    /// The number of dead letters that their target queues have stored.
    #[must_use]
    pub fn dead_lettered(&self) -> u64 {
        self.state.dead_lettered
    }

    /// The transfer to send, even if an earlier leader has already sent it. `None` while a record
    /// that starts or completes a transfer is uncommitted.
    #[must_use]
    pub fn current_transfer(&self) -> Option<&Transfer> {
        let is_certain =
            self.serving.as_ref().is_some_and(|serving| serving.transfers.is_certain());
        self.state.dead_letters.current().filter(|_| is_certain)
    }

    /// The dead letters, or the messages of steps, for the next transfer, in offset order. Empty
    /// while that transfer has to wait for the current one.
    #[must_use]
    pub fn next_dead_letters(&self) -> Vec<TransferRun> {
        let Some(serving) = &self.serving else { return Vec::new() };
        serving.transfers.next_transfer(&self.state.dead_letters)
    }

    /// Marks dead letters that have no target queue. They are skipped until
    /// [`Queue::retry_unroutable`].
    pub fn mark_unroutable(&mut self, run: OffsetRange) {
        if let Some(serving) = &mut self.serving {
            match self.state.dead_letters.is_waiting(RemovalReason::Step, run) {
                true => serving.transfers.steps.mark_unroutable(run),
                false => serving.transfers.mark_unroutable(run),
            }
            self.guards.held(Guard::UnroutableDeadLetterKept);
        }
    }

    /// Skips dead letters until [`Queue::retry_unroutable`], because the queue has no dead-letter
    /// exchange any more. Those that are kept messages remain so.
    pub fn postpone_routing(&mut self, run: OffsetRange) {
        if let Some(serving) = &mut self.serving {
            serving.transfers.skip(run);
        }
    }

    /// The number of dead letters that have no target queue.
    #[must_use]
    pub fn unroutable_count(&self) -> u64 {
        let transfers = self.serving.as_ref().map(|serving| &serving.transfers);
        transfers.map_or(0, |it| it.unroutable().len() + it.steps.unroutable())
    }

    /// Makes unroutable dead letters eligible again, because they may have a route by now.
    pub fn retry_unroutable(&mut self) {
        if let Some(serving) = &mut self.serving {
            serving.transfers.retry_unroutable();
        }
    }

    /// Whether a move to other queues can start now, which requires that no transfer is in
    /// progress.
    #[must_use]
    pub fn can_move(&self) -> bool {
        let is_certain =
            self.serving.as_ref().is_some_and(|serving| serving.transfers.is_certain());
        is_certain && self.state.dead_letters.current().is_none()
    }

    /// Whether the current transfer contains moved messages.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.state.dead_letters.current().is_some_and(Transfer::is_move)
    }

    /// The targets that have a backlog, in order.
    pub fn backlog_targets(&self) -> impl ExactSizeIterator<Item = QueueId> + '_ {
        self.state.dead_letters.backlogs().targets().map(|(target, _)| target)
    }

    /// The number of messages in a target's backlog.
    #[must_use]
    pub fn backlog_len(&self, target: QueueId) -> u64 {
        self.state.dead_letters.backlogs().len_of(target)
    }

    /// The number of messages for a target in its backlog and in the current transfer.
    #[must_use]
    pub fn messages_for(&self, target: QueueId) -> u64 {
        let share = |transfer: &Transfer| -> u64 {
            let own =
                transfer.runs.iter().filter(|letter| transfer.route_of(letter).contains(&target));
            own.map(|letter| letter.run.count()).sum()
        };
        self.backlog_len(target) + self.state.dead_letters.current().map_or(0, share)
    }

    /// Up to `max` messages from the front of a target's backlog, as parts of their transfers.
    #[must_use]
    pub fn backlog_front(&self, target: QueueId, max: u64) -> Vec<Transfer> {
        self.state.dead_letters.backlogs().front(target, max)
    }

    /// Whether the backlogs can take the current transfer.
    #[must_use]
    pub fn has_backlog_capacity(&self) -> bool {
        self.state.dead_letters.backlogs().has_capacity()
    }

    /// Whether a target's backlog has moved messages.
    #[must_use]
    pub fn has_moves_waiting_for(&self, target: QueueId) -> bool {
        self.state.dead_letters.backlogs().has_moved_for(target)
    }

    /// How many of the messages that `record` is about to remove as expired were in fact refused;
    /// see [`Enqueue::REFUSED_EXPIRY_MS`].
    #[must_use]
    pub fn refused_in(&self, record: &Record) -> u64 {
        let Record::DeadLetter { why: RemovalReason::Expired, ranges } = record else { return 0 };
        self.state.refused_among(ranges).len()
    }

    /// The record that starts a transfer of dead letters from [`Queue::next_dead_letters`], or of
    /// messages that consumers settled with a move.
    ///
    /// Sequence numbers also grow with the clock. After an unclean leader election the queue may
    /// have lost its last transfer. If it reused those numbers, the target queues would discard new
    /// messages as duplicates.
    #[must_use]
    pub fn transfer_record(
        &self,
        time_ms: u64,
        routes: Vec<Vec<QueueId>>,
        runs: Vec<TransferRun>,
    ) -> Record {
        let by_clock = time_ms.saturating_mul(SEQS_PER_MS).min(POSITION_MAX / 2);
        let first = self.state.dead_letters.next_seq().max(Seq(by_clock)).max(Seq(1));
        Record::Transfer(Transfer { first, time_ms, routes, runs })
    }
}

impl State {
    /// The messages in `ranges` that were stored as refused; see [`Enqueue::REFUSED_EXPIRY_MS`].
    pub fn refused_among(&self, ranges: &[OffsetRange]) -> OffsetSet {
        let deadlines = &self.deadlines;
        let mut chunks: Vec<_> = ranges.iter().flat_map(|it| deadlines.chunks_of(*it)).collect();
        chunks.dedup();
        let refused = |chunk| deadlines.expired_in(chunk, 0, Enqueue::REFUSED_EXPIRY_MS);
        let refused: OffsetSet = chunks.into_iter().flat_map(refused).collect();
        ranges.iter().flat_map(|range| refused.runs(*range)).collect()
    }
}
