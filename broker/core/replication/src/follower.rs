//! The follower role: log truncation, replication from the leader, and durability reports.
//!
//! A follower subscribes with its last epoch and log end. `reconcile` uses the leader's answer to
//! find where the logs diverge, and `truncate_log` removes the divergent tail. Once the logs agree,
//! the follower appends the leader's stream, reports its durable offset and adopts the leader's
//! high watermark.

use std::time::Instant;

use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset};
use bellwether_protocol::peer::Subscription;

use crate::partition::PreVotes;
use crate::rebuild::LogHealth;
use crate::{Effect, Event, Guard, Replica, Role};

/// The followed leader and the progress of reconciliation with it.
#[derive(Debug)]
pub(crate) struct FollowerState {
    pub epoch: Epoch,
    pub leader: BrokerIncarnation,
    pub pre_votes: PreVotes,
    /// When it began to follow. The leader had stopped granting leases to its predecessor by then.
    pub since: Instant,
    /// The highest high watermark that this leader has sent.
    pub high_watermark: Option<Offset>,
    /// The replica is no longer needed, but must compare its log with the leader's first.
    pub defers_removal: bool,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Not subscribed: the connection is down, or the leader did not know yet that it leads.
    /// Subscribes at `retry_at`, if set.
    Waiting { retry_at: Option<Instant> },
    /// Subscribed, and waiting to learn where the logs diverge.
    AwaitingEpochEnd,
    /// The logs agree: streamed batches are appended and the durable offset is reported.
    Replicating,
    /// A snapshot is being fetched.
    FetchingSnapshot,
}

impl FollowerState {
    pub fn wants_ticks(&self) -> bool {
        self.defers_removal || matches!(self.phase, Phase::Waiting { retry_at: Some(_) })
    }

    /// Whether the leader answered the last subscription, showing that it leads and holds this
    /// whole log.
    pub fn is_reconciled(&self) -> bool {
        self.phase == Phase::Replicating
    }
}

/// What to do with batches that a leader streamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admit {
    /// Append from this offset on. Earlier offsets are already in the log.
    From(Offset),
    /// Drop them: they are not from the followed leader, or the logs are not reconciled yet.
    Drop,
    /// They would leave a gap because a stream was interrupted. The caller drops them and the
    /// follower subscribes again.
    Gap,
}

impl Replica {
    /// The followed leader and its epoch, if any.
    #[must_use]
    pub fn followed_leader(&self) -> Option<(BrokerIncarnation, Epoch)> {
        match &self.role {
            Role::Follower(following) => Some((following.leader, following.epoch)),
            _ => None,
        }
    }

    /// The followed leader and its epoch, if this log may serve a stream's readers: it is verified,
    /// intact, in the ISR and being replicated, so its committed part is the leader's (guarantee G4).
    #[must_use]
    pub fn readable_under(&self) -> Option<(BrokerIncarnation, Epoch)> {
        let Role::Follower(following) = &self.role else { return None };
        let (state, _) = self.state()?;
        let is_readable = self.is_verified
            && self.log_health == LogHealth::Valid
            && following.is_reconciled()
            && state.isr.contains(&self.identity.member);
        is_readable.then_some((following.leader, following.epoch))
    }

    /// The epoch of the leader whose snapshot is awaited. No other snapshot may replace the log:
    /// once a replica has reconciled, its leader relies on what it reported (guarantee G1).
    #[must_use]
    pub fn snapshot_epoch(&self) -> Option<Epoch> {
        match &self.role {
            Role::Follower(f) if f.phase == Phase::FetchingSnapshot => Some(f.epoch),
            _ => None,
        }
    }

    /// The last epoch whose leader may have lacked confirmed records. An older log may hold their only
    /// copy (guarantee G23).
    #[must_use]
    pub fn last_lossy_epoch(&self) -> Epoch {
        let Some((state, _)) = self.state() else { return Epoch(0) };
        let survivor = state.history.sole_survivors.last().map(|survivor| survivor.epoch);
        let unverified = survivor.max(state.history.unverified_epoch);
        self.last_forced_epoch().max(unverified.unwrap_or_default())
    }

    /// Where `event` would truncate records that may have been confirmed. The caller must set their
    /// messages aside before it steps the event (guarantee G23). The high watermark does not bound
    /// such records, because it lags, most of all after a restart.
    #[must_use]
    pub fn lossy_truncation(&self, event: &Event) -> Option<Offset> {
        let Event::EpochEnd { from, epoch, last_epoch, end, number } = *event else { return None };
        let is_awaited = number == self.subscription_number
            && self.phase_with(from, epoch) == Some(Phase::AwaitingEpochEnd);
        let to = self.end_to_keep(last_epoch, end);
        let rank = self.log_rank();
        let is_lossy = to < rank.end && rank.epoch < self.last_lossy_epoch();
        let truncates = to >= self.log.high_watermark && self.reason_to_set_aside(to).is_none();
        (is_awaited && is_lossy && truncates).then_some(to)
    }

