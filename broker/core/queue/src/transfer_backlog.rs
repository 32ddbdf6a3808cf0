//! Transfer backlogs: the messages of completed transfers that some of their targets still lack.
//! This is replicated state, and holds no message bodies.
//!
//! A message keeps the sequence number and the targets that its transfer logged. Each target gets
//! its backlog in that order, so it recognizes whatever an earlier attempt has stored (G7).
//!
//! Messages are listed once, however many targets lack them. Each has a *position* in that list, and
//! a target's backlog is a bitmap of positions.

use std::collections::{BTreeMap, BTreeSet};

use bellwether_log::{RemovalReason, TargetProgress, Transfer, TransferRun};
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId, Seq};

use crate::offset_set::{OffsetSet, first_offsets};

/// Maximum runs in the backlogs of one queue, which take about 100 MB. A queue refuses publishes
/// before that, at [`crate::DEAD_LETTERS_MAX`] messages.
const RUNS_MAX: usize = 1 << 20;
/// Maximum targets with a backlog.
const TARGETS_MAX: usize = 16_384;
/// Maximum sum of the lengths of all backlogs. Their bitmaps take at most 32 MB.
const COPIES_MAX: u64 = 1 << 24;

/// Estimates of the memory for each of the above.
const RUN_BYTES: u64 = 96;
const TARGET_BYTES: u64 = 512;
const COPY_BYTES: u64 = 2;

/// Messages with consecutive positions, offsets and sequence numbers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct BacklogRun {
    pub run: OffsetRange,
    pub first: Seq,
    pub time_ms: u64,
    pub why: RemovalReason,
    /// The number of targets that lack the messages.
    pub lacking: u32,
    /// Whether any target has stored them.
    pub is_stored: bool,
}

impl BacklogRun {
    /// The `count` messages that follow the first `skip`.
    fn slice(self, skip: u64, count: u64) -> BacklogRun {
        let run = span(self.run.first.plus(skip), count);
        BacklogRun { run, first: Seq(self.first.0.saturating_add(skip)), ..self }
    }

    fn is_moved(&self) -> bool {
        self.why == RemovalReason::Moved
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Target {
    positions: OffsetSet,
    /// The number of moved messages among them.
    moved: u64,
}

/// The backlogs of all targets of one queue.
///
/// *Invariant:* each position of a run is in `lacking` targets, and no target is empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Backlogs {
    /// By first position.
    runs: BTreeMap<Offset, BacklogRun>,
    targets: BTreeMap<QueueId, Target>,
    /// The offsets in `runs`.
    dead_letters: OffsetSet,
    moved: OffsetSet,
    /// The sum of the targets' lengths.
    copies: u64,
}

impl Backlogs {
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub fn dead_letters(&self) -> &OffsetSet {
        &self.dead_letters
    }

    pub fn moved(&self) -> &OffsetSet {
        &self.moved
    }

    /// Each run with its first position.
    pub fn runs(&self) -> impl Iterator<Item = (Offset, BacklogRun)> + '_ {
        self.runs.iter().map(|(at, run)| (*at, *run))
    }

    /// Each target with the positions that it lacks.
    pub fn targets(&self) -> impl ExactSizeIterator<Item = (QueueId, &OffsetSet)> {
        self.targets.iter().map(|(id, target)| (*id, &target.positions))
    }

    pub fn len_of(&self, target: QueueId) -> u64 {
        self.targets.get(&target).map_or(0, |target| target.positions.len())
    }

    pub fn has_moved_for(&self, target: QueueId) -> bool {
        self.targets.get(&target).is_some_and(|target| target.moved > 0)
    }

    /// Whether another transfer may be added. It may take the backlogs past their limits.
    pub fn has_capacity(&self) -> bool {
        self.runs.len() < RUNS_MAX && self.targets.len() < TARGETS_MAX && self.copies < COPIES_MAX
    }

    pub fn memory_bytes(&self) -> u64 {
        let runs = self.runs.len() as u64;
        let targets = self.targets.len() as u64;
        runs * RUN_BYTES + targets * TARGET_BYTES + self.copies * COPY_BYTES
    }

