//! Reports from consumers that track their attachments and held messages.

use std::time::Duration;

use super::Recorder;
use crate::checker::{
    Answer, Attachment, DetachReason, MessageId, Moment, QueueIndex, Settling, Terms,
};

impl Recorder {
    /// Records that a consumer attached to the leader of `epoch`.
    pub fn attached(&self, queue: QueueIndex, epoch: u64, terms: Terms) -> Attachment {
        let mut state = self.state();
        let at = state.checker.attached(queue, epoch, terms);
        state.checker.saw_epoch(queue, epoch, self.begun.elapsed());
        let name = state.names[queue.0].clone();
        state.write(self.begun, format_args!("attach {name} {at} e{epoch} {terms:?}"));
        at
    }

    /// Records that the leader of `epoch` wrote a delivery later than `written_after`.
    pub fn delivery_written(&self, to: Attachment, epoch: u64, written_after: Duration) {
        self.state().checker.delivery_written(to, epoch, written_after);
    }

    /// Records that a consumer is detached or about to leave.
    pub fn detached(&self, at: Attachment, reason: DetachReason, why: &str) {
        let mut state = self.state();
        state.checker.detached(at, reason, self.begun.elapsed());
        state.write(self.begun, format_args!("detach {at} {why}"));
    }

    /// Records that the leader granted a claim from an earlier attachment.
    pub fn claimed(&self, at: Attachment, message: MessageId, offset: u64) {
        let mut state = self.state();
        state.checker.claimed(at, message, offset);
        state.write(self.begun, format_args!("claim {at} {message} @{offset}"));
    }

    /// Records a settle that is about to be sent.
    pub fn settling(
        &self,
        at: Attachment,
        settled: &[(u64, MessageId)],
        settling: Settling,
    ) -> Moment {
        let offsets: Vec<u64> = settled.iter().map(|(offset, _)| *offset).collect();
        let mut state = self.state();
        for (offset, message) in settled {
            state.write(self.begun, format_args!("{settling:?} {at} {message} @{offset}"));
        }
        state.checker.settling(at, &offsets, settling)
    }

    /// Records the leader's answer, on the same attachment, to the settle sent at `sent`.
    pub fn answered(
        &self,
        at: Attachment,
        sent: Moment,
        settled: &[(u64, MessageId)],
        answer: Answer,
    ) {
        self.state().checker.answered(at, sent, settled, answer, self.begun.elapsed());
    }

    /// Records a pull that is about to be sent.
    pub fn asks(&self, by: Attachment, messages: u32) {
        let mut state = self.state();
        state.checker.asks(by, messages, self.begun.elapsed());
        state.write(self.begun, format_args!("pull {by} {messages}"));
    }

    /// Records the end of a pull.
    pub fn pulled(&self, by: Attachment, total: u64) {
        self.state().checker.pulled(by, total);
    }
}
