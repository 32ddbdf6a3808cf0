//! The judge: decides from its peers' comparisons whether this broker is slow, and when its
//! probation ends.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::peer::DelayComparison;

use super::{WINDOW, total};

/// A slow broker's delay exceeds this multiple of the others'.
const SLOW_FACTOR: u32 = 3;

/// How long the peers must find the broker slow. A single pause affects their measurements only for
/// [`WINDOW`], so it causes no verdict.
const PERSISTENCE: Duration = Duration::from_millis(1_600);

/// The most time that one poll counts, so that a pause of this process is not persistence.
const STEP_MAX: Duration = Duration::from_millis(400);

/// The longest probation, as a multiple of the first. A broker that has been in service for that
/// long starts again with the first.
const PROBATION_FACTOR_MAX: u32 = 60;

/// The operator's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlownessLimits {
    /// A slow broker's delay exceeds the others' by more than this. Zero turns detection off.
    pub threshold: Duration,
    /// How long a broker must be fast after its first verdict. Each relapse doubles it.
    pub probation: Duration,
}

/// The verdict on one broker.
#[derive(Debug, Default)]
pub struct Judge {
    /// The latest comparison from each peer.
    comparisons: BTreeMap<BrokerId, (Instant, DelayComparison)>,
    polled_at: Option<Instant>,
    /// Grows while the peers find the broker slow, up to [`PERSISTENCE`], and shrinks otherwise.
    suspicion: Duration,
    /// Time without suspicion since the broker was last slow, or since its probation ended.
    fast_for: Duration,
    /// The current or last probation, as a multiple of the first. Zero if there was none of late.
    probation_factor: u32,
    evidence: Option<String>,
}

impl Judge {
    /// Records what `peer` observes.
    pub fn record(&mut self, now: Instant, peer: BrokerId, comparison: DelayComparison) {
        self.comparisons.insert(peer, (now, comparison));
    }

    /// Updates the verdict. Call it several times per second, with the number of other live brokers
    /// and whether one of them is judged slow.
    pub fn poll(
        &mut self,
        now: Instant,
        limits: SlownessLimits,
        peers: usize,
        other_is_slow: bool,
    ) {
        let step = self.polled_at.replace(now).map_or(Duration::ZERO, |at| now - at).min(STEP_MAX);
        self.comparisons.retain(|_, (at, _)| now < *at + WINDOW);
        if limits.threshold.is_zero() {
            let comparisons = std::mem::take(&mut self.comparisons);
            *self = Judge { comparisons, ..Judge::default() };
            return;
        }
        match self.majority_finding(limits.threshold, peers) {
            Some(finding) => self.count_slow(step, finding),
            // Silent peers say nothing about this broker's speed.
            None if self.comparisons.is_empty() && peers > 0 => {}
            None => self.count_fast(step, limits.probation, other_is_slow),
        }
    }

    /// Why the broker was judged slow, until its probation ends.
    #[must_use]
    pub fn evidence(&self) -> Option<&str> {
        self.evidence.as_deref()
    }

    /// How long the broker must be fast to end the current probation.
    #[must_use]
    pub fn probation(&self, first: Duration) -> Duration {
        first.saturating_mul(self.probation_factor)
    }

    /// By how much this broker's delay exceeds the others', according to a majority of the peers.
    #[must_use]
    pub fn excess_delay(&self) -> Duration {
        let mut all: Vec<Duration> =
            self.comparisons.values().map(|(_, one)| excess(one)).collect();
        all.sort_unstable();
        all.get(all.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    /// The mildest finding, if most peers find the broker slow. A new verdict needs two of them,
    /// because one peer cannot tell which end of its link is slow.
    fn majority_finding(&self, threshold: Duration, peers: usize) -> Option<DelayComparison> {
        let findings = self.comparisons.values().map(|(_, one)| *one).filter(|one| {
            excess(one) > threshold && total(one.yours) > total(one.others) * SLOW_FACTOR
        });
        let voters = if self.evidence.is_some() { self.comparisons.len() } else { peers.max(2) };
        findings.clone().min_by_key(excess).filter(|_| findings.count() > voters / 2)
    }

    fn count_slow(&mut self, step: Duration, finding: DelayComparison) {
        self.suspicion = (self.suspicion + step).min(PERSISTENCE);
        if self.suspicion < PERSISTENCE {
            return;
        }
        self.fast_for = Duration::ZERO;
        if self.evidence.is_none() {
            self.probation_factor = (self.probation_factor * 2).clamp(1, PROBATION_FACTOR_MAX);
            self.evidence = Some(describe(finding));
        }
    }

    fn count_fast(&mut self, step: Duration, first_probation: Duration, other_is_slow: bool) {
        self.suspicion = self.suspicion.saturating_sub(step);
        self.fast_for += step;
        // Another slow broker could not leave the ISRs while this one stays outside.
        let may_return = other_is_slow || self.fast_for >= self.probation(first_probation);
        if self.evidence.is_none() {
            if self.fast_for >= first_probation.saturating_mul(PROBATION_FACTOR_MAX) {
                self.probation_factor = 0;
            }
        } else if may_return && self.suspicion.is_zero() {
            (self.evidence, self.fast_for) = (None, Duration::ZERO);
        }
    }
}

fn excess(comparison: &DelayComparison) -> Duration {
    total(comparison.yours).saturating_sub(total(comparison.others))
}

/// Names the larger part of the excess delay.
fn describe(DelayComparison { yours, others }: DelayComparison) -> String {
    let ms = |micros: u32| micros.div_ceil(1_000);
    let disk = yours.sync_us.saturating_sub(others.sync_us);
    // A process that lacks CPU time also measures long syncs, so the disk must stand out.
    if disk / 2 > yours.round_trip_us.saturating_sub(others.round_trip_us) {
        let (slow, usual) = (ms(yours.sync_us), ms(others.sync_us));
        format!("its syncs take {slow} ms, against {usual} ms on its peers")
    } else {
        let (slow, usual) = (ms(yours.round_trip_us), ms(others.round_trip_us));
        format!("its network or CPU delays replies by {slow} ms, against {usual} ms on its peers")
    }
}