    /// Adds the runs of `transfer` that go to any of the `unfinished` targets. Returns the others.
    pub fn add(&mut self, transfer: &Transfer, unfinished: &[TargetProgress]) -> Vec<TransferRun> {
        let unfinished: BTreeSet<_> = unfinished.iter().map(|progress| progress.target).collect();
        let lacking = |route: &Vec<QueueId>| -> BTreeSet<QueueId> {
            route.iter().copied().filter(|target| unfinished.contains(target)).collect()
        };
        let lacking: Vec<_> = transfer.routes.iter().map(lacking).collect();
        let mut finished = Vec::new();
        for (first, letter) in transfer.numbered_runs() {
            let targets = match lacking.get(letter.route as usize) {
                Some(targets) if !targets.is_empty() => targets,
                Some(_) | None => {
                    finished.push(*letter);
                    continue;
                }
            };
            let run = BacklogRun {
                run: letter.run,
                first,
                time_ms: transfer.time_ms,
                why: letter.why,
                lacking: targets.len() as u32,
                is_stored: targets.len() < transfer.route_of(letter).len(),
            };
            self.push(run, targets);
        }
        finished
    }

    /// The position after the last message.
    pub fn end(&self) -> Offset {
        self.runs.last_key_value().map_or(Offset(0), |(at, last)| at.plus(last.run.count()))
    }

