//! Leading with an unverified log (guarantees G1 and G3).
//!
//! The comparison before an election can be stale: a deposed leader may still commit with an
//! acknowledgement that this member sent before its disk lost the data. An unverified leader is
//! therefore *provisional*. It keeps the whole ISR and answers no follower, so that nobody
//! truncates, until an ISR member *vouches* for it by subscribing with a log that is not ahead. A
//! member that has subscribed no longer follows the old leader. If a member has more, the leader
//! resigns, and that member takes over.
//!
//! A sole survivor leads without a voucher, and the queue state records the rank of its log. If a
//! replica with more returns too late to take over, the leader marks the queue as tainted, and the
//! replica sets its log aside.

use std::time::Instant;

use bellwether_coordinator::records::{LogPoint, QueueState, SoleSurvivor};
use bellwether_log::LogRank;
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::peer::Subscription;

use crate::evidence::rank_at;
use crate::leader::LeaderState;
use crate::{Effect, Guard, Replica, Role};

/// How many lag limits a provisional leader waits for a voucher. It then resigns and waits as a
/// possible sole survivor, because the member that it compared its log with has died.
const VOUCHER_WAIT_LAG_LIMITS: u32 = 10;

/// The resignation reasons stored in the queue state, for operators.
const REASON_BEHIND: &str = "its log is unverified, and another in-sync replica holds more";
const REASON_SHORT: &str = "its log lacks records that another replica has committed";
const REASON_NO_VOUCHER: &str = "its log is unverified, and no other in-sync replica follows it";

/// An unverified leader, until its epoch start is committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Provisional {
    /// The rank of the log that it was elected with.
    inherited: LogRank,
    status: VoucherStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoucherStatus {
    /// No ISR member has vouched yet, so the leader answers no follower.
    AwaitingVoucher,
    Vouched,
    /// The leader was elected without a comparison, and needs no voucher.
    SoleSurvivor,
}

impl LeaderState {
    pub fn awaits_voucher(&self) -> bool {
        self.status() == Some(VoucherStatus::AwaitingVoucher)
    }

    pub fn is_sole_survivor(&self) -> bool {
        self.status() == Some(VoucherStatus::SoleSurvivor)
    }

    fn status(&self) -> Option<VoucherStatus> {
        self.provisional.map(|provisional| provisional.status)
    }
}

impl Replica {
    /// The provisional state of this replica as the leader that `state` names. `None` if its log
    /// is verified, or the ISR has no other member.
    pub(crate) fn provisional_in(&self, state: &QueueState) -> Option<Provisional> {
        if self.is_verified || state.isr.len() == 1 {
            return None;
        }
        let survivors = &state.history.sole_survivors;
        let status = if survivors.iter().any(|survivor| survivor.epoch == state.epoch) {
            VoucherStatus::SoleSurvivor
        } else {
            VoucherStatus::AwaitingVoucher
        };
        Some(Provisional { inherited: self.log_rank(), status })
    }

