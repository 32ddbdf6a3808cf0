//! Lease requests in flight on one connection. A lease counts from the time that its request was
//! *sent*, because the peer cannot have granted it any earlier.
//!
//! One request covers all queues that the two brokers share. An unsubscribe travels ahead of later
//! grants on the same connection, so those never cover a queue that the follower has fenced.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Unanswered requests to remember. Older ones are useless: a grant lasts 2T/3 from its request,
/// and requests are sent every T/6.
const PENDING_REQUESTS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct LeaseRequests {
    last: u64,
    pending: VecDeque<(u64, Instant)>,
}

impl LeaseRequests {
    /// Records a request sent at `now` and returns its number.
    pub fn record_request(&mut self, now: Instant) -> u64 {
        self.last += 1;
        self.pending.push_back((self.last, now));
        if self.pending.len() > PENDING_REQUESTS_MAX {
            self.pending.pop_front();
        }
        self.last
    }

    /// Handles the grant for request `number`. Returns when the lease expires: two thirds of the
    /// grant duration after the request was sent. Returns `None` if the request is unknown or too
    /// old.
    pub fn record_grant(&mut self, number: u64, grant_duration: Duration) -> Option<Instant> {
        while let Some((asked, sent)) = self.pending.pop_front() {
            if asked == number {
                return Some(sent + grant_duration * 2 / 3);
            }
        }
        None
    }
}

/// The grant duration to rely on: the shorter of the two brokers' T. Otherwise changing T in a
/// rolling restart could let an old leader deliver alongside its successor (guarantee G3).
pub(super) fn effective_grant_duration(mine: Duration, theirs: Duration) -> Duration {
    mine.min(theirs)
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: Duration = Duration::from_millis(300);

    /// The grant was in transit for longer than it is valid, so the peer may already be delivering
    /// as the new leader.
    #[test]
    fn lease_grant_counts_from_the_request_however_late_it_arrives() {
        let mut clock = LeaseRequests::default();
        let sent = Instant::now().checked_sub(Duration::from_secs(10)).unwrap();
        let number = clock.record_request(sent);
        assert_eq!(clock.record_grant(number, T), Some(sent + Duration::from_millis(200)));
        assert_eq!(clock.record_grant(number, T), None, "a grant must count only once");
    }

    #[test]
    fn superseded_and_unrequested_grants_are_ignored() {
        let mut clock = LeaseRequests::default();
        let now = Instant::now();
        let (first, second) = (clock.record_request(now), clock.record_request(now + T));
        assert_eq!(clock.record_grant(second, T), Some(now + T + T * 2 / 3));
        assert_eq!(clock.record_grant(first, T), None);
        assert_eq!(clock.record_grant(99, T), None);
    }

    #[test]
    fn shorter_of_two_grant_durations_applies() {
        assert_eq!(effective_grant_duration(T, 2 * T), T);
        assert_eq!(effective_grant_duration(2 * T, T), T);
    }
}