    /// The messages from the position `from` on, with their positions and the targets that lack them.
    pub fn lacking_from(
        &self,
        mut from: Offset,
    ) -> impl Iterator<Item = (Offset, BacklogRun, Vec<QueueId>)> + '_ {
        std::iter::from_fn(move || {
            let (start, whole) = self.run_at_or_after(from)?;
            // `same` shrinks until the same targets lack all of its positions.
            let mut same = OffsetRange::new(from.max(start), start.plus(whole.run.count()));
            let mut lacking = Vec::new();
            for (id, positions) in self.targets() {
                match positions.next_run(same, same.count()) {
                    Some(own) if own.first == same.first => {
                        lacking.push(id);
                        same.end = own.end;
                    }
                    Some(later) => same.end = later.first,
                    None => {}
                }
            }
            from = same.end;
            Some((same.first, whole.slice(same.first.0 - start.0, same.count()), lacking))
        })
    }

    pub fn push(&mut self, run: BacklogRun, targets: &BTreeSet<QueueId>) {
        let at = self.end();
        for id in targets {
            let target = self.targets.entry(*id).or_default();
            self.copies += target.positions.insert(span(at, run.run.count()));
            if run.is_moved() {
                target.moved += run.run.count();
            }
        }
        self.offsets_mut(&run).insert(run.run);
        self.runs.insert(at, run);
    }

    /// The first `max` messages that `target` lacks, as parts of their transfers. They are all dead
    /// letters, all moved or all from steps, because these have different producers.
    pub fn front(&self, target: QueueId, max: u64) -> Vec<Transfer> {
        let Some(backlog) = self.targets.get(&target) else { return Vec::new() };
        let positions = first_offsets(backlog.positions.iter(), max);
        let mut parts: Vec<Transfer> = Vec::new();
        let mut next_seq = Seq(0);
        let mut previous_end = Offset(0);
        for piece in positions.flat_map(|range| self.pieces(range)) {
            let BacklogRun { run, first, time_ms, why, .. } = piece;
            let transfer_run = TransferRun { run, why, route: 0 };
            let follows_previous = first == next_seq && run.first >= previous_end;
            match parts.last_mut() {
                Some(last) if last.is_move() != piece.is_moved() => break,
                Some(last) if last.is_of_steps() != (why == RemovalReason::Step) => break,
                Some(last) if follows_previous && last.time_ms == time_ms => {
                    last.runs.push(transfer_run);
                }
                _ => parts.push(Transfer {
                    first,
                    time_ms,
                    routes: vec![vec![target]],
                    runs: vec![transfer_run],
                }),
            }
            next_seq = Seq(first.0.saturating_add(run.count()));
            previous_end = run.end;
        }
        parts
    }

    /// Removes what a target has stored from its backlog, and also the rest if it is deleted.
    /// Returns the runs that no target lacks any more.
    pub fn advance(&mut self, progress: TargetProgress) -> Vec<BacklogRun> {
        let Some(mut target) = self.targets.remove(&progress.target) else { return Vec::new() };
        let mut finished = Vec::new();
        while let Some(at) = target.positions.first() {
            let (start, whole) = self.run_at(at);
            let rest = OffsetRange::new(at, start.plus(whole.run.count()));
            let first_lacking = whole.first.0.saturating_add(at.0 - start.0);
            let stored = progress.next.0.saturating_sub(first_lacking);
            if stored == 0 && !progress.is_deleted {
                break;
            }
            let max = if stored > 0 { stored } else { rest.count() };
            let positions = target.positions.next_run(rest, max).expect("`at` is in the set");
            self.copies -= target.positions.remove(positions);
            if whole.is_moved() {
                target.moved -= positions.count();
            }
            finished.extend(self.release(positions, stored > 0));
        }
        if !target.positions.is_empty() {
            self.targets.insert(progress.target, target);
        }
        finished
    }

    /// Counts one target less for `positions`, which lie in one run. Returns their messages if that
    /// was the last.
    fn release(&mut self, positions: OffsetRange, is_stored: bool) -> Option<BacklogRun> {
        let (start, whole) = self.run_at(positions.first);
        let before = positions.first.0 - start.0;
        let through = positions.end.0 - start.0;
        let after = whole.run.count() - through;
        self.runs.remove(&start);
        if before > 0 {
            self.runs.insert(start, whole.slice(0, before));
        }
        if after > 0 {
            self.runs.insert(positions.end, whole.slice(through, after));
        }
        let mut piece = whole.slice(before, positions.count());
        piece.lacking -= 1;
        piece.is_stored |= is_stored;
        if piece.lacking == 0 {
            self.offsets_mut(&piece).remove(piece.run);
            return Some(piece);
        }
        self.insert_or_merge(positions.first, piece);
        None
    }

    /// Inserts `piece` at `position`, or extends the run that it continues. Without the merge, a
    /// target that takes one message at a time would split every run.
    fn insert_or_merge(&mut self, position: Offset, piece: BacklogRun) {
        if let Some((start, previous)) = self.runs.range_mut(..position).next_back() {
            let is_adjacent = start.plus(previous.run.count()) == position;
            if is_adjacent && previous.slice(previous.run.count(), piece.run.count()) == piece {
                previous.run.end = piece.run.end;
                return;
            }
        }
        self.runs.insert(position, piece);
    }

    /// The inverse of [`Backlogs::runs`] and [`Backlogs::targets`]. `None` if they contradict each
    /// other. The runs' positions must not overlap.
    pub fn restore(
        runs: Vec<(Offset, BacklogRun)>,
        targets: Vec<(QueueId, OffsetSet)>,
    ) -> Option<Backlogs> {
        let mut restored = Backlogs::default();
        // The runs' counts minus the targets' counts must be 0 at every position.
        let mut steps: BTreeMap<Offset, i64> = BTreeMap::new();
        let mut count = |range: OffsetRange, by: i64| {
            *steps.entry(range.first).or_default() += by;
            *steps.entry(range.end).or_default() -= by;
        };
        for (at, run) in &runs {
            let is_new = restored.offsets_mut(run).insert(run.run) == run.run.count();
            if !is_new || run.run.count() == 0 || run.lacking == 0 {
                return None;
            }
            count(span(*at, run.run.count()), run.lacking.into());
        }
        for (_, positions) in &targets {
            for range in positions.iter() {
                count(range, -1);
            }
        }
        if steps.values().any(|step| *step != 0) {
            return None;
        }
        restored.runs = runs.into_iter().collect();
        for (id, positions) in targets {
            let pieces = positions.iter().flat_map(|range| restored.pieces(range));
            let moved = pieces.filter(BacklogRun::is_moved).map(|piece| piece.run.count()).sum();
            restored.copies += positions.len();
            if positions.is_empty()
                || restored.targets.insert(id, Target { positions, moved }).is_some()
            {
                return None;
            }
        }
        Some(restored)
    }

    /// The parts of the runs that lie in `positions`, which some target must lack.
    fn pieces(&self, positions: OffsetRange) -> impl Iterator<Item = BacklogRun> + '_ {
        let runs = self.runs.range(self.run_at(positions.first).0..positions.end);
        runs.map(move |(start, run)| {
            let at = positions.first.max(*start);
            let end = positions.end.min(start.plus(run.run.count()));
            run.slice(at.0 - start.0, end.0 - at.0)
        })
    }

    fn run_at(&self, position: Offset) -> (Offset, BacklogRun) {
        let found = self.runs.range(..=position).next_back();
        found.map(|(at, run)| (*at, *run)).expect("every position of a target is in a run")
    }

    /// The run that contains `position`, or otherwise the next one, with its first position.
    fn run_at_or_after(&self, position: Offset) -> Option<(Offset, BacklogRun)> {
        if let Some((start, run)) = self.runs.range(..=position).next_back()
            && position < start.plus(run.run.count())
        {
            return Some((*start, *run));
        }
        let (start, run) = self.runs.range(position..).next()?;
        Some((*start, *run))
    }

    fn offsets_mut(&mut self, run: &BacklogRun) -> &mut OffsetSet {
        if run.is_moved() { &mut self.moved } else { &mut self.dead_letters }
    }
}

fn span(first: Offset, count: u64) -> OffsetRange {
    OffsetRange::new(first, first.plus(count))
}
