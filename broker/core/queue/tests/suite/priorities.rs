//! Message priorities. The order of guarantee G5 holds within one priority.

use crate::fixture::{Fixture, again, fresh, range};
use bellwether_queue::{LOW_PRIORITY_MIN, LeaderOptions, LengthLimit};

#[test]
fn higher_priority_is_delivered_first_and_equal_priorities_in_order() {
    let mut queue = Fixture::queue();
    queue.publishes(2).publishes_with_priorities(&[4, 9, 0, 4]).publishes(1);
    queue.joins("a", 10);
    assert_eq!(
        queue.delivers(),
        [
            fresh("a", 4, 5),
            fresh("a", 3, 4),
            fresh("a", 6, 7),
            fresh("a", 1, 3),
            fresh("a", 5, 6),
            fresh("a", 7, 8)
        ]
    );
}

#[test]
fn later_message_of_higher_priority_overtakes_waiting_ones() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 1);
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.publishes_with_priorities(&[1]);
    queue.acks("a", &[(1, 2)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("a", 4, 5)]);
}

#[test]
fn requeued_message_keeps_its_place_within_its_priority() {
    let mut queue = Fixture::queue().consumer("a", 1);
    queue.publishes_with_priorities(&[5, 5, 7]);
    assert_eq!(queue.delivers(), [fresh("a", 3, 4)]);
    queue.returns("a", &[(3, 4)]);
    assert_eq!(
        queue.delivers(),
        [again("a", 3, 4, 1)],
        "the highest priority must be redelivered first"
    );
    queue.acks("a", &[(3, 4)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.returns("a", &[(1, 2)]);
    assert_eq!(
        queue.delivers(),
        [again("a", 1, 2, 1)],
        "a requeued message must precede later ones of its priority"
    );
}

#[test]
fn priorities_survive_a_failover() {
    let mut queue = Fixture::queue();
    queue.publishes_with_priorities(&[0, 3]);
    let checkpoint = queue.queue.checkpoint();
    queue.publishes_with_priorities(&[6]);
    queue.fails_over(&checkpoint).joins("b", 10);
    assert_eq!(queue.delivers(), [again("b", 3, 4, 0), again("b", 2, 3, 0), again("b", 1, 2, 0)]);
}

/// Dropping the oldest message regardless of priority would favour less important messages.
#[test]
fn overflow_drops_the_lowest_priority_first() {
    let length_limit = LengthLimit { messages: Some(3), ..LengthLimit::default() };
    let mut queue =
        Fixture::with_options(LeaderOptions { length_limit, ..LeaderOptions::default() });
    queue.publishes_with_priorities(&[2, 9, 0, 2, 0, 9]).drops();
    assert_eq!(queue.gone, [range(1, 2), range(3, 4), range(5, 6)]);
    assert_eq!(queue.counts().dropped, 3);
}

/// A queue whose messages 1 to 3 have the priorities 10, 255 and 9.
const CHECKPOINT_VERSION_6: &[u8] = include_bytes!("../../fixtures/checkpoint-version-6");

#[test]
fn priorities_above_nine_use_checkpoint_version_6_only_while_they_are_present() {
    let mut queue = Fixture::queue();
    queue.publishes_with_priorities(&[10, 255, 9]);
    assert_eq!(queue.queue.checkpoint(), CHECKPOINT_VERSION_6);
    assert_eq!(CHECKPOINT_VERSION_6[0], 6);
    queue.fails_over(CHECKPOINT_VERSION_6).joins("b", 2);
    assert_eq!(queue.delivers(), [again("b", 2, 3, 0), again("b", 1, 2, 0)]);
    queue.acks("b", &[(1, 3)]).unwrap();
    assert_eq!(queue.queue.checkpoint()[0], 4);
}

#[test]
fn outranked_messages_are_counted_and_go_first_once_low_priorities_end() {
    let mut queue =
        Fixture::with_options(LeaderOptions { low_priorities: true, ..LeaderOptions::DEFAULT });
    assert_eq!(queue.publishes_with_priorities(&[LOW_PRIORITY_MIN; 2]).queue.outranked(), 0);
    assert_eq!(queue.publishes(2).joins("a", 1).delivered_offsets(), [3]);
    assert_eq!(queue.queue.outranked(), 2);
    queue.queue.set_options(LeaderOptions::DEFAULT);
    assert_eq!(queue.queue.outranked(), 0);
    assert_eq!(queue.joins("b", 10).delivered_offsets(), [1, 2, 4]);
}
