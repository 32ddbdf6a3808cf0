//! Histories: a series that stores only its changes, and the sum of several brokers' histories.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bellwether_protocol::client::stats::{
    HISTORY_POINTS_MAX, HISTORY_STEP_MS, HistoryPoint, HostReport, Rate, Rates,
};
use bellwether_protocol::names::VirtualHost;

use super::by_host::of_host;

/// How far a history reaches back.
pub(super) const SPAN_MS: u64 = HISTORY_STEP_MS * HISTORY_POINTS_MAX as u64;

/// The points at which a history changed. It is zero before the first, so the series of an empty,
/// idle queue allocates nothing.
#[derive(Debug, Default)]
pub(super) struct Series(VecDeque<HistoryPoint>);

impl Series {
    /// Adds the newest point, and forgets the changes that were superseded [`SPAN_MS`] before it.
    pub fn push(&mut self, point: HistoryPoint) {
        let expired = |change: &HistoryPoint| change.at_ms + SPAN_MS <= point.at_ms;
        let before = self.0.len();
        while self.0.get(1).is_some_and(expired) {
            self.0.pop_front();
        }
        if self.0.front().is_some_and(|first| expired(first) && *first == zero(first.at_ms)) {
            self.0.pop_front();
        }
        if self.0.len() < before && self.0.len() <= self.0.capacity() / 4 {
            self.0.shrink_to_fit();
        }
        if point != moved(self.0.back(), point.at_ms) {
            self.0.push_back(point);
        }
    }

    /// Whether the series has been zero throughout.
    pub fn is_zero(&self) -> bool {
        self.0.is_empty()
    }

    /// The value at each of the ascending `times`.
    pub fn at(&self, times: impl Iterator<Item = u64>) -> Vec<HistoryPoint> {
        let value = |at_ms| {
            let earlier = self.0.partition_point(|change| change.at_ms <= at_ms);
            moved(earlier.checked_sub(1).and_then(|last| self.0.get(last)), at_ms)
        };
        times.map(value).collect()
    }
}

/// The histories of one broker incarnation. The default virtual host always has a history, which
/// shows when the broker took samples.
pub(super) struct BrokerHistory<'a> {
    pub hosts: &'a [HostReport],
    /// For a broker that no longer answers, the time by which it had lost its queues.
    pub replaced_at_ms: Option<u64>,
}

impl BrokerHistory<'_> {
    pub fn samples(&self) -> &[HistoryPoint] {
        let default = VirtualHost::default();
        self.hosts.iter().find(|host| host.name == default).map_or(&[], |host| &host.history)
    }

    /// Whether the broker may have led queues at `at_ms` but has no sample for it.
    fn lacks(&self, at_ms: u64) -> bool {
        let samples = self.samples();
        match samples.binary_search_by_key(&at_ms, |point| point.at_ms) {
            Ok(_) | Err(0) => false,
            Err(_) => self.replaced_at_ms.is_none_or(|replaced| at_ms < replaced),
        }
    }
}