    /// Whether the disk may hold confirmed messages that the leader lacks, and that are not set aside.
    pub(crate) fn may_hold_last_copy(&self) -> bool {
        let Role::Follower(following) = &self.role else { return true };
        let leader_holds_log = match following.phase {
            Phase::Replicating => true,
            // A salvaged log has the same epochs, and fewer messages.
            Phase::FetchingSnapshot => !self.awaits_snapshot() && !self.is_superseded(),
            Phase::Waiting { .. } | Phase::AwaitingEpochEnd => false,
        };
        !leader_holds_log && self.log_rank().epoch < self.last_lossy_epoch()
    }

    /// Whether the comparison with a leader's log is still to come, and may set messages aside.
    #[must_use]
    pub fn may_set_aside(&self) -> bool {
        let is_older = self.log_rank().epoch < self.last_lossy_epoch();
        is_older && !self.is_leading() && self.stop_reason().is_none() && self.may_hold_last_copy()
    }

    /// Decides whether batches starting at `base`, streamed by `from` in `epoch`, may be appended.
    pub fn admit(
        &mut self,
        now: Instant,
        from: BrokerIncarnation,
        epoch: Epoch,
        base: Offset,
    ) -> Admit {
        let end = self.log.end;
        match &self.role {
            Role::Follower(f)
                if f.leader == from && f.epoch == epoch && f.phase == Phase::Replicating =>
            {
                if base <= end {
                    return Admit::From(end);
                }
                // The old stream is still in flight. Subscribe again after it has drained.
                self.set_phase(Phase::Waiting { retry_at: Some(now + self.timing.retry) });
                self.guards.held(Guard::StreamGapRefused);
                Admit::Gap
            }
            Role::Follower(f) if f.leader == from && f.epoch == epoch => {
                self.guards.held(Guard::StreamBeforeAgreementDropped);
                Admit::Drop
            }
            _ => {
                self.guards.held(Guard::NonLeaderBatchDropped);
                Admit::Drop
            }
        }
    }

    /// Records that streamed batches were appended and the log now ends at `end`. `starts` holds
    /// the first offsets of new epochs.
    pub fn record_replicated(&mut self, starts: &[(Epoch, Offset)], end: Offset) {
        for (epoch, base) in starts {
            if self.log.epochs.last() != Some(*epoch) {
                self.log.epochs.append(*epoch, *base);
            }
        }
        self.log.end = end;
    }

    pub(crate) fn become_follower(
        &mut self,
        now: Instant,
        leader: BrokerIncarnation,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_superseded() {
            // After an unclean election, an older leader's high watermark no longer applies.
            self.known_committed = Offset(0);
        }
        self.role = Role::Follower(FollowerState {
            epoch,
            leader,
            pre_votes: PreVotes::default(),
            since: now,
            high_watermark: None,
            defers_removal: false,
            phase: Phase::Waiting { retry_at: None },
        });
        self.subscribe(now, effects);
    }

    /// Asks the leader to stream. If the connection is down, [`crate::Event::OutboundUp`] repeats
    /// the request.
    fn subscribe(&mut self, _now: Instant, effects: &mut Vec<Effect>) {
        let Role::Follower(following) = &self.role else { return };
        let (leader, epoch) = (following.leader, following.epoch);
        if self.awaits_snapshot() {
            effects.push(Effect::FetchSnapshot { leader, epoch });
            return self.set_phase(Phase::FetchingSnapshot);
        }
        self.subscription_number += 1;
        let subscription = Subscription {
            queue: self.identity.queue,
            epoch,
            member: self.identity.member,
            last_epoch: self.log.epochs.last(),
            log_end: self.log.end,
            number: self.subscription_number,
            rank: self.reported_rank(),
            evidence: Some(self.describe_log().evidence()),
        };
        effects.push(Effect::Subscribe { leader, subscription });
        self.set_phase(Phase::AwaitingEpochEnd);
    }

    /// Subscribes again, discarding the leader's earlier answer.
    pub(crate) fn resubscribe(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if matches!(&self.role, Role::Follower(following) if following.phase != Phase::FetchingSnapshot)
        {
            self.subscribe(now, effects);
        }
    }

    fn set_phase(&mut self, phase: Phase) {
        if let Role::Follower(following) = &mut self.role {
            following.phase = phase;
        }
    }

    fn phase_with(&self, from: BrokerIncarnation, epoch: Epoch) -> Option<Phase> {
        match &self.role {
            Role::Follower(f) if f.leader == from && f.epoch == epoch => Some(f.phase),
            _ => None,
        }
    }

