//! Lists every message that a queue keeps, with its state, for a backup.
//!
//! Messages in transfer are listed apart and by position, because their targets must get them in
//! that order and not by offset. Positions do not change while the queue is paused.

use bellwether_log::{MessageState, RemovalReason, Transfer};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::saved::{PAGE_MESSAGES_MAX, PAGE_RUNS_MAX, PAGE_TARGETS_MAX};

use crate::Queue;
use crate::cut::MissingCut;
use crate::dead_letters::REASONS;
use crate::offset_set::OffsetSet;
use crate::state::State;
use crate::transfer_backlog::BacklogRun;

/// Messages with consecutive offsets and the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportedRun {
    /// Where the first message is, in the terms of the request.
    pub position: Offset,
    pub run: OffsetRange,
    pub state: MessageState,
    pub is_scheduled: bool,
}

impl Queue {
    /// A page of the messages at the offsets `within` that are not in transfer.
    #[must_use]
    pub fn export(&self, within: OffsetRange) -> Vec<ExportedRun> {
        let Some(serving) = &self.serving else {
            return self.export_with(within, &self.state.backup.redelivered);
        };
        let mut delivered = serving.window.redelivered().clone();
        delivered.extend(serving.consumers().in_flight_ranges());
        self.export_with(within, &delivered)
    }

    /// Like [`Queue::export`], with the messages that have left since this holder's cut began.
    ///
    /// # Errors
    /// This replica does not have the cut.
    pub fn export_cut(
        &self,
        holder: u64,
        mut within: OffsetRange,
    ) -> Result<Vec<ExportedRun>, MissingCut> {
        let departed = self.departed_from_cut(holder)?;
        let mut runs = self.export(within);
        // Other messages of the queue may follow that page, and this one must not pass them.
        if let Some(last) = runs.last() {
            within.end = last.run.end;
        }
        runs.extend(unsettled(departed, &departed.unsettled, within).take(PAGE_RUNS_MAX));
        runs.sort_unstable_by_key(|exported| exported.position);
        Ok(page(runs.into_iter()))
    }

    /// `delivered` holds the messages that a restored queue must mark as redelivered (G5).
    fn export_with(&self, within: OffsetRange, delivered: &OffsetSet) -> Vec<ExportedRun> {
        let mut runs: Vec<_> =
            unsettled(&self.state, delivered, within).take(PAGE_RUNS_MAX).collect();
        let dead_letters = REASONS.into_iter().zip(self.state.dead_letters.waiting_by_reason());
        let steps = (RemovalReason::Step, self.state.dead_letters.waiting_steps());
        for (why, set) in dead_letters.chain([steps]) {
            let state =
                MessageState::Leaving { why, targets: Vec::new(), time_ms: 0, is_stored: false };
            let dead = set.runs(within).take(PAGE_RUNS_MAX);
            runs.extend(dead.map(|run| leaving(run.first, run, state.clone())));
        }
        runs.sort_unstable_by_key(|exported| exported.position);
        page(runs.into_iter())
    }

    /// A page of a stream's messages at the stream offsets `within`.
    #[must_use]
    pub fn export_stream(&self, within: OffsetRange) -> Vec<ExportedRun> {
        let first = self.to_log_offset(within.first);
        let end = self.to_log_offset(within.end);
        let mut runs = self.export_with(OffsetRange::new(first, end), &OffsetSet::default());
        let mut next = within.first.max(self.stream_offsets().first);
        for exported in &mut runs {
            exported.position = next;
            next = next.plus(exported.run.count());
        }
        runs
    }

