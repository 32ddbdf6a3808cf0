//! Queue length limits, in messages and in bytes.

use crate::fixture::{Fixture, again, fresh, range};
use bellwether_queue::{LeaderOptions, LengthLimit};

fn at_most(messages: Option<u64>, bytes: Option<u64>, reject_publish: bool) -> LeaderOptions {
    LeaderOptions {
        length_limit: LengthLimit { messages, bytes, reject_publish },
        ..LeaderOptions::default()
    }
}

#[test]
fn overflow_drops_the_oldest_ready_messages_and_spares_held_ones() {
    let mut queue = Fixture::with_options(at_most(Some(2), None, false)).messages(2);
    queue.joins("a", 2).drops();
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    queue.publishes(4).drops();
    assert_eq!(queue.gone, [range(3, 5)]);
    queue.returns("a", &[(1, 3)]);
    queue.drops();
    assert_eq!(queue.gone[1..], [range(1, 3)], "a requeued message must count as the oldest");
    assert_eq!(queue.delivers(), [fresh("a", 5, 7)]);
    let counts = queue.counts();
    assert_eq!((counts.enqueued, counts.dropped, counts.delivered), (6, 4, 2));
}

/// Otherwise a consumer could receive a message between its removal and the commit of that removal.
#[test]
fn dropped_message_is_not_delivered_while_its_removal_is_uncommitted() {
    let queue = Fixture::with_options(at_most(Some(1), None, false)).messages(3);
    let mut queue = queue.consumer("a", 5).holding_commits_back();
    queue.drops().drops();
    assert_eq!(queue.delivers(), [fresh("a", 3, 4)]);
    assert_eq!(queue.commits().counts().dropped, 2);
}

#[test]
fn byte_limit_drops_the_oldest_messages_until_the_rest_fits() {
    let mut queue = Fixture::with_options(at_most(None, Some(100), false));
    queue.publishes_with_sizes(&[40, 40, 5, 5, 60]).drops();
    assert_eq!((queue.gone.clone(), queue.counts().bytes), (vec![range(1, 3)], 70));
    queue.publishes_with_sizes(&[101]).drops();
    assert_eq!(queue.counts().ready, 0, "a message larger than the byte limit must be dropped");
}

/// The next leader knows the message sizes, also from a checkpoint.
#[test]
fn byte_counts_survive_a_failover() {
    let mut queue = Fixture::with_options(at_most(None, Some(100), false));
    queue.publishes_with_sizes(&[40, 30, 20]);
    let checkpoint = queue.queue.checkpoint();
    assert_eq!(checkpoint[0], 3);
    queue.joins("a", 1);
    queue.delivers();
    queue.acks("a", &[(1, 2)]).unwrap();
    queue.fails_over(&checkpoint).publishes_with_sizes(&[45]);
    assert_eq!(queue.drops().counts().dropped, 0);
    assert_eq!(queue.publishes_with_sizes(&[15]).drops().counts().dropped, 1);
    assert_eq!(queue.joins("b", 1).delivers(), [again("b", 3, 4, 0)]);
}

#[test]
fn reject_publish_counts_ready_and_uncommitted_messages() {
    let mut queue = Fixture::with_options(at_most(Some(3), None, true)).holding_commits_back();
    queue.publishes(2);
    assert_eq!(queue.queue.is_full(false), None);
    queue.publishes(1);
    let full = queue.queue.is_full(false).unwrap();
    assert_eq!(full, "3 messages are waiting in it, and max_length is 3");
    queue.commits().joins("a", 1);
    assert!(queue.queue.is_full(false).is_some());
    queue.delivers();
    assert_eq!(queue.queue.is_full(false), None, "held messages must not count against the limit");
    assert_eq!(queue.drops().gone, []);
}

#[test]
fn a_queue_without_limits_keeps_the_checkpoint_of_earlier_builds() {
    let mut queue = Fixture::queue().messages(3);
    assert_eq!(queue.drops().queue.checkpoint()[0], 1);
}
