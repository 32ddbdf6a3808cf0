//! The publishing ids of one publisher that await their answers. An id covers the messages of one
//! entry, and is confirmed only when all of them are (G1). Ids are answered in the order of arrival.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bellwether_stream::Code;

#[derive(Default)]
pub struct Unconfirmed {
    /// Each publishing id, with the number of its last message plus one.
    ids: VecDeque<(u64, u64)>,
    next_number: u64,
    /// All messages below this number have been answered.
    answered: u64,
    /// The ends and codes of answers that have overtaken an earlier one, by their starts.
    early: BTreeMap<u64, (u64, Code)>,
    /// The outcome so far, if a part of the first entry has been answered.
    partial: Option<Code>,
}

impl Unconfirmed {
    /// Adds an entry of at least one message, and returns the numbers of its messages.
    pub fn push(&mut self, id: u64, messages: usize) -> Range<u64> {
        let start = self.next_number;
        self.next_number += messages as u64;
        self.ids.push_back((id, self.next_number));
        start..self.next_number
    }

    /// Calls `finish` for each id that this answer completes.
    pub fn answer(&mut self, numbers: Range<u64>, code: Code, mut finish: impl FnMut(u64, Code)) {
        self.early.insert(numbers.start, (numbers.end, code));
        while let Some((end, code)) = self.early.remove(&self.answered) {
            while self.answered < end {
                let (id, entry_end) = self.ids[0];
                // Parts with different outcomes leave the entry neither stored nor refused (G11).
                let differs = self.partial.take().is_some_and(|earlier| earlier != code);
                let outcome = if differs { Code::INTERNAL_ERROR } else { code };
                self.answered = entry_end.min(end);
                if entry_end > end {
                    self.partial = Some(outcome);
                } else {
                    self.ids.pop_front();
                    finish(id, outcome);
                }
            }
        }
        if self.ids.is_empty() {
            self.ids.shrink_to_fit();
        }
    }

    pub fn next_number(&self) -> u64 {
        self.next_number
    }

    /// The number of the first message without an answer.
    pub fn answered(&self) -> u64 {
        self.answered
    }

    pub fn into_ids(self) -> impl Iterator<Item = u64> {
        self.ids.into_iter().map(|(id, _)| id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_confirmed_only_after_all_its_messages_and_all_earlier_ones() {
        let mut unconfirmed = Unconfirmed::default();
        for (id, messages) in [(70, 2), (5, 1), (80, 2), (90, 1)] {
            unconfirmed.push(id, messages);
        }
        let mut answer = |numbers, code| {
            let mut finished = Vec::new();
            unconfirmed.answer(numbers, code, |id, code| finished.push((id, code)));
            finished
        };
        let refused = Code::STREAM_UNAVAILABLE;
        assert_eq!(answer(0..1, Code::OK), []);
        assert_eq!(answer(2..4, refused), []);
        assert_eq!(answer(1..2, Code::OK), [(70, Code::OK), (5, refused)]);
        assert_eq!(answer(4..6, Code::OK), [(80, Code::INTERNAL_ERROR), (90, Code::OK)]);
    }
}
