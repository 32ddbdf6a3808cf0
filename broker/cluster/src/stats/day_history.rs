//! A day of history: a point per minute for the last hour, and one per quarter of an hour before.

use std::collections::BTreeMap;

use bellwether_protocol::client::stats::HistoryPoint;

use super::history::{add, merged, moved, zero};

pub(super) const MINUTE_MS: u64 = 60_000;
const QUARTER_MS: u64 = 15 * MINUTE_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;

/// The keys that have a history. Each takes up to 10 KiB.
pub(super) const KEYS_MAX: usize = 2_000;

/// The histories of queues or of virtual hosts. One that is all zero takes no memory.
pub(super) struct DayHistory<K> {
    /// The history of every key that is not in `active`.
    idle: Vec<HistoryPoint>,
    active: BTreeMap<K, Vec<HistoryPoint>>,
    /// When a key last found no place. Up to then, `idle` may be wrong for any key.
    full_at_ms: u64,
}

impl<K: Ord> DayHistory<K> {
    /// Continues from `histories`, which are empty or another broker's.
    pub fn new(histories: impl IntoIterator<Item = (K, Vec<HistoryPoint>)>) -> DayHistory<K> {
        let active: BTreeMap<_, _> = histories.into_iter().take(KEYS_MAX).collect();
        let longest = active.values().max_by_key(|points| points.len());
        let idle = longest.into_iter().flatten().map(|point| zero(point.at_ms)).collect();
        DayHistory { idle, active, full_at_ms: 0 }
    }

    /// Adds the minute that ends at `at_ms`. A key that `minute` lacks was idle.
    pub fn push(&mut self, at_ms: u64, mut minute: BTreeMap<K, HistoryPoint>) {
        self.full_at_ms = self.full_at_ms.min(at_ms);
        self.active.retain(|key, points| {
            append(points, moved(minute.remove(key).as_ref(), at_ms));
            !points.iter().all(is_zero)
        });
        for (key, point) in minute.into_iter().filter(|(_, point)| !is_zero(point)) {
            if self.active.len() >= KEYS_MAX {
                self.full_at_ms = at_ms;
                break;
            }
            let mut points = self.of(&key);
            append(&mut points, moved(Some(&point), at_ms));
            self.active.insert(key, points);
        }
        append(&mut self.idle, zero(at_ms));
    }

    pub fn retain(&mut self, is_kept: impl Fn(&K) -> bool) {
        self.active.retain(|key, _| is_kept(key));
    }

    pub fn point_count(&self) -> usize {
        self.idle.len()
    }

    /// The keys whose history is not all zero.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.active.keys()
    }

    /// The history of `key`, as far as it is known.
    pub fn of(&self, key: &K) -> Vec<HistoryPoint> {
        let idle = self.idle.iter().copied().filter(|point| point.at_ms > self.full_at_ms);
        self.active.get(key).cloned().unwrap_or_else(|| idle.collect())
    }

    pub fn sum(&self, is_selected: impl Fn(&K) -> bool) -> Vec<HistoryPoint> {
        let mut sums = self.idle.clone();
        for (_, points) in self.active.iter().filter(|(key, _)| is_selected(key)) {
            // All histories end at the same time.
            for (sum, point) in sums.iter_mut().rev().zip(points.iter().rev()) {
                add(sum, point);
            }
        }
        sums
    }
}

pub(super) fn is_zero(point: &HistoryPoint) -> bool {
    *point == zero(point.at_ms)
}

/// Adds `newest`, and merges each quarter that ended an hour ago into one point. If the wall clock
/// has gone back, the points that are now in the future are dropped.
pub(super) fn append(points: &mut Vec<HistoryPoint>, newest: HistoryPoint) {
    let now_ms = newest.at_ms;
    points.retain(|point| point.at_ms < now_ms && now_ms - point.at_ms <= DAY_MS);
    let slot = |point: &HistoryPoint| {
        let quarter_end = point.at_ms.next_multiple_of(QUARTER_MS);
        if quarter_end + HOUR_MS <= now_ms { quarter_end } else { point.at_ms }
    };
    let slots = points.chunk_by(|one, next| slot(one) == slot(next));
    *points = slots.map(|all| merged(all, slot(&all[0]))).chain([newest]).collect();
    points.shrink_to_fit();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bellwether_protocol::client::stats::Rate;

    use super::*;

    fn point(ready: u64, published_per_second: u64) -> HistoryPoint {
        let mut point = zero(0);
        point.ready = ready;
        point.rates.publish = Rate::of(published_per_second, Duration::from_secs(1));
        point
    }

    fn ready(points: &[HistoryPoint]) -> Vec<u64> {
        points.iter().map(|point| point.ready).collect()
    }

    #[test]
    fn a_day_keeps_each_quarters_last_length_and_mean_rate() {
        let mut day = DayHistory::new([]);
        for minute in 1..=3_000 {
            let burst = if minute % 15 == 7 { 150 } else { 0 };
            day.push(minute * MINUTE_MS, [("a", point(minute, burst))].into());
            assert!(day.point_count() <= 170);
        }
        let points = day.of(&"a");
        let minutes: Vec<u64> = (1_560..=2_940).step_by(15).chain(2_941..=3_000).collect();
        assert_eq!(ready(&points), minutes);
        let (quarters, _) = points.split_at(points.len() - 60);
        assert!(quarters.iter().all(|point| point.rates.publish.per_second() == 10.0));
    }

    #[test]
    fn a_copy_continues_the_history_and_sums_only_the_selected_keys() {
        let mut first = DayHistory::new([]);
        first.push(MINUTE_MS, [("a", point(1, 0))].into());
        let mut copy = DayHistory::new([("a", first.of(&"a"))]);
        copy.push(2 * MINUTE_MS, [("a", point(2, 0)), ("b", point(10, 0))].into());
        assert_eq!(ready(&copy.sum(|_| true)), [1, 12]);
        assert_eq!(ready(&copy.sum(|key| *key == "b")), [0, 10]);
        copy.push(2 * DAY_MS, BTreeMap::new());
        assert_eq!(copy.keys().count(), 0);
    }

    #[test]
    fn a_key_beyond_the_limit_is_unknown_instead_of_zero() {
        let mut day = DayHistory::new([]);
        day.push(MINUTE_MS, (0..=KEYS_MAX).map(|key| (key, point(1, 0))).collect());
        assert_eq!(day.keys().count(), KEYS_MAX);
        assert!(day.of(&KEYS_MAX).is_empty());
    }

    #[test]
    fn a_clock_that_goes_back_drops_only_the_later_points() {
        let mut day = DayHistory::new([]);
        for (minute, length) in [(1, 1), (2, 2), (3, 3), (2, 9)] {
            day.push(minute * MINUTE_MS, [("a", point(length, 0))].into());
        }
        assert_eq!(ready(&day.of(&"a")), [1, 9]);
    }
}
