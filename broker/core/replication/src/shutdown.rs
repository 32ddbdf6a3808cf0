//! The orderly shutdown of a leader without a successor (guarantee G25).
//!
//! The leader first stops confirming and delivering, and then records its final offset in the queue
//! state. The coordinator does not revert with a broker's disk, so the record shows which logs hold
//! every confirmed message and settle. Their replicas may lead without a comparison, even from
//! outside the ISR.

use std::time::Instant;

use bellwether_coordinator::records::{Committed, QueueState, Shutdown, UnknownFields};
use bellwether_protocol::ids::Offset;

use crate::leader::PendingCas;
use crate::{Effect, Replica, Role};

impl Replica {
    /// Whether a broker that stops should repeat [`crate::Event::ShutDown`], and wait.
    #[must_use]
    pub fn owes_final_offset(&self) -> bool {
        let Some((state, _)) = self.state() else { return false };
        // An unverified leader does not know how far its predecessors confirmed.
        let knows_it = self.is_verified && (self.is_leading() || self.is_candidate());
        let is_recorded = self.is_leading() && state.shutdown().is_some();
        knows_it && !is_recorded && self.connected && !self.other_replicas(state).is_empty()
    }

    /// Whether no other broker has a replica, so that none could succeed this one.
    #[must_use]
    pub fn is_only_replica(&self) -> bool {
        self.state().is_some_and(|(state, _)| self.other_replicas(state).is_empty())
    }

    pub(crate) fn shut_down(
        &mut self,
        now: Instant,
        committed: Committed,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_only_replica() {
            return;
        }
        self.is_shutting_down = true;
        if !self.is_leading() {
            return;
        }
        self.hand_over(now, effects);
        effects.push(Effect::LeaseChanged);
        if self.owes_final_offset() && !self.has_pending_cas() {
            self.propose_final_offset(committed, effects);
        }
    }

    fn propose_final_offset(&mut self, committed: Committed, effects: &mut Vec<Effect>) {
        let committed = self.complete_commit_record(committed);
        let (Role::Leader(leading), Some(seen)) = (&mut self.role, &self.metadata) else { return };
        let mut proposal = seen.state.clone();
        let last = if leading.serves {
            (leading.epoch, self.log.high_watermark)
        } else {
            // Earlier leaders may have confirmed everything that this one inherited.
            let previous = self.log.epochs.starts().iter().rev().nth(1);
            previous.map(|(epoch, _)| (*epoch, leading.start)).unwrap_or_default()
        };
        let history = &mut proposal.history;
        let recorded_end = history.committed.map_or(Offset(0), |recorded| recorded.end);
        if committed.end > recorded_end {
            // A leader that has committed nothing itself still knows of earlier commits (G22).
            let mut starts = self.log.epochs.starts().iter().copied();
            let term = starts.rfind(|(_, start)| *start < committed.end);
            history.committed = Some(Committed { term, ..committed });
        }
        history.shutdown =
            Some(Shutdown { epoch: leading.epoch, last, unknown: UnknownFields::new() });
        leading.pending = Some(PendingCas::new(seen.version, proposal));
        effects.extend(leading.pending_cas());
    }

    /// Whether the log is complete, and the replica may become an ISR member by its election.
    pub(crate) fn may_campaign_as_complete(&self, state: &QueueState) -> bool {
        let me = self.identity.member;
        state.shutdown().is_some()
            && state.replicas.contains(&me.broker)
            && !state.given_up.contains(&me)
            && self.log.durable == self.log.end
            && self.judge_self(state).is_some_and(|me| me.is_complete())
    }
}
