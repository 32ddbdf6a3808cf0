//! The replicated state of dead letters: messages that are no longer delivered, and are kept until
//! their target queues have stored them. Moved messages and the messages of steps use the same
//! transfers.
//!
//! Messages are dead-lettered in any order and number. They are transferred in small batches, and
//! get sequence numbers only then. An unroutable backlog is therefore just a set of offsets, as
//! compact as that of ready messages.

use std::collections::BTreeSet;

use bellwether_log::{RemovalReason, TargetProgress, Transfer, TransferRun};
use bellwether_protocol::error::BrokenInvariant;
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId, Seq};

use crate::merged;
use crate::offset_set::{ALL_OFFSETS, OffsetSet, first_offsets};
use crate::transfer_backlog::{BacklogRun, Backlogs};

/// Maximum messages in one transfer: 1,024.
pub const TRANSFER_MESSAGES_MAX: u64 = 1024;

/// The reasons for dead-lettering, in storage order.
pub(crate) const REASONS: [RemovalReason; 4] = [
    RemovalReason::Expired,
    RemovalReason::Undeliverable,
    RemovalReason::Dropped,
    RemovalReason::Rejected,
];

/// The dead letters of one queue.
///
/// *Invariant:* no offset is in two of these sets, and none is unsettled. `count` is their total,
/// including those in the transfer and the backlogs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DeadLetters {
    /// Dead letters not yet in a transfer, by reason.
    waiting: [OffsetSet; REASONS.len()],
    /// The messages of steps that are not yet in a transfer.
    steps: OffsetSet,
    /// The transfer in progress. The next starts once each of its targets has stored its messages
    /// or has them in its backlog.
    transfer: Option<Transfer>,
    backlogs: Backlogs,
    /// No transferred message has had this sequence number or a higher one.
    next_seq: Seq,
    count: u64,
    /// The part of `count` that steps have published.
    step_count: u64,
}

/// What happened to the messages whose transfer has ended.
#[derive(Debug, Default)]
pub(crate) struct TransferOutcome {
    /// Dead letters that their target queues stored.
    pub dead_lettered: u64,
    /// Dead letters dropped because they had gone around a dead-letter cycle.
    pub cyclic: u64,
    /// Moved messages and messages of steps that their target queues stored.
    pub moved: u64,
    /// Moved messages whose target queue no longer exists. They become unsettled again.
    pub failed_moves: Vec<OffsetRange>,
}

