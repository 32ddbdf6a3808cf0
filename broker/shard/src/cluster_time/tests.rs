//! The agreement on the time, as broker 1 sees it.

use super::*;

const BEGAN_MS: u64 = 1_800_000_000_000;
const MONTH: i64 = 30 * 86_400_000;

struct Cluster {
    time: ClusterTime,
    now: Instant,
    true_time: Timeline,
    round_trip: Duration,
}

impl Cluster {
    fn of(brokers: u32) -> Cluster {
        let now = Instant::now();
        let time = ClusterTime::new(now);
        time.set_voters(BrokerId(1), (1..=brokers).map(BrokerId).collect());
        Cluster { time, now, true_time: Timeline::new(now, BEGAN_MS), round_trip: Duration::ZERO }
    }

    /// Reads the clocks of the first brokers, which have these errors. Returns the cluster time's.
    fn read(&mut self, errors_ms: &[i64]) -> Option<i64> {
        let sent = self.now + Duration::from_millis(100);
        self.now = sent + self.round_trip;
        let shown_ms = |error_ms: i64| self.true_time.minus(-error_ms).time_ms(sent);
        self.time.observe_own(Duration::from_millis(shown_ms(errors_ms[0])), sent, sent);
        for (peer, error_ms) in (2..).zip(&errors_ms[1..]) {
            self.time.observe(BrokerId(peer), shown_ms(*error_ms), sent, self.now);
        }
        self.time.agreed().map(|agreed| agreed.ms_ahead_of(self.true_time))
    }
}

#[test]
fn cluster_of_one_trusts_its_clock() {
    let mut cluster = Cluster::of(1);
    assert_eq!((cluster.read(&[MONTH]), cluster.read(&[0])), (Some(MONTH), Some(0)));
    assert_eq!((cluster.time.skew_ms(), cluster.time.is_disputed()), (None, false));
}

#[test]
fn broker_that_starts_first_with_a_wrong_clock_waits_for_the_majority() {
    for error in [MONTH, -MONTH] {
        let mut cluster = Cluster::of(3);
        assert_eq!((cluster.read(&[error]), cluster.time.is_disputed()), (None, false));
        assert_eq!((cluster.read(&[error, 0]), cluster.time.is_disputed()), (None, true));
        assert_eq!((cluster.read(&[error, 0, 0]), cluster.time.is_disputed()), (Some(0), false));
        assert_eq!(cluster.time.skew_ms(), Some(error));
    }
}

#[test]
fn step_of_one_clock_does_not_move_the_time() {
    for brokers in 2..=5 {
        let mut cluster = Cluster::of(brokers as u32);
        for wrong in 0..brokers {
            for error in [0, 300, -900, 1_000, -1_001, MONTH, -MONTH, 0] {
                let mut errors = vec![0; brokers];
                errors[wrong] = error;
                assert_eq!(cluster.read(&errors), Some(0), "{errors:?}");
            }
        }
    }
}

#[test]
fn majority_corrects_the_time_but_not_with_an_old_reading_or_a_retired_broker() {
    let mut cluster = Cluster::of(3);
    cluster.read(&[0, 0, MONTH]);
    cluster.now += Duration::from_secs(2);
    assert_eq!(cluster.read(&[MONTH, 0, 0, MONTH, MONTH]), Some(0));
    assert_eq!(cluster.read(&[MONTH, MONTH, 0]), Some(MONTH));
}

#[test]
fn slow_replies_neither_move_the_time_nor_look_like_skew() {
    let mut cluster = Cluster::of(3);
    for (round_trip_ms, expected) in [(1_500, None), (400, Some(0)), (5_000, Some(0))] {
        cluster.round_trip = Duration::from_millis(round_trip_ms);
        assert_eq!(cluster.read(&[0, 0, 0]), expected);
        assert_eq!((cluster.time.skew_ms(), cluster.time.is_disputed()), (None, false));
    }
}

#[test]
fn reported_skew_ignores_small_changes() {
    let mut cluster = Cluster::of(3);
    let skews = [990, 1_010, 990, 1_200, 5_000, 10].map(|error| {
        cluster.read(&[error, 0, 0]);
        cluster.time.skew_ms()
    });
    assert_eq!(skews, [None, Some(1_010), Some(1_010), Some(1_010), Some(5_000), None]);
}

#[test]
fn absurd_time_of_a_peer_is_outvoted() {
    assert_eq!(Cluster::of(3).read(&[0, i64::MAX, 0]), Some(0));
}
