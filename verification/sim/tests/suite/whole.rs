//! Hostile histories of whole brokers from fixed seeds: the shards and journals that ship. New seeds are for `sim-soak --whole`.

use bellwether_sim::counts::Counts;
use bellwether_sim::mode::Mode::{self, Liveness, Safety};
use bellwether_sim::whole::{live_through, must_hold, story};
use bellwether_sim::{Outcome, guards};

/// Four tests share the seeds, so that they run side by side.
const HISTORIES: u64 = 16;

fn every_promise_holds(part: u64) -> Vec<Outcome> {
    let seeds = (0..HISTORIES / 4).map(|number| 20_000 + part * 1_000 + number);
    seeds.map(|seed| must_hold(seed, Mode::of(seed))).collect()
}

#[test]
fn every_promise_holds_with_whole_brokers_1() {
    let outcomes = every_promise_holds(1);
    // A simulation in which nothing happens proves nothing.
    let sum = |of: fn(&Outcome) -> u64| outcomes.iter().map(of).sum::<u64>();
    assert!(sum(|outcome| outcome.epochs) > 4 * HISTORIES / 4, "elections");
    assert!(sum(|outcome| outcome.confirmed) > 500 * HISTORIES / 4, "confirms");
    assert!(sum(|outcome| outcome.deliveries) > 500 * HISTORIES / 4, "deliveries");
    assert!(sum(|outcome| outcome.redeliveries) > 20 * HISTORIES / 4, "redeliveries");
    assert!(sum(|outcome| outcome.claims) > 5 * HISTORIES / 4, "claims");
}

#[test]
fn every_promise_holds_with_whole_brokers_2() {
    every_promise_holds(2);
}

#[test]
fn every_promise_holds_with_whole_brokers_3() {
    every_promise_holds(3);
}

#[test]
fn every_promise_holds_with_whole_brokers_4() {
    every_promise_holds(4);
}

/// The hundreds digit of these seeds makes the shards hold publishes and acks back.
#[test]
fn every_guarantee_holds_with_waves() {
    let outcomes = [20_700, 20_701, 20_900, 20_901].map(|seed| must_hold(seed, Mode::of(seed)));
    assert!(outcomes.iter().map(|outcome| outcome.confirmed).sum::<u64>() > 1_000);
}

/// Their histories come by every guard of the shards that the simulator can bring about: `sim-soak --whole --cover` names such.
const COVER: [u64; 17] = [
    25770, 25762, 25742, 25740, 25739, 25734, 25731, 25726, 25723, 25722, 25721, 25720, 25718,
    25714, 25710, 25702, 25700,
];

#[test]
fn each_guard_of_the_shards_is_reached() {
    let mut counts = Counts::default();
    for seed in COVER {
        counts.add(&must_hold(seed, Mode::of(seed)).counts);
    }
    for (name, rule, times) in counts.guards_of_shards() {
        let expected = guards::elsewhere(&name).is_none();
        assert!(times > 0 || !expected, "{name}: no history came by the rule that {rule}");
    }
}

#[test]
fn the_same_seed_is_the_same_history() {
    for (seed, mode) in [(3, Liveness), (4, Safety)] {
        assert_eq!(live_through(seed, mode), live_through(seed, mode));
        let (one, other) = (story(seed, mode, 100_000), story(seed, mode, 100_000));
        assert!(one.len() > 500, "a story of {} lines", one.len());
        let same = one.iter().zip(&other).take_while(|(one, other)| one == other).count();
        assert_eq!(one, other, "the stories part at line {same}: {:?}", other.get(same));
    }
}

/// Seeds that once broke a promise. A change of the simulator makes other histories of them.
#[test]
fn what_was_mended_stays_mended() {
    // 281: the cleaner had taken messages that were settled after a queue's last checkpoint. A leader that restarted with that
    // checkpoint could give no snapshot, and the copy that asked for one was the one without which nothing could be committed again.
    must_hold(281, Liveness);
    // A copy subscribed in a new life while a snapshot waited for its disk, did not hear the answer, and never asked again.
    must_hold(78_001_490, Liveness);
    // A leader gave its damaged log up for that of a follower which it had just asked to be taken out of the in-sync set.
    must_hold(79_200_182, Liveness);
    // Slow reads that came back after the log was cut.
    must_hold(80_300_166, Liveness);
    must_hold(80_340_243, Safety);
}

/// Seeds in which the brokers were right, and the witness could not follow.
#[test]
fn the_witness_follows_rare_histories() {
    // A second forced leader brings back what was given up with the first.
    must_hold(79_500_376, Liveness);
    // A batch becomes durable, is confirmed, and its damaged log given up, all in one turn.
    must_hold(82_020_514, Liveness);
    // A process starts on a damaged disk that holds no log.
    must_hold(91_020_574, Liveness);
}
