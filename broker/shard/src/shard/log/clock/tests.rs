//! The log clock across restarts, elections and corrections. Times are in seconds.

use std::time::Duration;

use bellwether_log::Record;

use super::*;
use crate::test_support::incarnation_of;

const BEGAN_MS: u64 = 1_800_000_000_000;
const YEAR: i64 = 365 * 86_400;

/// A log whose first record has the true time.
struct Log {
    machine: Queue,
    now: Instant,
    true_time: Timeline,
}

impl Log {
    fn new() -> Log {
        let now = Instant::now();
        let mut log = Log { machine: Queue::new(), now, true_time: Timeline::new(now, BEGAN_MS) };
        log.stamp(BEGAN_MS);
        log
    }

    fn pass(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
    }

    fn wall(&self, error: i64) -> Timeline {
        self.true_time.minus(-error * 1_000)
    }

    /// The clock of a replica that is opened now, with a cluster time that has this error.
    fn open(&self, error: Option<i64>) -> LogClock {
        let mut clock = LogClock::default();
        clock.observe(self.now, &self.machine, error.map(|error| self.wall(error)));
        clock
    }

    fn lead(&mut self, clock: &mut LogClock, error: i64) -> (i64, i64) {
        clock.observe(self.now, &self.machine, Some(self.wall(error)));
        clock.start_serving(&self.machine);
        self.correct(clock, error)
    }

    fn restart(&mut self, error: i64) -> (i64, i64) {
        self.pass(10);
        self.lead(&mut self.open(None), error)
    }

    fn correct(&mut self, clock: &mut LogClock, error: i64) -> (i64, i64) {
        clock.synchronize(self.now, self.wall(error));
        self.publish(clock)
    }

    /// Returns the log time since the first record, and the error of the new record's timestamp.
    fn publish(&mut self, clock: &mut LogClock) -> (i64, i64) {
        if let Some(offset) = clock.unlogged().take() {
            self.apply(&Record::Clock(offset));
        }
        let time_ms = clock.time_ms(self.now);
        self.stamp(time_ms);
        // Offsets are rounded up, which takes 1 ms off the next downtime.
        let elapsed_ms = time_ms + 1 - BEGAN_MS;
        let shown = Timeline::new(self.now, self.machine.clock_offsets().timestamp_ms(time_ms));
        (elapsed_ms as i64 / 1_000, shown.ms_ahead_of(self.true_time).div_euclid(1_000))
    }

    fn stamp(&mut self, time_ms: u64) {
        self.apply(&Record::EpochStart { leader: incarnation_of(1), time_ms });
    }

    fn apply(&mut self, record: &Record) {
        self.machine.apply(self.machine.applied(), record, &mut Vec::new()).unwrap();
    }
}

#[test]
fn downtime_counts_when_the_cluster_time_arrives_during_the_term() {
    let mut log = Log::new();
    log.pass(100);
    let mut clock = log.open(None);
    clock.start_serving(&log.machine);
    log.pass(5);
    assert_eq!(clock.time_ms(log.now), BEGAN_MS + 5_000);
    assert_eq!(log.correct(&mut clock, 0), (105, 0));
    assert_eq!(log.machine.clock_offsets(), &ClockOffsets::default());
}

#[test]
fn correction_changes_timestamps_and_no_ages_even_after_a_restart() {
    for step in [YEAR, -YEAR] {
        let mut log = Log::new();
        let mut clock = LogClock::default();
        log.lead(&mut clock, 0);
        log.pass(5);
        assert_eq!(log.correct(&mut clock, step), (5, step));
        assert_eq!(log.restart(step), (15, step));
    }
}

#[test]
fn log_that_was_written_a_year_ahead_gets_true_times_and_counts_downtime_again() {
    let mut log = Log::new();
    log.stamp(log.wall(YEAR).time_ms(log.now));
    assert_eq!([0, 0].map(|error| log.restart(error)), [(YEAR, 0), (YEAR + 10, 0)]);
}

#[test]
fn return_of_a_clock_that_started_behind_is_no_downtime() {
    let mut log = Log::new();
    let runs = [-YEAR, -2 * YEAR, 0].map(|error| log.restart(error));
    assert_eq!(runs, [(0, -YEAR), (0, -2 * YEAR), (30, 0)]);
}

/// A jump would evict every producer, so that their retries would be stored twice (G7).
#[test]
fn step_that_a_follower_saw_is_no_downtime_when_it_is_elected() {
    let mut log = Log::new();
    let mut follower = log.open(Some(0));
    log.pass(5);
    assert_eq!(log.lead(&mut follower, YEAR), (5, YEAR));
}

#[test]
fn no_leader_adds_downtime_after_a_message_was_stored_without_it() {
    for (own_error, shown_error) in [(YEAR, YEAR), (0, 0), (-YEAR, -100)] {
        let mut log = Log::new();
        let mut follower = log.open(Some(0));
        log.pass(100);
        let mut leader = log.open(None);
        leader.start_serving(&log.machine);
        leader.fix_provisionally(log.now, log.wall(own_error));
        assert_eq!(log.publish(&mut leader), (0, shown_error));
        assert_eq!(log.lead(&mut follower, 0), (0, 0));
        assert_eq!(log.restart(0), (10, 0));
    }
}
