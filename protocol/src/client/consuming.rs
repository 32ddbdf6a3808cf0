//! Consumer options: pull mode, ack timeouts, and moving messages to other queues.

use std::ops::RangeInclusive;

use super::Claim;
use super::wire::check_ranges;
use crate::frame::FrameError;
use crate::ids::{ConsumerHandle, OffsetRange};
use crate::names::QueueName;
use crate::stream::ReadTerms;
use crate::wire::wire_struct;

/// Allowed ack timeouts in milliseconds: 100 ms to seven days. With less, failovers and slow disks
/// would revoke messages from healthy consumers.
pub const ACK_TIMEOUT_MS: RangeInclusive<u64> = 100..=7 * 24 * 60 * 60 * 1000;

/// Maximum messages that one settle can move to another queue. The client splits larger moves.
pub const MOVE_MESSAGES_MAX: u64 = 1024;

/// A consumer's delivery options. The default is push delivery up to the prefetch limit, with no
/// ack timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumerTerms {
    /// The consumer receives only what it requests with [`Request::Pull`](super::Request::Pull).
    pub pulls: bool,
    /// Messages left unsettled for this many milliseconds are requeued; 0 disables the timeout. See
    /// [`ACK_TIMEOUT_MS`].
    pub ack_timeout_ms: u32,
    /// The consumer may move messages to other queues with
    /// [`Settlement::Move`](super::Settlement::Move).
    pub moves: bool,
}

impl ConsumerTerms {
    /// Whether this is a push consumer. An auto-delete queue is deleted when its last push consumer
    /// detaches; pull consumers are transient and do not count.
    #[must_use]
    pub fn stays(&self) -> bool {
        !self.pulls
    }

    /// Whether the consumer acquires selected messages in order to move them, which must not
    /// disturb the queue's other consumers.
    #[must_use]
    pub fn chooses(&self) -> bool {
        self.pulls && self.moves
    }
}

/// Starts a consumer with its delivery options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachConsumerWith {
    /// Chosen by the client.
    pub consumer: ConsumerHandle,
    /// The queue to consume from.
    pub queue: QueueName,
    /// Maximum unsettled messages; at least 1.
    pub prefetch: u32,
    /// Maximum unsettled bytes, or 0 for no limit. For a pull consumer, the maximum bytes per pull.
    /// One message is always allowed.
    pub prefetch_bytes: u64,
    /// Deliveries from an earlier leader that the consumer wants to keep.
    pub claim: Option<Claim>,
    /// The consumer receives nothing while a higher-priority consumer has capacity.
    pub priority: i16,
    /// The delivery options.
    pub terms: ConsumerTerms,
}

/// Starts a reader of a stream. It then receives and settles like a consumer. A
/// [`TakenBack`](super::BrokerFrame::TakenBack) frame names messages that retention removed before
/// they were sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachReader {
    /// Chosen by the client.
    pub consumer: ConsumerHandle,
    /// The stream to read.
    pub stream: QueueName,
    /// Maximum unsettled messages; at least 1.
    pub prefetch: u32,
    /// Maximum unsettled bytes, or 0 for no limit. One message is always allowed.
    pub prefetch_bytes: u64,
    /// Its unsettled deliveries from an earlier attachment.
    pub claim: Option<Claim>,
    /// What it reads.
    pub terms: ReadTerms,
    /// Whether a follower may serve it. A reader with a cursor always needs the leader.
    pub any_replica: bool,
}

wire_struct!(AttachReader { consumer, stream, prefetch, prefetch_bytes, claim, terms; any_replica });

/// A consumer's past, by which a new leader recognises its predecessor's consumers and gives each
/// its place again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumerHistory {
    /// Milliseconds since the consumer took its place among the queue's consumers, which it does
    /// when it attaches other than after a change of leader. `None` on its first attach.
    pub age_ms: Option<u64>,
    /// Whether it has received a message since then.
    pub was_served: bool,
}

/// Extends the ack timeout of messages that a consumer holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extend {
    /// The consumer's handle.
    pub consumer: ConsumerHandle,
    /// The epoch that the deliveries carried.
    pub epoch: crate::ids::Epoch,
    /// The new timeout in milliseconds from now; see [`ACK_TIMEOUT_MS`].
    pub for_ms: u64,
    /// The offsets, ascending and non-overlapping. Either all are extended or none.
    pub ranges: Vec<OffsetRange>,
}

/// Gives back the messages that a consumer's application has not seen, and sets its prefetch. They
/// become ready at once, and count as neither delivered nor requeued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// The consumer's handle.
    pub consumer: ConsumerHandle,
    /// The new prefetch. With 0, the consumer gets nothing more.
    pub prefetch: u32,
    /// The offsets that the consumer keeps, ascending and non-overlapping. All others are released,
    /// including those in transit. `None` keeps them all.
    pub keep: Option<Vec<OffsetRange>>,
}

wire_struct!(ConsumerTerms { pulls, ack_timeout_ms; moves });
wire_struct!(AttachConsumerWith {
    consumer,
    queue,
    prefetch,
    prefetch_bytes,
    claim,
    priority,
    terms,
});
wire_struct!(ConsumerHistory { age_ms, was_served });
wire_struct!(Extend { consumer, epoch, for_ms, ranges } checked_by check_extend);
wire_struct!(Release { consumer, prefetch, keep } checked_by check_release);

fn check_extend(extend: &Extend) -> Result<(), FrameError> {
    check_ranges(&extend.ranges).map_err(|error| error.at("Extend.ranges"))
}

fn check_release(release: &Release) -> Result<(), FrameError> {
    match release.keep.as_deref() {
        None | Some([]) => Ok(()),
        Some(keep) => check_ranges(keep).map_err(|error| error.at("Release.keep")),
    }
}
