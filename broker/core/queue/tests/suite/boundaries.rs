//! Boundary cases of deduplication after a failover from a checkpoint (guarantee G7).

use bellwether_protocol::error::ErrorCode;
use bellwether_queue::{Admission, PRODUCER_RETENTION_MS};

use crate::fixture::{Fixture, Sent};

#[test]
fn a_checkpoint_keeps_producers_whose_last_messages_are_adjacent() {
    let mut queue = Fixture::queue();
    queue.sends("p", 1, 1, Sent::New);
    queue.sends("q", 1, 1, Sent::New);
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint);
    assert_eq!(queue.sends("p", 1, 1, Sent::Again), Admission::Duplicate);
    assert_eq!(queue.sends("q", 1, 2, Sent::Again), Admission::Append { skip: 1 });
}

/// A successor that did not know of the eviction would store the retry a second time.
#[test]
fn a_retry_of_an_evicted_producer_is_still_refused_after_a_failover() {
    let mut queue = Fixture::queue();
    queue.sends("old", 1, 1, Sent::New);
    queue.time_ms += PRODUCER_RETENTION_MS + 1;
    queue.sends("new", 1, 1, Sent::New);
    let checkpoint = queue.queue.checkpoint();
    queue.fails_over(&checkpoint);
    let Admission::Refused(error) = queue.sends("old", 1, 1, Sent::Again) else {
        panic!("the retry was accepted");
    };
    assert_eq!(error.code, ErrorCode::ProducerForgotten);
}
