//! Golden tests from log to snapshot. Brokers of different releases read the same log, so a
//! released version of the rules must give the same snapshots forever.
//!
//! Each line of a `.txt` file describes one seeded history. The code of release 0.1.4 wrote
//! `rules-1.txt` and `rules-2.txt`, that of 0.1.5 `rules-3.txt`, and that of 0.1.9 `rules-4.txt`.
//! Never change a line: a changed rule needs a new version.

mod history;
mod replay;

use history::History;

use crate::Rules;

const SEEDS: u64 = 12;

#[test]
fn logs_under_the_first_rules_give_the_released_snapshots() {
    compare(Rules::V1, include_str!("rules-1.txt"));
}

#[test]
fn logs_under_the_second_rules_give_the_released_snapshots() {
    compare(Rules::V2, include_str!("rules-2.txt"));
}

#[test]
fn logs_under_the_third_rules_give_the_released_snapshots() {
    compare(Rules::V3, include_str!("rules-3.txt"));
}

#[test]
fn logs_under_the_fourth_rules_give_the_released_snapshots() {
    compare(Rules::V4, include_str!("rules-4.txt"));
}

fn compare(rules: Rules, expected: &str) {
    let found: String = (0..SEEDS).map(|seed| History::run(seed, rules)).collect();
    assert!(found == expected, "the histories under {rules:?} now give:\n{found}");
}
