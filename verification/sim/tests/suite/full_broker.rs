//! Full-broker histories with fixed seeds, which run the production shards and journals. `sim-soak
//! --whole` tries new seeds.

use bellwether_queue::Guard;
use bellwether_sim::counts::{Counts, Feature};
use bellwether_sim::full_broker::{run_and_check, run_history, trace};
use bellwether_sim::mode::Mode::{self, Liveness, Safety};
use bellwether_sim::{Outcome, guards, resends};

/// Four tests share the seeds, so that they run in parallel.
const HISTORIES: u64 = 16;

fn every_guarantee_holds(part: u64) -> Vec<Outcome> {
    let seeds = (0..HISTORIES / 4).map(|number| 20_000 + part * 1_000 + number);
    seeds.map(|seed| run_and_check(seed, Mode::of(seed))).collect()
}

#[test]
fn every_guarantee_holds_with_full_brokers_1() {
    let outcomes = every_guarantee_holds(1);
    // A simulation in which nothing happens proves nothing.
    let sum = |of: fn(&Outcome) -> u64| outcomes.iter().map(of).sum::<u64>();
    assert!(sum(|outcome| outcome.epochs) > 4 * HISTORIES / 4, "elections");
    assert!(sum(|outcome| outcome.confirmed) > 500 * HISTORIES / 4, "confirms");
    assert!(sum(|outcome| outcome.deliveries) > 500 * HISTORIES / 4, "deliveries");
    assert!(sum(|outcome| outcome.redeliveries) > 20 * HISTORIES / 4, "redeliveries");
    assert!(sum(|outcome| outcome.claims) > 5 * HISTORIES / 4, "claims");
}

#[test]
fn every_guarantee_holds_with_full_brokers_2() {
    every_guarantee_holds(2);
}

#[test]
fn every_guarantee_holds_with_full_brokers_3() {
    every_guarantee_holds(3);
}

#[test]
fn every_guarantee_holds_with_full_brokers_4() {
    every_guarantee_holds(4);
}

/// The hundreds digit of these seeds makes the shards hold publishes and acks back.
#[test]
fn every_guarantee_holds_with_waves() {
    let outcomes = [20_700, 20_701, 20_900, 20_901].map(|seed| run_and_check(seed, Mode::of(seed)));
    assert!(outcomes.iter().map(|outcome| outcome.confirmed).sum::<u64>() > 1_000);
}

/// Seeds that together reach every shard guard that the simulator can trigger. `sim-soak --whole
/// --cover` finds new ones.
const COVER: [u64; 26] = [
    1228164, 1228074, 1228065, 1228040, 1228027, 1228026, 1228024, 1228022, 1228021, 1228020,
    1228018, 1228012, 1228011, 1228010, 1228008, 1228007, 1228004, 1228002, 1228001, 1228000,
    1500002805, 1500002853, 1500002868, 1500003219, 2300000011, 2300000028,
];

#[test]
fn each_guard_of_the_shards_is_reached() {
    let mut counts = Counts::default();
    for seed in COVER {
        counts.add(&run_and_check(seed, Mode::of(seed)).counts);
    }
    for (name, rule, times) in counts.guards_of_shards() {
        let expected = guards::elsewhere(&name).is_none();
        assert!(times > 0 || !expected, "{name}: no history reached the rule that {rule}");
    }
}

/// Seeds whose histories use scheduled messages or groups. `sim-soak --whole --schedules-and-groups
/// --cover` finds new ones.
const SCHEDULES_AND_GROUPS: [u64; 12] = [
    100000001, 100000007, 100000016, 100000020, 100000024, 100000032, 100000040, 100000048,
    100000057, 100000061, 100000063, 100000083,
];

/// An unclean election loses a group's acks, and the next leader fails too.
#[test]
fn redelivery_behind_a_head_is_marked_two_leaders_after_an_unclean_election() {
    run_and_check(100005981, Mode::Safety);
}

#[test]
fn scheduled_messages_and_groups_keep_their_guarantees() {
    let mut counts = Counts::default();
    for seed in SCHEDULES_AND_GROUPS {
        counts.add(&run_and_check(seed, Mode::of(seed)).counts);
    }
    for guard in
        [Guard::ScheduledWaits, Guard::GroupWaitsForHead, Guard::IndexRebuilt, Guard::OldestDropped]
    {
        assert!(
            counts.queue.get(&guard).is_some_and(|times| *times > 0),
            "no history reached {guard:?}"
        );
    }
    for feature in [Feature::ScheduledAndGrouped, Feature::ReleasedEarly, Feature::Cancelled] {
        assert!(counts.features.contains_key(&feature), "no history has {feature:?}");
    }
}

/// Seeds whose histories use a stream. `sim-soak --whole --streams --cover` finds new ones.
const STREAMS: [u64; 8] =
    [200000009, 200000025, 200000027, 200000037, 200000040, 200000043, 200000050, 200000051];

#[test]
fn streams_keep_their_offsets_retention_and_cursors() {
    let mut counts = Counts::default();
    for seed in STREAMS {
        counts.add(&run_and_check(seed, Mode::of(seed)).counts);
    }
    for feature in [
        Feature::TrimmedByAge,
        Feature::TrimmedBySize,
        Feature::Overtaken,
        Feature::ReaderResumed,
        Feature::CursorPassedOn,
        Feature::SoughtByTime,
    ] {
        assert!(counts.features.contains_key(&feature), "no history has {feature:?}");
    }
}