    /// Compares the local log with those of the waiting subscribers, and resigns if one of them
    /// should lead instead. Returns whether followers may be answered.
    pub(crate) fn compare_with_subscribers(
        &mut self,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Role::Leader(leading) = &self.role else { return false };
        if leading.serves {
            return true;
        }
        let committed = self.committed_beyond_log();
        let heard = self.heard_by_subscribers();
        if !self.is_verified && (committed.is_some() || heard.is_some()) {
            // The next comparison then finds this log short, whoever answers first (G21).
            self.committed_elsewhere = committed.unwrap_or(self.committed_elsewhere);
            self.heard_committed = heard.or(self.heard_committed);
            self.guards.held(Guard::UnverifiedLeaderResigns);
            self.step_down(now, REASON_SHORT, effects);
            return false;
        }
        let mut has_voucher = leading.status() == Some(VoucherStatus::Vouched);
        let mut brokers_ahead = Vec::new();
        for (_, subscription) in &self.deferred_subscriptions {
            if !leading.stays_in_sync(subscription.member) {
                continue;
            }
            if self.is_outranked_by(leading, rank_of(subscription)) {
                brokers_ahead.push(subscription.member.broker);
            } else {
                has_voucher = true;
            }
        }
        // A member with disk trouble may never campaign. The leader need not resign for it if a
        // voucher shows that nothing is lost.
        let is_successor = |broker: &BrokerId| !has_voucher || !self.unready.contains(broker);
        if brokers_ahead.iter().any(is_successor) {
            self.guards.held(Guard::UnverifiedLeaderResigns);
            self.step_down(now, REASON_BEHIND, effects);
            return false;
        }
        let Role::Leader(leading) = &mut self.role else { return false };
        if has_voucher && let Some(provisional) = &mut leading.provisional {
            provisional.status = VoucherStatus::Vouched;
        }
        if leading.awaits_voucher() {
            self.guards.held(Guard::UnverifiedLeaderDefersFollowers);
        }
        !leading.awaits_voucher()
    }

    /// How far a waiting subscriber has committed messages or settles beyond this log, unless they
    /// were given up.
    fn committed_beyond_log(&self) -> Option<LogPoint> {
        let given_up_before = self.state()?.0.history.last_loss_epoch();
        let reports = self.deferred_subscriptions.iter().filter_map(|(_, it)| it.evidence);
        let ahead = reports.filter(|it| rank_at(it.committed.min(it.content)) > self.log_rank());
        ahead.map(|it| it.committed).filter(|(epoch, _)| Some(*epoch) >= given_up_before).max()
    }

    /// A high watermark that a waiting subscriber has heard, and by which the recovery rule finds
    /// this log short.
    fn heard_by_subscribers(&self) -> Option<LogPoint> {
        let given_up_before = self.state()?.0.history.last_loss_epoch();
        let reports = self.deferred_subscriptions.iter().filter_map(|(_, it)| it.evidence);
        let heard = reports.filter_map(|evidence| self.heard_beyond_log(evidence));
        let latest = heard.filter(|(epoch, _)| Some(*epoch) >= given_up_before).max()?;
        self.reported_log()?.ends_before(latest).then_some(latest)
    }

    /// Whether a log of `rank` has records that this log lacks, and is ahead of the log that this
    /// leader or a sole survivor was elected with.
    fn is_outranked_by(&self, leading: &LeaderState, rank: LogRank) -> bool {
        let is_ahead = leading.provisional.is_some_and(|one| rank > one.inherited);
        let is_missing = !self.log.epochs.covers(self.log.end, rank);
        is_missing && (is_ahead || self.survivor_behind(rank).is_some())
    }

    /// Resigns if no member has vouched for this leader in time.
    pub(crate) fn resign_without_voucher(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Role::Leader(leading) = &self.role else { return };
        let deadline = leading.since + self.timing.lag_limit * VOUCHER_WAIT_LAG_LIMITS;
        if leading.awaits_voucher() && now >= deadline {
            self.step_down(now, REASON_NO_VOUCHER, effects);
        }
    }

    /// The latest sole survivor that was elected with less than a log of `rank` held by then.
    pub(crate) fn survivor_behind(&self, rank: LogRank) -> Option<&SoleSurvivor> {
        let survivors = &self.metadata.as_ref()?.state.history.sole_survivors;
        let was_behind =
            |one: &&SoleSurvivor| rank.epoch < one.epoch && rank > rank_at_election(one);
        survivors.iter().rfind(was_behind)
    }
}

pub(crate) fn rank_of(subscription: &Subscription) -> LogRank {
    let last = (subscription.last_epoch.unwrap_or_default(), subscription.log_end);
    let (epoch, end) = subscription.rank.unwrap_or(last);
    LogRank { epoch, end }
}

fn rank_at_election(survivor: &SoleSurvivor) -> LogRank {
    LogRank { epoch: survivor.last_epoch, end: survivor.end }
}
