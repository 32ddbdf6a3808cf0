//! Recording a loss in the queue state, so that it is never silent (guarantee G22).
//!
//! An election records what its verdict proves. A replica that returns later may prove more: it has
//! committed or heard of records that the leader lacks, or is ahead of a sole survivor. The leader
//! records that before it answers the replica, which then sets its log aside.

use bellwether_coordinator::records::{
    LeaderHistory, QueueState, SoleSurvivor, UncleanElection, UnknownFields,
};
use bellwether_coordinator::recovery::{Clearance, Loss};
use bellwether_log::LogRank;
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset};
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
            Clearance::Verified | Clearance::Complete if !loss.is_short() => return,
            Clearance::Verified
            | Clearance::Complete
            | Clearance::OnlyMember
            | Clearance::Compared => {}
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
            proposal.history.inherited_messages = self.inherited_messages(epoch);
            proposal.history.unverified_epoch = Some(epoch);
        }
        proposal.history.first_unverified_epoch.get_or_insert(epoch);
        // A sole survivor may reuse offsets without knowing it (G24).
        let is_fenced = clearance == Clearance::SoleSurvivor;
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

    /// The value of [`LeaderHistory::inherited_messages`] if this log wins `epoch`.
    pub(crate) fn inherited_messages(&self, epoch: Epoch) -> Option<(Epoch, u64)> {
        self.contents().map(|contents| (epoch, contents.messages))
    }

    /// Records the loss that a subscriber reveals. Returns whether its answer must wait for that.
    pub(crate) fn taint_before_answering(
        &mut self,
        subscription: &Subscription,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some(seen) = &self.metadata else { return false };
        let revealed = [self.shown_by_log(subscription), self.shown_by_hearing(subscription)];
        let unrecorded = revealed.into_iter().flatten().find_map(|(seen_in, loss)| {
            Some((self.history_with(subscription, seen_in, loss)?, loss))
        });
        let Some((history, loss)) = unrecorded else { return false };
        let Role::Leader(leading) = &mut self.role else { return true };
        if leading.pending.is_none() && !leading.is_handing_over() {
            self.guards.held(Guard::LateMemberTaints);
            let proposal = QueueState { history, ..seen.state.clone() };
            leading.pending = Some(PendingCas::new(seen.version, proposal));
            effects.extend(leading.pending_cas());
            if loss != Loss::Bookkeeping {
                let broker = subscription.member.broker;
                effects.push(Effect::Warn(Warning::SurvivorLackedRecords { broker }));
            }
        }
        true
    }

    /// The loss of records which the subscriber holds, and which are or may be committed, with the
    /// last epoch before that loss.
    fn shown_by_log(&self, subscription: &Subscription) -> Option<(Epoch, Loss)> {
        let rank = rank_of(subscription);
        let evidence = subscription.evidence;
        let at_stake = match self.survivor_behind(rank) {
            Some(_) => rank,
            None => rank_at(evidence?.committed),
        };
        let epochs = &self.log.epochs;
        if epochs.covers(self.log.end, at_stake) {
            return None;
        }
        let seen_in = subscription.last_epoch.unwrap_or_default();
        let content = evidence.map_or(rank, |evidence| rank_at(evidence.content));
        if epochs.covers(self.log.end, at_stake.min(content)) {
            return Some((seen_in, Loss::Bookkeeping));
        }
        let committed = evidence.map_or(0, |evidence| evidence.committed_messages);
        let messages = committed.saturating_sub(self.messages_through(seen_in)?);
        Some((seen_in, Loss::AtLeast { messages }))
    }

    /// The loss of records of which the subscriber has only heard. Nobody knows what they were.
    fn shown_by_hearing(&self, subscription: &Subscription) -> Option<(Epoch, Loss)> {
        let (heard_in, _) = self.heard_beyond_log(subscription.evidence?)?;
        Some((heard_in, Loss::AtLeast { messages: 0 }))
    }

    /// An upper bound of the messages that were ever enqueued in this log up to the end of `epoch`.
    fn messages_through(&self, epoch: Epoch) -> Option<u64> {
        let history = &self.state()?.0.history;
        // Every message takes one offset.
        let (_, offsets) = self.first_epoch_after(epoch)?;
        let Some((counted_in, messages)) = history.inherited_messages else {
            return Some(offsets.0);
        };
        let is_of_this_log = self.log.epochs.starts().iter().any(|(held, _)| *held == counted_in);
        // A salvaged log no longer counts the messages that it has dropped, even if they were settled.
        let is_comparable = is_of_this_log && counted_in > epoch && history.salvage_gaps.is_empty();
        Some(if is_comparable { messages.min(offsets.0) } else { offsets.0 })
    }

    /// The history with the `loss` of the election after `seen_in`, unless it already has that.
    fn history_with(
        &self,
        subscription: &Subscription,
        seen_in: Epoch,
        loss: Loss,
    ) -> Option<Box<LeaderHistory>> {
        let (epoch, start) = self.first_epoch_after(seen_in)?;
        let mut history = self.state()?.0.history.clone();
        let survivor = self.survivor_behind(rank_of(subscription)).map(|survivor| survivor.by);
        let elected = history.elections.iter().find(|it| it.epoch == epoch).map(|it| it.to);
        let by = survivor.or(elected).or(self.incarnation)?;
        history.record_revealed(self.forced((epoch, start), by, loss), seen_in).then_some(history)
    }

    fn first_epoch_after(&self, epoch: Epoch) -> Option<(Epoch, Offset)> {
        self.log.epochs.starts().iter().copied().find(|(later, _)| *later > epoch)
    }

    /// The record of an `epoch` that `by` began at `end`.
    fn forced(
        &self,
        (epoch, end): (Epoch, Offset),
        by: BrokerIncarnation,
        loss: Loss,
    ) -> UncleanElection {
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
