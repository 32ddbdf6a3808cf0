//! Lists every message that a queue keeps, with its state, for a backup.
//!
//! Messages in transfer are listed apart and by position, because their targets must get them in
//! that order and not by offset. Positions do not change while the queue is paused.

use bellwether_log::MessageState;
use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};
use bellwether_protocol::saved::{PAGE_MESSAGES_MAX, PAGE_RUNS_MAX, PAGE_TARGETS_MAX};

use crate::Queue;
use crate::dead_letters::REASONS;
use crate::state::State;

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
        let mut runs: Vec<_> = unsettled(&self.state, within).take(PAGE_RUNS_MAX).collect();
        for (why, set) in REASONS.into_iter().zip(self.state.dead_letters.waiting_by_reason()) {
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
        let [first, end] = [within.first, within.end].map(|at| self.to_log_offset(at));
        let mut runs = self.export(OffsetRange::new(first, end));
        let mut next = within.first.max(self.stream_offsets().first);
        for exported in &mut runs {
            (exported.position, next) = (next, next.plus(exported.run.count()));
        }
        runs
    }

    /// A page of the messages at the positions `within`: the backlogs, then the current transfer.
    #[must_use]
    pub fn export_transfers(&self, within: OffsetRange) -> Vec<ExportedRun> {
        let (backlogs, current) =
            (self.state.dead_letters.backlogs(), self.state.dead_letters.current());
        let deferred = backlogs.lacking_from(within.first).map(|(position, piece, targets)| {
            let (why, time_ms, is_stored) = (piece.why, piece.time_ms, piece.is_stored);
            leaving(position, piece.run, MessageState::Leaving { why, targets, time_ms, is_stored })
        });
        let current = current.into_iter().flat_map(|transfer| {
            transfer.numbered_runs().map(move |(first, letter)| {
                let targets: Vec<QueueId> = transfer.route_of(letter).to_vec();
                let (why, time_ms) = (letter.why, transfer.time_ms);
                let state = MessageState::Leaving { why, targets, time_ms, is_stored: false };
                leaving(backlogs.end().plus(first.0 - transfer.first.0), letter.run, state)
            })
        });
        let before_end = deferred.chain(current).take_while(|it| it.position < within.end);
        let clipped = before_end.filter_map(|whole| {
            let offset_at = |at: Offset| {
                whole.run.first.plus(at.0.saturating_sub(whole.position.0)).min(whole.run.end)
            };
            let run = OffsetRange::new(offset_at(within.first), offset_at(within.end));
            (run.count() > 0).then(|| leaving(whole.position.max(within.first), run, whole.state))
        });
        // Each run costs a look at every target.
        page(clipped.take((PAGE_TARGETS_MAX / backlogs.targets().len().max(1)).max(1)))
    }
}

fn leaving(position: Offset, run: OffsetRange, state: MessageState) -> ExportedRun {
    ExportedRun { position, run, state, is_scheduled: false }
}

fn unsettled(state: &State, mut within: OffsetRange) -> impl Iterator<Item = ExportedRun> + '_ {
    std::iter::from_fn(move || {
        let mut run = state.unsettled.next_run(within, PAGE_MESSAGES_MAX)?;
        let (returns, same_count) = state.requeue_counts.at(run.first);
        let (retry_ms, same_delay) = state.delays.at(run.first);
        run.end = run.end.min(same_count).min(same_delay);
        let is_scheduled = state.scheduled.has(run.first);
        if let Some(scheduled) = state.scheduled.next_run(run, run.count()) {
            run.end = if is_scheduled { scheduled.end } else { scheduled.first };
        }
        within.first = run.end;
        let state = MessageState::Unsettled { returns, retry_ms };
        Some(ExportedRun { position: run.first, run, state, is_scheduled })
    })
}

/// The first of `runs` that fit into a page and whose offsets ascend, so that one read finds them.
fn page(runs: impl Iterator<Item = ExportedRun>) -> Vec<ExportedRun> {
    let (mut page, mut left, mut named) = (Vec::<ExportedRun>::new(), PAGE_MESSAGES_MAX, 0);
    for mut next in runs.take(PAGE_RUNS_MAX) {
        if let MessageState::Leaving { targets, .. } = &next.state {
            named += targets.len();
        }
        let is_full = left == 0 || named > PAGE_TARGETS_MAX;
        if page.last().is_some_and(|last| is_full || next.run.first < last.run.end) {
            break;
        }
        next.run.end = next.run.end.min(next.run.first.plus(left));
        left -= next.run.count();
        page.push(next);
    }
    page
}
