//! Kept messages, and the rebuilt retries that may become some (guarantee G26).

use bellwether_log::{Batch, DelayedRun, KeyWindow, Record, TransferRun};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId};
use bellwether_queue::{
    KEPT_AGE_MS_MAX, KeptBounds, KeptCause, LeaderOptions, LengthLimit, Queue, REBUILT_RETRIES_MAX,
    merged,
};

use crate::dead::complete_transfer;
use crate::fixture::{Fixture, fresh, range};
use crate::keys::{FOR_100_MS, Via, WHILE_QUEUED};

const BYTES: u64 = 100;
const BATCH_KIND_29: &[u8] = include_bytes!("../../fixtures/batch-kind-29");
const CHECKPOINT_VERSION_19: &[u8] = include_bytes!("../../fixtures/checkpoint-version-19");

/// Offsets 1 to 4 are rejected. The queue refuses publishes at two messages.
fn with_rejected() -> Fixture {
    let length_limit = LengthLimit { messages: Some(2), bytes: None, reject_publish: true };
    let options = LeaderOptions { dead_letters: true, length_limit, ..LeaderOptions::DEFAULT };
    let mut queue = Fixture::with_options(options).messages(4).consumer("a", 10);
    assert_eq!(queue.delivers(), [fresh("a", 1, 5)]);
    queue.rejects("a", &[(1, 5)]);
    queue
}

/// Keeps the offsets in this order, 1 ms apart.
fn keep(queue: &mut Fixture, order: [u64; 4]) {
    for (now_ms, offset) in (0..).zip(order) {
        queue.queue.keep(Offset(offset), KeptCause::Rejected, BYTES, now_ms);
    }
}

fn offsets(runs: Vec<TransferRun>) -> Vec<OffsetRange> {
    merged(runs.into_iter().map(|part| part.run).collect())
}

/// A consumer holds the message with the key `a`, at offset 2.
fn with_held_job(window: KeyWindow) -> Fixture {
    let mut queue = Fixture::with_window(window).consumer("worker", 1);
    assert_eq!(queue.offers("a"), "a");
    assert_eq!(queue.delivers(), [fresh("worker", 2, 3)]);
    queue
}

fn holding(offset: u64, retries: u8) -> Via {
    Via { holds: Some((offset, retries)), ..Via::default() }
}

#[test]
fn kept_messages_count_toward_no_limit_even_right_after_a_failover() {
    let mut queue = with_rejected();
    assert!(queue.queue.is_full(false).is_some());
    keep(&mut queue, [1, 2, 3, 4]);
    for for_dead_letters in [false, true] {
        assert_eq!(queue.queue.is_full(for_dead_letters), None);
        assert_eq!(queue.queue.blocked_dead_letters(for_dead_letters), 0);
    }
    assert_eq!((queue.queue.pending_dead_letters(), queue.queue.next_dead_letters()), (0, vec![]));

    queue.restarts();
    queue.queue.presume_kept();
    assert_eq!(queue.queue.is_full(false), None);
    assert_eq!(offsets(queue.queue.next_dead_letters()), [range(1, 5)]);
    queue.queue.mark_unroutable(range(1, 5));
    assert!(queue.queue.is_full(false).is_some(), "those that wait without bounds count");
}

#[test]
fn each_bound_drops_the_messages_that_were_kept_first() {
    let mut queue = with_rejected();
    keep(&mut queue, [3, 4, 1, 2]);
    // Routing them again must not renew their age.
    queue.queue.retry_unroutable();
    keep(&mut queue, [1, 2, 3, 4]);
    let excess = |bounds, now_ms| offsets(queue.queue.excess_kept(bounds, now_ms));
    let all = KeptBounds::DEFAULT;
    assert_eq!(excess(all, KEPT_AGE_MS_MAX - 1), []);
    assert_eq!(excess(all, KEPT_AGE_MS_MAX), [range(3, 4)]);
    assert_eq!(excess(KeptBounds { messages: 2, ..all }, 9), [range(3, 5)]);
    assert_eq!(excess(KeptBounds { bytes: 3 * BYTES - 1, ..all }, 9), [range(3, 5)]);
    assert_eq!(excess(KeptBounds { surplus_bytes: 2 * BYTES - 1, ..all }, 9), [range(3, 4)]);
    assert_eq!(excess(KeptBounds::NOTHING, 9), [range(1, 5)]);
}

/// Keeps offsets 3, 4, 1 and 2, and logs their deadlines.
fn with_logged_deadlines() -> (Fixture, Record) {
    let mut queue = with_rejected();
    let letters = queue.queue.next_dead_letters();
    keep(&mut queue, [3, 4, 1, 2]);
    let record = queue.queue.keep_record(&letters).unwrap();
    queue.append(record.clone());
    assert_eq!(queue.queue.keep_record(&letters), None);
    (queue, record)
}

