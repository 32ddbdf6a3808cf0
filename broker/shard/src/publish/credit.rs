//! Credit-based flow control (backpressure) for producers: a window over unanswered messages,
//! granted as cumulative totals.

/// One producer's credit. All counts are totals since it attached.
#[derive(Debug)]
pub struct Credit {
    window_messages: u64,
    window_bytes: u64,
    granted_messages: u64,
    granted_bytes: u64,
    published_messages: u64,
    published_bytes: u64,
    completed_messages: u64,
    completed_bytes: u64,
}

/// The cumulative totals that a producer may publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub messages: u64,
    pub bytes: u64,
}

impl Credit {
    /// Creates a window with nothing granted yet.
    #[must_use]
    pub fn new(window_messages: u64, window_bytes: u64) -> Credit {
        Credit {
            window_messages,
            window_bytes,
            granted_messages: 0,
            granted_bytes: 0,
            published_messages: 0,
            published_bytes: 0,
            completed_messages: 0,
            completed_bytes: 0,
        }
    }

    /// Counts a frame and returns `false` if it exceeds the credit. A frame that starts within the
    /// granted bytes may end beyond them; otherwise a message larger than the window could never be
    /// sent.
    #[must_use]
    pub fn publish(&mut self, messages: u64, bytes: u64) -> bool {
        let allowed = self.published_messages + messages <= self.granted_messages
            && self.published_bytes < self.granted_bytes;
        self.published_messages += messages;
        self.published_bytes += bytes;
        allowed
    }

    /// Counts messages that were confirmed or rejected.
    pub fn complete(&mut self, messages: u64, bytes: u64) {
        self.completed_messages += messages;
        self.completed_bytes += bytes;
        assert!(
            self.completed_messages <= self.published_messages,
            "completed more messages than were published"
        );
    }

    /// Counts bytes that were published and need no answer.
    pub fn refund(&mut self, bytes: u64) {
        self.published_bytes += bytes;
        self.completed_bytes += bytes;
    }

    /// The totals granted so far.
    #[must_use]
    pub fn granted(&self) -> Grant {
        Grant { messages: self.granted_messages, bytes: self.granted_bytes }
    }

    /// Returns a new grant if half the window has been freed since the last one, or if the producer
    /// has neither credit nor anything in flight.
    pub fn grant(&mut self) -> Option<Grant> {
        let messages = self.completed_messages + self.window_messages;
        let bytes = self.completed_bytes + self.window_bytes;
        let more_messages = messages - self.granted_messages;
        let more_bytes = bytes.saturating_sub(self.granted_bytes);
        // Once a message larger than the window is answered, the producer has nothing in flight and
        // no credit.
        let stuck = self.completed_messages == self.published_messages
            && (self.published_bytes >= self.granted_bytes
                || self.published_messages >= self.granted_messages);
        if more_messages * 2 < self.window_messages && more_bytes * 2 < self.window_bytes && !stuck
        {
            return None;
        }
        self.granted_messages = messages;
        self.granted_bytes = self.granted_bytes.max(bytes);
        Some(Grant { messages: self.granted_messages, bytes: self.granted_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credit_is_granted_per_half_window_and_not_per_confirm() {
        let mut credit = Credit::new(100, 10_000);
        assert_eq!(credit.grant(), Some(Grant { messages: 100, bytes: 10_000 }));
        assert_eq!(credit.grant(), None);
        for _ in 0..49 {
            assert!(credit.publish(1, 10));
            credit.complete(1, 10);
            assert_eq!(credit.grant(), None);
        }
        assert!(credit.publish(1, 10));
        credit.complete(1, 10);
        assert_eq!(credit.grant(), Some(Grant { messages: 150, bytes: 10_500 }));
    }

    #[test]
    fn publish_beyond_the_granted_credit_is_detected() {
        let mut credit = Credit::new(10, 1_000);
        assert!(!credit.publish(1, 1), "there must be no credit before the first grant");
        let mut credit = Credit::new(10, 1_000);
        credit.grant();
        assert!(credit.publish(10, 10));
        assert!(!credit.publish(1, 1));
    }

    #[test]
    fn a_message_larger_than_the_window_is_let_through_alone() {
        let mut credit = Credit::new(10, 1_000);
        credit.grant();
        assert!(credit.publish(1, 5_000));
        assert!(!credit.publish(1, 1), "the large message must use up the byte credit");
        credit.complete(1, 5_000);
        assert_eq!(credit.grant(), Some(Grant { messages: 11, bytes: 6_000 }));
    }

    #[test]
    fn refunded_bytes_are_granted_again() {
        let mut credit = Credit::new(10, 100);
        assert!(credit.grant().is_some());
        assert!(credit.publish(1, 70));
        credit.refund(30);
        credit.complete(1, 70);
        assert_eq!(credit.grant(), Some(Grant { messages: 11, bytes: 200 }));
    }
}