impl DeadLetters {
    /// The state of a checkpoint. `None` if it is invalid.
    pub fn restore(
        waiting: [OffsetSet; REASONS.len()],
        steps: OffsetSet,
        transfer: Option<Transfer>,
        backlogs: Backlogs,
        next_seq: Seq,
    ) -> Option<DeadLetters> {
        let deferred = backlogs.dead_letters().len() + backlogs.moved().len();
        let mut dead =
            DeadLetters { waiting, steps, transfer, backlogs, next_seq, count: 0, step_count: 0 };
        if !dead.is_valid() {
            return None;
        }
        let current = dead.transfer.as_ref();
        dead.count =
            dead.waiting() + dead.steps.len() + deferred + current.map_or(0, Transfer::count);
        let in_transfer = current.iter().flat_map(|it| &it.runs).map(|it| (it.why, it.run));
        let sent = dead.backlogs.runs().map(|(_, it)| (it.why, it.run)).chain(in_transfer);
        let sent = sent.filter(|(why, _)| *why == RemovalReason::Step).map(|(_, run)| run.count());
        let sent_steps: u64 = sent.sum();
        dead.step_count = dead.steps.len() + sent_steps;
        Some(dead)
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn step_count(&self) -> u64 {
        self.step_count
    }

    /// The messages of steps that are in no transfer or backlog.
    pub fn waiting_steps(&self) -> &OffsetSet {
        &self.steps
    }

    pub fn next_seq(&self) -> Seq {
        self.next_seq
    }

    pub fn current(&self) -> Option<&Transfer> {
        self.transfer.as_ref()
    }

    pub fn backlogs(&self) -> &Backlogs {
        &self.backlogs
    }

    /// The dead letters not in a transfer, in the order of [`REASONS`].
    pub fn waiting_by_reason(&self) -> &[OffsetSet] {
        &self.waiting
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds messages that were dead-lettered for the reason `why`, or that steps have published.
    pub fn add(&mut self, why: RemovalReason, run: OffsetRange) {
        let added = self.waiting_mut(why).insert(run);
        self.count += added;
        if why == RemovalReason::Step {
            self.step_count += added;
        }
    }

    /// Adds restored messages to the backlogs of `targets`, unless they would overtake the current
    /// transfer, which the targets would then take for duplicates (G7). Returns whether it did.
    pub fn defer(&mut self, run: BacklogRun, targets: &BTreeSet<QueueId>) -> bool {
        if targets.is_empty() || self.transfer.is_some() || !self.backlogs.has_capacity() {
            return false;
        }
        let first = run.first.max(self.next_seq).max(Seq(1));
        self.next_seq = Seq(first.0.saturating_add(run.run.count()));
        self.count += run.run.count();
        self.backlogs.push(BacklogRun { first, ..run }, targets);
        true
    }

    /// Starts a transfer.
    pub fn transfer(&mut self, base: Offset, transfer: &Transfer) -> Result<(), BrokenInvariant> {
        let broken = |what: &str| Err(BrokenInvariant { what: what.to_owned(), at: base });
        if self.transfer.is_some() {
            return broken("a dead-letter transfer starts while another is in progress");
        }
        if transfer.first < self.next_seq || transfer.first == Seq(0) {
            return broken("a dead-letter transfer reuses sequence numbers");
        }
        for letter in transfer.runs.iter().filter(|letter| letter.why != RemovalReason::Moved) {
            if self.waiting_mut(letter.why).remove(letter.run) != letter.run.count() {
                return broken("a transfer includes a message that is not dead-lettered");
            }
        }
        let moved = transfer.runs.iter().filter(|letter| letter.why == RemovalReason::Moved);
        self.count += moved.map(|letter| letter.run.count()).sum::<u64>();
        self.next_seq = Seq(transfer.first.0.saturating_add(transfer.count()));
        self.transfer = Some(transfer.clone());
        Ok(())
    }

    /// Completes the transfer. Dead letters in `back` wait for another transfer, and moved messages
    /// in `back` are failed moves. The rest are pushed onto `gone`.
    pub fn complete_transfer(
        &mut self,
        base: Offset,
        back: &[OffsetRange],
        gone: &mut Vec<OffsetRange>,
    ) -> Result<TransferOutcome, BrokenInvariant> {
        let transfer = self.take_transfer(base)?;
        let mut outcome = TransferOutcome::default();
        for letter in &transfer.runs {
            let covers = |range: &OffsetRange| {
                range.first <= letter.run.first && letter.run.end <= range.end
            };
            let end =
                if back.iter().any(covers) { End::Orphaned } else { End::of(&transfer, letter) };
            self.end(letter.run, letter.why, end, (gone, &mut outcome));
        }
        Ok(outcome)
    }

    /// Applies a `TransferProgress` record. Messages that leave the queue are pushed onto `gone`.
    pub fn advance(
        &mut self,
        base: Offset,
        completes: bool,
        targets: &[TargetProgress],
        gone: &mut Vec<OffsetRange>,
    ) -> Result<TransferOutcome, BrokenInvariant> {
        let mut outcome = TransferOutcome::default();
        if completes {
            let transfer = self.take_transfer(base)?;
            for letter in self.backlogs.add(&transfer, targets) {
                self.end(letter.run, letter.why, End::of(&transfer, &letter), (gone, &mut outcome));
            }
        }
        for progress in targets {
            for done in self.backlogs.advance(*progress) {
                let end = if done.is_stored { End::Stored } else { End::Orphaned };
                self.end(done.run, done.why, end, (gone, &mut outcome));
            }
        }
        gone.sort_unstable();
        Ok(outcome)
    }

    /// Ends the current transfer as if no target had stored anything.
    pub fn recall_transfer(&mut self) -> TransferOutcome {
        let runs = self.transfer.take().map_or(Vec::new(), |transfer| transfer.runs);
        self.recall(runs.iter().map(|letter| (letter.run, letter.why)))
    }

    /// Recalls the dead letters that wait in backlogs.
    pub fn recall_backlogs(&mut self) -> TransferOutcome {
        let backlogs = std::mem::take(&mut self.backlogs);
        self.recall(backlogs.runs().map(|(_, deferred)| (deferred.run, deferred.why)))
    }

    fn recall(
        &mut self,
        runs: impl Iterator<Item = (OffsetRange, RemovalReason)>,
    ) -> TransferOutcome {
        let mut outcome = TransferOutcome::default();
        for (run, why) in runs {
            self.end(run, why, End::Orphaned, (&mut Vec::new(), &mut outcome));
        }
        outcome
    }

    /// Whether all of `run` waits for a transfer, for the reason `why`.
    pub fn is_waiting(&self, why: RemovalReason, run: OffsetRange) -> bool {
        reason_index(why).map_or(&self.steps, |index| &self.waiting[index]).contains(run)
    }

    /// Whether all of `run` waits for a transfer, for any reasons.
    pub fn is_all_waiting(&self, run: OffsetRange) -> bool {
        self.waiting.iter().map(|set| set.count_in(run)).sum::<u64>() == run.count()
    }

    /// Removes the dead letters in `range` that are in no transfer, and returns their number.
    pub fn discard_waiting(&mut self, range: OffsetRange) -> u64 {
        let removed: u64 = self.waiting.iter_mut().map(|set| set.remove(range)).sum();
        let steps = self.steps.remove(range);
        self.step_count -= steps;
        self.count -= removed + steps;
        removed + steps
    }

    fn waiting_mut(&mut self, why: RemovalReason) -> &mut OffsetSet {
        match reason_index(why) {
            Some(index) => &mut self.waiting[index],
            None => &mut self.steps,
        }
    }

    fn take_transfer(&mut self, base: Offset) -> Result<Transfer, BrokenInvariant> {
        self.transfer.take().ok_or_else(|| {
            let what = "a dead-letter transfer completes, but none is in progress".to_owned();
            BrokenInvariant { what, at: base }
        })
    }

    fn end(
        &mut self,
        run: OffsetRange,
        why: RemovalReason,
        end: End,
        (gone, outcome): (&mut Vec<OffsetRange>, &mut TransferOutcome),
    ) {
        match (end, why == RemovalReason::Moved) {
            (End::Orphaned, false) => {
                self.waiting_mut(why).insert(run);
                return;
            }
            (End::Stored | End::Discarded, false) if why == RemovalReason::Step => {
                self.step_count -= run.count();
                outcome.moved += run.count();
            }
            (End::Orphaned, true) => outcome.failed_moves.push(run),
            (End::Stored | End::Discarded, true) => outcome.moved += run.count(),
            (End::Discarded, false) => outcome.cyclic += run.count(),
            (End::Stored, false) => outcome.dead_lettered += run.count(),
        }
        self.count -= run.count();
        gone.extend((end != End::Orphaned).then_some(run));
    }

    /// The dead letters within `range`, and all of the current transfer, without moved messages.
    pub fn unmoved(&self, range: OffsetRange) -> impl Iterator<Item = OffsetRange> + '_ {
        let sets = self.waiting.iter().chain([self.backlogs.dead_letters()]);
        let letters = self.transfer.iter().flat_map(|transfer| &transfer.runs);
        let in_transfer = letters.filter(|letter| letter.why != RemovalReason::Moved);
        sets.flat_map(move |set| set.runs(range)).chain(in_transfer.map(|letter| letter.run))
    }

    /// The moved messages in the current transfer and the backlogs.
    pub fn moved(&self) -> impl Iterator<Item = OffsetRange> + '_ {
        let letters = self.transfer.iter().flat_map(|transfer| &transfer.runs);
        let in_transfer = letters.filter(|letter| letter.why == RemovalReason::Moved);
        in_transfer.map(|letter| letter.run).chain(self.backlogs.moved().iter())
    }

