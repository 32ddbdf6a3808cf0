//! The settles of a subscription that are not known to be committed. They are kept so that they can
//! be repeated at the next leader (G3).

use std::collections::VecDeque;

use bellwether_protocol::client::{Modification, RequeueCause, SETTLE_RANGES_MAX, Settlement};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Epoch, OffsetRange};
use bellwether_queue::merged;
use bellwether_telemetry::memory::SPARE_ENTRIES_MAX;
use bytes::Bytes;

use super::Output;
use super::ranges::intersect;

/// Maximum memory of the annotations that wait for their commit.
const ANNOTATION_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The approximate memory of a group with one range.
const GROUP_BYTES: usize = 256;

/// A position in a subscription's sequence of settles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::relay) struct SettleMark(u64);

/// A settlement, and its cause if it is a requeue.
pub(super) type Kind = (Settlement, RequeueCause);

#[derive(Debug, Default)]
pub(super) struct Settles {
    /// In their order. Between two groups with annotations, there is at most one group per kind.
    unsent: Vec<Group>,
    /// Sent on the latest attachment, by ascending number.
    sent: VecDeque<(u64, Group)>,
    /// Those that wait for a stage of publishes, by ascending stage.
    deferred: VecDeque<(u64, Group)>,
    last_number: u64,
    latest: SettleMark,
    annotation_bytes: usize,
}

/// Messages with the same settlement.
#[derive(Debug)]
struct Group {
    kind: Kind,
    ranges: Vec<OffsetRange>,
    /// The mark of the earliest settle in the group.
    since: SettleMark,
    /// A group with annotations has one range.
    annotations: Option<Bytes>,
}

