//! The shard's side of compaction: plans which batches to copy out of a segment, and updates the
//! indexes once they are copied.

use std::sync::Arc;

use bellwether_protocol::ids::{Offset, OffsetRange, QueueId};

use super::Logs;
use crate::format::{SegmentSeq, Stamp};
use crate::index::IndexEntry;
use crate::log::{Log, overlap, parts};
use crate::segment::Segment;
use crate::shared::{CompactionCause, Copied, CopyItem, Keep, Work};
use crate::span::has_sparse_index;
use crate::{CompactionRequest, DiskLevel, JournalEvent, LiveMessages, LogCondition, QueueExtent};

/// A log whose dead records compaction is about to drop or copy. Its start offset will advance to at
/// least `start`.
pub struct PendingTrim {
    queue: QueueId,
    root: Stamp,
    start: Offset,
    /// Settled messages that are copied for a lagging replica or a replay. They must not count as
    /// live.
    settled: Vec<OffsetRange>,
}

impl Logs {
    /// Asks compaction to keep the log contiguous from `from` on, so that a lagging replica needs no
    /// snapshot. It copies at most as many dead bytes for that as the log has live ones, which is
    /// what a snapshot would cost, and none while disk space is low. `None` renews that allowance.
    pub fn retain_from(&mut self, queue: QueueId, from: Option<Offset>) {
        if let Some(log) = self.logs.get_mut(&queue) {
            log.retain_from = from;
            if from.is_none() {
                log.retained_bytes = 0;
            }
        }
    }

    /// Builds the compaction request for the shard. If the shard has nothing in the segment,
    /// answers the compactor at once and returns `None`.
    pub(super) fn compaction_request(
        &mut self,
        segment: Arc<Segment>,
        cause: CompactionCause,
    ) -> Option<JournalEvent> {
        let needs = self.logs.iter().filter_map(|(queue, log)| extent_in(*queue, log, segment.seq));
        let request = CompactionRequest { queues: needs.collect(), segment, cause };
        if request.queues.is_empty() {
            self.compact(request, &[]);
            return None;
        }
        Some(JournalEvent::Compact(request))
    }

    /// Answers [`JournalEvent::Compact`]: tells the journal thread which batches to copy. For
    /// queues missing from `live`, all messages count as live.
    pub fn compact(&mut self, request: CompactionRequest, live: &[LiveMessages]) {
        let segment = request.segment.seq;
        let mut items = Vec::new();
        let mut leaving = Vec::new();
        let has_space = self.disk_level() == DiskLevel::Ok;
        for (queue, log) in &mut self.logs {
            let live = live.iter().find(|live| live.queue == *queue);
            let unsettled = live.map(|live| live.unsettled.as_slice());
            let from = match unsettled {
                // The compactor gives up an early reuse rather than copy much.
                Some(_) if request.cause == CompactionCause::EarlyReuse => {
                    log.retain_from.filter(|from| *from >= log.start)
                }
                Some(unsettled) if has_space => retain(log, segment, unsettled),
                Some(_) | None => None,
            };
            log.plan_compaction(segment);
            let planned = items.len();
            let mut trim = plan(*queue, log, segment, unsettled, from, &mut items);
            if let Some(now) = live.and_then(|live| live.unsettled_now.as_deref()) {
                let settled = count_dead_copies(log, segment, now, &mut items[planned..]);
                let start = trim.map_or(log.start, |trim| trim.start);
                trim =
                    Some(PendingTrim { queue: *queue, root: log.lineage.root(), start, settled });
            }
            leaving.extend(trim);
            let is_cold = live.is_some_and(|live| live.is_long_lived);
            for item in &mut items[planned..] {
                item.is_cold = is_cold;
            }
        }
        for (queue, staging) in &self.staging {
            let all = staging.log.in_segment(segment).into_iter();
            items.extend(all.map(|located| item(*queue, &staging.log, located, Keep::Whole)));
        }
        self.pending_trims.insert(segment, leaving);
        // Flush before sending the plan: the segment may be freed only after the checkpoint that
        // makes its records obsolete is durable.
        self.flush();
        self.shared.send(Work::Plan { shard: self.shard, segment, items });
    }