/// Sums the histories of the `selected` virtual hosts. A time for which a leading broker has no
/// sample is left out, because the sum would show a dip that did not happen.
pub(super) fn sum(
    brokers: &[BrokerHistory<'_>],
    only: Option<&VirtualHost>,
    selected: impl Fn(&VirtualHost) -> bool,
) -> Vec<HistoryPoint> {
    let times = brokers.iter().flat_map(BrokerHistory::samples).map(|point| point.at_ms);
    let complete = times.filter(|at_ms| !brokers.iter().any(|broker| broker.lacks(*at_ms)));
    let mut sums: BTreeMap<u64, HistoryPoint> = complete.map(|at| (at, zero(at))).collect();
    let hosts = brokers.iter().flat_map(|broker| of_host(broker.hosts, only, |host| &host.name));
    for point in hosts.filter(|host| selected(&host.name)).flat_map(|host| &host.history) {
        if let Some(sum) = sums.get_mut(&point.at_ms) {
            add(sum, point);
        }
    }
    let surplus = sums.len().saturating_sub(HISTORY_POINTS_MAX);
    sums.into_values().skip(surplus).collect()
}

pub(super) fn add(sum: &mut HistoryPoint, point: &HistoryPoint) {
    sum.ready += point.ready;
    sum.unacked += point.unacked;
    sum.rates += point.rates;
}

/// One point for the evenly spaced `points`: the last lengths and the mean rates.
pub(super) fn merged(points: &[HistoryPoint], at_ms: u64) -> HistoryPoint {
    let mean = |rate: fn(&Rates) -> Rate| {
        let sum: f64 = points.iter().map(|point| rate(&point.rates).per_second()).sum();
        // Counting 1,000 s for each point keeps the resolution of a rate.
        Rate::of((sum * 1_000.0).round() as u64, Duration::from_secs(1_000 * points.len() as u64))
    };
    let mut point = moved(points.last(), at_ms);
    point.rates.publish = mean(|rates| rates.publish);
    point.rates.deliver = mean(|rates| rates.deliver);
    point.rates.ack = mean(|rates| rates.ack);
    point.rates.redeliver = mean(|rates| rates.redeliver);
    point
}

pub(super) fn zero(at_ms: u64) -> HistoryPoint {
    moved(None, at_ms)
}

/// The values of `point`, or zero, at another time.
pub(super) fn moved(point: Option<&HistoryPoint>, at_ms: u64) -> HistoryPoint {
    let mut point = point.copied().unwrap_or_default();
    point.at_ms = at_ms;
    point
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(step: u64, ready: u64) -> HistoryPoint {
        let mut point = zero(step * HISTORY_STEP_MS);
        point.ready = ready;
        point
    }

    fn host(name: &str, points: &[(u64, u64)]) -> HostReport {
        let history = points.iter().map(|(step, ready)| point(*step, *ready)).collect();
        HostReport { name: name.parse().unwrap(), clients: Vec::new(), history }
    }

    #[test]
    fn a_series_stores_only_changes_and_returns_every_point() {
        let mut series = Series::default();
        let points: Vec<_> = (1..).zip([0, 0, 7, 7, 7, 0]).map(|(at, n)| point(at, n)).collect();
        points.iter().for_each(|point| series.push(*point));
        assert_eq!(series.0.len(), 2);
        assert_eq!(series.at(points.iter().map(|point| point.at_ms)), points);
    }

    #[test]
    fn a_busy_series_is_bounded_and_frees_its_memory_once_idle() {
        let mut series = Series::default();
        for step in 1..1_000 {
            series.push(point(step, step));
            assert!(series.0.len() <= HISTORY_POINTS_MAX + 1);
        }
        (1_000..=1_120).for_each(|step| series.push(point(step, 0)));
        assert_eq!(series.0.capacity(), 0);
    }

    #[test]
    fn a_backlog_older_than_the_history_is_still_shown() {
        let mut series = Series::default();
        (1..500).for_each(|step| series.push(point(step, 9)));
        assert_eq!(series.at([400 * HISTORY_STEP_MS].into_iter()), [point(400, 9)]);
    }

    #[test]
    fn the_sum_omits_times_that_a_leading_broker_missed() {
        let steady = [host("/", &[(1, 1), (2, 1), (3, 1), (4, 1), (5, 1)]), host("b", &[(4, 50)])];
        let late = [host("/", &[(2, 10), (4, 10)])];
        let dead = [host("/", &[(1, 100)])];
        let brokers = [
            BrokerHistory { hosts: &steady, replaced_at_ms: None },
            BrokerHistory { hosts: &late, replaced_at_ms: None },
            BrokerHistory { hosts: &dead, replaced_at_ms: Some(3 * HISTORY_STEP_MS) },
        ];
        assert_eq!(sum(&brokers, None, |_| true), [point(1, 101), point(4, 61)]);
        let only_b = sum(&brokers, None, |name| name.as_str() == "b");
        assert_eq!(only_b, [point(1, 0), point(4, 50)]);
    }
}
