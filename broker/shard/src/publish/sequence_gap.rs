//! Sequence gaps: a gap records that a named producer's frame has failed, and refuses the frames
//! that follow it. A lane keeps the gap of a failure in its queue. A producer keeps the gap of a
//! frame that reached no lane, and the gaps of evicted lanes.
//!
//! A *pass* is a run of ascending sequence numbers. A client starts the next pass when it resends
//! from its lowest unconfirmed message. A gap refuses only the rest of its own pass:
//!
//! | Client sends | Pass | Result |
//! |---|---|---|
//! | 5 | 0 | It fails, and leaves a gap in pass 0 |
//! | 6 | 0 | The gap refuses it with `OutOfSequence` |
//! | 5, 6 | 1 | Both are stored |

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
        let depends_on = self.causes_before(part.first);
        PartOutcome { depends_on, ..part.fail(self.error()) }
    }

    /// The ids of the failed frames that the refusal of `first` must follow. Only lower sequence
    /// numbers count, so that two outcomes never wait for each other.
    pub fn causes_before(&self, first: Seq) -> Vec<u64> {
        let lower = self.causes.iter().filter(|(failed, _)| *failed < first);
        lower.map(|(_, frame_id)| *frame_id).collect()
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