    /// Points the indexes at the copies and releases the segment.
    pub(super) fn finish_compaction(
        &mut self,
        segment: SegmentSeq,
        targets: &[Arc<Segment>],
        copies: &[Copied],
    ) {
        let released =
            self.logs.iter_mut().map(|(queue, log)| (*queue, log.release_segment(segment)));
        let settled: Vec<_> = released.filter(|(_, settled)| !settled.is_empty()).collect();
        for staging in self.staging.values_mut() {
            staging.log.release_segment(segment);
        }
        for copy in copies {
            self.apply_copy(copy, targets);
        }
        let staged = self.staging.values_mut().map(|staging| &mut staging.log);
        for log in self.logs.values_mut().chain(staged) {
            log.fold();
        }
        for (queue, runs) in settled {
            for run in runs {
                self.mark_settled(queue, run);
            }
        }
        for PendingTrim { queue, root, start, settled } in
            self.pending_trims.remove(&segment).unwrap_or_default()
        {
            if let Some(log) = self.logs.get_mut(&queue)
                && log.lineage.root() == root
            {
                log.start = log.start.max(start);
                for run in settled {
                    log.mark_settled(run);
                }
            }
        }
        self.shared.send(Work::Released { segment });
    }

    fn apply_copy(&mut self, copy: &Copied, targets: &[Arc<Segment>]) {
        let Copied { queue, generation, base, location, .. } = *copy;
        let span = copy.span.as_deref().copied();
        let end = base.plus(u64::from(location.count));
        let target = targets.iter().find(|target| target.seq == location.segment);
        let target = target.expect("copies name the segments they were written to");
        // Ignore the copy if its log has since been truncated, replaced or removed.
        let log =
            self.logs.get_mut(&queue).filter(|log| log.lineage.includes(generation, base, end));
        if let Some(log) = log {
            return log.relocate(IndexEntry { base, location }, span, target);
        }
        let staging = self.staging.get_mut(&queue);
        if let Some(staging) = staging.filter(|one| one.log.lineage.includes(generation, base, end))
        {
            staging.log.relocate(IndexEntry { base, location }, span, target);
        }
    }
}

fn extent_in(queue: QueueId, log: &Log, segment: SegmentSeq) -> Option<QueueExtent> {
    extent_of(queue, &log.in_segment(segment))
}

/// The offset range that these batches span. `None` if there are no batches.
pub(super) fn extent_of(queue: QueueId, there: &[IndexEntry]) -> Option<QueueExtent> {
    let offsets = OffsetRange::new(there.first()?.base, there.last()?.end());
    Some(QueueExtent { queue, offsets })
}

/// The offset from which the log's dead records in `segment` are kept, if its allowance covers them.
fn retain(log: &mut Log, segment: SegmentSeq, unsettled: &[OffsetRange]) -> Option<Offset> {
    let from = log.retain_from.filter(|from| *from >= log.start)?;
    let at = log.checkpointed.map_or(Offset(0), |(at, _)| at);
    let dead_bytes = |located: &IndexEntry| {
        let (length, count) = (located.location.length, located.location.count);
        let messages = match log.span(located.base) {
            Some(span) => span.message_bytes,
            None if located.location.has_messages => length,
            None => 0,
        };
        u64::from(length)
            - (u64::from(messages) * overlap(located, unsettled)).div_ceil(count.into())
    };
    let needed =
        log.in_segment(segment).into_iter().filter(|one| one.end() > from && one.end() <= at);
    let bytes = log.retained_bytes + needed.map(|located| dead_bytes(&located)).sum::<u64>();
    (bytes <= log.live_bytes()).then(|| {
        log.retained_bytes = bytes;
        from
    })
}

