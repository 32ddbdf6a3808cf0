//! Consumer selection: consumer priorities and the single active consumer.

use crate::fixture::{Fixture, again, fresh};
use bellwether_queue::LeaderOptions;

const SINGLE: LeaderOptions =
    LeaderOptions { single_active_consumer: true, ..LeaderOptions::DEFAULT };

#[test]
fn lower_priority_consumer_is_served_only_when_higher_ones_are_full() {
    let mut queue = Fixture::queue();
    queue.joins_as("low", 10, -1).joins_as("high", 3, 5).joins_as("also high", 2, 5).publishes(4);
    assert_eq!(queue.delivers(), [fresh("high", 1, 3), fresh("also high", 3, 5)]);
    queue.publishes(4);
    assert_eq!(queue.delivers(), [fresh("high", 5, 6), fresh("low", 6, 9)]);
    queue.acks("also high", &[(3, 5)]).unwrap(); // takes offset 9 in the log
    queue.publishes(1);
    assert_eq!(queue.delivers(), [fresh("also high", 10, 11)]);
}

#[test]
fn only_the_single_active_consumer_receives_messages() {
    let mut queue = Fixture::with_options(SINGLE).consumer("first", 2).consumer("second", 10);
    queue.publishes(5);
    assert_eq!(queue.delivers(), [fresh("first", 1, 3)]);
    assert_eq!(queue.delivers(), [], "the standby must wait although the active consumer is full");
    queue.acks("first", &[(1, 2)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("first", 3, 4)]);
}

#[test]
fn next_active_consumer_is_chosen_by_priority_and_then_by_attach_order() {
    let mut queue = Fixture::with_options(SINGLE).consumer("a", 1).consumer("b", 1);
    queue.joins_as("c", 1, 1).joins_as("d", 1, 1).publishes(1);
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.leaves("a");
    assert_eq!(queue.delivers(), [again("c", 1, 2, 1)]);
    queue.leaves("c");
    assert_eq!(queue.delivers(), [again("d", 1, 2, 2)]);
    queue.leaves("d");
    assert_eq!(queue.delivers(), [again("b", 1, 2, 3)]);
}

/// Otherwise the next consumer would get message 3 before 1 and 2, and users choose a single active
/// consumer for its ordering.
#[test]
fn messages_of_a_detached_active_consumer_are_requeued_before_the_standby_is_served() {
    let mut queue = Fixture::with_options(SINGLE).consumer("a", 2).consumer("b", 10);
    queue.publishes(4);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    let mut queue = queue.holding_commits_back();
    queue.leaves("a");
    assert_eq!(queue.delivers(), []);
    queue.commits();
    assert_eq!(queue.delivers(), [again("b", 1, 3, 1), fresh("b", 3, 5)]);
}

/// A closing consumer requeues its messages and detaches without waiting for a reply.
#[test]
fn requeue_of_a_closing_active_consumer_commits_before_the_standby_is_served() {
    let mut queue = Fixture::with_options(SINGLE).consumer("a", 2).consumer("b", 10);
    queue.publishes(4);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    let mut queue = queue.holding_commits_back();
    queue.acks("a", &[(1, 2)]).unwrap();
    queue.returns("a", &[(2, 3)]);
    queue.leaves("a");
    assert_eq!(queue.delivers(), []);
    queue.commits_one();
    assert_eq!(queue.delivers(), [], "the standby must wait for the requeue to commit");
    queue.commits();
    assert_eq!(queue.delivers(), [again("b", 2, 3, 1), fresh("b", 3, 5)]);
}

/// The previously active consumer may be the last to reach the new leader.
#[test]
fn consumer_that_claims_messages_after_a_failover_becomes_active_again() {
    let mut queue = Fixture::with_options(SINGLE).consumer("a", 2).consumer("b", 10);
    queue.publishes(4);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint).joins("b", 10).joins("a", 2);
    assert_eq!(queue.claims("a", &[(1, 3)]).0, [crate::fixture::range(1, 3)]);
    assert_eq!(queue.delivers(), [], "the active consumer is at its prefetch");
    queue.acks("a", &[(1, 3)]).unwrap();
    assert_eq!(queue.delivers(), [again("a", 3, 5, 0)]);
}

/// No consumer may hold messages while another is active, unless both received some earlier.
#[test]
fn claim_does_not_displace_an_active_consumer_that_holds_messages() {
    let mut queue = Fixture::with_options(SINGLE).messages(4);
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint).joins("a", 2);
    assert_eq!(queue.delivers(), [again("a", 1, 3, 0)]);
    queue.joins("b", 10);
    queue.claims("b", &[(3, 4)]);
    queue.acks("a", &[(1, 3)]).unwrap();
    assert_eq!(queue.delivers(), [again("a", 4, 5, 0)]);
}
