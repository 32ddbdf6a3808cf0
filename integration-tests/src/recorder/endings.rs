//! How messages, requests and queues end, as those report it who see to it.

use std::time::Duration;

use super::Recorder;
use crate::checker::{Goes, MessageId, Outcome, QueueIndex, Shows};

impl Recorder {
    /// What became of a reject.
    pub fn rejected(
        &self,
        message: MessageId,
        from: (QueueIndex, u64),
        epoch: u64,
        outcome: Outcome,
        why: &str,
    ) {
        let mut state = self.state();
        let name = state.names[from.0.0].clone();
        let what = format_args!("reject {name} {message} @{} e{epoch} {outcome:?} {why}", from.1);
        state.write(self.begun, what);
        state.checker.rejected(message, from, epoch, outcome, self.begun.elapsed());
    }

    /// These, which were just looked at, are about to be moved to another queue.
    pub fn sends(&self, messages: &[(MessageId, u64)], from: QueueIndex, to: QueueIndex) {
        let mut state = self.state();
        let names = [from, to].map(|queue| state.names[queue.0].clone());
        for &(message, offset) in messages {
            let what = format_args!("move {} {message} @{offset} to {}", names[0], names[1]);
            state.write(self.begun, what);
            state.checker.sends(message, (from, offset), to, self.begun.elapsed());
        }
    }

    /// It was confirmed that all of these were moved.
    pub fn left(&self, messages: &[(MessageId, u64)], from: QueueIndex, to: QueueIndex) {
        let mut state = self.state();
        for &(message, offset) in messages {
            state.write(self.begun, format_args!("moved {message} @{offset}"));
            state.checker.left(message, (from, offset), to, self.begun.elapsed());
        }
    }

    /// A reply came to a request.
    pub fn replied(&self, asked: MessageId, reply: Result<MessageId, String>) {
        let mut state = self.state();
        state.write(self.begun, format_args!("reply to {asked}: {reply:?}"));
        state.checker.replied(asked, reply);
    }

    /// A request has neither a reply nor an error so far.
    pub fn hangs(&self, asked: MessageId, waited: Duration, deadline: Duration) {
        self.state().checker.hangs(asked, waited, deadline);
    }

    /// So many wait in a queue, so long after its policy was changed. Whether there is nothing more to wait for.
    pub fn ruled(&self, queue: QueueIndex, shows: Shows, waiting: u64, since: Duration) -> bool {
        self.state().checker.ruled(queue, shows, waiting, since)
    }

    /// A policy may give this queue retry delays.
    pub fn may_get_delays(&self, queue: QueueIndex) {
        self.state().checker.may_get_delays(queue);
    }

    /// This queue serves one consumer at a time.
    pub fn serves_one(&self, queue: QueueIndex) {
        self.state().checker.serves_one(queue);
    }

    /// This queue goes by itself. Its declare was sent so long after the history began.
    pub fn goes(&self, queue: QueueIndex, goes: Goes, declared: Duration) {
        self.state().checker.goes(queue, goes, declared);
    }

    /// Whether a queue that goes by itself would be gone too early if it was gone now.
    #[must_use]
    pub fn is_to_stay(&self, queue: QueueIndex) -> bool {
        self.state().checker.is_to_stay(queue, self.begun.elapsed()).is_some()
    }

    /// Nobody will use this queue any more.
    pub fn nobody_returns(&self, queue: QueueIndex) {
        self.state().checker.nobody_returns(queue);
    }

    /// It is gone, and nobody has deleted it.
    pub fn gone(&self, queue: QueueIndex) {
        let mut state = self.state();
        let name = state.names[queue.0].clone();
        state.write(self.begun, format_args!("gone {name}"));
        state.checker.gone(queue, self.begun.elapsed());
    }

    /// It is not there any more, and nobody consumes from it.
    pub fn deleted(&self, queue: QueueIndex) {
        let mut state = self.state();
        state.checker.deleted(queue);
        let name = state.names[queue.0].clone();
        state.write(self.begun, format_args!("deleted {name}"));
    }
}
