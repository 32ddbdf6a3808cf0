//! Checks a stream with one producer: its offsets and retention (G16), and one cursor (G17).

use std::collections::{BTreeMap, BTreeSet};

use super::{CursorReaders, MessageId, Violation};

/// What the stream's producer and all its readers have seen.
#[derive(Debug, Default)]
pub struct StreamLedger {
    stream: String,
    confirmed: BTreeSet<MessageId>,
    read: BTreeMap<u64, MessageId>,
    /// Every message below this offset was acked or reported as removed.
    finished: u64,
    /// The cursor is known to be committed at or beyond this offset.
    committed: u64,
    readers: CursorReaders,
}

impl StreamLedger {
    #[must_use]
    pub fn new(stream: &str) -> StreamLedger {
        StreamLedger { stream: stream.to_owned(), ..StreamLedger::default() }
    }

    pub fn confirmed(&mut self, message: MessageId) {
        self.confirmed.insert(message);
    }

    /// Checks a message. `expected` is the next offset of a reader that has no cursor.
    pub fn read(
        &mut self,
        offset: u64,
        message: MessageId,
        expected: Option<u64>,
    ) -> Option<Violation> {
        let earlier = self.read.range(..offset).next_back().filter(|(_, it)| **it >= message);
        let later = self.read.range(offset + 1..).next().filter(|(_, it)| **it <= message);
        if let Some((at, other)) = earlier.or(later) {
            return Some(
                self.violation(format!("{message} is at offset {offset}, and {other} at {at}")),
            );
        }
        if self.read.insert(offset, message).is_some_and(|other| other != message) {
            return Some(Violation::OffsetTakenTwice {
                queue: self.stream.clone(),
                message,
                offset,
            });
        }
        let expected = expected.filter(|expected| *expected != offset)?;
        Some(self.violation(format!("a reader expected offset {expected} and got {offset}")))
    }

    /// Checks that a reader of the cursor may ack `offset`. `floor` is [`Self::committed`] as of the
    /// reader's start.
    pub fn ack(&mut self, offset: u64, floor: u64) -> Option<Violation> {
        let finished = self.finished;
        self.finished = finished.max(offset + 1);
        let what = match offset {
            _ if offset > finished => {
                format!("the cursor skipped from offset {finished} to {offset}")
            }
            _ if offset < floor => {
                format!("the cursor was committed at {floor}, and went back to {offset}")
            }
            _ => return None,
        };
        Some(self.violation(what))
    }

    /// Records that retention removed messages before the cursor's reader received them.
    pub fn overtaken(&mut self, first: u64, end: u64) {
        if first <= self.finished {
            self.finished = self.finished.max(end);
        }
    }

    /// Checks the confirm of a reader's acks up to and including `offset`.
    pub fn commit(&mut self, reader: u64, offset: u64) -> Option<Violation> {
        self.committed = self.committed.max(offset + 1);
        self.readers.confirmed(reader, offset).map(|what| self.violation(what))
    }

    #[must_use]
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Whether the message before `end` was read, and the cursor's readers have acked it.
    #[must_use]
    pub fn has_reached(&self, end: u64) -> bool {
        self.finished >= end
    }

    /// The confirmed messages that no offset is left for. The stream must be read to its end.
    #[must_use]
    pub fn lost(&self) -> Vec<Violation> {
        let offsets: BTreeMap<MessageId, u64> =
            self.read.iter().map(|(at, it)| (*it, *at)).collect();
        let is_lost = |message: &&MessageId| {
            let next_free = offsets.range(..**message).next_back().map_or(0, |(_, at)| at + 1);
            offsets
                .range(**message..)
                .next()
                .is_none_or(|(it, at)| it != *message && *at == next_free)
        };
        let lost = |message: &MessageId| Violation::Lost {
            queue: self.stream.clone(),
            message: *message,
            delivered_at: None,
        };
        self.confirmed.iter().filter(is_lost).map(lost).collect()
    }

    #[must_use]
    pub fn checked(&self) -> u64 {
        self.read.len() as u64
    }

    #[must_use]
    pub fn violation(&self, what: String) -> Violation {
        Violation::Stream { queue: self.stream.clone(), what }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> MessageId {
        MessageId { producer: 0, number }
    }

    #[test]
    fn a_gap_a_duplicate_and_a_changed_offset_are_violations() {
        let mut ledger = StreamLedger::new("s");
        assert_eq!(ledger.read(0, id(1), Some(0)), None);
        assert_eq!(ledger.read(0, id(1), Some(0)), None);
        assert_eq!(ledger.read(1, id(1), None).unwrap().kind(), "stream");
        assert_eq!(ledger.read(3, id(4), Some(1)).unwrap().kind(), "stream");
        assert_eq!(ledger.read(3, id(5), None).unwrap().kind(), "offset_taken_twice");
    }

    #[test]
    fn a_confirmed_message_is_lost_only_if_no_unread_offset_can_hold_it() {
        let mut ledger = StreamLedger::new("s");
        (1..=6).for_each(|number| ledger.confirmed(id(number)));
        for (offset, number) in [(0, 1), (2, 3), (3, 5)] {
            assert_eq!(ledger.read(offset, id(number), None), None);
        }
        let lost =
            |number| Violation::Lost { queue: "s".into(), message: id(number), delivered_at: None };
        assert_eq!(ledger.lost(), [lost(4), lost(6)]);
    }

    #[test]
    fn a_cursor_may_repeat_only_what_is_not_committed_and_skip_only_what_is_removed() {
        let mut ledger = StreamLedger::new("s");
        assert_eq!([0, 1, 1].map(|offset| ledger.ack(offset, 0)), [None, None, None]);
        assert!(ledger.ack(0, 1).is_some());
        ledger.overtaken(2, 5);
        assert_eq!(ledger.ack(5, 1), None);
        assert!(ledger.ack(7, 1).is_some());
    }
}
