//! Message expiry (TTL).

use crate::fixture::{Fixture, again, fresh, range};
use bellwether_log::Record;
use bellwether_queue::EXPIRE_RUNS_MAX;

#[test]
fn message_expires_at_its_deadline_and_is_then_not_delivered() {
    let mut queue = Fixture::queue();
    queue.publishes_with_deadlines(&[5_000, 3_000, 4_000]).publishes(1);
    queue.advance_to(2_999).joins("a", 1);
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.acks("a", &[(1, 2)]).unwrap();
    queue.advance_to(3_000);
    assert_eq!(queue.delivers(), [fresh("a", 3, 4)], "the second has expired");
    assert_eq!((queue.counts().expired, queue.counts().ready), (1, 1));
}

/// Otherwise a consumer could receive a message between its removal and the commit of that removal.
#[test]
fn expired_message_is_not_delivered_while_its_removal_is_uncommitted() {
    let mut queue = Fixture::queue().consumer("a", 10).holding_commits_back();
    queue.publishes_with_deadlines(&[3_000]).commits().advance_to(3_000);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.counts().expired, 0);
    assert_eq!(queue.commits().counts().expired, 1);
    assert_eq!(queue.gone, [range(1, 2)]);
}

#[test]
fn held_message_that_expires_can_be_settled_and_is_removed_on_requeue() {
    let mut queue = Fixture::queue().consumer("a", 10);
    queue.publishes_with_deadlines(&[3_000, 3_000, 9_000]);
    assert_eq!(queue.delivers(), [fresh("a", 1, 4)]);
    queue.advance_to(5_000);
    assert_eq!(queue.counts().delivered, 3, "expiry must not revoke held messages");
    queue.acks("a", &[(1, 2)]).unwrap();
    queue.returns("a", &[(2, 4)]);
    assert_eq!(queue.delivers(), [again("a", 3, 4, 1)]);
    queue.advance_to(5_001);
    let counts = queue.counts();
    assert_eq!((counts.settled, counts.expired, counts.delivered), (1, 1, 1));
}

#[test]
fn message_that_expires_before_its_commit_is_never_delivered() {
    let mut queue = Fixture::queue().consumer("a", 10).holding_commits_back();
    queue.publishes_with_deadlines(&[3_000, 8_000]).advance_to(4_000).commits();
    assert_eq!(queue.delivers(), [fresh("a", 2, 3)]);
    queue.advance_to(4_001).commits();
    assert_eq!(queue.counts().expired, 1);
}

#[test]
fn message_that_expires_before_it_reaches_its_consumer_is_recalled() {
    let mut queue = Fixture::queue().consumer("a", 3);
    queue.publishes_with_deadlines(&[9_000, 3_000, 3_000, 9_000]);
    assert_eq!(queue.delivers(), [fresh("a", 1, 4)]);
    queue.advance_to(3_000);
    assert_eq!(queue.queue.revoke_expired(1, range(1, 3)), [range(2, 3)]);
    assert_eq!(queue.queue.revoke_expired(1, range(1, 3)), []);
    assert_eq!(queue.delivers(), [fresh("a", 4, 5)], "the recall must free prefetch capacity");
    assert_eq!(queue.advance_to(3_001).counts().expired, 1);
    assert_eq!(queue.queue.held_by(1), [range(1, 2), range(3, 5)]);
}

/// The next leader knows the deadlines, also from a checkpoint, and removed messages stay removed.
#[test]
fn deadlines_survive_a_failover() {
    let mut queue = Fixture::queue();
    queue.publishes_with_deadlines(&[3_000, 4_000, 5_000, 6_000]).advance_to(3_500);
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint).joins("a", 1);
    queue.advance_to(4_500);
    assert_eq!(queue.delivers(), [again("a", 3, 4, 0)]);
    assert_eq!(queue.advance_to(7_000).counts().expired, 3);
    assert_eq!(queue.queue.next_deadline(), None);
}

#[test]
fn purge_includes_expired_messages_that_are_not_yet_removed() {
    let mut queue = Fixture::queue();
    queue.publishes_with_deadlines(&[3_000, 9_000]);
    queue.queue.advance_time(3_000);
    queue.purges();
    assert_eq!((queue.counts().purged, queue.counts().expired), (2, 0));
    assert!(!queue.queue.has_expired());
}

#[test]
fn a_queue_without_deadlines_keeps_the_checkpoint_of_earlier_builds() {
    let mut queue = Fixture::queue().messages(3);
    queue.advance_to(5_000);
    assert_eq!(queue.queue.checkpoint()[0], 1);
    queue.publishes_with_deadlines(&[9_000]);
    assert_eq!(queue.queue.checkpoint()[0], 2);
}

/// Many messages expire at once after a failover or a forward clock jump. Removing them in one step
/// would stall the leader's other queues. Expired messages that the leader has not examined yet
/// must not be delivered meanwhile.
#[test]
fn mass_expiry_runs_in_batches_and_blocks_delivery_until_it_ends() {
    let mut queue = Fixture::queue();
    let deadlines: Vec<u64> = (0..3 * EXPIRE_RUNS_MAX as u64).map(|n| 2_000 + n).collect();
    for some in deadlines.chunks(1_000) {
        queue.publishes_with_deadlines(some);
    }
    queue.publishes(1).joins("a", 1);
    let mut parts = 1;
    while queue.advance_to(1_000_000).queue.has_expiry_backlog() {
        assert_eq!(queue.delivers(), []);
        // These are expired on arrival, and one has an earlier deadline than any unexamined
        // message.
        queue.publishes_with_deadlines(&[2_000, 999_999]);
        parts += 1;
    }
    assert!(parts > 1, "expiry must take more than one batch");
    let last = 1 + deadlines.len() as u64;
    let came = 2 * (parts - 1);
    assert_eq!(queue.counts().expired, deadlines.len() as u64 + came);
    assert_eq!(queue.delivers(), [fresh("a", last, last + 1)]);
}

/// Each message has its own deadline, and the deadlines are not in offset order.
#[test]
fn a_hundred_thousand_messages_each_expire_at_their_deadline() {
    let mut queue = Fixture::queue();
    let deadlines: Vec<u64> = (0..100_000_u64).map(|n| 2_000 + n * 7_919 % 100_000).collect();
    for some in deadlines.chunks(1_000) {
        queue.publishes_with_deadlines(some);
    }
    for now in (2_000..102_000).step_by(500) {
        queue.advance_to(now);
        assert_eq!(queue.counts().expired, now - 1_999, "at {now}");
    }
    let removals = queue.log.iter().filter(|(_, record)| matches!(record, Record::Remove { .. }));
    assert_eq!(removals.count(), 200);
}

/// The two share a chunk of the expiry index, which the first one's deadline makes due.
#[test]
fn ttl_of_zero_is_offered_although_an_older_message_expires_at_the_same_time() {
    let mut queue = Fixture::queue().consumer("a", 1);
    queue.publishes_with_deadlines(&[1_010]);
    queue.time_ms = 1_020;
    queue.publishes_with_deadlines(&[1_020, 1_020]).advance_to(1_030);
    assert_eq!(queue.delivers(), [fresh("a", 2, 3)]);
    queue.queue.expire_immediate();
    queue.advance_to(1_030);
    assert_eq!((queue.counts().expired, queue.counts().delivered), (2, 1));
}
