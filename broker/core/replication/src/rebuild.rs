//! Rebuilding a replica whose log is corrupt. Once another replica is known to be available, this
//! one discards its log and rejoins as a new member, with a new store id, starting from a snapshot.
//!
//! The new identity protects guarantee G1: leaders rely on what the old member reported durable,
//! and must not expect the rebuilt member to have those records.

use std::time::Instant;

use bellwether_coordinator::records::QueueState;
use bellwether_protocol::ids::{BrokerIncarnation, Member, Offset, StoreId};

use crate::progress::FollowerProgress;
use crate::{Effect, Guard, LogState, Replica, Role};

/// Whether the local log may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogHealth {
    Valid,
    /// Corrupt, but the readable part stays in use because no other replica is known to be
    /// available.
    CorruptInUse,
    /// Corrupt and discarded. Once the state no longer names this broker as leader, the replica
    /// takes this store id.
    Discarded(StoreId),
    /// A new member, empty until a snapshot is installed.
    AwaitingSnapshot,
}

impl Replica {
    /// This replica's member identity, which changes on a rebuild.
    #[must_use]
    pub fn member(&self) -> Member {
        self.identity.member
    }

    /// Whether the local log was discarded and not yet replaced. It must not be read, written or
    /// used to answer a peer.
    #[must_use]
    pub fn awaits_snapshot(&self) -> bool {
        match self.log_health {
            LogHealth::Valid | LogHealth::CorruptInUse => false,
            LogHealth::Discarded(_) | LogHealth::AwaitingSnapshot => true,
        }
    }

    /// Whether no other replica is known to be available. Discarding the log would then lose the
    /// whole queue because of a partial corruption (guarantees G1 and G10).
    ///
    /// A leader counts ISR members that have reported a durable offset. A follower counts its
    /// leader only after that has answered, since it could be permanently gone without anyone
    /// knowing yet.
    #[must_use]
    pub fn is_last_replica(&self, now: Instant) -> bool {
        if self.awaits_snapshot() {
            return false;
        }
        match &self.role {
            Role::Stopped { .. } => false,
            Role::Leader(_) => !self.has_eligible_successor(now),
            Role::Follower(following) => {
                !following.is_reconciled() || self.has_departed(following.leader)
            }
            Role::Idle | Role::Candidate(_) | Role::Removing(_) => true,
        }
    }

    /// A lagging follower does not count, because it may be frozen or have a dead disk. The
    /// exception is one that holds everything that can be streamed to it, which could never catch
    /// up (guarantee G10).
    fn has_eligible_successor(&self, now: Instant) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        let is_eligible = |other: &FollowerProgress| {
            other.subscribed
                && other.durable.is_some()
                && (!other.has_failed(now, &self.timing, self.log.end)
                    || !other.dead && other.durable == other.blocked_at)
                && leading.stays_in_sync(other.member)
        };
        self.connected && leading.followers.iter().any(is_eligible)
    }

    pub(crate) fn handle_stream_blocked(&mut self, to: BrokerIncarnation, at: Offset) {
        let Role::Leader(leading) = &mut self.role else { return };
        if let Some(other) =
            leading.followers.iter_mut().find(|other| other.incarnation == Some(to))
        {
            other.blocked_at = Some(at);
        }
    }

    /// Marks the log as corrupt but still in use. A follower subscribes again and stops reporting
    /// its durable offset. Otherwise a leader and a follower that find corruption at the same time
    /// could each discard their log in reliance on the other. Either the leader gets the
    /// subscription first and has no eligible successor, or it no longer leads and answers
    /// accordingly.
    pub(crate) fn handle_log_corrupt(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.log_health == LogHealth::Valid {
            self.log_health = LogHealth::CorruptInUse;
            self.resubscribe(now, effects);
        }
    }

    pub(crate) fn discard_log(
        &mut self,
        now: Instant,
        store: StoreId,
        why: String,
        effects: &mut Vec<Effect>,
    ) {
        self.log_health = LogHealth::Discarded(store);
        self.stop_and_resign(now, why, effects);
        self.maybe_start_rebuild(now, effects);
    }

    /// Whether the state names this broker as leader as the member from before the rebuild. That
    /// happens when an earlier CAS applies late, or an uninformed leader hands over to it. It must
    /// not lead, and no other member can while it is named.
    pub(crate) fn is_named_for_lost_log(&self, state: &QueueState) -> bool {
        self.log_health == LogHealth::AwaitingSnapshot
            || self.rebuilt && !state.isr.contains(&self.identity.member)
    }

    /// Starts the rebuild once the state no longer names this broker as leader. Until then no
    /// member may campaign, and the rebuilt replica could be asked to lead with an empty log.
    pub(crate) fn maybe_start_rebuild(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let LogHealth::Discarded(store) = self.log_health else { return };
        if self.is_resignation_pending() {
            return self.guards.held(Guard::RebuildWaitsForLeaderChange);
        }
        self.guards.held(Guard::CorruptReplicaRejoinsEmpty);
        self.log_health = LogHealth::AwaitingSnapshot;
        self.rebuilt = true;
        // The new member has acknowledged nothing.
        self.is_verified = true;
        self.resign_reason = None;
        self.identity.member.store = store;
        // As after a restart, wait out the old member's lease grants.
        self.identity.started = now;
        self.log = LogState::default();
        self.known_committed = self.log.high_watermark;
        self.metadata_synced = false;
        self.deferred_subscriptions.clear();
        self.reread_after = None;
        self.role = Role::Idle;
        effects.push(Effect::RebuildStarted);
        if self.incarnation.is_some() {
            self.refresh_metadata(now, effects);
        }
    }
}
