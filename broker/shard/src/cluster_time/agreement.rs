//! The agreement rule: derives the cluster time from readings of the brokers' wall clocks. It does
//! no I/O and reads no clock.
//!
//! Every time here is what a clock would have shown at one fixed instant, in microseconds. A clock
//! that runs steadily therefore has a constant reading.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerId;

/// Clocks agree if they differ by at most 1 s. NTP keeps them far closer.
const TOLERANCE: i64 = 1_000_000;

/// A reported skew stands until it is 250 ms off, because each change is a coordinator write.
const SKEW_STEP: i64 = 250_000;

/// A reading has no vote if slow round trips leave it uncertain by more than 500 ms.
const UNCERTAINTY_MAX: i64 = 500_000;

/// How far two steady clocks may drift apart between two readings: 1 ms.
const DRIFT: i64 = 1_000;

/// How long a reading has a vote. Its clock may have been set since.
const READING_LIFETIME: Duration = Duration::from_secs(2);

/// The bounds of one clock's time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub earliest: i64,
    pub latest: i64,
    pub taken: Instant,
}

/// What one broker knows about the cluster's clocks.
#[derive(Debug, Default)]
pub(super) struct Agreement {
    /// This broker, and the brokers of which a majority must agree.
    voters: Option<(BrokerId, Vec<BrokerId>)>,
    own: Option<Reading>,
    /// Holds only the brokers that answered within [`READING_LIFETIME`].
    peers: BTreeMap<BrokerId, Reading>,
    time: Option<i64>,
    skew: Option<i64>,
    is_disputed: bool,
}

impl Agreement {
    /// The time that a majority last agreed on.
    pub fn time(&self) -> Option<i64> {
        self.time
    }

    pub fn skew(&self) -> Option<i64> {
        self.skew
    }

    pub fn is_disputed(&self) -> bool {
        self.is_disputed
    }

    /// Takes effect with the next reading.
    pub fn set_voters(&mut self, me: BrokerId, voters: Vec<BrokerId>) {
        self.voters = Some((me, voters));
    }

    pub fn record_own(&mut self, reading: Reading) {
        self.own = Some(reading.narrowed_by(self.own));
        self.decide(reading.taken);
    }

    pub fn record_peer(&mut self, peer: BrokerId, reading: Reading) {
        self.peers.insert(peer, reading.narrowed_by(self.peers.get(&peer).copied()));
        self.decide(reading.taken);
    }

    fn decide(&mut self, now: Instant) {
        self.peers.retain(|_, reading| reading.is_fresh(now));
        let Some((me, voters)) = &self.voters else { return };
        let own = self.own.filter(|own| own.is_fresh(now) && own.is_precise());
        let reading = |voter| if voter == me { own } else { self.peers.get(voter).copied() };
        let votes: Vec<_> = voters.iter().filter_map(reading).filter(Reading::is_precise).collect();
        let group = largest_group(&votes);
        let is_majority = group.len() > voters.len() / 2;
        self.is_disputed = !is_majority && group.len() < votes.len();
        if is_majority {
            self.time = Some(median(&group, self.time, own));
        }
        if let Some(own) = own {
            self.update_skew(own);
        }
    }

    /// Compares this broker's clock with the cluster time.
    fn update_skew(&mut self, own: Reading) {
        let Some(time) = self.time else { return };
        let skew = time.clamp(own.earliest, own.latest) - time;
        let is_outdated = self.skew.is_none_or(|reported| (skew - reported).abs() > SKEW_STEP);
        if is_outdated {
            self.skew = if skew.abs() > TOLERANCE { Some(skew) } else { None };
        }
    }
}

impl Reading {
    /// Keeps the precision of the previous reading, unless the clock has been set since.
    fn narrowed_by(self, previous: Option<Reading>) -> Reading {
        let Some(previous) = previous else { return self };
        if !previous.is_fresh(self.taken) {
            return self;
        }
        let earliest = self.earliest.max(previous.earliest - DRIFT);
        let latest = self.latest.min(previous.latest + DRIFT);
        if earliest <= latest { Reading { earliest, latest, ..self } } else { self }
    }

    fn is_fresh(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.taken) <= READING_LIFETIME
    }

    fn is_precise(&self) -> bool {
        self.latest - self.earliest <= UNCERTAINTY_MAX
    }
}

/// The most readings that may all lie within the tolerance. Of equally large groups it is the one
/// that is closest together, so that a clock at the edge of the tolerance displaces no better one.
fn largest_group(votes: &[Reading]) -> Vec<Reading> {
    let starts = votes.iter().map(|vote| vote.latest);
    let best_start = starts.max_by_key(|&start| {
        let size = group_from(votes, start).count();
        // This is the group's width, negated so that a narrower group ranks higher.
        let closeness = group_from(votes, start).map(|vote| start - vote.earliest).min();
        (size, closeness)
    });
    match best_start {
        Some(start) => group_from(votes, start).collect(),
        None => Vec::new(),
    }
}

/// The readings that may lie between `start` and `start + TOLERANCE`.
fn group_from(votes: &[Reading], start: i64) -> impl Iterator<Item = Reading> + '_ {
    votes
        .iter()
        .copied()
        .filter(move |vote| vote.latest >= start && vote.earliest <= start + TOLERANCE)
}

/// The median of a group, which one clock cannot move beyond the others. Uncertain readings and an
/// even number of them leave a range. Within it the `previous` time stands. The first time is the
/// `own` clock if that may be the lower median, and otherwise the earliest possible one.
fn median(group: &[Reading], previous: Option<i64>, own: Option<Reading>) -> i64 {
    let mut lower_bounds: Vec<i64> = group.iter().map(|reading| reading.earliest).collect();
    let mut upper_bounds: Vec<i64> = group.iter().map(|reading| reading.latest).collect();
    lower_bounds.sort_unstable();
    upper_bounds.sort_unstable();
    let lower_middle = (group.len() - 1) / 2;
    let upper_middle = group.len() / 2;
    let earliest = lower_bounds[lower_middle];
    if let Some(previous) = previous {
        return previous.clamp(earliest, upper_bounds[upper_middle]);
    }
    let lower_median = earliest..=upper_bounds[lower_middle];
    match own {
        Some(own) if lower_median.contains(&own.earliest) => own.earliest,
        Some(_) | None => earliest,
    }
}
