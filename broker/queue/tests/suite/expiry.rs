//! Messages whose time passes, one story each.

use crate::given::{Given, again, fresh, range};
use bellwether_log::Record;
use bellwether_queue::EXPIRE_RUNS_MAX;

#[test]
fn what_has_expired_is_not_delivered_and_not_before_its_time_either() {
    let mut queue = Given::queue();
    queue.publishes_until(&[5_000, 3_000, 4_000]).publishes(1);
    queue.it_is(2_999).joins("a", 1);
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.acks("a", &[(1, 2)]).unwrap();
    queue.it_is(3_000);
    assert_eq!(queue.delivers(), [fresh("a", 3, 4)], "the second has expired");
    assert_eq!((queue.counts().expired, queue.counts().ready), (1, 1));
}

/// Whoever asked between the removal and its commit would get what is about to be gone.
#[test]
fn what_has_expired_is_handed_out_no_more_while_its_removal_is_not_committed() {
    let mut queue = Given::queue().consumer("a", 10).holding_commits_back();
    queue.publishes_until(&[3_000]).commits().it_is(3_000);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.counts().expired, 0);
    assert_eq!(queue.commits().counts().expired, 1);
    assert_eq!(queue.gone, [range(1, 2)]);
}

#[test]
fn what_expires_with_a_consumer_may_be_settled_and_goes_when_it_comes_back() {
    let mut queue = Given::queue().consumer("a", 10);
    queue.publishes_until(&[3_000, 3_000, 9_000]);
    assert_eq!(queue.delivers(), [fresh("a", 1, 4)]);
    queue.it_is(5_000);
    assert_eq!(queue.counts().delivered, 3, "nothing is taken from under its hands");
    queue.acks("a", &[(1, 2)]).unwrap();
    queue.returns("a", &[(2, 4)]);
    assert_eq!(queue.delivers(), [again("a", 3, 4, 1)]);
    queue.it_is(5_001);
    let counts = queue.counts();
    assert_eq!((counts.settled, counts.expired, counts.delivered), (1, 1, 1));
}

#[test]
fn what_has_expired_before_it_is_committed_is_never_delivered() {
    let mut queue = Given::queue().consumer("a", 10).holding_commits_back();
    queue.publishes_until(&[3_000, 8_000]).it_is(4_000).commits();
    assert_eq!(queue.delivers(), [fresh("a", 2, 3)]);
    queue.it_is(4_001).commits();
    assert_eq!(queue.counts().expired, 1);
}

#[test]
fn what_expires_on_its_way_to_a_consumer_is_taken_back() {
    let mut queue = Given::queue().consumer("a", 3);
    queue.publishes_until(&[9_000, 3_000, 3_000, 9_000]);
    assert_eq!(queue.delivers(), [fresh("a", 1, 4)]);
    queue.it_is(3_000);
    assert_eq!(queue.queue.revoke_expired(1, range(1, 3)), [range(2, 3)]);
    assert_eq!(queue.queue.revoke_expired(1, range(1, 3)), []);
    assert_eq!(queue.delivers(), [fresh("a", 4, 5)], "it has room again");
    assert_eq!(queue.it_is(3_001).counts().expired, 1);
    assert_eq!(queue.queue.held_by(1), [range(1, 2), range(3, 5)]);
}

/// The next leader knows the deadlines, from a checkpoint as well, and what was removed stays so.
#[test]
fn deadlines_outlive_their_leader() {
    let mut queue = Given::queue();
    queue.publishes_until(&[3_000, 4_000, 5_000, 6_000]).it_is(3_500);
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint).joins("a", 1);
    queue.it_is(4_500);
    assert_eq!(queue.delivers(), [again("a", 3, 4, 0)]);
    assert_eq!(queue.it_is(7_000).counts().expired, 3);
    assert_eq!(queue.queue.next_deadline(), None);
}

#[test]
fn a_purge_takes_what_has_expired_and_is_not_removed_yet() {
    let mut queue = Given::queue();
    queue.publishes_until(&[3_000, 9_000]);
    queue.queue.advance_time(3_000);
    queue.purges();
    assert_eq!((queue.counts().purged, queue.counts().expired), (2, 0));
    assert!(!queue.queue.has_expired());
}

#[test]
fn a_queue_without_deadlines_keeps_the_checkpoint_of_earlier_builds() {
    let mut queue = Given::queue().messages(3);
    queue.it_is(5_000);
    assert_eq!(queue.queue.checkpoint()[0], 1);
    queue.publishes_until(&[9_000]);
    assert_eq!(queue.queue.checkpoint()[0], 2);
}

/// As after a failover, or with a clock that was set forward. A leader that took all of it at once would keep its other queues waiting; what has
/// expired and was not looked at yet must not go out meanwhile.
#[test]
fn what_expires_at_once_goes_in_parts_and_nothing_is_handed_out_before_all_of_it_is_gone() {
    let mut queue = Given::queue();
    let deadlines: Vec<u64> = (0..3 * EXPIRE_RUNS_MAX as u64).map(|n| 2_000 + n).collect();
    for some in deadlines.chunks(1_000) {
        queue.publishes_until(some);
    }
    queue.publishes(1).joins("a", 1);
    let mut parts = 1;
    while queue.it_is(1_000_000).queue.has_expiry_backlog() {
        assert_eq!(queue.delivers(), []);
        // These have expired as they come, one of them before all that was not looked at yet.
        queue.publishes_until(&[2_000, 999_999]);
        parts += 1;
    }
    assert!(parts > 1, "all of it went at once");
    let last = 1 + deadlines.len() as u64;
    let came = 2 * (parts - 1);
    assert_eq!(queue.counts().expired, deadlines.len() as u64 + came);
    assert_eq!(queue.delivers(), [fresh("a", last, last + 1)]);
}

/// One by one, in any order, with a deadline of its own each.
#[test]
fn a_hundred_thousand_messages_expire_when_their_time_comes() {
    let mut queue = Given::queue();
    let deadlines: Vec<u64> = (0..100_000_u64).map(|n| 2_000 + n * 7_919 % 100_000).collect();
    for some in deadlines.chunks(1_000) {
        queue.publishes_until(some);
    }
    for now in (2_000..102_000).step_by(500) {
        queue.it_is(now);
        assert_eq!(queue.counts().expired, now - 1_999, "at {now}");
    }
    let removals = queue.log.iter().filter(|(_, record)| matches!(record, Record::Remove { .. }));
    assert_eq!(removals.count(), 200);
}

/// The two share a chunk of the expiry index, which the first one's deadline makes due.
#[test]
fn ttl_of_zero_is_offered_although_an_older_message_expires_at_the_same_time() {
    let mut queue = Given::queue().consumer("a", 1);
    queue.publishes_until(&[1_010]);
    queue.time_ms = 1_020;
    queue.publishes_until(&[1_020, 1_020]).it_is(1_030);
    assert_eq!(queue.delivers(), [fresh("a", 2, 3)]);
    queue.queue.expire_immediate();
    queue.it_is(1_030);
    assert_eq!((queue.counts().expired, queue.counts().delivered), (2, 1));
}
