//! What broke the order of a producer's messages, in one lane or in all of them, and how what comes behind it is refused.

use std::cmp::Ordering;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Seq;

use super::lane::{Answer, Part};

/// Failed entries that a broken lane remembers, those with the lowest numbers: whoever publishes on beyond its credit makes one with each frame. What is
/// refused because of them is answered behind them; a client goes back to the lowest number anyway.
const CAUSES_MAX: usize = 16;

/// Since a batch failed for good.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Broken {
    /// The lowest number that failed.
    failed: Seq,
    /// The client's pass at that time.
    pub pass: u64,
    /// What failed, and which entries those were.
    causes: Vec<(Seq, u64)>,
}

impl Broken {
    pub fn at(failed: Seq, pass: u64, cause: u64) -> Broken {
        Broken { failed, pass, causes: vec![(failed, cause)] }
    }

    /// Whether a batch of this pass is of no use: see `lane.rs`.
    pub fn spoils(&self, pass: u64) -> bool {
        pass <= self.pass
    }

    pub fn refuse(&self) -> ErrorBody {
        ErrorBody::not_done(
            ErrorCode::OutOfSequence,
            format!(
                "an earlier batch of this producer, beginning at number {}, was not stored; send again from the lowest number that is not confirmed",
                self.failed
            ),
        )
    }

    pub fn refuse_part(&self, part: Part) -> Answer {
        let error = self.refuse();
        // Only behind lower numbers, so that no two wait for each other.
        let lower = self.causes.iter().filter(|(failed, _)| *failed < part.first);
        let behind = lower.map(|(_, entry)| *entry).collect();
        Answer { behind, ..part.fail(error) }
    }

    /// Both at once. One of an earlier pass is over.
    pub fn and(mut self, other: Broken) -> Broken {
        match self.pass.cmp(&other.pass) {
            Ordering::Less => return other,
            Ordering::Greater => return self,
            Ordering::Equal => {}
        }
        self.failed = self.failed.min(other.failed);
        self.causes.extend(other.causes);
        self.causes.sort_unstable();
        self.causes.truncate(CAUSES_MAX);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A producer that goes on publishing beyond its credit breaks the lane with each frame: what was remembered of them grew for as long as it did.
    #[test]
    fn of_what_broke_a_lane_the_lowest_numbers_are_remembered_and_no_more() {
        let broken = (1..=1_000_u64).rev().map(|n| Broken::at(Seq(n), 0, n));
        let broken = broken.reduce(Broken::and).unwrap();
        assert_eq!(broken.causes.len(), CAUSES_MAX);
        assert_eq!((broken.failed, broken.causes[0]), (Seq(1), (Seq(1), 1)));
    }
}
