//! Removing chosen messages keeps every message accounted for (G9).

use bellwether_queue::{LeaderOptions, LengthLimit};

use crate::fixture::{Fixture, range};

fn remove(queue: &mut Fixture, first: u64, end: u64) -> u64 {
    let runs = queue.queue.removable(&[range(first, end)]).unwrap();
    let messages = runs.iter().map(|run| run.count()).sum();
    if let Some(record) = queue.queue.remove_chosen(runs) {
        queue.append(record);
    }
    messages
}

#[test]
fn held_messages_stay_and_uncommitted_removals_are_not_delivered() {
    let mut queue = Fixture::queue().messages(5).consumer("a", 1);
    assert_eq!(queue.delivered_offsets(), [1]);
    let mut queue = queue.holding_commits_back();
    assert_eq!(remove(&mut queue, 1, 3), 1);
    assert_eq!(remove(&mut queue, 1, 3), 0);
    assert_eq!(remove(&mut queue, 4, 5), 1);
    assert_eq!(queue.joins("b", 10).delivered_offsets(), [3, 5]);
    let counts = queue.commits().counts();
    assert_eq!((counts.enqueued, counts.settled, counts.delivered, counts.ready), (5, 2, 3, 0));
}

#[test]
fn removed_message_is_not_also_purged_expired_or_dead_lettered() {
    let mut queue =
        Fixture::with_options(LeaderOptions { dead_letters: true, ..LeaderOptions::DEFAULT });
    queue.publishes_with_deadlines(&[90_000, 5_000, 90_000]);
    let mut queue = queue.holding_commits_back();
    assert_eq!(remove(&mut queue, 2, 3), 1);
    let counts = queue.advance_to(6_000).purges().commits().counts();
    assert_eq!((counts.settled, counts.purged, counts.expired), (1, 2, 0));
    assert_eq!(counts.dead_letters_waiting, 0);
}

#[test]
fn scheduled_message_is_removed_and_never_released() {
    let mut queue = Fixture::queue().consumer("a", 10);
    queue.publishes_due_at(&[3_000, 0, 3_000]);
    assert_eq!(remove(&mut queue, 1, 3), 2);
    assert_eq!(queue.releases_at(4_000).delivered_offsets(), [3]);
}

#[test]
fn group_goes_on_in_order_without_its_removed_messages() {
    let mut queue =
        Fixture::with_options(LeaderOptions { is_grouped: true, ..LeaderOptions::DEFAULT });
    queue.publishes_in_groups("aaaa");
    assert_eq!(remove(&mut queue, 3, 4) + remove(&mut queue, 1, 2), 2);
    assert_eq!(queue.joins("c", 10).delivered_offsets(), [2]);
    queue.acks("c", &[(2, 3)]).unwrap();
    assert_eq!(queue.delivered_offsets(), [4]);
}

#[test]
fn removal_frees_exactly_its_bytes_under_the_length_limit() {
    let length_limit = LengthLimit { bytes: Some(30), ..LengthLimit::UNLIMITED };
    let mut queue = Fixture::with_options(LeaderOptions { length_limit, ..LeaderOptions::DEFAULT });
    queue.publishes_with_sizes(&[10, 20]);
    assert_eq!(remove(&mut queue, 2, 3), 1);
    assert_eq!(queue.publishes_with_sizes(&[20]).drops().counts().dropped, 0);
    assert_eq!(queue.publishes_with_sizes(&[1]).drops().counts().dropped, 1);
}

#[test]
fn oversized_or_unsorted_choice_is_refused() {
    let mut queue = Fixture::queue().messages(5);
    assert!(queue.queue.removable(&[range(0, 10_001)]).is_err());
    assert!(queue.queue.removable(&[range(3, 4), range(1, 2)]).is_err());
}
