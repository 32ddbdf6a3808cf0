//! The state of one message in the send window: its attempts, and the routes that they took.

use std::task::Waker;

use bellwether_protocol::client::ROUTE_UNCERTAIN;

use super::route_history::AddressId;
use super::sender::Sender;

#[derive(Debug)]
pub(super) struct Slot {
    pub address: AddressId,
    pub sender: Sender,
    pub bytes: u32,
    pub resolved: bool,
    /// Whether the message's receipt still exists.
    pub receipt: bool,
    /// Attempts sent on this attachment that have no response yet.
    pub in_flight: u8,
    /// An earlier attempt has an unknown outcome, so the message may be stored.
    pub in_doubt: bool,
    /// An attempt has failed.
    has_failed: bool,
    /// Attempts sent on this attachment whose route has not been reported.
    pub unreported: u8,
    /// The binding stamp of all attempts so far: [`ROUTE_UNREPORTED`] if none is known, or
    /// [`ROUTE_MIXED`] if they differ.
    route: u64,
    /// The expected stamp of the unreported attempts, or [`ROUTE_MIXED`] if they have no single
    /// one.
    expected: u64,
    pub waker: Option<Waker>,
}

/// No route has been reported for the message yet.
const ROUTE_UNREPORTED: u64 = 0;

/// Attempts were routed by different or unknown bindings.
pub(super) const ROUTE_MIXED: u64 = ROUTE_UNCERTAIN;

/// The stamp of earlier attempts that had `before`, together with one that has `stamp`.
fn merge_routes(before: u64, stamp: u64) -> u64 {
    let agree = stamp != ROUTE_UNREPORTED && (before == ROUTE_UNREPORTED || before == stamp);
    if agree { stamp } else { ROUTE_MIXED }
}

impl Slot {
    pub fn new(address: AddressId, sender: Sender, bytes: usize) -> Slot {
        Slot {
            address,
            sender,
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
            resolved: false,
            receipt: true,
            in_flight: 0,
            in_doubt: false,
            has_failed: false,
            unreported: 0,
            route: ROUTE_UNREPORTED,
            expected: ROUTE_UNREPORTED,
            waker: None,
        }
    }

    /// Records an attempt through an exchange, which a broker routes only by `expected`, if set.
    pub fn expect_route(&mut self, expected: Option<u64>) {
        let before = if self.unreported == 0 { ROUTE_UNREPORTED } else { self.expected };
        self.expected = merge_routes(before, expected.unwrap_or(ROUTE_MIXED));
        self.unreported = self.unreported.saturating_add(1);
    }

    /// Records the binding stamp of one attempt.
    pub fn record_route(&mut self, stamp: u64) {
        self.unreported = self.unreported.saturating_sub(1);
        self.route = merge_routes(self.route, stamp);
    }

    /// The binding stamp of all attempts, including the unreported ones.
    fn assumed_route(&self) -> u64 {
        match self.unreported {
            0 => self.route,
            _ => merge_routes(self.route, self.expected),
        }
    }

    /// The earlier route to report to the broker, or `None` if no attempt has been routed.
    ///
    /// Refused attempts count too. A queue that the message was not routed to then may hold later
    /// messages from this producer, and would confirm this one as a duplicate.
    pub fn route_before(&self) -> Option<u64> {
        Some(self.assumed_route()).filter(|route| *route != ROUTE_UNREPORTED)
    }

    /// Records the failure of one attempt. `doubt` means that its outcome is unknown.
    pub fn attempt_failed(&mut self, doubt: bool) {
        self.in_flight -= 1;
        self.in_doubt |= doubt;
        self.has_failed = true;
        // An attempt that failed before routing gets no route report.
        self.unreported = self.unreported.min(self.in_flight);
    }

    /// Handles the end of an attachment, whose unanswered attempts stay in doubt.
    pub fn detached(&mut self) {
        self.in_doubt |= self.in_flight > 0;
        self.in_flight = 0;
        self.route = self.assumed_route();
        self.unreported = 0;
    }

    /// Whether all answered attempts were refused, and only a resend leaves the outcome open.
    pub fn is_resent_after_refusal(&self) -> bool {
        !self.resolved && self.has_failed && !self.in_doubt && self.in_flight > 0
    }

    /// Whether any attempt may be stored. This decides between "not done" and "unknown".
    pub fn may_be_stored(&self) -> bool {
        self.in_doubt || self.in_flight > 0
    }
}
