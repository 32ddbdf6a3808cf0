//! Poison messages and delivery limits.

use crate::fixture::{Fixture, again, fresh, range};
use bellwether_queue::LeaderOptions;

const TWICE: LeaderOptions = LeaderOptions { delivery_limit: 2, ..LeaderOptions::DEFAULT };

#[test]
fn message_requeued_beyond_the_delivery_limit_is_removed() {
    let mut queue = Fixture::with_options(TWICE).messages(2).consumer("a", 2);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    queue.returns("a", &[(1, 2)]);
    assert_eq!(queue.delivers(), [again("a", 1, 2, 1)]);
    queue.returns("a", &[(1, 2)]);
    assert_eq!(queue.delivers(), [again("a", 1, 2, 2)]);
    queue.returns("a", &[(1, 3)]);
    assert_eq!(
        queue.delivers(),
        [again("a", 2, 3, 1)],
        "message 2 was requeued only once and must be redelivered"
    );
    assert_eq!((queue.counts().undeliverable, queue.gone.clone()), (1, vec![range(1, 2)]));
}

/// The message crashes every consumer that receives it, and the leader changes in between.
#[test]
fn delivery_limit_of_a_poison_message_is_exact_across_failovers() {
    let mut queue = Fixture::with_options(TWICE).messages(1);
    let checkpoint = queue.queue.checkpoint();
    for (returns, victim) in ["a", "b", "c"].into_iter().enumerate() {
        queue.fails_over(&checkpoint).joins(victim, 1);
        assert_eq!(queue.delivers(), [again(victim, 1, 2, returns as u32)]);
        queue.leaves(victim);
    }
    queue.joins("d", 1);
    assert_eq!(queue.delivers(), []);
    let counts = queue.counts();
    assert_eq!((counts.undeliverable, counts.ready), (1, 0));
    assert!(!queue.fails_over(&checkpoint).queue.has_messages());
}

/// The message's last consumer has left and its removal is uncommitted. The next consumer must
/// neither receive it nor wait for it forever.
#[test]
fn standby_takes_over_when_the_messages_of_the_active_consumer_are_removed() {
    let once = LeaderOptions { single_active_consumer: true, delivery_limit: 1, ..TWICE };
    let mut queue = Fixture::with_options(once).messages(2).consumer("a", 1).consumer("b", 5);
    queue.delivers();
    queue.returns("a", &[(1, 2)]);
    assert_eq!(queue.delivers(), [again("a", 1, 2, 1)]);
    let mut queue = queue.holding_commits_back();
    queue.leaves("a");
    assert_eq!(queue.delivers(), []);
    queue.commits();
    assert_eq!(queue.delivers(), [fresh("b", 2, 3)]);
}

#[test]
fn without_a_delivery_limit_a_message_is_redelivered_indefinitely() {
    let mut queue = Fixture::queue().messages(1).consumer("a", 1);
    queue.delivers();
    for returns in 1..50 {
        queue.returns("a", &[(1, 2)]);
        assert_eq!(queue.delivers(), [again("a", 1, 2, returns)]);
    }
}
