//! The progress of replica moves, which the controller records and operators' requests read.

use std::sync::PoisonError;
use std::time::Instant;

use bellwether_protocol::client::MoveProgress;

use super::Declarations;

/// The moves since the controller last had none in progress.
#[derive(Clone, Copy, Debug)]
pub struct MoveRound {
    pub since: Instant,
    pub started: u64,
    pub running: u64,
    pub waiting: u64,
}

impl Declarations {
    /// Records the controller's progress. `None`: this broker is moving no replica.
    pub fn set_move_round(&self, round: Option<MoveRound>) {
        *self.state.move_round.lock().unwrap_or_else(PoisonError::into_inner) = round;
    }

    #[must_use]
    pub fn move_progress(&self) -> MoveProgress {
        let round = *self.state.move_round.lock().unwrap_or_else(PoisonError::into_inner);
        round.map_or_else(
            MoveProgress::default,
            |MoveRound { since, started, running, waiting }| {
                MoveProgress::new(started - running, running, waiting, since.elapsed())
            },
        )
    }
}
