//! How much of a move fits into a queue with a length limit.

use bellwether_client::stats::QueueStats;
use bellwether_client::{Described, Overflow};

/// A message's size, by both measures that a byte limit may use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub body: u64,
    pub headers: u64,
}

/// How a queue's limits count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Counting {
    /// The limits are a stream's retention, which a move need not respect.
    Nothing,
    /// As in RabbitMQ, for a queue that was declared over AMQP.
    Bodies,
    BodiesAndHeaders,
}

impl Counting {
    pub fn of(queue: &QueueStats) -> Counting {
        if queue.queue_type.as_deref() == Some("stream") {
            Counting::Nothing
        } else if queue.amqp.is_some() {
            Counting::Bodies
        } else {
            Counting::BodiesAndHeaders
        }
    }
}

/// What a queue takes before it drops or refuses a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct FreeCapacity {
    messages: u64,
    bytes: u64,
    counts_headers: bool,
    /// A `reject-publish` queue accepts the message that crosses its byte limit.
    may_cross_limit: bool,
}

impl FreeCapacity {
    /// `None` if the queue takes any number of messages.
    pub fn of(queue: &Described, counting: Counting) -> Option<FreeCapacity> {
        let (limits, counts) = (queue.queue.limits, &queue.counts);
        let free = |max: Option<u64>, used| max.map_or(u64::MAX, |max| max.saturating_sub(used));
        (is_capped(queue) && counting != Counting::Nothing).then(|| FreeCapacity {
            messages: free(limits.max_length, counts.ready),
            bytes: free(limits.max_bytes, counts.bytes),
            counts_headers: counting == Counting::BodiesAndHeaders,
            may_cross_limit: refuses_overflow(queue),
        })
    }

    /// How many messages fit, from the front of `sizes`.
    pub fn fitting(mut self, sizes: impl Iterator<Item = Size>) -> usize {
        sizes.take_while(|size| self.reserve(*size)).count()
    }

    fn reserve(&mut self, size: Size) -> bool {
        let headers = if self.counts_headers { size.headers } else { 0 };
        let bytes = (size.body + headers).max(1);
        let needed = if self.may_cross_limit { 1 } else { bytes };
        if self.messages == 0 || self.bytes < needed {
            return false;
        }
        self.messages -= 1;
        self.bytes = self.bytes.saturating_sub(bytes);
        true
    }
}

pub(super) fn is_capped(queue: &Described) -> bool {
    queue.queue.limits.max_length.is_some() || queue.queue.limits.max_bytes.is_some()
}

/// Whether the queue refuses messages at its limit, instead of dropping its oldest.
#[must_use]
pub fn refuses_overflow(queue: &Described) -> bool {
    queue.queue.limits.overflow == Overflow::RejectPublish
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_fit_as_the_limit_counts_them() {
        let fitting =
            |free: FreeCapacity| free.fitting([Size { body: 10, headers: 5 }; 9].into_iter());
        let free =
            FreeCapacity { messages: 5, bytes: 40, counts_headers: true, may_cross_limit: false };
        assert_eq!(fitting(free), 2);
        assert_eq!(fitting(FreeCapacity { counts_headers: false, ..free }), 4);
        assert_eq!(fitting(FreeCapacity { may_cross_limit: true, ..free }), 3);
        assert_eq!(fitting(FreeCapacity { bytes: u64::MAX, ..free }), 5);
        assert_eq!(fitting(FreeCapacity { bytes: 14, ..free }), 0);
    }
}
