//! The one history that a salvage follows, where the replicas' logs have diverged.
//!
//! An epoch has one leader, so an epoch and an offset identify a record, and two logs that share an
//! epoch agree on everything before it (guarantee G2). The history starts as the most recent log.
//! Another log adds only what that rule proves. A batch outside the history is never used.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bellwether_coordinator::records::QueueState;
use bellwether_log::EpochHistory;
use bellwether_protocol::ids::{BrokerId, Epoch, Offset, OffsetRange};

use super::source::Source;
use super::wire::Head;

type Spans = BTreeMap<Epoch, OffsetRange>;

pub(super) struct History {
    /// The offsets that each epoch is proven to cover. They ascend with the epochs.
    spans: Spans,
    /// The queue's epoch.
    epoch: Epoch,
    end: Offset,
    may_lack_tail: bool,
}

impl History {
    /// The logs of the `short` brokers lack committed records.
    pub fn of(sources: &[Source], state: &QueueState, short: &[BrokerId]) -> History {
        // An interrupted salvage has made its own broker the ISR, which then proves no end.
        let taint = state.history.unclean_election.as_ref();
        let is_end_unknown = taint.is_some_and(|it| it.epoch > state.epoch && it.maybe_more_lost);
        let is_member = |source: &Source| {
            let is_in_sync = state.isr.iter().any(|it| it.broker == source.broker());
            is_in_sync && !is_end_unknown && !short.contains(&source.broker())
        };
        let heads: Vec<_> =
            sources.iter().map(|source| (source.head(), is_member(source))).collect();
        let committed = state.history.committed.map_or(Offset(0), |committed| committed.end);
        History::new(&heads, state.epoch, committed)
    }

    /// Each head comes with whether its broker is in the ISR. `committed` is known to be reached.
    fn new(heads: &[(&Head, bool)], epoch: Epoch, committed: Offset) -> History {
        let mut logs: Vec<Spans> = heads.iter().map(|(head, _)| spans_of(head, epoch)).collect();
        logs.sort_by_key(|spans| Reverse(recency(spans)));
        let mut spans = logs.first().cloned().unwrap_or_default();
        // One log may prove an epoch that connects another, so each log can need a round of its own.
        for _round in 0..logs.len() {
            for log in &logs {
                add_shared_prefix(&mut spans, log);
            }
        }
        let found_end = spans.values().next_back().map_or(Offset(0), |span| span.end);
        // An in-sync replica had every confirmed record, unless its disk was replaced.
        let members = heads.iter().filter(|(_, is_member)| *is_member);
        let former_end =
            members.filter_map(|(head, _)| head.former_end).filter(|end| *end > 0).max();
        let watermarks = heads.iter().map(|(head, _)| head.high_watermark);
        let known_end = Offset(watermarks.chain(former_end).fold(committed.0, u64::max));
        History {
            spans,
            epoch,
            end: found_end.max(known_end),
            // The record of a log's end can be a second old.
            may_lack_tail: former_end.is_none() || known_end > found_end,
        }
    }

    pub fn contains(&self, epoch: Epoch, offsets: OffsetRange) -> bool {
        let span = self.spans.get(&epoch);
        span.is_some_and(|span| span.first <= offsets.first && offsets.end <= span.end)
    }

    /// Whether the source has no record outside the history.
    pub fn includes(&self, source: &Source) -> bool {
        let spans = spans_of(source.head(), self.epoch);
        spans.into_iter().all(|(epoch, offsets)| self.contains(epoch, offsets))
    }

    /// The offset of the source's checkpoint, if that is a state of this history.
    pub fn checkpoint_of(&self, source: &Source) -> Option<Offset> {
        let (at, epoch) = source.head().checkpoint?;
        let last = OffsetRange::new(Offset(at.checked_sub(1)?), Offset(at));
        self.contains(Epoch(epoch), last).then_some(last.end)
    }

    /// The highest offset that the log is known to have reached.
    pub fn end(&self) -> Offset {
        self.end
    }

    pub fn may_lack_tail(&self) -> bool {
        self.may_lack_tail
    }

    /// The epochs of the salvaged log. Offsets of an unknown epoch count as the previous one's.
    pub fn epochs(&self) -> EpochHistory {
        let mut epochs = EpochHistory::default();
        epochs.append(self.spans.keys().next().copied().unwrap_or(self.epoch), Offset(0));
        for (epoch, span) in self.spans.iter().skip(1) {
            epochs.append(*epoch, span.first);
        }
        epochs
    }
}