/// Adds the dead bytes among the `copies` to the waste of a log whose checkpoint is old. Returns
/// their settled messages.
fn count_dead_copies(
    log: &mut Log,
    segment: SegmentSeq,
    unsettled: &[OffsetRange],
    copies: &mut [CopyItem],
) -> Vec<OffsetRange> {
    let bytes: u64 = copies.iter().map(CopyItem::occupied_bytes).sum();
    let dead_bytes = bytes.saturating_sub(log.live_space_in(segment));
    log.since_checkpoint.waste += dead_bytes;
    let mut settled = Vec::new();
    for copy in copies {
        copy.may_be_dead = true;
        if copy.located.location.has_messages && !has_sparse_index(copy.queue) {
            settled.extend(settled_runs(&copy.located, unsettled));
        }
    }
    settled
}

/// The runs of a batch that are not in the ascending `unsettled` ranges.
fn settled_runs(located: &IndexEntry, unsettled: &[OffsetRange]) -> Vec<OffsetRange> {
    let end = OffsetRange::new(located.end(), located.end());
    let mut from = located.base;
    let gap =
        |live: OffsetRange| OffsetRange::new(std::mem::replace(&mut from, live.end), live.first);
    parts(located, unsettled).chain([end]).map(gap).filter(|gap| gap.count() > 0).collect()
}

/// Adds to `items` the batches of a log that must be copied out of a segment.
fn plan(
    queue: QueueId,
    log: &Log,
    segment: SegmentSeq,
    unsettled: Option<&[OffsetRange]>,
    retain_from: Option<Offset>,
    items: &mut Vec<CopyItem>,
) -> Option<PendingTrim> {
    let at = log.checkpointed.map_or(Offset(0), |(at, _)| at);
    let trusted = log.condition == LogCondition::Ok;
    let (mut start, mut settled) = (None, Vec::new());
    for located in log.in_segment(segment) {
        // Replay needs everything from the checkpoint on, and an operator may need all of a corrupt
        // log.
        if located.end() > at || !trusted {
            items.push(item(queue, log, located, Keep::Whole));
            continue;
        }
        if retain_from.is_some_and(|from| located.end() > from) {
            start = start.max(Some(log.start));
            // A stream's log knows which copies are dead.
            if located.location.has_messages && !has_sparse_index(queue) {
                settled.extend(settled_runs(&located, unsettled.unwrap_or_default()));
            }
            items.push(item(queue, log, located, Keep::Whole));
            continue;
        }
        start = start.max(Some(located.end()));
        if located.location.has_messages {
            let keep = parts_to_keep(&located, unsettled).map(|keep| {
                match (keep, log.span(located.base)) {
                    // The other records of a span are dead.
                    (Keep::Whole, Some(span)) => Keep::Parts(vec![span.offsets()]),
                    (keep, _) => keep,
                }
            });
            items.extend(keep.map(|keep| item(queue, log, located, keep)));
        }
    }
    start.map(|start| PendingTrim { queue, root: log.lineage.root(), start, settled })
}

/// The parts to keep of a batch of messages that is below the checkpoint.
pub(super) fn parts_to_keep(
    located: &IndexEntry,
    unsettled: Option<&[OffsetRange]>,
) -> Option<Keep> {
    let Some(unsettled) = unsettled else { return Some(Keep::Whole) };
    let parts: Vec<OffsetRange> = parts(located, unsettled).collect();
    let kept: u64 = parts.iter().map(|part| part.count()).sum();
    match kept {
        0 => None,
        all if all == u64::from(located.location.count) => Some(Keep::Whole),
        _ => Some(Keep::Parts(parts)),
    }
}

fn item(queue: QueueId, log: &Log, located: IndexEntry, keep: Keep) -> CopyItem {
    let span = log.span(located.base).copied().map(Box::new);
    CopyItem {
        queue,
        generation: log.lineage.at(located.base),
        located,
        span,
        keep,
        is_cold: false,
        may_be_dead: false,
    }
}
