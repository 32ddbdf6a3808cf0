//! Leadership with a stalled or full disk. The leader resigns while it still can, and the replica
//! neither campaigns nor leads until the disk is healthy again.
//!
//! Appends that were not synced have an unknown outcome, as in any loss of leadership (guarantee
//! G11). They were never confirmed, because a confirm needs the leader's own disk.

use std::time::{Duration, Instant};

use bellwether_coordinator::coordinator::Version;
use bellwether_protocol::ids::Member;

use crate::{Effect, Guard, Replica, Role};

/// The resignation reason stored in the queue state, for operators.
const REASON_STALLED: &str = "its disk stalls: no write or sync returns";
/// The reason stored by a replica that was named leader and never led.
const REASON_DECLINED: &str = "its disk stalls: it declined the leadership";
/// The reason stored by a leader whose appends wait for disk space.
const REASON_JOURNAL_FULL: &str = "its journal is full and its appends are blocked";
/// The status of a replica whose disk is recovering from a stall.
const REASON_RECOVERING: &str = "its disk stalled and is still recovering";

/// How long a member with a recovering or full disk lets the others campaign first. A healthy
/// member campaigns within milliseconds, so after this delay the others are probably no better off,
/// as when shared storage stalls.
const CAMPAIGN_DELAY: Duration = Duration::from_secs(3);

/// Whether the local disk is stalled, recovering or full.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskHealth {
    /// Stalled or still recovering. The replica neither campaigns nor leads if another can.
    stalled: bool,
    /// Syncs complete again, but the recovery period has not passed.
    recovering: bool,
    /// Since when the journal has had no space for another segment. The replica lets others
    /// campaign first.
    full_since: Option<Instant>,
    /// The state version, and since when only the disk has kept this member from campaigning. An
    /// unchanged version means that no other member was elected.
    leaderless_since: Option<(Version, Instant)>,
}

impl DiskHealth {
    pub fn set_stalled(&mut self, stalled: bool) {
        *self = DiskHealth { stalled, recovering: false, ..*self };
    }

    pub fn set_recovering(&mut self) {
        self.recovering = self.stalled;
    }

    pub fn set_full(&mut self, now: Instant, full: bool) {
        self.full_since = full.then(|| self.full_since.unwrap_or(now));
    }

    /// Whether it may campaign once `CAMPAIGN_DELAY` has passed.
    pub fn is_deferring_campaign(&self) -> bool {
        (self.recovering || self.full_since.is_some()) && self.leaderless_since.is_some()
    }
}

impl Replica {
    /// Handles a stalled or healthy disk. The event repeats during a stall, so a leader with no
    /// possible successor resigns as soon as one appears.
    pub(crate) fn handle_disk_stalled(
        &mut self,
        now: Instant,
        stalls: bool,
        effects: &mut Vec<Effect>,
    ) {
        self.disk.set_stalled(stalls);
        if !stalls {
            return self.maybe_start_election(now, effects);
        }
        if self.has_possible_successor(now) {
            self.guards.held(Guard::StalledLeaderResigns);
            self.step_down(now, REASON_STALLED, effects);
        } else if let Role::Leader(_) = self.role {
            self.guards.held(Guard::StalledLeaderWithoutSuccessorStays);
        }
    }

    pub(crate) fn handle_disk_recovering(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.disk.set_recovering();
        self.maybe_start_election(now, effects);
    }

    pub(crate) fn handle_journal_full(
        &mut self,
        now: Instant,
        full: bool,
        effects: &mut Vec<Effect>,
    ) {
        self.disk.set_full(now, full);
        self.maybe_start_election(now, effects);
    }

    /// Since when the journal has been full, if this replica leads and has appends that are not
    /// durable.
    pub(crate) fn blocked_by_full_journal_since(&self) -> Option<Instant> {
        let waits = matches!(self.role, Role::Leader(_)) && self.log.durable < self.log.end;
        self.disk.full_since.filter(|_| waits)
    }

    /// Resigns if the journal is full. Such a leader can neither commit nor hand over, and no
    /// member may campaign while it is named (guarantee G10). It first gives a handover the lag
    /// limit to finish. It also needs a member with free space, or `min_isr` of them if it is
    /// serving.
    pub(crate) fn resign_if_journal_full(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(since) = self.blocked_by_full_journal_since() else { return };
        let min_isr = self.metadata.as_ref().map_or(1, |seen| seen.state.min_isr);
        let needed = if self.serving_epoch().is_some() { usize::from(min_isr) } else { 1 };
        let mut with_room = self.possible_successors(now);
        with_room.retain(|member| !self.unready.contains(&member.broker));
        if now >= since + self.timing.lag_limit && with_room.len() >= needed {
            self.step_down(now, REASON_JOURNAL_FULL, effects);
        }
    }

