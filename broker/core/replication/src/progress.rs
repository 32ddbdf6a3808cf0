//! Follower progress: the leader's record of each follower's durable offset and lag, and the rule
//! for when a follower has failed.

use std::time::{Duration, Instant};

use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Member, Offset};

use crate::Timing;

/// How far a follower is behind the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    pub broker: BrokerId,
    /// Records of the leader's log that the follower does not hold durably. `None` if it has not
    /// reported in this epoch.
    pub records: Option<u64>,
    /// Time since the follower was last caught up. Zero if it is caught up.
    pub behind_for: Duration,
}

/// The leader's record of one follower.
#[derive(Debug)]
pub(crate) struct FollowerProgress {
    pub member: Member,
    pub incarnation: Option<BrokerIncarnation>,
    /// Its broker's process is provably dead, it was deposed as unreachable, or this store is gone.
    pub dead: bool,
    /// It is subscribed over an open connection.
    pub subscribed: bool,
    /// The durable offset that it reported in this epoch.
    pub durable: Option<Offset>,
    /// What it had acknowledged, if it subscribed with less. It has failed until it is back there.
    pub owed: Option<Offset>,
    /// Where corruption in the leader's log last blocked its stream.
    pub blocked_at: Option<Offset>,
    /// When it was last caught up with the log end.
    pub caught_up_at: Instant,
    /// The log end at a past instant. Reaching that offset counts as being caught up at that
    /// instant.
    pub catch_up_target: (Offset, Instant),
    /// How long it took to reach the previous `catch_up_target` of this subscription.
    pub catch_up_time: Option<Duration>,
    /// Since when it is known to be in the ISR.
    pub in_sync_since: Option<Instant>,
}

impl FollowerProgress {
    pub fn new(member: Member, now: Instant, end: Offset) -> FollowerProgress {
        FollowerProgress {
            member,
            incarnation: None,
            dead: false,
            subscribed: false,
            durable: None,
            owed: None,
            blocked_at: None,
            caught_up_at: now,
            catch_up_target: (end, now),
            catch_up_time: None,
            in_sync_since: None,
        }
    }

    /// Whether its disk has lost acknowledged records that it has not fetched again.
    pub fn owes_records(&self) -> bool {
        self.durable < self.owed
    }

    pub fn has_failed(&self, now: Instant, timing: &Timing, log_end: Offset) -> bool {
        let caught_up = self.subscribed && self.durable >= Some(log_end);
        self.dead
            || self.owes_records()
            || !caught_up && now.saturating_duration_since(self.caught_up_at) > timing.lag_limit
    }

    /// Whether it trails the log end by at most half the lag limit.
    pub fn keeps_pace(&self, now: Instant, timing: &Timing) -> bool {
        let waited = now.saturating_duration_since(self.catch_up_target.1);
        let trails_by = self.catch_up_time.map(|time| time.max(waited));
        self.subscribed && !self.dead && trails_by.is_some_and(|time| time <= timing.lag_limit / 2)
    }

    pub fn lag(&self, now: Instant, log_end: Offset) -> Lag {
        let caught_up = self.subscribed && self.durable >= Some(log_end);
        let since = now.saturating_duration_since(self.caught_up_at);
        Lag {
            broker: self.member.broker,
            records: self.durable.map(|held| log_end.0.saturating_sub(held.0)),
            behind_for: if caught_up { Duration::ZERO } else { since },
        }
    }
}
