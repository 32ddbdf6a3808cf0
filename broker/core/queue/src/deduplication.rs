//! Publish deduplication for idempotent producers (guarantee G7). The leader compares a publish's
//! sequence numbers with the producer's last one in the log. It then appends the publish, confirms
//! it as a duplicate, or refuses it.

use bellwether_log::ForgetProducers;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, QueueId, Seq};
use bellwether_protocol::names::ProducerName;

use crate::producers::source_of;
use crate::{Guard, Queue};

/// The leader's decision about a publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Append the messages, except the first `skip`, which are already in the log.
    Append { skip: u32 },
    /// All messages are already in the log. Confirm them once everything appended so far is
    /// committed.
    Duplicate,
    /// Not stored.
    Refused(ErrorBody),
}

impl Queue {
    /// Deduplicates a publish of `count` messages from `producer`, with sequence numbers starting
    /// at `first`.
    ///
    /// `previous` is the highest sequence number that the producer sent to this queue before. If
    /// `chained`, that message may still be unconfirmed, and this publish must not overtake it.
    /// `resent` means that these messages may have been sent before, at a time that
    /// [`Queue::may_have_forgotten`] does not rule out.
    #[must_use]
    pub fn admit(
        &mut self,
        producer: Option<&ProducerName>,
        previous: Seq,
        chained: bool,
        first: Seq,
        count: u32,
        resent: bool,
    ) -> Admission {
        if count == 0 {
            let message = "a publish must carry at least one message";
            self.guards.held(Guard::InvalidPublishRefused);
            return refused(ErrorCode::InvalidOption, message.to_owned());
        }
        let Some(producer) = producer else { return Admission::Append { skip: 0 } };
        let last_sent = first.0.checked_add(u64::from(count)).map(|end| end - 1);
        let (Some(last_sent), false) = (last_sent, first == Seq(0)) else {
            let message = "a producer's sequence numbers must be between 1 and 2^64 - 2";
            self.guards.held(Guard::InvalidPublishRefused);
            return refused(ErrorCode::InvalidOption, message.to_owned());
        };
        let known = self.last_sequence(producer);
        let last = known.unwrap_or_default();
        if first <= last {
            self.count_retry(producer, last);
        }
        if last_sent <= last.0 {
            self.guards.held(Guard::RetryDeduplicated);
            return Admission::Duplicate;
        }
        // Accepting these would leave a gap that a retry could never fill: the earlier messages
        // would look like duplicates, and be confirmed without being stored.
        if chained && previous > last {
            let message = format!(
                "message {first} of producer {producer:?} arrived before message {previous}, which \
                 is not stored; resend from the lowest unconfirmed sequence number"
            );
            self.guards.held(Guard::OutOfOrderPublishRefused);
            return refused(ErrorCode::OutOfSequence, message);
        }
        if known.is_none() && resent && self.state.producers.has_forgotten() {
            let message = format!(
                "producer {producer:?} is unknown to this queue or has been forgotten, so the \
                 queue cannot tell whether message {first} is already stored"
            );
            self.guards.held(Guard::EvictedProducerRefused);
            return refused(ErrorCode::ProducerForgotten, message);
        }
        if known.is_none() && self.state.producers.is_fenced(producer, first) {
            let message = format!(
                "message {first} of producer {producer:?} arrived after its broker had finished with it"
            );
            self.guards.held(Guard::EvictedProducerRefused);
            return refused(ErrorCode::ProducerForgotten, message);
        }
        if first <= last {
            self.guards.held(Guard::PartialRetryDeduplicated);
        }
        // The cast is safe: the value is less than `count`.
        Admission::Append { skip: (last.0 + 1).saturating_sub(first.0) as u32 }
    }

    /// Whether this queue may have stored a message that was first sent `age_ms` ago, and evicted
    /// its producer since. If not, a resend from an unknown producer is certainly new.
    #[must_use]
    pub fn may_have_forgotten(&self, age_ms: Option<u64>) -> bool {
        let age_ms = age_ms.unwrap_or(u64::MAX);
        self.state.producers.may_have_forgotten_within(age_ms, self.state.time_ms)
    }

    /// How many of [`Queue::producers`] are brokers' own.
    #[must_use]
    pub fn own_producers(&self) -> usize {
        self.state.producers.own()
    }

    /// How many of [`Queue::producers`] are queues that send dead letters or moved messages.
    #[must_use]
    pub fn sources(&self) -> usize {
        self.state.producers.sources()
    }

    /// Those whose last message is older than `before_ms`, oldest first: the queue, and the offset
    /// and time of that message.
    pub fn idle_sources(&self, before_ms: u64) -> impl Iterator<Item = (QueueId, Offset, u64)> {
        self.state.producers.idle_sources(before_ms)
    }

    /// The queue behind `producer`, if it could be a deleted one that this queue has forgotten. The
    /// leader must refuse its publish unless that queue exists (G7).
    #[must_use]
    pub fn possibly_forgotten_source(&self, producer: &ProducerName) -> Option<QueueId> {
        if !self.state.producers.has_forgotten_sources() {
            return None;
        }
        source_of(producer).filter(|_| self.last_sequence(producer).is_none())
    }

    /// An estimate of the producer table's memory, in constant time.
    #[must_use]
    pub fn producer_bytes(&self) -> u64 {
        self.state.producers.memory_bytes()
    }

    /// The number of producers that this record would remove now. It visits all producers.
    #[must_use]
    pub fn forgettable_producers(&self, which: &ForgetProducers) -> usize {
        self.state.producers.count_forgettable(which)
    }

    /// Counts whether the retry was recognised from uncommitted or from restored state.
    fn count_retry(&mut self, producer: &ProducerName, last: Seq) {
        if self.state.producers.last_seq(producer) != Some(last) {
            self.guards.held(Guard::UncommittedRetryDeduplicated);
        } else if self.state.producers.last_offset(producer) < Some(self.restored) {
            self.guards.held(Guard::RestoredRetryDeduplicated);
        }
    }

    /// The producer's highest sequence number in the log, committed or not.
    #[must_use]
    pub fn last_sequence(&self, producer: &ProducerName) -> Option<Seq> {
        let appended =
            self.serving.as_ref().and_then(|serving| serving.tail.last_appended_seq(producer));
        self.state.producers.last_seq(producer).max(appended)
    }
}

fn refused(code: ErrorCode, message: String) -> Admission {
    Admission::Refused(ErrorBody::not_done(code, message))
}
