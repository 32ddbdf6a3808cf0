//! Full-broker histories with wrong wall clocks. `sim-soak --whole --clocks` tries new seeds.

use bellwether_sim::counts::{Counts, Feature};
use bellwether_sim::full_broker::run_and_check;
use bellwether_sim::mode::Mode;
use bellwether_sim::wall_clocks::{FIRST_SEED, is_used};
use bellwether_sim::workload::Workload;

fn check_histories(is_wanted: fn(Workload) -> bool, expected: Feature) {
    let mut counts = Counts::default();
    for seed in
        (FIRST_SEED..).filter(|seed| is_used(*seed) && is_wanted(Workload::of(*seed))).take(12)
    {
        counts.add(&run_and_check(seed, Mode::of(seed)).counts);
    }
    for feature in [
        expected,
        Feature::StartedAhead,
        Feature::StartedBehind,
        Feature::SteppedAhead,
        Feature::SteppedBack,
        Feature::StoredWithoutClusterTime,
        Feature::ClockCorrected,
    ] {
        assert!(counts.features.contains_key(&feature), "no history has {feature:?}");
    }
}

#[test]
fn wrong_clock_removes_nothing_early_from_a_stream_with_an_age_limit() {
    check_histories(|workload| workload.max_age_ms.is_some(), Feature::TrimmedByAge);
}

#[test]
fn wrong_clock_ends_no_delay_or_ttl_early() {
    check_histories(
        |workload| workload.has_schedules() && workload.some_expire,
        Feature::Scheduled,
    );
}
