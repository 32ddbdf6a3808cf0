//! Recording a forced epoch: one whose leader may reuse offsets. The record fences older claims and
//! readers. It taints the queue if messages or settles are lost (G22), and is otherwise written as
//! already cleared.

use bellwether_protocol::ids::Epoch;

use super::{Cleared, LeaderHistory, UncleanElection};

impl UncleanElection {
    /// Whether the record only fences, because nothing is known or expected to be lost.
    #[must_use]
    pub fn is_fence_only(&self) -> bool {
        self.cleared.as_ref().is_some_and(|cleared| cleared.by == CLEARED_WITHOUT_LOSS)
    }
}

/// Stored as [`Cleared::by`]. No operator is described like this.
const CLEARED_WITHOUT_LOSS: &str = "the election, which found no loss";

impl LeaderHistory {
    /// The last forced epoch, or zero.
    #[must_use]
    pub fn forced_epoch(&self) -> Epoch {
        self.unclean_election.as_ref().map_or(Epoch(0), |unclean| unclean.epoch)
    }

    /// The unclean election that tainted the queue, even if an operator has cleared it since.
    #[must_use]
    pub fn taint(&self) -> Option<&UncleanElection> {
        self.unclean_election.as_ref().filter(|unclean| !unclean.is_fence_only())
    }

    /// Records `election`, and adds the earlier losses that no operator has cleared.
    pub fn record_forced_epoch(&mut self, mut election: UncleanElection) {
        election.epoch = election.epoch.max(self.forced_epoch());
        if let Some(earlier) = self.uncleared_unclean_election() {
            election.lost = election.lost.saturating_add(earlier.lost);
            election.maybe_more_lost |= earlier.maybe_more_lost;
        } else if election.lost == 0 && !election.maybe_more_lost {
            let by = CLEARED_WITHOUT_LOSS.to_owned();
            election.cleared = Some(Cleared { at_ms: election.at_ms, by });
        }
        self.unclean_election = Some(election);
    }
}
