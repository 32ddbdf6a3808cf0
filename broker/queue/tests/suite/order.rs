//! A requeued message is never overtaken (guarantee G5), although its requeue takes time to commit.

use crate::fixture::{Fixture, again, fresh, range};
use bellwether_queue::LeaderOptions;

#[test]
fn requeued_message_is_delivered_before_later_ones() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 1).holding_commits_back();
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.returns("a", &[(1, 2)]);
    assert_eq!(queue.delivers(), []);
    assert!(queue.queue.is_dispatch_deferred());
    assert_eq!(queue.commits().delivers(), [again("a", 1, 2, 1)]);
}

#[test]
fn messages_of_a_detached_consumer_are_delivered_before_later_ones() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 1).holding_commits_back();
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.leaves("a").joins("b", 2);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.commits().delivers(), [again("b", 1, 2, 1), fresh("b", 2, 3)]);
}

#[test]
fn only_a_higher_priority_passes_an_uncommitted_requeue() {
    let mut queue = Fixture::queue().consumer("a", 1);
    queue.publishes_with_priorities(&[5, 5, 0]);
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.publishes_with_priorities(&[7]);
    let mut queue = queue.consumer("b", 9).holding_commits_back();
    queue.returns("a", &[(1, 2)]);
    assert_eq!(queue.delivers(), [fresh("b", 4, 5)]);
}

/// Two consumers requeue every message at once, out of step, so that one requeue would always be
/// uncommitted.
#[test]
fn steady_requeues_do_not_starve_later_messages() {
    let mut queue = Fixture::queue().messages(2).consumer("a", 1).consumer("b", 1);
    assert_eq!(queue.delivers(), [fresh("a", 1, 2), fresh("b", 2, 3)]);
    let mut queue = queue.messages(5).holding_commits_back();
    queue.returns("a", &[(1, 2)]);
    queue.returns("b", &[(2, 3)]);
    queue.joins("c", 1);
    for _ in 0..4 {
        for delivery in queue.commits_one().delivers() {
            if delivery.offsets.0 == 3 {
                return;
            }
            queue.returns(delivery.to, &[delivery.offsets]);
        }
    }
    panic!("message 3 was not delivered");
}

#[test]
fn recalled_message_keeps_its_place_and_is_not_marked() {
    let mut queue = Fixture::queue().messages(3).consumer("a", 2);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    let a = queue.key("a");
    queue.queue.set_prefetch(a, 0);
    queue.queue.recall(a, &[range(2, 3)]);
    assert_eq!(queue.joins("b", 1).delivers(), [fresh("b", 2, 3)]);
}

#[test]
fn recall_in_order_marks_only_overtaken_messages_and_counts_no_requeue() {
    let mut queue = Fixture::queue().messages(4).consumer("a", 2);
    assert_eq!(queue.delivers(), [fresh("a", 1, 3)]);
    let recall = |queue: &mut Fixture, consumer, first, end| {
        let key = queue.key(consumer);
        queue.queue.set_prefetch(key, 0);
        queue.queue.recall_in_order(key, &[range(first, end)]);
    };
    recall(&mut queue, "a", 1, 3);
    assert_eq!(queue.joins("b", 1).delivers(), [fresh("b", 1, 2)]);
    recall(&mut queue, "b", 1, 2);
    assert_eq!(queue.joins("c", 1).delivers(), [fresh("c", 1, 2)]);
    assert_eq!(queue.joins("d", 1).delivers(), [fresh("d", 2, 3)]);
    recall(&mut queue, "c", 1, 2);
    assert_eq!(queue.joins("e", 1).delivers(), [again("e", 1, 2, 0)]);
}

#[test]
fn passive_consumer_is_served_beside_the_single_active_one() {
    let options = LeaderOptions { single_active_consumer: true, ..LeaderOptions::default() };
    let mut queue = Fixture::with_options(options).messages(5).consumer("get", 1);
    let get = queue.key("get");
    queue.queue.make_passive(get);
    queue.joins("a", 1).joins("b", 1);
    assert_eq!(queue.delivers(), [fresh("get", 1, 2), fresh("a", 2, 3)]);
}
