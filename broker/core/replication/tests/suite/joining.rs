//! The wait for a distant follower that joins the ISR of a busy queue.

use std::time::Duration;

use bellwether_protocol::ids::Offset;

use crate::fixture::*;

const ROUND_TRIP: Duration = Duration::from_millis(60);

/// Broker 1 leads with broker 2. Broker 3 has subscribed, and takes `time` for what it lacked then.
/// Meanwhile the log has grown from 11 to 21 records, which are committed.
fn with_follower_that_trails_by(time: Duration, slow: &[u32]) -> Fixture {
    let mut one = Fixture::leader_with_isr(&[1, 2]);
    one.set_slow(slow);
    commit(&mut one, 11);
    one.follower_joins(3, Some(1), 1);
    commit(&mut one, 21);
    one.advance(time);
    one.durable_at(3, 11);
    assert_eq!(one.cas(), None, "broker 3 lacks committed records");
    one
}

/// Appends up to `end`, which both members sync.
fn commit(one: &mut Fixture, end: u64) {
    one.appends(end - one.machine().log().end.0);
    one.durable_here();
    one.durable_at(2, end);
}

#[test]
fn commits_wait_for_a_follower_that_keeps_pace_until_it_has_joined() {
    let mut one = with_follower_that_trails_by(ROUND_TRIP, &[]);
    commit(&mut one, 31);
    assert_eq!(one.high_watermark(), Offset(21));
    one.advance(ROUND_TRIP);
    one.durable_at(3, 21);
    assert_eq!(brokers(&one.cas().expect("broker 3 joins").1.isr), [1, 2, 3]);
    one.durable_at(3, 31);
    assert_eq!(one.high_watermark(), Offset(31));
}

#[test]
fn commits_wait_for_no_follower_that_is_far_behind_or_slow() {
    for (time, slow) in [(Duration::from_millis(600), &[][..]), (ROUND_TRIP, &[3])] {
        let mut one = with_follower_that_trails_by(time, slow);
        commit(&mut one, 31);
        assert_eq!(one.high_watermark(), Offset(31));
    }
}

#[test]
fn a_joining_follower_that_hangs_holds_up_commits_for_one_lag_limit() {
    let mut one = with_follower_that_trails_by(ROUND_TRIP, &[]);
    commit(&mut one, 31);
    one.advance(Duration::from_millis(990));
    assert!(one.wants_ticks());
    assert_eq!(one.high_watermark(), Offset(21));
    one.advance(Duration::from_millis(10));
    assert_eq!(one.high_watermark(), Offset(31));
    commit(&mut one, 41);
    assert_eq!((one.high_watermark(), one.cas()), (Offset(41), None));
}
