//! One attempt to get a transfer's messages into one target queue.
//!
//! Every publish but the first names its predecessor, and the target refuses it if that is missing.
//! A target therefore always has a prefix of its messages, even while an abandoned attempt is still
//! on its way, and one sequence number says how far it is (G7).

use std::time::Instant;

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{QueueId, Seq};
use bellwether_protocol::names::ProducerName;
use bellwether_shard::publish::{Dispatch, LeaderTerm, RunLimit};
use bellwether_shard::shard::dead_letter_port::{Obstacle, Unfinished};

use super::batches::OutgoingBatch;

pub(super) struct Attempt {
    target: QueueId,
    leader: LeaderTerm,
    /// The tokens of the publishes count up from this one.
    first_token: u64,
    /// The last sequence number of each publish.
    lasts: Vec<Seq>,
    /// The number of publishes that are known to be stored.
    stored: usize,
    /// The first publish that failed. Later failures are its consequences.
    failed: Option<(usize, ErrorBody)>,
}

impl Attempt {
    pub fn new(target: QueueId, leader: LeaderTerm, first_token: u64) -> Attempt {
        Attempt { target, leader, first_token, lasts: Vec::new(), stored: 0, failed: None }
    }

    /// The token that follows the last publish's token.
    pub fn end_token(&self) -> u64 {
        self.first_token + self.lasts.len() as u64
    }

    pub fn destination(&self) -> (QueueId, LeaderTerm) {
        (self.target, self.leader)
    }

    /// Appends the publishes for `batch` to `out`.
    pub fn publish(
        &mut self,
        now: Instant,
        (producer, batch): (&ProducerName, &OutgoingBatch),
        limit: Option<RunLimit>,
        out: &mut Vec<Dispatch>,
    ) {
        let per_run = limit.map_or(u32::MAX, |limit| limit.messages_of(&batch.messages));
        let (mut rest, mut first) = (batch.messages.clone(), batch.first);
        while rest.count() > 0 {
            let messages = rest.split_to(per_run.min(rest.count()));
            let last = Seq(first.0 + u64::from(messages.count()) - 1);
            out.push(Dispatch {
                to: self.leader,
                token: self.end_token(),
                queue: self.target,
                producer: Some(producer.clone()),
                previous: self.lasts.last().copied().unwrap_or(Seq(first.0 - 1)),
                chained: !self.lasts.is_empty(),
                first,
                // A target that has expired this producer would reject a resend forever. Prefer a
                // duplicate to a loss.
                resent: false,
                age_ms: None,
                is_retry: None,
                is_mandatory: false,
                may_be_rerouted: false,
                exchange: batch.exchange.clone(),
                routing_key: batch.routing_key.clone(),
                messages,
                created_at: now,
                sender: batch.sender.clone(),
                ids: None,
            });
            self.lasts.push(last);
            first = Seq(last.0 + 1);
        }
    }

    /// Handles the outcome of one of its publishes.
    pub fn handle_outcome(&mut self, token: u64, result: Result<(), ErrorBody>) {
        let index = (token - self.first_token) as usize;
        match result {
            Ok(()) => self.stored = self.stored.max(index + 1),
            Err(_) if self.failed.as_ref().is_some_and(|(first, _)| *first < index) => {}
            Err(error) => self.failed = Some((index, error)),
        }
    }

    /// Whether everything is stored, up to the first publish that failed.
    pub fn is_over(&self) -> bool {
        self.stored >= self.failed.as_ref().map_or(self.lasts.len(), |(index, _)| *index)
    }

    /// Ends the attempt. `None` if the target has all messages.
    pub fn finish(self) -> Option<Unfinished> {
        let silent = || ErrorBody::unknown(ErrorCode::TimedOut, "its leader has not answered");
        (self.stored < self.lasts.len()).then(|| Unfinished {
            target: self.target,
            next: self.lasts[..self.stored].last().map_or(Seq(0), |last| Seq(last.0 + 1)),
            obstacle: Obstacle::Failed(self.failed.map_or_else(silent, |(_, error)| error)),
        })
    }
}