    /// A page of the messages at the positions `within`: the backlogs, then the current transfer.
    #[must_use]
    pub fn export_transfers(&self, within: OffsetRange) -> Vec<ExportedRun> {
        let backlogs = self.state.dead_letters.backlogs();
        let deferred = backlogs.lacking_from(within.first).map(|(position, piece, targets)| {
            let BacklogRun { run, why, time_ms, is_stored, .. } = piece;
            leaving(position, run, MessageState::Leaving { why, targets, time_ms, is_stored })
        });
        let transfer = self.state.dead_letters.current();
        let current =
            transfer.into_iter().flat_map(|transfer| in_transfer(transfer, backlogs.end()));
        let clipped = deferred
            .chain(current)
            .take_while(|exported| exported.position < within.end)
            .filter_map(|exported| clip(exported, within));
        // Listing one run checks every target, so a page has fewer runs if there are many targets.
        let target_count = backlogs.targets().len().max(1);
        let runs_max = (PAGE_TARGETS_MAX / target_count).max(1);
        page(clipped.take(runs_max))
    }
}

/// The runs of the current transfer, whose first message has the position `start`.
fn in_transfer(transfer: &Transfer, start: Offset) -> impl Iterator<Item = ExportedRun> + '_ {
    transfer.numbered_runs().map(move |(first, part)| {
        let state = MessageState::Leaving {
            why: part.why,
            targets: transfer.route_of(part).to_vec(),
            time_ms: transfer.time_ms,
            is_stored: false,
        };
        leaving(start.plus(first.0 - transfer.first.0), part.run, state)
    })
}

/// The part of `whole` that lies at the positions `within`, if any does.
fn clip(whole: ExportedRun, within: OffsetRange) -> Option<ExportedRun> {
    let offset_at = |position: Offset| {
        let skipped = position.0.saturating_sub(whole.position.0);
        whole.run.first.plus(skipped).min(whole.run.end)
    };
    let run = OffsetRange::new(offset_at(within.first), offset_at(within.end));
    if run.count() == 0 {
        return None;
    }
    Some(leaving(whole.position.max(within.first), run, whole.state))
}

fn leaving(position: Offset, run: OffsetRange, state: MessageState) -> ExportedRun {
    ExportedRun { position, run, state, is_scheduled: false }
}

fn unsettled<'a>(
    state: &'a State,
    delivered: &'a OffsetSet,
    mut within: OffsetRange,
) -> impl Iterator<Item = ExportedRun> + 'a {
    std::iter::from_fn(move || {
        let mut run = state.unsettled.next_run(within, PAGE_MESSAGES_MAX)?;
        let (returns, same_count) = state.requeue_counts.at(run.first);
        let (retry_ms, same_delay) = state.delays.at(run.first);
        run.end = run.end.min(same_count).min(same_delay);
        let is_scheduled = split_by(&state.scheduled, &mut run);
        let is_marked = returns == 0 && split_by(delivered, &mut run);
        within.first = run.end;
        let state = match is_marked {
            true => MessageState::Redelivered,
            false => MessageState::Unsettled { returns, retry_ms },
        };
        Some(ExportedRun { position: run.first, run, state, is_scheduled })
    })
}

/// Whether `set` has the first message of `run`. Ends `run` where that changes.
fn split_by(set: &OffsetSet, run: &mut OffsetRange) -> bool {
    let is_member = set.has(run.first);
    if let Some(members) = set.next_run(*run, run.count()) {
        run.end = if is_member { members.end } else { members.first };
    }
    is_member
}

/// The first of `runs` that fit into a page and whose offsets ascend, so that one read finds them.
fn page(runs: impl Iterator<Item = ExportedRun>) -> Vec<ExportedRun> {
    let mut page: Vec<ExportedRun> = Vec::new();
    let mut messages_left = PAGE_MESSAGES_MAX;
    let mut target_count = 0;
    for mut next in runs.take(PAGE_RUNS_MAX) {
        if let MessageState::Leaving { targets, .. } = &next.state {
            target_count += targets.len();
        }
        // A page always takes its first run, so that the backup advances.
        if let Some(last) = page.last() {
            let is_full = messages_left == 0 || target_count > PAGE_TARGETS_MAX;
            let ascends = next.run.first >= last.run.end;
            if is_full || !ascends {
                break;
            }
        }
        next.run.end = next.run.end.min(next.run.first.plus(messages_left));
        messages_left -= next.run.count();
        page.push(next);
    }
    page
}
