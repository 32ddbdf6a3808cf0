//! Applying queue metadata read from the coordinator: rejects stale or rolled-back state, then
//! moves the replica into the role that the state assigns.

use std::time::Instant;

use bellwether_coordinator::coordinator::Version;
use bellwether_coordinator::election::was_handed_over;
use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerIncarnation, Offset};

use crate::{Effect, Guard, Replica, Role, VersionedState};

impl Replica {
    /// Applies a state read from the coordinator. Ignores versions older than the last one applied.
    pub(crate) fn apply_metadata(
        &mut self,
        now: Instant,
        state: QueueState,
        version: Version,
        synced: bool,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(seen) = &self.metadata {
            if version < seen.version {
                return self.guards.held(Guard::OlderStateIgnored);
            }
            if state.epoch < seen.state.epoch {
                self.guards.held(Guard::EpochRegressionStopsReplica);
                return self.stop(
                    format!(
                        "the coordinator holds epoch {} although epoch {} was seen: it was \
                         restored to an older state. Restore its newer state, or start all brokers \
                         with an empty chroot and run `bellwether cluster rebuild`",
                        state.epoch, seen.state.epoch
                    ),
                    effects,
                );
            }
        }
        if let Some(last) = self.log.epochs.last().filter(|last| *last > state.epoch) {
            // A lagging server can return an old state. Only a synced read proves a rollback.
            if !synced {
                self.guards.held(Guard::StaleStateIsReread);
                return self.refresh_metadata(now, effects);
            }
            self.guards.held(Guard::EpochRegressionStopsReplica);
            return self.stop(
                format!(
                    "the coordinator holds epoch {} although the log here has epoch {last}: it was \
                     restored to an older state. Restore its newer state, or start all brokers \
                     with an empty chroot and run `bellwether cluster rebuild`",
                    state.epoch
                ),
                effects,
            );
        }
        if let Some((epoch, before)) = self.abandoned_election.filter(|_| synced) {
            // The session that sent the CAS has ended, so the CAS can no longer apply. If the old
            // epoch is still current, unfence it.
            self.abandoned_election = None;
            if state.epoch == epoch && self.fenced_epoch == Some(epoch) {
                self.fenced_epoch = before;
                self.guards.held(Guard::UnfenceInNewSession);
            }
        }
        if state.history.forced_epoch() > self.last_forced_epoch() {
            // What an older leader committed may have been given up.
            self.known_committed = Offset(0);
        }
        self.metadata = Some(VersionedState { state, version });
        self.metadata_synced |= synced && self.incarnation.is_some();
        if self.metadata_synced {
            self.reread_after = None;
            self.update_role(now, effects);
            self.apply_resignation_metadata(now, effects);
            self.maybe_start_removal(now, effects);
        } else if self.incarnation.is_some() {
            self.guards.held(Guard::RoleRequiresSyncedRead);
            self.refresh_metadata(now, effects);
        }
    }

    /// Updates the role to match the last state read.
    fn update_role(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let (Some(seen), Some(incarnation)) = (self.metadata.clone(), self.incarnation) else {
            return;
        };
        let epoch = seen.state.epoch;
        match &mut self.role {
            Role::Stopped { .. } => return,
            Role::Leader(leading) if leading.epoch == epoch => {
                if seen.state.leader == Some(incarnation) {
                    return self.apply_isr_metadata(now, effects);
                }
                // Only this broker writes the state during its epoch, so it has resigned.
            }
            Role::Candidate(standing) => {
                if seen.version <= standing.version {
                    // The CAS may still apply, so reading the old version decides nothing.
                    return self.guards.held(Guard::ElectionCasStaysUndecided);
                }
                if epoch == standing.old_epoch {
                    // The CAS lost and the old epoch continues, so unfence it.
                    let before = standing.fenced_before;
                    self.fenced_epoch = before;
                    self.role = Role::Idle;
                    self.guards.held(Guard::UnfenceAfterLostElection);
                }
            }
            Role::Follower(following)
                if following.epoch == epoch && Some(following.leader) == seen.state.leader =>
            {
                return self.maybe_start_election(now, effects);
            }
            Role::Removing(parting) if seen.version <= parting.version => {
                return self.guards.held(Guard::RemovalCasStaysUndecided);
            }
            Role::Idle | Role::Follower(_) | Role::Leader(_) | Role::Removing(_) => {}
        }
        self.assume_role(now, &seen.state, incarnation, effects);
    }

    fn assume_role(
        &mut self,
        now: Instant,
        state: &QueueState,
        incarnation: BrokerIncarnation,
        effects: &mut Vec<Effect>,
    ) {
        // This replica may have campaigned after the old leader had already handed over to it. That
        // is not a win: the old leader has stopped delivering.
        let won = matches!(&self.role, Role::Candidate(standing) if standing.old_epoch < state.epoch && state.leader == Some(incarnation))
            && !was_handed_over(state);
        match state.leader {
            Some(leader) if leader == incarnation => {
                if self.is_named_for_lost_log(state) {
                    self.guards.held(Guard::LeaderWithDiscardedLogResigns);
                    let store = self.identity.member.store;
                    let why = "its log on this broker is corrupt, and it was named as leader before that was known";
                    return self.discard_log(now, store, why.to_owned(), effects);
                }
                if !state.isr.contains(&self.identity.member) {
                    self.guards.held(Guard::LeaderOutsideIsrStops);
                    let why = "the coordinator names this broker as leader, but its replica is not in the ISR";
                    return self.stop(why.to_owned(), effects);
                }
                if !self.is_unfenced(state.epoch) || self.log.epochs.last() == Some(state.epoch) {
                    // This broker led the epoch before, in this or an earlier incarnation. An epoch
                    // is never resumed.
                    self.guards.held(Guard::EpochNeverLedTwice);
                    self.leave_role(now, effects);
                    return self.maybe_start_election(now, effects);
                }
                if self.decline_if_stalled(now, won, effects) {
                    return self.guards.held(Guard::StalledBrokerDeclinesLeadership);
                }
                // A leader hands over only to a follower that holds its whole log.
                self.is_verified |= !won;
                self.is_verified |= matches!(&self.role, Role::Candidate(it) if it.is_complete);
                self.become_leader(now, state.clone(), won, effects);
            }
            Some(leader)
                if leader.broker != incarnation.broker && self.is_unfenced(state.epoch) =>
            {
                self.leave_role(now, effects);
                self.candidacy = None;
                self.become_follower(now, leader, state.epoch, effects);
                self.maybe_start_election(now, effects);
            }
            Some(_) | None => {
                if state.leader.is_some_and(|leader| leader.broker != incarnation.broker) {
                    self.guards.held(Guard::FencedEpochNotFollowed);
                }
                self.leave_role(now, effects);
                self.maybe_start_election(now, effects);
            }
        }
    }
}
