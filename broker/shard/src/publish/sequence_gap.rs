//! Sequence gaps: records that a producer's batch failed, in one lane or in all, and rejects the
//! batches that follow it.

use std::cmp::Ordering;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Seq;

use super::lane::{Part, PartOutcome};

/// Maximum failed frames that a gap tracks, keeping the lowest sequence numbers. A client that
/// exceeds its credit adds one per frame. Rejections are reported after the failures that caused
/// them, and a client resends from the lowest number anyway.
const CAUSES_MAX: usize = 16;

/// A gap left by a batch that failed permanently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SequenceGap {
    /// The lowest sequence number that failed.
    failed: Seq,
    /// The client's pass at the time of the failure.
    pub pass: u64,
    /// The first sequence number and id of each failed frame.
    causes: Vec<(Seq, u64)>,
}

impl SequenceGap {
    pub fn at(failed: Seq, pass: u64, cause: u64) -> SequenceGap {
        SequenceGap { failed, pass, causes: vec![(failed, cause)] }
    }

    /// Whether batches of `pass` must be rejected. Only a later pass can fill the gap.
    pub fn invalidates(&self, pass: u64) -> bool {
        pass <= self.pass
    }

    pub fn error(&self) -> ErrorBody {
        ErrorBody::not_done(
            ErrorCode::OutOfSequence,
            format!(
                "an earlier batch of this producer, starting at sequence number {}, was not stored; \
                 resend from the lowest unconfirmed sequence number",
                self.failed
            ),
        )
    }

    pub fn reject_part(&self, part: Part) -> PartOutcome {
        let error = self.error();
        // Depend only on lower sequence numbers, so that two outcomes never wait for each other.
        let lower = self.causes.iter().filter(|(failed, _)| *failed < part.first);
        let depends_on = lower.map(|(_, entry)| *entry).collect();
        PartOutcome { depends_on, ..part.fail(error) }
    }

    /// Combines two gaps. A gap from an earlier pass is obsolete.
    pub fn merge(mut self, other: SequenceGap) -> SequenceGap {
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

    /// A producer that keeps publishing beyond its credit adds a cause with each frame, so the list
    /// of causes must be bounded.
    #[test]
    fn gap_keeps_only_the_lowest_failed_sequence_numbers() {
        let broken = (1..=1_000_u64).rev().map(|n| SequenceGap::at(Seq(n), 0, n));
        let broken = broken.reduce(SequenceGap::merge).unwrap();
        assert_eq!(broken.causes.len(), CAUSES_MAX);
        assert_eq!((broken.failed, broken.causes[0]), (Seq(1), (Seq(1), 1)));
    }
}
