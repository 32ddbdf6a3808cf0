//! The judge: decides from its peers' comparisons whether this broker is slow, and when its
//! probation ends.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::peer::{DelayComparison, StallReport};

use super::handover_load::HandoverLoad;
use super::stall_history::{SERIES_STALLS_MIN, STALL_WINDOW};
use super::{StallCause, WINDOW, time_since_poll, total};

/// A slow broker's delay, or its number of stalls, is this multiple of the others'.
const SLOW_FACTOR: u32 = 3;

/// How long the peers must find the broker's delay too long. A single pause affects their
/// measurements only for [`WINDOW`], so it causes no verdict.
const PERSISTENCE: Duration = Duration::from_millis(1_600);

/// How long a stall report counts. A broker with a bad network may receive one per reconnection.
const STALL_REPORT_LIFETIME: Duration = Duration::from_secs(3);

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

/// What the judge needs to know besides the comparisons.
#[derive(Clone, Copy, Debug, Default)]
pub struct Circumstances {
    /// The number of other live brokers.
    pub peers: usize,
    /// Whether one of them is judged slow.
    pub other_is_slow: bool,
    /// The cause to name if this broker is judged slow for its stalls.
    pub stall_cause: StallCause,
    /// The changes of a leader or an ISR that this broker's replicas have seen since its start.
    pub state_changes: u64,
}

/// The verdict on one broker.
#[derive(Debug, Default)]
pub struct Judge {
    /// The latest comparison of delays from each peer.
    delays: BTreeMap<BrokerId, Received<DelayComparison>>,
    /// The latest stall report from each peer.
    stalls: BTreeMap<BrokerId, Received<StallReport>>,
    polled_at: Option<Instant>,
    /// Grows while the peers find the broker slow, up to [`PERSISTENCE`], and shrinks otherwise.
    suspicion: Duration,
    /// Time without suspicion since the broker was last slow, or since its probation ended.
    fast_for: Duration,
    /// The current or last probation, as a multiple of the first. Zero if there was none recently.
    probation_factor: u32,
    evidence: Option<String>,
    handover_load: HandoverLoad,
}

#[derive(Debug)]
struct Received<T> {
    at: Instant,
    value: T,
}

impl Judge {
    /// Records how `peer` finds this broker's delay.
    pub fn record(&mut self, now: Instant, peer: BrokerId, comparison: DelayComparison) {
        self.delays.insert(peer, Received { at: now, value: comparison });
    }

    /// Records how `peer` finds this broker's stalls.
    pub fn record_stalls(&mut self, now: Instant, peer: BrokerId, report: StallReport) {
        self.stalls.insert(peer, Received { at: now, value: report });
    }

