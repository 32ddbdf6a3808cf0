//! The gaps in a reader's progress: the messages that it has requeued, and those ahead of it that
//! earlier readers of its cursor have finished with (guarantee G17).

use std::collections::VecDeque;

use bellwether_log::{CURSOR_GAPS_MAX, Cursor};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::stream::ReadProgress;
use bellwether_queue::{OffsetSet, merged};

const END: Offset = Offset(u64::MAX);

/// Both lists ascend, and have at most one range more than a cursor has gaps.
#[derive(Default)]
pub(super) struct Gaps {
    /// The messages that are left for the next reader.
    requeued: Vec<OffsetRange>,
    /// The messages that this reader skips.
    finished: VecDeque<OffsetRange>,
}

impl Gaps {
    /// Recovers what a returning reader has requeued, of which it knows only the first offset. An
    /// ack beyond that offset is either confirmed and in the `cursor`, or `claimed` and sent again.
    pub fn resume(
        &mut self,
        progress: ReadProgress,
        claimed: &[OffsetRange],
        cursor: Option<&Cursor>,
    ) {
        let Some(first) = progress.requeued else { return };
        let mut others =
            vec![OffsetRange::new(Offset(0), first), OffsetRange::new(progress.next, END)];
        others.extend(claimed.iter().copied().chain(cursor.into_iter().flat_map(Cursor::finished)));
        self.requeued = bounded(between(others));
    }

    /// Makes the reader skip what the cursor's readers have finished with.
    pub fn inherit(&mut self, cursor: &Cursor) {
        self.finished = cursor.finished().collect();
    }

    pub fn first_requeued(&self) -> Option<Offset> {
        self.requeued.first().map(|range| range.first)
    }

    pub fn requeue(&mut self, ranges: &[OffsetRange]) {
        self.requeued = bounded(merged([&self.requeued, ranges].concat()));
    }

    /// The first message to send, from `next` on.
    pub fn skip(&mut self, mut next: Offset) -> Offset {
        while let Some(range) = self.finished.front().filter(|range| range.first <= next) {
            next = next.max(range.end);
            self.finished.pop_front();
        }
        next
    }

    /// How many messages can be sent from `next` on, before one must be skipped.
    pub fn until_skip(&self, next: Offset) -> u64 {
        self.finished.front().map_or(END, |range| range.first).0.saturating_sub(next.0)
    }

    /// Adds to `cursor` the messages below `next` that are neither requeued nor `unsettled`.
    pub fn advance(&self, cursor: &mut Cursor, unsettled: &OffsetSet, next: Offset) {
        let mut open = bounded(unsettled.iter());
        open.extend(self.requeued.iter().copied().chain([OffsetRange::new(next, END)]));
        let finished = merged(between(open).chain(cursor.finished()).collect());
        cursor.offset = finished[0].end;
        cursor.acked = finished.into_iter().skip(1).take(CURSOR_GAPS_MAX).collect();
    }
}

/// The ascending `gaps` up to the limit. The first one beyond it stands for all later offsets.
fn bounded(gaps: impl IntoIterator<Item = OffsetRange>) -> Vec<OffsetRange> {
    let mut gaps: Vec<_> = gaps.into_iter().take(CURSOR_GAPS_MAX + 1).collect();
    if let Some(beyond) = gaps.get_mut(CURSOR_GAPS_MAX) {
        beyond.end = END;
    }
    gaps
}

/// The offsets below the last of `ranges` that none of them covers.
fn between(ranges: Vec<OffsetRange>) -> impl Iterator<Item = OffsetRange> {
    let mut from = Offset(0);
    let before = move |range: OffsetRange| {
        OffsetRange::new(std::mem::replace(&mut from, range.end), range.first)
    };
    merged(ranges).into_iter().map(before).filter(|range| range.first < range.end)
}