    /// The messages outside the current transfer.
    fn sets(&self) -> impl Iterator<Item = &OffsetSet> {
        self.waiting.iter().chain([
            &self.steps,
            self.backlogs.dead_letters(),
            self.backlogs.moved(),
        ])
    }

    /// The runs within `range`, in order.
    pub fn runs(&self, range: OffsetRange) -> Vec<OffsetRange> {
        if self.is_empty() {
            return Vec::new();
        }
        let waiting = self.sets().flat_map(|set| set.runs(range));
        let in_transfer = self.transfer.iter().flat_map(|transfer| &transfer.runs);
        let in_transfer = in_transfer.map(|letter| {
            let first = letter.run.first.max(range.first);
            OffsetRange::new(first, letter.run.end.min(range.end).max(first))
        });
        merged(waiting.chain(in_transfer).filter(|run| run.count() > 0).collect())
    }

    /// The dead letters for the next transfer, skipping the `unroutable` ones.
    pub fn next_batch(&self, unroutable: &OffsetSet) -> Vec<TransferRun> {
        let mut letters = Vec::new();
        for (why, waiting) in REASONS.into_iter().zip(&self.waiting) {
            let mut left = TRANSFER_MESSAGES_MAX;
            let rest;
            let waiting = match unroutable.is_empty() {
                true => waiting,
                false => {
                    rest = waiting.without(unroutable);
                    &rest
                }
            };
            for run in waiting.iter() {
                if left == 0 {
                    break;
                }
                let run = OffsetRange::new(run.first, run.end.min(run.first.plus(left)));
                left -= run.count();
                letters.push(TransferRun { run, why, route: 0 });
            }
        }
        letters.sort_unstable_by_key(|letter| letter.run.first);
        let mut left = TRANSFER_MESSAGES_MAX;
        letters.retain_mut(|letter| {
            letter.run.end = letter.run.end.min(letter.run.first.plus(left));
            left -= letter.run.count();
            letter.run.count() > 0
        });
        letters
    }