impl Settles {
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.unsent.is_empty() && self.sent.is_empty() && self.deferred.is_empty()
    }

    /// The mark of the latest settle.
    pub fn mark(&self) -> SettleMark {
        self.latest
    }

    /// Whether no settle up to `mark` is outstanding.
    pub fn is_done_up_to(&self, mark: SettleMark) -> bool {
        let sent = self.sent.iter().map(|(_, group)| group);
        sent.chain(self.waiting()).all(|group| group.since > mark)
    }

    /// The offsets to claim. A requeue that was sent is left out: it may have been applied, and the
    /// next leader requeues an unclaimed message anyway.
    pub fn claimable(&self) -> impl Iterator<Item = OffsetRange> {
        let sent = self.sent.iter().map(|(_, group)| group).filter(|group| !group.requeues());
        sent.chain(self.waiting()).flat_map(|group| group.ranges.iter().copied())
    }

    pub fn offsets(&self) -> impl Iterator<Item = (Kind, OffsetRange)> {
        let all = self.sent.iter().map(|(_, group)| group).chain(self.waiting());
        all.flat_map(|group| group.ranges.iter().map(move |range| (group.kind, *range)))
    }

    pub fn check_annotation_capacity(&self) -> Result<(), ErrorBody> {
        if self.annotation_bytes < ANNOTATION_BYTES_MAX {
            return Ok(());
        }
        let text = format!(
            "{ANNOTATION_BYTES_MAX} bytes of annotations wait for the queue's leader; modify fewer messages at once"
        );
        Err(ErrorBody::not_done(ErrorCode::LimitReached, text))
    }

    pub fn add(&mut self, kind: Kind, range: OffsetRange, annotations: Option<&Bytes>) {
        self.latest.0 += 1;
        self.add_unsent(kind, range, self.latest, annotations);
    }

    pub fn defer(
        &mut self,
        stage: u64,
        kind: Kind,
        range: OffsetRange,
        annotations: Option<&Bytes>,
    ) {
        self.latest.0 += 1;
        if let Some((last, group)) = self.deferred.back_mut()
            && (*last, group.kind) == (stage, kind)
            && annotations.or(group.annotations.as_ref()).is_none()
        {
            return group.push(range);
        }
        let annotations = annotations.cloned();
        let group = Group { kind, ranges: vec![range], since: self.latest, annotations };
        self.annotation_bytes += group.annotation_bytes();
        self.deferred.push_back((stage, group));
    }

    /// Lets the settles be sent that wait for `stage` or an earlier one.
    pub fn release(&mut self, stage: u64) {
        while self.deferred.front().is_some_and(|(awaited, _)| *awaited <= stage)
            && let Some((_, group)) = self.deferred.pop_front()
        {
            self.annotation_bytes -= group.annotation_bytes();
            for range in group.ranges {
                self.add_unsent(group.kind, range, group.since, group.annotations.as_ref());
            }
        }
        if self.deferred.is_empty() {
            self.deferred.shrink_to(SPARE_ENTRIES_MAX);
        }
    }

    /// Removes the settles that wait for `stage` or a later one.
    pub fn take_deferred_from(&mut self, stage: u64) -> Vec<OffsetRange> {
        let at = self.deferred.partition_point(|(awaited, _)| *awaited < stage);
        self.annotation_bytes -=
            self.deferred.range(at..).map(|(_, group)| group.annotation_bytes()).sum::<usize>();
        self.deferred.drain(at..).flat_map(|(_, group)| group.ranges).collect()
    }

    /// Numbers the unsent settles and appends their frames to `output`.
    pub fn send(&mut self, epoch: Epoch, output: &mut Vec<Output>) {
        // Requeues go first, with the unsent messages last among them. The capacity that an ack
        // frees could otherwise let a later message overtake one that was requeued before (G5).
        self.unsent.sort_by_key(|group| {
            (!group.requeues(), group.kind.1 == RequeueCause::Unsent, group.kind.1)
        });
        for Group { kind, ranges, since, annotations } in self.unsent.drain(..) {
            for part in merged(ranges).chunks(SETTLE_RANGES_MAX) {
                self.last_number += 1;
                let (number, ranges) = (self.last_number, part.to_vec());
                self.sent.push_back((
                    number,
                    Group { kind, ranges: part.to_vec(), since, annotations: annotations.clone() },
                ));
                if let Some(annotations) = annotations.clone() {
                    let change =
                        Modification { rejects: kind.0 == Settlement::Reject, annotations };
                    output.push(Output::Modify { number, epoch, cause: kind.1, ranges, change });
                    continue;
                }
                output.push(match kind {
                    (Settlement::Return, cause) if cause != RequeueCause::Failed => {
                        Output::Requeue { number, epoch, cause, ranges }
                    }
                    (settlement, _) => Output::Settle { number, epoch, settlement, ranges },
                });
            }
        }
    }

    /// Forgets the settles that the leader has committed.
    pub fn confirm(&mut self, up_to: u64) {
        while self.sent.front().is_some_and(|(number, _)| *number <= up_to) {
            self.annotation_bytes -=
                self.sent.pop_front().map_or(0, |(_, group)| group.annotation_bytes());
        }
        if self.sent.is_empty() && self.unsent.is_empty() {
            self.sent.shrink_to(SPARE_ENTRIES_MAX);
            self.unsent.shrink_to(SPARE_ENTRIES_MAX);
        }
    }

    /// Whether an ack or a reject names a message that is not in `kept`.
    pub fn has_final_outside(&self, kept: &[OffsetRange]) -> bool {
        self.offsets().filter(|(kind, _)| kind.0 != Settlement::Return).any(|(_, range)| {
            intersect(kept, range).map(|part| part.count()).sum::<u64>() < range.count()
        })
    }

    /// Starts a new attachment: settles of `held` messages will be sent again. The other messages
    /// are settled already or will be redelivered.
    pub fn restart(&mut self, held: &[OffsetRange]) {
        let sent = std::mem::take(&mut self.sent).into_iter().map(|(_, group)| group);
        let unsent = std::mem::take(&mut self.unsent);
        self.annotation_bytes = 0;
        for group in sent.filter(|group| !group.requeues()).chain(unsent) {
            for kept in group.ranges.iter().flat_map(|range| intersect(held, *range)) {
                self.add_unsent(group.kind, kept, group.since, group.annotations.as_ref());
            }
        }
        self.deferred.retain_mut(|(_, group)| {
            group.ranges = group.ranges.iter().flat_map(|range| intersect(held, *range)).collect();
            !group.ranges.is_empty()
        });
        self.annotation_bytes +=
            self.deferred.iter().map(|(_, group)| group.annotation_bytes()).sum::<usize>();
        self.last_number = 0;
    }

    fn waiting(&self) -> impl Iterator<Item = &Group> {
        self.unsent.iter().chain(self.deferred.iter().map(|(_, group)| group))
    }

    fn add_unsent(
        &mut self,
        kind: Kind,
        range: OffsetRange,
        since: SettleMark,
        annotations: Option<&Bytes>,
    ) {
        let new_group =
            || Group { kind, ranges: vec![range], since, annotations: annotations.cloned() };
        if annotations.is_some() {
            let group = new_group();
            self.annotation_bytes += group.annotation_bytes();
            return self.unsent.push(group);
        }
        // Dead letters arrive in the order of their rejects, with or without annotations.
        let mut plain = self.unsent.iter_mut().rev().take_while(|it| it.annotations.is_none());
        let Some(group) = plain.find(|group| group.kind == kind) else {
            return self.unsent.push(new_group());
        };
        group.since = group.since.min(since);
        group.push(range);
    }
}

impl Group {
    fn push(&mut self, range: OffsetRange) {
        match self.ranges.last_mut() {
            Some(last) if last.end == range.first => last.end = range.end,
            _ => self.ranges.push(range),
        }
    }

    fn annotation_bytes(&self) -> usize {
        self.annotations.as_ref().map_or(0, |annotations| GROUP_BYTES + annotations.len())
    }

    fn requeues(&self) -> bool {
        self.kind.0 == Settlement::Return
    }
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::ids::Offset;

    use super::*;

    #[test]
    fn a_reject_does_not_overtake_one_with_annotations() {
        let (mut settles, reason) = (Settles::default(), Bytes::from_static(b"reason"));
        for (at, annotations) in [(0, None), (1, Some(&reason)), (2, None), (3, None)] {
            let range = OffsetRange::new(Offset(at), Offset(at + 1));
            settles.add((Settlement::Reject, RequeueCause::Failed), range, annotations);
        }
        settles.send(Epoch(1), &mut Vec::new());
        let sent = settles.offsets().map(|(_, range)| (range.first.0, range.count()));
        assert_eq!(Vec::from_iter(sent), [(0, 1), (1, 1), (2, 2)]);
    }
}
