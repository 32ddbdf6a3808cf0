//! Retry delays of requeued messages.

use crate::fixture::{Fixture, again, fresh, range};
use bellwether_protocol::client::{RequeueCause, RetryDelays};
use bellwether_queue::{LeaderOptions, LengthLimit};

/// A queue whose retry delay starts at one second and doubles up to five.
const DELAYS: RetryDelays =
    RetryDelays { first_ms: 1_000, factor_percent: 200, jitter_percent: 0, most_ms: 5_000 };

fn queue_with_retry_delays() -> Fixture {
    Fixture::with_options(LeaderOptions { retries: Some(DELAYS), ..LeaderOptions::default() })
}

#[test]
fn retry_delay_grows_with_each_requeue_and_does_not_block_other_messages() {
    let mut queue = queue_with_retry_delays().messages(3).consumer("a", 1);
    assert_eq!(queue.delivers(), [fresh("a", 1, 2)]);
    queue.returns("a", &[(1, 2)]);
    assert_eq!(queue.delivers(), [fresh("a", 2, 3)], "a delayed message must not block later ones");
    queue.acks("a", &[(2, 3)]).unwrap();
    assert_eq!(queue.delivers(), [fresh("a", 3, 4)]);
    queue.acks("a", &[(3, 4)]).unwrap();
    assert_eq!((queue.counts().ready, queue.counts().delayed), (1, 1));
    for (returns, delay) in [(1, 1_000), (2, 2_000), (3, 4_000), (4, 5_000), (5, 5_000)] {
        let at = queue.time_ms + delay;
        assert_eq!(queue.queue.next_deadline(), Some(at));
        assert_eq!(queue.advance_to(at - 1).delivers(), []);
        assert_eq!(queue.advance_to(at).delivers(), [again("a", 1, 2, returns)]);
        queue.returns("a", &[(1, 2)]);
    }
}

/// Otherwise a failover would release all delayed messages at once, for example onto a database
/// that is still down.
#[test]
fn retry_delays_survive_a_failover() {
    let mut queue = queue_with_retry_delays().messages(2).consumer("a", 2);
    queue.delivers();
    queue.returns("a", &[(1, 2)]);
    let checkpoint = queue.queue.checkpoint();
    queue.time_ms += 300;
    queue.returns("a", &[(2, 3)]);
    queue.fails_over(&checkpoint).joins("b", 9);
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.advance_to(2_000).delivers(), [again("b", 1, 2, 1)]);
    assert_eq!(queue.advance_to(2_300).delivers(), [again("b", 2, 3, 1)]);
}

#[test]
fn chosen_delay_replaces_that_of_the_queue() {
    let mut queue = queue_with_retry_delays().messages(2).consumer("a", 2);
    queue.delivers();
    for (offset, delay_ms) in [(1, 30_000), (2, 0)] {
        let ranges = queue.settles("a", &[(offset, offset + 1)]).unwrap();
        let (cause, now_ms) = (RequeueCause::Failed, queue.time_ms);
        for record in queue.queue.requeue_because(cause, Some(delay_ms), ranges, now_ms) {
            queue.append(record);
        }
    }
    assert_eq!(queue.delivers(), [again("a", 2, 3, 1)]);
    let at = queue.time_ms + 30_000;
    assert_eq!(queue.advance_to(at - 1).delivers(), []);
    assert_eq!(queue.advance_to(at).delivers(), [again("a", 1, 2, 1)]);
}

#[test]
fn release_ends_a_retry_delay_for_later_leaders_too() {
    let mut queue = queue_with_retry_delays().messages(2).consumer("a", 2);
    queue.delivers();
    queue.returns("a", &[(1, 3)]);
    let checkpoint = queue.queue.checkpoint();
    assert_eq!(queue.queue.change_scheduled(&[range(1, 2)], true).unwrap(), None);
    let changed = queue.queue.change_scheduled(&[range(1, 2)], false);
    let (record, released) = changed.unwrap().unwrap();
    queue.append(record);
    assert_eq!((released, queue.counts().delayed), (1, 1));
    assert_eq!(queue.delivers(), [again("a", 1, 2, 1)]);
    queue.fails_over(&checkpoint).joins("b", 9);
    assert_eq!(queue.delivers(), [again("b", 1, 2, 1)]);
}

#[test]
fn messages_of_a_detached_consumer_get_a_retry_delay() {
    let mut queue = queue_with_retry_delays().messages(2).consumer("a", 1).consumer("b", 9);
    queue.delivers();
    queue.leaves("a");
    assert_eq!(queue.delivers(), []);
    assert_eq!(queue.advance_to(2_000).delivers(), [again("b", 1, 2, 1)]);
}

#[test]
fn delayed_messages_expire_are_purged_and_count_against_the_length_limit() {
    let length_limit = LengthLimit { messages: Some(2), ..LengthLimit::default() };
    let options = LeaderOptions { retries: Some(DELAYS), length_limit, ..LeaderOptions::default() };
    let mut queue = Fixture::with_options(options).consumer("a", 2);
    queue.publishes_with_deadlines(&[1_500, 9_000]);
    queue.delivers();
    queue.returns("a", &[(1, 3)]);
    assert_eq!(queue.advance_to(1_500).counts().expired, 1);
    queue.publishes(2).drops();
    assert_eq!(
        queue.gone,
        [range(1, 2), range(2, 3)],
        "the oldest message must be dropped even while delayed"
    );
    queue.delivers();
    queue.returns("a", &[(5, 7)]);
    queue.purges();
    assert_eq!((queue.counts().purged, queue.counts().delayed), (2, 0));
    assert_eq!(queue.advance_to(60_000).delivers(), []);
}

/// The message was requeued once and is held when the leader dies. If another consumer received it,
/// two would process it at once.
#[test]
fn consumer_keeps_a_retried_message_across_a_failover() {
    let mut queue = queue_with_retry_delays().messages(1).consumer("a", 1);
    queue.delivers();
    queue.returns("a", &[(1, 2)]);
    assert_eq!(queue.advance_to(2_000).delivers(), [again("a", 1, 2, 1)]);
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint).joins("a", 1).joins("b", 1);
    assert_eq!(queue.claims("a", &[(1, 2)]), (vec![range(1, 2)], vec![]));
    assert_eq!(queue.advance_to(3_000).delivers(), []);
    // The next requeue waits for the second delay, not for the remainder of the first.
    queue.returns("a", &[(1, 2)]);
    assert_eq!(queue.advance_to(4_999).delivers(), []);
    assert_eq!(queue.advance_to(5_000).delivers().len(), 1);
}
