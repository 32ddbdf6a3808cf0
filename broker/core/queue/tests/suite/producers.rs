//! Idempotent producers with several publishes in flight.

use crate::fixture::{Fixture, Sent};
use bellwether_queue::Admission;

/// Two publishes are appended, the first commits, and the connection is lost. If that commit
/// cleared the deduplication state of the second, its retry would be stored again (guarantee G7).
#[test]
fn a_retry_is_stored_once_while_only_the_publish_before_it_is_committed() {
    let mut queue = Fixture::queue().holding_commits_back();
    queue.sends("p", 1, 2, Sent::New);
    queue.sends("p", 3, 2, Sent::After(2));
    queue.commits_one();
    assert_eq!(queue.sends("p", 3, 2, Sent::Again), Admission::Duplicate);
    assert_eq!(queue.commits().counts().enqueued, 4);
}
