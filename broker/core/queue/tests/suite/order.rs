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

fn single_active() -> Fixture {
    Fixture::with_options(LeaderOptions { single_active_consumer: true, ..LeaderOptions::DEFAULT })
}

#[test]
fn successor_waits_for_the_messages_of_a_cancelled_single_active_consumer() {
    for ending in ["leave", "requeue", "ack"] {
        let mut queue =
            single_active().messages(3).consumer("a", 1).consumer("b", 9).holding_commits_back();
        assert_eq!(queue.delivered_offsets(), [1]);
        queue.queue.cancel(queue.key("a"));
        assert_eq!(queue.delivers(), []);
        assert!(
            !queue.queue.is_dispatch_deferred(),
            "a get or a removal must not wait for a client"
        );
        match ending {
            "leave" => {
                queue.leaves("a");
            }
            "requeue" => queue.returns("a", &[(1, 2)]),
            _ => queue.acks("a", &[(1, 2)]).unwrap(),
        }
        assert_eq!(queue.delivers(), [], "{ending}");
        let first = if ending == "ack" { 2 } else { 1 };
        assert_eq!(queue.commits().delivered_offsets(), Vec::from_iter(first..4), "{ending}");
    }
}

#[test]
fn successor_waits_for_what_a_cancelled_consumer_claims_from_a_new_leader() {
    let mut queue = single_active().messages(3).consumer("b", 9).consumer("a", 1);
    queue.queue.cancel(queue.key("a"));
    queue.queue.claim(queue.key("a"), &[range(1, 2)]).unwrap();
    queue.queue.restore_active();
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.leaves("a").delivered_offsets(), [1, 2, 3]);
}

#[test]
fn successor_does_not_wait_for_a_message_that_expired_before_it_was_sent() {
    let mut queue = single_active().consumer("a", 2).consumer("b", 9);
    assert_eq!(queue.publishes_with_deadlines(&[9_000, 2_000]).delivered_offsets(), [1, 2]);
    let key = queue.key("a");
    queue.queue.set_ack_timeout(key, 10);
    queue.queue.start_ack_timer(key, range(1, 2), 0);
    let (_, late) = queue.queue.revoke_timed_out(100).remove(0);
    for record in queue.queue.requeue(late, 0) {
        queue.append(record);
    }
    assert_eq!(queue.advance_to(2_000).queue.revoke_expired(key, range(2, 3)), [range(2, 3)]);
    assert_eq!(queue.delivers(), [again("b", 1, 2, 1)]);
}
