//! Recording a loss in the queue state, so that it is never silent (guarantee G22).
//!
//! An election records what its verdict proves. A replica that returns later may prove more: it has
//! committed records that the leader lacks, or is ahead of a sole survivor. The leader records that
//! before it answers the replica, which then sets its log aside.

use bellwether_coordinator::records::{QueueState, SoleSurvivor, UncleanElection, UnknownFields};
use bellwether_coordinator::recovery::{Clearance, Loss};
use bellwether_log::LogRank;
use bellwether_protocol::ids::{BrokerLife, Epoch, Offset};
use bellwether_protocol::peer::Subscription;

use crate::evidence::rank_at;
use crate::leader::PendingCas;
use crate::provisional::rank_of;
use crate::{Effect, Guard, Replica, Role, Warning};

impl Replica {
    /// Adds to a candidate's proposal what its clearance and its loss require.
    pub(crate) fn record_clearance(
        &mut self,
        proposal: &mut QueueState,
        (clearance, loss): (Clearance, Loss),
        effects: &mut Vec<Effect>,
    ) {
        let Some(by) = proposal.leader else { return };
        let epoch = proposal.epoch;
        match clearance {
            Clearance::Verified | Clearance::Complete => return,
            Clearance::OnlyMember | Clearance::Compared => {}
            Clearance::SoleSurvivor => {
                self.guards.held(Guard::SoleSurvivorIsRecorded);
                let LogRank { epoch: last_epoch, end } = self.log_rank();
                let unknown = UnknownFields::new();
                let survivor = SoleSurvivor { epoch, by, last_epoch, end, unknown };
                proposal.history.add_sole_survivor(survivor);
                effects.push(Effect::Warn(Warning::SoleSurvivor));
            }
        }
        if !self.other_replicas(proposal).is_empty() {
            proposal.history.unverified_epoch = Some(epoch);
        }
        // A sole survivor may reuse offsets without knowing it (G24). A leader of release 0.1.4
        // would mistake that fence for the taint of a loss that shows later.
        let is_fenced = clearance == Clearance::SoleSurvivor && !self.membership.has_older_brokers;
        if loss.is_short() || is_fenced {
            proposal.history.record_forced_epoch(self.forced((epoch, self.log.end), by, loss));
        }
        if loss.is_short() {
            // Later leaders would be compared against an offset that the log does not reach.
            proposal.history.committed = None;
        }
        if let Loss::AtLeast { messages } = loss {
            effects.push(Effect::Warn(Warning::LeaderLacksRecords { messages }));
        }
    }

    /// Records the loss that a subscriber reveals. Returns whether its answer must wait for that.
    pub(crate) fn taint_before_answering(
        &mut self,
        subscription: &Subscription,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let (Some(election), Some(seen)) = (self.revealed_by(subscription), &self.metadata) else {
            return false;
        };
        let is_taint = election.maybe_more_lost;
        let history = &seen.state.history;
        let recorded = if is_taint { history.taint() } else { history.unclean_election.as_ref() };
        if recorded.is_some_and(|recorded| Some(recorded.epoch) > subscription.last_epoch) {
            return false;
        }
        let Role::Leader(leading) = &mut self.role else { return true };
        if leading.pending.is_none() && !leading.is_handing_over() {
            self.guards.held(Guard::LateMemberTaints);
            let mut proposal = seen.state.clone();
            proposal.history.record_forced_epoch(election);
            leading.pending = Some(PendingCas::new(seen.version, proposal));
            effects.extend(leading.pending_cas());
            if is_taint {
                let broker = subscription.member.broker;
                effects.push(Effect::Warn(Warning::SurvivorLackedRecords { broker }));
            }
        }
        true
    }

    /// The election that lost records which the subscriber holds, and which are or may be committed.
    fn revealed_by(&self, subscription: &Subscription) -> Option<UncleanElection> {
        let rank = rank_of(subscription);
        let evidence = subscription.evidence;
        let survivor = self.survivor_behind(rank);
        let at_stake = match survivor {
            Some(_) => rank,
            None => rank_at(evidence?.committed),
        };
        let epochs = &self.log.epochs;
        if epochs.covers(self.log.end, at_stake) {
            return None;
        }
        let mut starts = epochs.starts().iter().copied();
        let (epoch, start) = starts.find(|(epoch, _)| Some(*epoch) > subscription.last_epoch)?;
        let content = evidence.map_or(rank, |evidence| rank_at(evidence.content));
        let loss = if epochs.covers(self.log.end, at_stake.min(content)) {
            Loss::Bookkeeping
        } else {
            // The two logs share at most one message for each offset below that start.
            let committed = evidence.map_or(0, |evidence| evidence.committed_messages);
            Loss::AtLeast { messages: committed.saturating_sub(start.0) }
        };
        let mut elections = self.metadata.as_ref()?.state.history.elections.iter();
        let elected = elections.find(|election| election.epoch == epoch).map(|it| it.to);
        let by = survivor.map(|survivor| survivor.by).or(elected).or(self.incarnation)?;
        Some(self.forced((epoch, start), by, loss))
    }

    /// The record of an `epoch` that `by` began at `end`.
    fn forced(&self, (epoch, end): (Epoch, Offset), by: BrokerLife, loss: Loss) -> UncleanElection {
        UncleanElection {
            epoch,
            by,
            at_ms: self.wall_ms,
            end,
            lost: loss.messages(),
            maybe_more_lost: matches!(loss, Loss::AtLeast { .. }),
            cleared: None,
        }
    }
}