    /// Whether another ISR member could be elected. Without one, resigning would only stop a queue
    /// that could continue when the sync completes (guarantee G10).
    pub(crate) fn has_possible_successor(&self, now: Instant) -> bool {
        !self.possible_successors(now).is_empty()
    }

    /// The ISR members that could be elected. A frozen or stalled follower does not count, even if
    /// connected. Deferred subscribers count, because no follower is answered until the epoch start
    /// is synced.
    pub(crate) fn possible_successors(&self, now: Instant) -> Vec<Member> {
        let Role::Leader(leading) = &self.role else { return Vec::new() };
        let follows = leading
            .followers
            .iter()
            .filter(|other| other.subscribed && !other.has_failed(now, &self.timing, self.log.end));
        let asking =
            self.deferred_subscriptions.iter().filter(|(_, asked)| asked.epoch == leading.epoch);
        let there = follows.map(|other| other.member).chain(asking.map(|(_, asked)| asked.member));
        there.filter(|member| self.connected && leading.committed_isr.contains(member)).collect()
    }

    /// The disk problem that keeps this replica from leading, for operators.
    #[must_use]
    pub fn disk_trouble(&self) -> Option<&'static str> {
        self.disk.stalled.then_some(if self.disk.recovering {
            REASON_RECOVERING
        } else {
            REASON_STALLED
        })
    }

    /// Whether its disk or a rack rollout makes it let the others campaign first. If none does
    /// within `CAMPAIGN_DELAY` and syncs complete, it campaigns anyway; otherwise the queue would
    /// have no leader until a disk fully recovered (guarantee G10). Campaigning is safe for any ISR
    /// member.
    pub(crate) fn defers_campaign(&mut self, now: Instant) -> bool {
        let version = self.metadata.as_ref().map(|seen| seen.version);
        let unhealthy = self.disk.stalled
            || self.disk.full_since.is_some()
            || self.is_ahead_of_rollout(self.identity.member.broker);
        let Some(version) = version.filter(|_| unhealthy && self.can_campaign()) else {
            self.disk.leaderless_since = None;
            return false;
        };
        let since = self
            .disk
            .leaderless_since
            .filter(|(at, _)| *at == version)
            .map_or(now, |(_, since)| since);
        self.disk.leaderless_since = Some((version, since));
        self.disk.stalled && !self.disk.recovering || now < since + CAMPAIGN_DELAY
    }

    // Step down before writing the resignation. Otherwise, if the sync completed in between, this
    // leader could confirm records that an immediately elected successor lacks (guarantee G2), or
    // deliver concurrently with it (G3).
    pub(crate) fn step_down(&mut self, now: Instant, why: &str, effects: &mut Vec<Effect>) {
        self.leave_role(now, effects);
        self.resign_reason = Some(why.to_owned());
        self.resign(now, effects);
    }

    /// Declines an epoch assigned by election or handover while the disk is stalled, and returns
    /// `true`. That epoch is never led. A member that `won` with a recovering disk accepts, because
    /// no other member campaigned.
    pub(crate) fn decline_if_stalled(
        &mut self,
        now: Instant,
        won: bool,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let stalls = self.disk.stalled && !(won && self.disk.recovering);
        let Some(seen) = self.metadata.as_ref().filter(|seen| stalls && seen.state.isr.len() > 1)
        else {
            return false;
        };
        let epoch = seen.state.epoch;
        self.leave_role(now, effects);
        self.fence_epoch(now, epoch);
        // The previous leader may deliver until its lease expires, and a successor to a resigned
        // leader does not wait.
        self.deliver_from = Some(now + self.timing.lease_grant);
        self.resign_reason = Some(REASON_DECLINED.to_owned());
        self.resign(now, effects);
        true
    }

    /// Applies a state read during a resignation: done if this broker is no longer named leader,
    /// otherwise retried.
    pub(crate) fn apply_resignation_metadata(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if matches!(self.role, Role::Stopped { .. }) || self.resign_reason.is_none() {
            return;
        }
        if self.is_resignation_pending() {
            self.resign(now, effects);
        } else {
            self.resign_reason = None;
        }
    }
}