    /// The first of the `chosen` waiting dead letters that fit into a transfer, in offset order.
    pub fn batch_among(&self, chosen: &OffsetSet) -> Vec<TransferRun> {
        let mut letters = Vec::new();
        for range in first_offsets(chosen.iter(), TRANSFER_MESSAGES_MAX) {
            for (why, waiting) in REASONS.into_iter().zip(&self.waiting) {
                letters.extend(waiting.runs(range).map(|run| TransferRun { run, why, route: 0 }));
            }
        }
        letters.sort_unstable_by_key(|letter| letter.run.first);
        letters
    }

    /// The messages of steps for the next transfer, skipping the `unroutable` ones.
    pub fn next_steps(&self, unroutable: &OffsetSet) -> Vec<TransferRun> {
        let routable = (!unroutable.is_empty()).then(|| self.steps.without(unroutable));
        let runs =
            first_offsets(routable.as_ref().unwrap_or(&self.steps).iter(), TRANSFER_MESSAGES_MAX);
        runs.map(|run| TransferRun { run, why: RemovalReason::Step, route: 0 }).collect()
    }

    /// The number of dead letters not in a transfer, without the messages of steps.
    pub fn waiting(&self) -> u64 {
        self.waiting.iter().map(OffsetSet::len).sum()
    }

    /// Validates restored state: no offset is in two sets, and the transfer is within the size
    /// limit.
    fn is_valid(&self) -> bool {
        let waiting = self.sets().flat_map(OffsetSet::iter);
        let in_transfer =
            self.transfer.iter().flat_map(|transfer| &transfer.runs).map(|letter| letter.run);
        let mut runs: Vec<OffsetRange> = waiting.chain(in_transfer).collect();
        runs.sort_unstable();
        let is_apart = runs.array_windows().all(|[earlier, later]| earlier.end <= later.first);
        is_apart
            && self
                .transfer
                .as_ref()
                .is_none_or(|transfer| transfer.count() <= TRANSFER_MESSAGES_MAX)
    }

    /// All runs, in order.
    pub fn all(&self) -> Vec<OffsetRange> {
        self.runs(ALL_OFFSETS)
    }
}

/// How the transfer of a run has ended.
#[derive(Clone, Copy, PartialEq)]
enum End {
    Stored,
    /// It had no targets.
    Discarded,
    /// All its targets were deleted before they stored it.
    Orphaned,
}

impl End {
    /// The end of a run that none of its targets lacks.
    fn of(transfer: &Transfer, letter: &TransferRun) -> End {
        if transfer.route_of(letter).is_empty() { End::Discarded } else { End::Stored }
    }
}

/// The place in [`REASONS`]. `None` for the messages of steps.
fn reason_index(why: RemovalReason) -> Option<usize> {
    match why {
        RemovalReason::Expired => Some(0),
        RemovalReason::Undeliverable => Some(1),
        RemovalReason::Dropped => Some(2),
        // A moved message never waits, because it enters a transfer at once.
        RemovalReason::Rejected | RemovalReason::Moved => Some(3),
        RemovalReason::Step => None,
    }
}