    pub(crate) fn handle_outbound_up(
        &mut self,
        now: Instant,
        peer: BrokerIncarnation,
        effects: &mut Vec<Effect>,
    ) {
        self.unreachable.retain(|(broker, _)| *broker != peer.broker);
        match &self.role {
            Role::Follower(f) if f.leader == peer && f.phase != Phase::FetchingSnapshot => {
                self.subscribe(now, effects);
            }
            // The leader's broker has a new incarnation, so the followed one is gone.
            Role::Follower(f) if f.leader.broker == peer.broker && f.leader != peer => {
                self.guards.held(Guard::RereadAfterLeaderRestart);
                self.refresh_metadata(now, effects);
            }
            _ => {}
        }
    }

    pub(crate) fn handle_outbound_down(&mut self, _now: Instant, peer: BrokerIncarnation) {
        if let Role::Follower(f) = &mut self.role
            && f.leader == peer
            && f.phase != Phase::FetchingSnapshot
        {
            f.phase = Phase::Waiting { retry_at: None };
        }
    }

    /// Truncates the log where it diverges from the leader's, and subscribes again until both
    /// agree.
    ///
    /// The truncation point comes from the epoch history, never from the high watermark: a
    /// follower's high watermark lags, so truncating to it would drop committed records.
    pub(crate) fn reconcile(
        &mut self,
        now: Instant,
        from: BrokerIncarnation,
        epoch: Epoch,
        last_epoch: Option<Epoch>,
        end: Offset,
        effects: &mut Vec<Effect>,
    ) {
        if self.phase_with(from, epoch) != Some(Phase::AwaitingEpochEnd) {
            return self.guards.held(Guard::UnrequestedEpochEndIgnored);
        }
        let keep = self.end_to_keep(last_epoch, end);
        if keep > self.log.high_watermark {
            self.guards.held(Guard::KeepsAboveHighWatermark);
        }
        if keep < self.log.end {
            self.guards.held(Guard::TruncateAtDivergence);
            if self.truncate_log(keep, effects) {
                // The leader starts streaming once a subscription shows a matching log.
                self.subscribe(now, effects);
            }
        } else if self.log.epochs.last() == last_epoch {
            self.set_phase(Phase::Replicating);
            self.verify_if_caught_up();
            self.report_durable(effects);
        } else {
            self.subscribe(now, effects);
        }
    }

    /// How much of the log remains after the leader's answer that `last_epoch` ends at `end`.
    fn end_to_keep(&self, last_epoch: Option<Epoch>, end: Offset) -> Offset {
        match last_epoch {
            // The leader has no epoch this old, so it holds nothing of this log.
            None => Offset(0),
            Some(theirs) => match self.log.epochs.end_of(theirs, self.log.end) {
                Some((shared, my_end)) if shared == theirs => my_end.min(end),
                // The leader's epoch is not in this log: keep the older epochs and ask again.
                Some((_, my_end)) => my_end,
                None => Offset(0),
            },
        }
    }

    /// Truncates the log at `to` and returns `true`. Never truncates below the high watermark: the
    /// replica stops instead, or is superseded.
    fn truncate_log(&mut self, to: Offset, effects: &mut Vec<Effect>) -> bool {
        if let Some(why) = self.reason_to_set_aside(to) {
            self.guards.held(Guard::SupersededLogSetAside);
            self.set_phase(Phase::Waiting { retry_at: None });
            effects.push(Effect::Superseded { from: to, why });
            return false;
        }
        if to < self.log.high_watermark {
            self.guards.held(Guard::CommittedNeverTruncated);
            self.stop(
                format!(
                    "the leader's log ends at {to}, below offset {}, which is committed here: this \
                     replica is left unchanged. Compare the replicas before deleting anything",
                    self.log.high_watermark
                ),
                effects,
            );
            return false;
        }
        effects.push(Effect::Truncate { to });
        self.log.epochs.truncate(to);
        self.log.end = to;
        self.log.durable = self.log.durable.min(to);
        true
    }

    /// Why the log must be set aside and rebuilt instead of truncated at `to`, if it must. Truncation
    /// cannot undo applied records, and must not erase what may have been confirmed.
    fn reason_to_set_aside(&self, to: Offset) -> Option<String> {
        let rank = self.log_rank();
        let committed = self.log.high_watermark;
        if to < rank.end && self.survivor_behind(rank).is_some() {
            return Some(format!(
                "a sole survivor was elected with a log that ends at {to}, but this replica reaches {}",
                rank.end
            ));
        }
        if to >= committed {
            return None;
        }
        // The leader taints the queue before it answers, but that state may not have arrived here.
        if self.is_superseded() || rank.epoch < self.last_lossy_epoch() {
            return Some(format!(
                "an unclean election forced a leader whose log ends at {to}, but this replica is \
                 committed up to {committed}"
            ));
        }
        let why = format!("the leader lacks committed epoch starts from {to} on, and nothing else");
        self.log.epochs.has_only_starts(to, committed).then_some(why)
    }