fn spans_of(head: &Head, epoch_max: Epoch) -> Spans {
    let real = head.epochs.iter().filter(|(epoch, ..)| *epoch <= epoch_max.0);
    real.map(|(epoch, first, end)| (Epoch(*epoch), OffsetRange::new(Offset(*first), Offset(*end))))
        .collect()
}

/// Orders logs by last epoch and then by end. Final epochs with only their start record hold nothing.
fn recency(spans: &Spans) -> [Option<(Epoch, Offset)>; 2] {
    let position = |(epoch, span): (&Epoch, &OffsetRange)| (*epoch, span.end);
    let last_used = spans.iter().rfind(|(_, span)| span.count() > 1);
    [last_used.map(position), spans.iter().next_back().map(position)]
}

/// Adds what `log` has up to the last epoch that it shares with the history. Within that epoch it
/// may have gone on where the history has not, unless the history ends with it.
fn add_shared_prefix(history: &mut Spans, log: &Spans) {
    let Some(shared) = log.keys().rfind(|epoch| history.contains_key(epoch)).copied() else {
        return;
    };
    let is_last = history.keys().next_back() == Some(&shared);
    for (epoch, span) in log.range(..=shared).rev() {
        let known = history.get(epoch).copied().unwrap_or(*span);
        let end = if *epoch < shared || is_last { known.end.max(span.end) } else { known.end };
        let before = history.range(..*epoch).next_back().map_or(Offset(0), |(_, it)| it.end);
        let after = history.range(epoch.next()..).next().map_or(end, |(_, it)| it.first);
        let merged = OffsetRange::new(known.first.min(span.first).max(before), end.min(after));
        if merged.count() > 0 {
            history.insert(*epoch, merged);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(logs: &[&[(u64, u64, u64)]]) -> History {
        let head =
            |epochs: &&[(u64, u64, u64)]| Head { epochs: epochs.to_vec(), ..Head::default() };
        let heads: Vec<Head> = logs.iter().map(head).collect();
        let heads: Vec<_> = heads.iter().map(|head| (head, true)).collect();
        History::new(&heads, Epoch(9), Offset(0))
    }

    fn has(history: &History, epoch: u64, offset: u64) -> bool {
        history.contains(Epoch(epoch), OffsetRange::new(Offset(offset), Offset(offset + 1)))
    }

    #[test]
    fn diverged_tail_does_not_fill_a_gap_in_a_later_epoch() {
        let merged = history(&[&[(1, 0, 80)], &[(1, 0, 50), (3, 50, 100)]]);
        assert!(has(&merged, 1, 49) && has(&merged, 3, 50));
        assert!(!has(&merged, 1, 50));
    }

    /// Epoch 2 may have begun anywhere in the gap.
    #[test]
    fn older_epoch_does_not_fill_a_gap_that_may_hide_the_next_epoch() {
        let merged = history(&[&[(1, 0, 80)], &[(1, 0, 50), (3, 90, 100)]]);
        assert!(!has(&merged, 1, 60));
    }

    #[test]
    fn log_that_shares_a_later_epoch_fills_the_gap_before_it() {
        let whole: &[_] = &[(1, 0, 70), (2, 70, 85), (3, 85, 95)];
        let merged = history(&[whole, &[(1, 0, 50), (3, 90, 100)]]);
        assert!(has(&merged, 1, 60) && has(&merged, 2, 70) && has(&merged, 3, 85));
        assert_eq!(merged.end(), Offset(100));
    }

    #[test]
    fn epoch_with_only_its_start_record_does_not_outrank_a_longer_log() {
        let merged = history(&[&[(1, 0, 50), (2, 50, 51)], &[(1, 0, 80)]]);
        assert!(has(&merged, 1, 79) && !has(&merged, 2, 50));
    }

    #[test]
    fn end_is_known_only_from_an_in_sync_replica() {
        let head = Head { epochs: vec![(1, 0, 50)], former_end: Some(50), ..Head::default() };
        assert!(!History::new(&[(&head, true)], Epoch(1), Offset(0)).may_lack_tail());
        assert!(History::new(&[(&head, false)], Epoch(1), Offset(0)).may_lack_tail());
        let short = History::new(&[(&head, true)], Epoch(1), Offset(60));
        assert_eq!((short.end(), short.may_lack_tail()), (Offset(60), true));
    }
}