#[test]
fn resends_under_a_new_name_are_stored_once_and_never_lost() {
    const SEEDS: usize = 5;
    let mut counts = Counts::default();
    for seed in (resends::FIRST_SEED..).filter(|seed| resends::is_used(*seed)).take(SEEDS) {
        counts.add(&run_and_check(seed, Mode::of(seed)).counts);
    }
    assert!(counts.features.contains_key(&Feature::ResendDropped));
}

#[test]
fn members_hand_a_partition_over_during_failovers_without_skipping_a_message() {
    use bellwether_sim::workload::{FIRST_PARTITION_SEED, Workload};

    let is_small_partition = |of: Workload| of.partition.is_some() && !of.has_large_logs;
    let seeds = (FIRST_PARTITION_SEED..).filter(|seed| is_small_partition(Workload::of(*seed)));
    let mut counts = Counts::default();
    for seed in seeds.take(4) {
        counts.add(&run_and_check(seed, Mode::of(seed)).counts);
    }
    for feature in [Feature::PartitionHandedOver, Feature::ReaderResumed] {
        assert!(counts.features.contains_key(&feature), "no history has {feature:?}");
    }
}

/// Seeds whose streams may be read from followers.
const FOLLOWER_READS: [u64; 6] =
    [1750000004, 1750000029, 1750000032, 1750000039, 1750000042, 1750000044];

#[test]
fn followers_serve_only_committed_messages_without_a_gap_or_a_repeat() {
    let mut counts = Counts::default();
    for seed in FOLLOWER_READS {
        counts.add(&run_and_check(seed, Mode::of(seed)).counts);
    }
    assert!(counts.features.contains_key(&Feature::FollowerRead));
}

#[test]
fn followers_serve_readers_in_a_history_whose_unclean_election_loses_messages() {
    let seed = 1750002985;
    let outcome = run_and_check(seed, Mode::of(seed));
    assert!(outcome.lost > 0 && outcome.counts.features.contains_key(&Feature::FollowerRead));
}

#[test]
fn stream_regression_seeds_violate_no_guarantee() {
    // Retention removes messages while compaction copies them, which inflates the live bytes.
    run_and_check(200_000_007, Safety);
    // A reader asks a deposed leader for a time that only its successor has reached.
    run_and_check(200_102_214, Liveness);
    run_and_check(200_210_088, Liveness);
    // A deposed leader answers a seek by time without its successor's clock correction.
    run_and_check(1_500_010_552, Liveness);
    // A sole survivor's election is marked as unclean later, although nothing was lost.
    run_and_check(1_500_010_606, Liveness);
    // A standby hears of missed messages only after its cursor has passed the acked ones.
    run_and_check(1_500_013_925, Safety);
    // A reader resumes at an offset that retention has removed and its cursor has passed.
    run_and_check(200_310_742, Liveness);
}

/// Only a snapshot frees the corrupt log, so the replica must not wait for more space than that takes.
#[test]
fn corrupt_replica_on_a_disk_that_stays_full_is_rebuilt_once_its_stream_is_empty() {
    run_and_check(1_500_002_844, Liveness);
}

/// G10, G18: the disk fills while several segments of entries are on their way to the follower.
#[test]
fn follower_that_catches_up_does_not_use_up_the_reserve() {
    run_and_check(1_700_000_280, Liveness);
}

#[test]
fn same_seed_gives_the_same_history() {
    for (seed, mode) in [(3, Liveness), (4, Safety)] {
        assert_eq!(run_history(seed, mode), run_history(seed, mode));
        let (one, other) = (trace(seed, mode, 100_000), trace(seed, mode, 100_000));
        assert!(one.len() > 500, "the trace has only {} lines", one.len());
        let same = one.iter().zip(&other).take_while(|(one, other)| one == other).count();
        assert_eq!(one, other, "the traces differ at line {same}: {:?}", other.get(same));
    }
}

/// Seeds that reach rare scenarios. A change to the simulator alters their histories.
#[test]
fn regression_seeds_violate_no_guarantee() {
    // Compaction removes messages that were settled after the last checkpoint. A leader that
    // restarts from that checkpoint must still serve a snapshot to a replica that it needs in order
    // to commit.
    run_and_check(281, Liveness);
    // A replica that subscribes in a new incarnation during a snapshot install misses the answer,
    // and must ask again.
    run_and_check(78_001_490, Liveness);
    // A leader must not discard its corrupt log in favour of a follower that it is removing from
    // the ISR.
    run_and_check(79_200_182, Liveness);
    // Slow reads complete after the log was truncated.
    run_and_check(80_300_166, Liveness);
    run_and_check(80_340_243, Safety);
    // A purge must not free the key of a message whose removal is appended but not committed.
    run_and_check(5_500_000_003, Safety);
}

/// Correct but rare histories, in which the checker must not report a violation.
#[test]
fn checker_accepts_rare_correct_histories() {
    // A second unclean election restores what the first one lost.
    run_and_check(79_500_376, Liveness);
    // In one turn, a batch becomes durable and is confirmed, and its corrupt log is discarded.
    run_and_check(82_020_514, Liveness);
    // A process starts on a corrupt disk that holds no log.
    run_and_check(91_020_574, Liveness);
    // A resend is stored, because an operator has cancelled its scheduled original.
    run_and_check(5_000_001_050, Liveness);
}

/// The reverted disk never reaches its former end, because the records there were not committed.
#[test]
fn reverted_replica_may_confirm_alone_once_it_has_caught_up() {
    run_and_check(1_500_011_348, Liveness);
}

/// G10: a leader hands over to a broker that its list of live brokers does not have yet.
#[test]
fn successor_that_looked_departed_is_not_deposed_for_ever() {
    run_and_check(1_500_014_826, Liveness);
}