#[test]
fn new_leader_knows_the_kept_messages_and_their_age() {
    let (mut queue, _) = with_logged_deadlines();
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint);
    queue.queue.presume_kept();
    assert_eq!(queue.queue.pending_dead_letters(), 0);
    for offset in 1..5 {
        queue.queue.keep(Offset(offset), KeptCause::Rejected, BYTES, KEPT_AGE_MS_MAX - 1);
        assert_eq!(queue.queue.pending_dead_letters(), 0);
    }
    let excess = queue.queue.excess_kept(KeptBounds::DEFAULT, KEPT_AGE_MS_MAX + 1);
    assert_eq!(offsets(excess.clone()), [range(3, 5)]);
    queue.append(queue.queue.transfer_record(queue.time_ms, vec![Vec::new()], excess));
    let restored = Queue::restore(&queue.queue.checkpoint()).unwrap();
    assert_eq!(restored.logged_as_kept(range(0, 9)), [range(1, 3)]);
}

#[test]
fn stored_deadlines_are_read_and_written_alike() {
    let (queue, record) = with_logged_deadlines();
    let encoded = Batch::encode(QueueId(Default::default()), Epoch(1), Offset(6), &record);
    assert_eq!(encoded.bytes(), BATCH_KIND_29);
    let until = |(offset, ms)| DelayedRun {
        run: range(offset, offset + 1),
        until_ms: KEPT_AGE_MS_MAX + ms,
    };
    let runs = [(1, 2), (2, 3), (3, 0), (4, 1)].map(until).into();
    let stored = Batch::decode(&mut BATCH_KIND_29.into()).unwrap();
    assert_eq!(stored.record().unwrap(), Record::Keep { runs });

    assert_eq!(CHECKPOINT_VERSION_19[0], 19);
    for queue in [queue.queue, Queue::restore(CHECKPOINT_VERSION_19).unwrap()] {
        assert_eq!(queue.checkpoint(), CHECKPOINT_VERSION_19);
    }
}

#[test]
fn only_the_newest_retry_of_a_key_is_kept_and_no_binding_routes_it() {
    let mut queue = with_rejected();
    for (offset, key) in [(2, 7), (1, 7), (3, 8), (4, 7)] {
        queue.queue.keep(Offset(offset), KeptCause::Retry { key }, BYTES, 0);
    }
    queue.queue.retry_unroutable();
    assert_eq!(queue.queue.next_dead_letters(), []);
    assert_eq!(offsets(queue.queue.replaced_retries()), [range(1, 3)]);
    assert_eq!(offsets(queue.queue.kept_to_move(9)), [range(3, 5)]);
    assert_eq!((queue.queue.kept_stats().retries, queue.queue.kept_stats().bytes), (2, 2 * BYTES));
}

#[test]
fn move_of_kept_messages_survives_a_failover() {
    let mut queue = with_rejected();
    keep(&mut queue, [1, 2, 3, 4]);
    let checkpoint = queue.queue.checkpoint();
    let routes = vec![vec![QueueId(Default::default())]];
    let record = queue.queue.transfer_record(queue.time_ms, routes, queue.queue.kept_to_move(3));
    assert!(matches!(&record, Record::Transfer(transfer) if transfer.is_move()));
    queue.append(record);
    assert_eq!((queue.queue.kept_count(), queue.queue.pending_dead_letters()), (1, 3));

    queue.fails_over(&checkpoint);
    queue.restarts();
    assert!(queue.queue.is_moving());
    complete_transfer(&mut queue, &[]);
    assert_eq!((queue.counts().settled, queue.counts().dead_letters_waiting), (3, 1));
    assert_eq!(queue.gone, [range(1, 4)]);
}

#[test]
fn rebuilt_retry_is_stored_once_per_original() {
    let mut queue = with_held_job(WHILE_QUEUED);
    assert_eq!(queue.offers("a"), "");
    assert_eq!(queue.offers_via(&holding(2, 0), "aa"), "a");
    assert_eq!(queue.offers_via(&holding(2, 0), "a"), "");
    queue.advance_to(1_001);
    assert_eq!((queue.counts().ready, queue.counts().dead_letters_waiting), (1, 0));
}

/// The new leader does not know yet who holds the original.
#[test]
fn rebuilt_retry_is_stored_before_its_worker_has_claimed_the_original() {
    let mut queue = with_held_job(WHILE_QUEUED);
    queue.restarts();
    assert_eq!(queue.offers_via(&holding(2, 0), "a"), "a");
}

#[test]
fn rebuilt_retry_in_a_window_or_beyond_the_limit_is_kept_and_never_delivered() {
    for (window, retries) in [(FOR_100_MS, 0), (WHILE_QUEUED, REBUILT_RETRIES_MAX)] {
        let mut queue = with_held_job(window);
        assert_eq!(queue.offers_via(&holding(2, retries), "a"), "");
        // The leader fails before it has turned the copy into a dead letter.
        queue.restarts();
        queue.advance_to(1_001).joins("other", 10);
        assert_eq!(queue.delivered_offsets(), [2]);
        assert_eq!((queue.counts().dead_letters_waiting, queue.counts().expired), (1, 0));
    }
    let mut queue = with_held_job(WHILE_QUEUED);
    assert_eq!(queue.offers_via(&holding(2, REBUILT_RETRIES_MAX - 1), "a"), "a");
}
