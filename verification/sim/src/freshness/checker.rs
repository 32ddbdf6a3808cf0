//! The clients of a freshness history, and the rules of G29 as those clients see them.

use std::time::{Duration, Instant};

use bellwether_protocol::client::BrokerRole;
use bellwether_protocol::ids::BrokerIncarnation;

use super::faults::{Fault, Kind};
use super::{BROKERS, STEP, World};
use crate::checker::Violation;

// The guarantee's own figures, so that a change of the production constants is noticed.
const HOLD_MAX: Duration = Duration::from_secs(3);
const RESYNC_MAX: Duration = Duration::from_secs(30);
const DECLARATION_WAIT_MAX: Duration = Duration::from_secs(8);
const GAP_MIN: Duration = Duration::from_millis(1_250);

/// How long after its session's end a broker may take to learn that it is left behind.
const NOTICE: Duration = Duration::from_millis(750);

/// How long a declaration may take to learn that a broker resyncs.
const RESYNC_NOTICE: Duration = Duration::from_secs(1);

/// What the checker remembers of one broker.
pub(super) struct Watch {
    held_since: Option<Instant>,
    /// The last time at which the coordinator had its session.
    registered_at: Instant,
    /// The last time at which it had none.
    expired_at: Option<Instant>,
    was_left_behind: bool,
}

impl Watch {
    pub fn new(now: Instant) -> Watch {
        Watch { held_since: None, registered_at: now, expired_at: None, was_left_behind: false }
    }
}

impl World {
    /// A client publishes through this broker at every step, unless it is cut off with the broker.
    pub(super) fn publish(&mut self, at: usize) {
        let is_victim = at == self.fault.victim;
        if is_victim && self.fault.kind == Kind::Isolation && self.now < self.fault.until {
            return;
        }
        self.watch_role(at);
        let broker = &mut self.brokers[at];
        if broker.watch.was_left_behind {
            broker.watch.held_since = None;
        } else if broker.freshness.routes_until().is_some_and(|until| self.now < until) {
            broker.watch.held_since = None;
            self.check_route(at);
        } else {
            broker.has_held_publish = true;
            self.outcome.holds += u64::from(broker.watch.held_since.is_none());
            let since = *broker.watch.held_since.get_or_insert(self.now);
            self.check_hold(at, since);
        }
    }

    pub(super) fn check_declaration_wait(
        &mut self,
        at: usize,
        began: Instant,
        awaited: &[BrokerIncarnation],
    ) {
        let was_stalled = self.fault.kind == Kind::Stall && self.fault.victim == at;
        let is_timely = was_stalled || self.now <= began + DECLARATION_WAIT_MAX;
        self.require(is_timely, at, "a declaration has waited for more than 8 s");

        let victim = self.fault.victim;
        let is_awaited = awaited.iter().any(|peer| peer.broker == self.brokers[victim].life.broker);
        let is_resyncing = self.has_lost_session_in_gap(victim) && !self.is_current(victim);
        let is_known = self.now > began.max(self.fault.until) + RESYNC_NOTICE;
        let is_delayed = is_awaited && is_resyncing && is_known;
        self.require(!is_delayed, at, "a declaration waits for a broker that resyncs");
    }

    /// Every broker serves, and none is taken for outdated.
    pub(super) fn check_recovered(&mut self) {
        for at in 0..BROKERS {
            let life = self.brokers[at].life;
            let is_serving = self.brokers[at].freshness.role() == BrokerRole::Serving;
            self.require(is_serving, at, "it has not returned after the fault");
            let other = &mut self.brokers[(at + 1) % BROKERS].freshness;
            let report = other.report_to(self.now, life, BrokerRole::Serving, true);
            self.require(!report.may_have_skipped, at, "a peer still takes it for outdated");
        }
    }

    fn watch_role(&mut self, at: usize) {
        let broker = &mut self.brokers[at];
        let is_registered = broker.expires_at.is_some();
        if is_registered {
            broker.watch.registered_at = self.now;
        } else {
            broker.watch.expired_at = Some(self.now);
        }
        let is_left_behind = broker.freshness.role() == BrokerRole::LeftBehind;
        let was_left_behind = std::mem::replace(&mut broker.watch.was_left_behind, is_left_behind);
        let is_overdue = self.now > broker.watch.registered_at + NOTICE;
        if is_left_behind && !was_left_behind {
            self.outcome.left_behind += 1;
            let is_cut = self.fault.kind == Kind::CoordinatorCut && at == self.fault.victim;
            self.require(is_cut, at, "it sends its clients away without a cut of its own");
        }
        if self.fault.kind == Kind::CoordinatorCut && is_overdue {
            self.require(
                is_left_behind,
                at,
                "it serves although the cluster has gone on without it",
            );
        }
    }

    fn check_hold(&mut self, at: usize, since: Instant) {
        let fault = self.fault;
        let has_had_gap = matches!(fault.kind, Kind::Stall | Kind::Isolation)
            && at == fault.victim
            && fault.until >= fault.began + GAP_MIN;
        self.require(has_had_gap, at, "it holds publishes without a gap");
        let limit = if self.has_lost_session_in_gap(at) { RESYNC_MAX } else { HOLD_MAX };
        self.require(self.now <= since + limit + STEP, at, "it has held a publish for too long");
    }

    fn has_lost_session_in_gap(&self, at: usize) -> bool {
        let expired_at = self.brokers[at].watch.expired_at;
        matches!(self.fault.kind, Kind::Stall | Kind::Isolation)
            && expired_at.is_some_and(|expired_at| expired_at >= self.fault.began)
    }

    fn check_route(&mut self, at: usize) {
        if self.brokers[at].cached >= self.answered {
            return;
        }
        let is_allowed = match self.fault.kind {
            Kind::Stall | Kind::Isolation | Kind::CoordinatorCut | Kind::SlowCoordinator => false,
            // It is silent to the declaring broker, or nobody can load anything.
            Kind::PeerCut | Kind::Outage => true,
        };
        self.outcome.outdated_routes += 1;
        self.require(is_allowed, at, "it routes without a declaration that has been answered");
    }

    fn require(&mut self, holds: bool, at: usize, what: &str) {
        if !holds {
            let Fault { kind, victim, began, until } = self.fault;
            let fault = format!("{kind:?} of broker {victim} for {:?}", until - began);
            let what = format!("broker {at}, {:?} into {fault}: {what}", self.now - began);
            self.outcome.violation.get_or_insert(Violation { guarantee: "G29", what });
        }
    }
}
