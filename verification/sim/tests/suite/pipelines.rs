//! Pipeline histories with fixed seeds. `sim-soak --pipelines` tries new seeds.

use bellwether_sim::pipeline::{Outcome, run_and_check};

const HISTORIES: u64 = 4;

#[test]
fn each_result_is_stored_once_while_workers_and_brokers_are_killed() {
    let all: Vec<Outcome> = (0..HISTORIES).map(run_and_check).collect();
    // A simulation in which nothing happens proves nothing.
    let sum = |of: fn(&Outcome) -> u64| all.iter().map(of).sum::<u64>();
    assert!(sum(|one| one.results) > 200 * HISTORIES, "results: {all:?}");
    assert!(sum(|one| one.leader_changes) > 2 * HISTORIES, "leader changes: {all:?}");
    assert!(sum(|one| one.workers_killed) > 10 * HISTORIES, "killed workers: {all:?}");
    assert!(sum(|one| one.resent) > 0, "resent steps: {all:?}");
    assert!(sum(|one| one.done_unanswered) > 0, "unanswered steps: {all:?}");
    assert!(sum(|one| one.timed_out) > 0, "steps that timed out: {all:?}");
    assert_eq!(run_and_check(1), all[1], "the same seed gives the same history");
}
