//! Every property can fail: for each guard that is removed, the checker finds a counterexample.

use std::time::Duration;

use bellwether_model::checked::search;
use bellwether_model::checked::search_without;
use bellwether_model::guarantees::{DEPOSED, LAST_EPOCH_CONFIRMS, ON_EVERY_DISK};
use bellwether_model::mutants::{ALL, Mutant};
use bellwether_model::rules::{Bounds, Rules};
use bellwether_model::searches::QUICK;

/// Long enough for a busy machine. A search terminates by itself, and its result does not depend on
/// its speed.
const TIMEOUT: Duration = Duration::from_mins(10);

fn trace(mutant: &Mutant) -> String {
    let found = search_without(mutant.rules, mutant.bounds, mutant.guarantee, TIMEOUT);
    let verdict = found.verdict(mutant.guarantee).and_then(|verdict| verdict.trace.clone());
    verdict.unwrap_or_else(|| panic!("{} survived: {found:?}", mutant.name))
}

#[test]
fn removing_any_guard_violates_the_guarantee_that_it_protects() {
    for mutant in &ALL {
        let trace = trace(mutant);
        assert!(trace.contains("In the end the coordinator holds"), "{}: {trace}", mutant.name);
    }
}

#[test]
fn the_same_searches_find_nothing_with_the_guards_in_place() {
    for mutant in ALL.iter().filter(|mutant| mutant.bounds.moves == 0) {
        let found = search_without(Rules::correct(), mutant.bounds, mutant.guarantee, TIMEOUT);
        let verdict = found.verdict(mutant.guarantee).expect("the search checks this property");
        assert!(
            found.exhausted && verdict.holds,
            "{} within {}: {found:?}",
            mutant.guarantee,
            mutant.bounds
        );
    }
}

#[test]
fn trace_names_the_brokers_and_omits_irrelevant_steps() {
    let mutant = ALL
        .iter()
        .find(|mutant| mutant.name == "answer_old_epoch_after_standing")
        .expect("the mutant exists");
    assert_eq!(mutant.guarantee, DEPOSED);
    let trace = trace(mutant);
    let steps = trace
        .lines()
        .filter(|line| line.trim_start().starts_with(|c: char| c.is_ascii_digit()))
        .count();
    assert_eq!(steps, 10, "{trace}");
    assert!(
        trace.contains("campaigns for epoch 2.")
            && trace.contains("A confirms [e1 m1] in epoch 1."),
        "{trace}"
    );
}

#[test]
fn trusting_restarted_logs_lets_one_damaged_disk_erase_an_intact_replica() {
    let mutant =
        ALL.iter().find(|mutant| mutant.name == "trust_restarted_log").expect("the mutant exists");
    assert_eq!(mutant.guarantee, ON_EVERY_DISK);
    let trace = trace(mutant);
    let events = [
        "All brokers lose power.",
        "starts again with a damaged disk",
        "reconciles its log with the leader of epoch 2",
        "committed: [e1 m1]",
    ];
    for event in events {
        assert!(trace.contains(event), "no {event:?} in\n{trace}");
    }
}

#[test]
fn nothing_is_violated_within_small_bounds() {
    for bounds in QUICK {
        let found = search(bounds, 2, TIMEOUT);
        assert!(found.holds(), "{}: {found:?}", bounds.name);
    }
}

#[test]
fn search_that_confirms_nothing_fails() {
    let bounds = Bounds { messages: 0, ..Bounds::named("nothing is published") };
    let found = search(bounds, 1, TIMEOUT);
    assert!(!found.holds(), "no message was confirmed in the last epoch");
    assert!(!found.verdict(LAST_EPOCH_CONFIRMS).expect("the search checks it").holds);
}