    /// Updates the verdict. Call it several times per second.
    pub fn poll(&mut self, now: Instant, limits: SlownessLimits, circumstances: Circumstances) {
        let step = time_since_poll(&mut self.polled_at, now).min(STEP_MAX);
        self.delays.retain(|_, received| now < received.at + WINDOW);
        self.stalls.retain(|_, received| now < received.at + STALL_REPORT_LIFETIME);
        if limits.threshold.is_zero() {
            // The delays stay, because a metric shows them.
            let delays = std::mem::take(&mut self.delays);
            *self = Judge { delays, ..Judge::default() };
            return;
        }
        let peers = circumstances.peers;
        // Silent peers say nothing about this broker's speed.
        let is_observed = peers == 0 || !self.delays.is_empty();
        let is_slow = self.evidence.is_some();
        let verdicts = (is_slow, circumstances.other_is_slow);
        // Handovers excuse no disk, and end no verdict.
        let is_loaded =
            self.handover_load.poll(now, verdicts, circumstances.state_changes) && !is_slow;
        let has_disk_stalled =
            matches!(circumstances.stall_cause, StallCause::Syncs | StallCause::Reads);
        if is_loaded && !has_disk_stalled {
            let stalls = self.stalls.values().map(|received| received.value.yours).max();
            self.handover_load.excuse_stalls(now, stalls.unwrap_or(0));
        }
        let excused_stalls =
            if is_slow || has_disk_stalled { 0 } else { self.handover_load.excused_stalls() };
        let delay = self.delay_found_by_majority(limits.threshold, peers);
        if let Some(report) = self.stalls_found_by_majority(peers, excused_stalls) {
            // A series of stalls has persisted by definition.
            self.suspicion = PERSISTENCE;
            self.find_slow(describe_stalls(report, circumstances.stall_cause));
        } else if let Some(comparison) = delay.filter(|it| !is_loaded || is_of_disk(it)) {
            self.suspicion = (self.suspicion + step).min(PERSISTENCE);
            if self.suspicion == PERSISTENCE {
                self.find_slow(describe_delay(comparison));
            }
        } else if is_observed {
            self.count_fast(step, limits.probation, circumstances.other_is_slow);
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
        let mut excesses: Vec<Duration> =
            self.delays.values().map(|received| excess(&received.value)).collect();
        excesses.sort_unstable();
        let lower_median = excesses.len().saturating_sub(1) / 2;
        excesses.get(lower_median).copied().unwrap_or_default()
    }

    /// The mildest finding, if most peers find that this broker stalls too often.
    fn stalls_found_by_majority(&self, peers: usize, excused: u32) -> Option<StallReport> {
        let reports = self.stalls.values().map(|received| received.value);
        let findings: Vec<StallReport> =
            reports.filter(|it| stalls_too_often(it, excused)).collect();
        if !self.is_majority(findings.len(), self.stalls.len(), peers) {
            return None;
        }
        findings.into_iter().min_by_key(|report| report.yours)
    }

    /// The mildest finding, if most peers find this broker's delay too long.
    fn delay_found_by_majority(
        &self,
        threshold: Duration,
        peers: usize,
    ) -> Option<DelayComparison> {
        let comparisons = self.delays.values().map(|received| received.value);
        let findings: Vec<DelayComparison> =
            comparisons.filter(|comparison| is_delay_too_long(comparison, threshold)).collect();
        if !self.is_majority(findings.len(), self.delays.len(), peers) {
            return None;
        }
        findings.into_iter().min_by_key(excess)
    }

    /// A new verdict needs most of the live peers, and at least two, because one peer cannot tell
    /// which end of its connection is slow. Most of the reporting peers uphold a verdict.
    fn is_majority(&self, findings: usize, reporting: usize, peers: usize) -> bool {
        let voters = if self.evidence.is_some() { reporting } else { peers.max(2) };
        findings > voters / 2
    }

    /// Begins a verdict, or starts the probation of the current one again.
    fn find_slow(&mut self, evidence: String) {
        self.fast_for = Duration::ZERO;
        if self.evidence.is_none() {
            self.probation_factor = (self.probation_factor * 2).clamp(1, PROBATION_FACTOR_MAX);
            self.evidence = Some(evidence);
        }
    }

    fn count_fast(&mut self, step: Duration, first_probation: Duration, other_is_slow: bool) {
        self.suspicion = self.suspicion.saturating_sub(step);
        self.fast_for += step;
        if self.evidence.is_none() {
            let longest_probation = first_probation.saturating_mul(PROBATION_FACTOR_MAX);
            if self.fast_for >= longest_probation {
                self.probation_factor = 0;
            }
            return;
        }
        // Another slow broker could not leave the ISRs while this one stays outside.
        let may_return = other_is_slow || self.fast_for >= self.probation(first_probation);
        if may_return && self.suspicion.is_zero() {
            self.evidence = None;
            self.fast_for = Duration::ZERO;
        }
    }
}

fn stalls_too_often(report: &StallReport, excused: u32) -> bool {
    let stalls = report.yours.saturating_sub(excused);
    stalls >= SERIES_STALLS_MIN && stalls >= report.others.saturating_mul(SLOW_FACTOR)
}

fn is_delay_too_long(comparison: &DelayComparison, threshold: Duration) -> bool {
    let is_multiple = total(comparison.yours) > total(comparison.others) * SLOW_FACTOR;
    is_multiple && excess(comparison) > threshold
}

fn excess(comparison: &DelayComparison) -> Duration {
    total(comparison.yours).saturating_sub(total(comparison.others))
}

fn describe_stalls(report: StallReport, cause: StallCause) -> String {
    let what = match cause {
        StallCause::Network => "its network stopped carrying data",
        StallCause::Frozen => "its process froze",
        StallCause::Syncs => "its disk's syncs stalled",
        StallCause::Reads => "its disk's reads stalled",
    };
    let window_s = STALL_WINDOW.as_secs();
    let StallReport { yours, others, .. } = report;
    format!("{what} {yours} times within {window_s} s, against {others} stalls on its peers")
}

/// Names the larger part of the excess delay.
fn describe_delay(comparison: DelayComparison) -> String {
    let DelayComparison { yours, others } = comparison;
    let ms = |micros: u32| micros.div_ceil(1_000);
    if is_of_disk(&comparison) {
        let slow = ms(yours.sync_us);
        let usual = ms(others.sync_us);
        format!("its syncs take {slow} ms, against {usual} ms on its peers")
    } else {
        let slow = ms(yours.round_trip_us);
        let usual = ms(others.round_trip_us);
        format!("its network or CPU delays replies by {slow} ms, against {usual} ms on its peers")
    }
}

/// A process that lacks CPU time also measures long syncs, so the disk must stand out.
fn is_of_disk(DelayComparison { yours, others }: &DelayComparison) -> bool {
    let sync_excess_us = yours.sync_us.saturating_sub(others.sync_us);
    let round_trip_excess_us = yours.round_trip_us.saturating_sub(others.round_trip_us);
    sync_excess_us / 2 > round_trip_excess_us
}
