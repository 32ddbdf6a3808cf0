//! Which resends a queue can deduplicate after it has evicted producers (guarantee G7).

use bellwether_queue::{PRODUCER_RETENTION_MS, PRODUCERS_MAX, Queue};

use crate::fixture::{enqueue, epoch_start};

const HOUR_MS: u64 = 60 * 60 * 1000;

fn store(queue: &mut Queue, producer: &str, time_ms: u64) {
    let record = enqueue(Some((producer, 1)), 1, time_ms);
    queue.apply(queue.applied(), &record, &mut Vec::new()).unwrap();
}

fn restored(queue: &Queue) -> Queue {
    Queue::restore(&queue.checkpoint()).unwrap()
}

#[test]
fn an_eviction_for_age_affects_only_resends_of_that_age_or_of_unknown_age() {
    let mut queue = Queue::new();
    store(&mut queue, "old", 5);
    assert!(!queue.may_have_forgotten(None));
    store(&mut queue, "yesterday's", PRODUCER_RETENTION_MS - 24 * HOUR_MS);
    store(&mut queue, "new", 6 + PRODUCER_RETENTION_MS);
    for queue in [restored(&queue), queue] {
        assert!(!queue.may_have_forgotten(Some(HOUR_MS)));
        assert!(queue.may_have_forgotten(Some(PRODUCER_RETENTION_MS)));
        assert!(queue.may_have_forgotten(None));
    }
}

/// A leader whose clock is a year behind stores a message, and its successor has the right time.
#[test]
fn a_clock_jump_affects_only_resends_from_before_it() {
    const YEAR_MS: u64 = 365 * 24 * HOUR_MS;
    let mut queue = Queue::new();
    store(&mut queue, "active", 5);
    queue.apply(queue.applied(), &epoch_start(2, YEAR_MS), &mut Vec::new()).unwrap();
    for mut queue in [restored(&queue), queue] {
        assert!(queue.may_have_forgotten(Some(2_000)));
        store(&mut queue, "new", YEAR_MS + 60_000);
        assert!(!queue.may_have_forgotten(Some(2_000)));
        assert!(queue.may_have_forgotten(Some(60_000)));
    }
}

#[test]
fn an_eviction_for_size_affects_resends_as_old_as_the_evicted_producer() {
    let mut queue = Queue::new();
    store(&mut queue, "old", 5);
    for number in 0..PRODUCERS_MAX {
        store(&mut queue, &format!("p{number}"), 5 + HOUR_MS);
    }
    assert!(!queue.may_have_forgotten(Some(30_000)));
    assert!(queue.may_have_forgotten(Some(HOUR_MS)));
    store(&mut queue, "displaces a recent one", 5 + HOUR_MS);
    for mut queue in [restored(&queue), queue] {
        assert!(queue.may_have_forgotten(Some(0)));
        store(&mut queue, "later", 5 + 2 * HOUR_MS);
        assert!(!queue.may_have_forgotten(Some(30_000)));
    }
}
