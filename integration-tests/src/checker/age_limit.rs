//! Checks that a stream with an age limit and one producer removes nothing early (G16, G18).

use std::collections::VecDeque;
use std::time::Duration;

use super::Violation;

/// The send times of a stream's retained messages. The producer sends one message at a time.
#[derive(Debug)]
pub struct AgeLimit {
    stream: String,
    max_age: Duration,
    /// The offsets below this one are removed and checked.
    first: u64,
    /// By offset from `first`, a time before which the message cannot have been stored.
    sent: VecDeque<Duration>,
}

impl AgeLimit {
    #[must_use]
    pub fn new(stream: &str, max_age: Duration) -> AgeLimit {
        AgeLimit { stream: stream.to_owned(), max_age, first: 0, sent: VecDeque::new() }
    }

    /// Call this before a message is sent.
    pub fn publish(&mut self, now: Duration) {
        self.sent.push_back(now);
    }

    /// Records that the last message was refused, and so has no offset.
    pub fn refused(&mut self) {
        self.sent.pop_back();
    }

    /// Checks a report, received at `now`, that the offsets below `first` are removed.
    pub fn removed_below(&mut self, first: u64, now: Duration) -> Option<Violation> {
        let count = first.checked_sub(self.first).filter(|count| *count > 0)? as usize;
        let (offset, sent) = (first - 1, self.sent.get(count - 1).copied());
        self.sent.drain(..count.min(self.sent.len()));
        self.first = first;
        let what = match sent.map(|sent| now.saturating_sub(sent)) {
            Some(age) if age >= self.max_age => return None,
            Some(age) => format!(
                "offset {offset} was removed within {age:?}, but the age limit is {:?}",
                self.max_age
            ),
            None => format!("offset {offset} was removed, but fewer messages were sent"),
        };
        Some(Violation::Stream { queue: self.stream.clone(), what })
    }

    /// Whether a message that was sent before `time` is still retained.
    #[must_use]
    pub fn retains_from_before(&self, time: Duration) -> bool {
        self.sent.front().is_some_and(|sent| *sent < time)
    }

    /// The number of removed messages.
    #[must_use]
    pub fn checked(&self) -> u64 {
        self.first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// The limit is 5 s. Offsets 0 and 1 were sent at 1 s and 3 s, with a refusal between them.
    fn stream() -> AgeLimit {
        let mut stream = AgeLimit::new("events", ms(5_000));
        stream.publish(ms(1_000));
        stream.publish(ms(2_000));
        stream.refused();
        stream.publish(ms(3_000));
        stream
    }

    #[test]
    fn removal_at_the_age_limit_is_accepted() {
        let mut stream = stream();
        for (first, at) in [(0, 3_000), (1, 6_000), (1, 6_001), (2, 8_000)] {
            assert_eq!(stream.removed_below(first, ms(at)), None);
        }
        assert_eq!(stream.checked(), 2);
    }

    #[test]
    fn removal_of_a_younger_or_unsent_message_is_reported() {
        for (first, at) in [(1, 5_999), (2, 7_999), (3, 60_000)] {
            assert_eq!(stream().removed_below(first, ms(at)).unwrap().kind(), "stream");
        }
    }

    #[test]
    fn old_message_counts_as_retained_until_it_is_removed() {
        let mut stream = stream();
        assert!(stream.retains_from_before(ms(2_500)));
        assert_eq!(stream.removed_below(1, ms(7_500)), None);
        assert!(!stream.retains_from_before(ms(2_500)));
    }
}
