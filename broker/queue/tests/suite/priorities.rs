//! Messages of a higher priority first (promise G5 holds within one priority).

use crate::given::{Given, again, fresh, range};
use bellwether_queue::{LeaderOptions, LengthLimit};

#[test]
fn the_urgent_ones_come_first_and_equals_in_their_order() {
    let mut queue = Given::queue();
    queue.publishes(2).publishes_urgent(&[4, 9, 0, 4]).publishes(1);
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
fn what_comes_in_later_and_is_more_urgent_overtakes_what_waits() {
    let mut queue = Given::queue().messages(3).consumer("a", 1);
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.publishes_urgent(&[1]);
    queue.acks("a", &[(1, 2)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("a", 4, 5)]);
}

#[test]
fn a_returned_message_goes_back_among_its_equals() {
    let mut queue = Given::queue().consumer("a", 1);
    queue.publishes_urgent(&[5, 5, 7]);
    assert_eq!(queue.delivers(), [fresh("a", 3, 4)]);
    queue.returns("a", &[(3, 4)]);
    assert_eq!(queue.delivers(), [again("a", 3, 4, 1)], "the most urgent again");
    queue.acks("a", &[(3, 4)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.returns("a", &[(1, 2)]);
    assert_eq!(queue.delivers(), [again("a", 1, 2, 1)], "before its equals behind it");
}

#[test]
fn the_next_leader_knows_what_is_urgent() {
    let mut queue = Given::queue();
    queue.publishes_urgent(&[0, 3]);
    let checkpoint = queue.queue.checkpoint();
    queue.publishes_urgent(&[6]);
    queue.fails_over(&checkpoint).joins("b", 10);
    assert_eq!(queue.delivers(), [again("b", 3, 4, 0), again("b", 2, 3, 0), again("b", 1, 2, 0)]);
}

/// Dropping the oldest whatever it is would make room for what matters less.
#[test]
fn where_there_is_too_much_the_least_important_goes() {
    let length_limit = LengthLimit { messages: Some(3), ..LengthLimit::default() };
    let mut queue = Given::queue_served(LeaderOptions { length_limit, ..LeaderOptions::default() });
    queue.publishes_urgent(&[2, 9, 0, 2, 0, 9]).drops();
    assert_eq!(queue.gone, [range(1, 2), range(3, 4), range(5, 6)]);
    assert_eq!(queue.counts().dropped, 3);
}

/// A queue whose messages 1 to 3 have the priorities 10, 255 and 9.
const CHECKPOINT_VERSION_6: &[u8] = include_bytes!("../../fixtures/checkpoint-version-6");

#[test]
fn priorities_above_nine_use_checkpoint_version_6_only_while_they_are_present() {
    let mut queue = Given::queue();
    queue.publishes_urgent(&[10, 255, 9]);
    assert_eq!(queue.queue.checkpoint(), CHECKPOINT_VERSION_6);
    assert_eq!(CHECKPOINT_VERSION_6[0], 6);
    queue.fails_over(CHECKPOINT_VERSION_6).joins("b", 2);
    assert_eq!(queue.delivers(), [again("b", 2, 3, 0), again("b", 1, 2, 0)]);
    queue.acks("b", &[(1, 3)]).unwrap();
    assert_eq!(queue.queue.checkpoint()[0], 4);
}
