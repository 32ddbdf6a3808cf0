//! The order in which the outcomes of parts take effect. A refusal that a sequence gap has caused
//! waits until the frames that left the gap are answered. All other outcomes are due in the order in
//! which they were reported.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;

use crate::publish::lane::PartOutcome;

#[derive(Debug, Default)]
pub(super) struct OutcomeQueue {
    /// New outcomes are added here.
    pub reported: Vec<PartOutcome>,
    /// Earlier ones, which are being examined.
    examining: VecDeque<PartOutcome>,
    /// The refusals that wait, by the id of the frame that they wait for.
    deferred: FxHashMap<u64, Vec<PartOutcome>>,
    /// Counts examined outcomes, so that tests can bound the work.
    #[cfg(test)]
    pub examined: u64,
}

impl OutcomeQueue {
    /// The next outcome that waits for no frame. `is_pending` tells whether a frame is unanswered.
    pub fn next_due(&mut self, is_pending: impl Fn(u64) -> bool) -> Option<PartOutcome> {
        loop {
            if self.examining.is_empty() {
                self.examining.extend(self.reported.drain(..));
            }
            let outcome = self.examining.pop_front()?;
            #[cfg(test)]
            (self.examined += 1);
            let is_awaited = |id: &u64| *id != outcome.frame_id && is_pending(*id);
            match outcome.depends_on.iter().copied().find(is_awaited) {
                Some(awaited) => self.deferred.entry(awaited).or_default().push(outcome),
                None => return Some(outcome),
            }
        }
    }

    /// Releases the refusals that have waited for this frame.
    pub fn on_answered(&mut self, frame_id: u64) {
        if let Some(released) = self.deferred.remove(&frame_id) {
            self.reported.extend(released);
        }
    }

    pub fn shrink(&mut self) {
        self.reported.shrink_to_fit();
        self.examining.shrink_to_fit();
        self.deferred.shrink_to_fit();
    }
}