    /// Reports the durable offset to the leader, but only once the logs agree.
    fn report_durable(&mut self, effects: &mut Vec<Effect>) {
        if self.log_health == LogHealth::CorruptInUse {
            return self.guards.held(Guard::CorruptLogNotReportedDurable);
        }
        if let Role::Follower(f) = &self.role
            && f.phase == Phase::Replicating
        {
            effects.push(Effect::ReportDurable {
                leader: f.leader,
                epoch: f.epoch,
                end: self.log.durable,
            });
        } else {
            self.guards.held(Guard::ReportWaitsForAgreement);
        }
    }

    pub(crate) fn follower_durable(&mut self, effects: &mut Vec<Effect>) {
        self.report_durable(effects);
    }

    pub(crate) fn handle_not_leading(
        &mut self,
        now: Instant,
        from: BrokerIncarnation,
        epoch: Epoch,
        seen: Epoch,
        effects: &mut Vec<Effect>,
    ) {
        if self.phase_with(from, epoch).is_none() {
            return;
        }
        self.set_phase(Phase::Waiting { retry_at: Some(now + self.timing.retry) });
        if seen > epoch {
            self.refresh_metadata(now, effects);
        }
    }

    pub(crate) fn handle_snapshot_needed(
        &mut self,
        from: BrokerIncarnation,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) {
        if matches!(
            self.phase_with(from, epoch),
            Some(Phase::AwaitingEpochEnd | Phase::Replicating)
        ) {
            self.set_phase(Phase::FetchingSnapshot);
            effects.push(Effect::FetchSnapshot { leader: from, epoch });
        }
    }

    pub(crate) fn handle_snapshot_installed(
        &mut self,
        now: Instant,
        at: Offset,
        epochs: Vec<(Epoch, Offset)>,
        effects: &mut Vec<Effect>,
    ) {
        match bellwether_log::EpochHistory::new(epochs) {
            Ok(epochs) => self.log.epochs = epochs,
            Err(error) => {
                return self
                    .stop(format!("a snapshot's epochs are not in order: {error:?}"), effects);
            }
        }
        self.log_health = LogHealth::Valid;
        self.log.start = at;
        self.log.end = at;
        self.log.durable = at;
        if at > self.log.high_watermark {
            self.log.high_watermark = at;
            effects.push(Effect::HighWatermark { end: at });
        }
        // Any subscription sent meanwhile, to this leader or the next, described the replaced log
        // (guarantee G10).
        self.subscribe(now, effects);
        // A salvage installs its log after it has made this member the ISR.
        self.maybe_start_election(now, effects);
    }

    pub(crate) fn handle_snapshot_failed(&mut self, now: Instant, epoch: Epoch) {
        let retry_at = Some(now + self.timing.retry * 8);
        if let Role::Follower(f) = &mut self.role
            && f.epoch == epoch
            && f.phase == Phase::FetchingSnapshot
        {
            f.phase = Phase::Waiting { retry_at };
        }
    }

    pub(crate) fn handle_leader_high_watermark(
        &mut self,
        from: BrokerIncarnation,
        epoch: Epoch,
        high_watermark: Offset,
        effects: &mut Vec<Effect>,
    ) {
        let Some(phase) = self.phase_with(from, epoch) else {
            return self.guards.held(Guard::StaleHighWatermarkIgnored);
        };
        self.known_committed = self.known_committed.max(high_watermark);
        if let Role::Follower(following) = &mut self.role
            && !self.is_verified
        {
            self.heard_committed = self.heard_committed.max(Some((epoch, high_watermark)));
            following.high_watermark = following.high_watermark.max(Some(high_watermark));
            self.verify_if_caught_up();
        }
        if phase != Phase::Replicating {
            return self.guards.held(Guard::HighWatermarkWaitsForAgreement);
        }
        if high_watermark > self.log.end {
            self.guards.held(Guard::HighWatermarkBounded);
        }
        let end = high_watermark.min(self.log.end);
        if end > self.log.high_watermark {
            self.log.high_watermark = end;
            effects.push(Effect::HighWatermark { end });
        }
    }

    pub(crate) fn follower_tick(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if let Role::Follower(f) = &self.role
            && let Phase::Waiting { retry_at: Some(at) } = f.phase
            && now >= at
        {
            self.subscribe(now, effects);
        }
        if let Role::Follower(following) = &mut self.role
            && following.defers_removal
        {
            following.defers_removal = false;
            self.maybe_start_removal(now, effects);
        }
    }
}
