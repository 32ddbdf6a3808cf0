//! Violations of the guarantees, with the details needed to find them in the history.

use std::fmt;
use std::time::Duration;

use super::Attachment;

/// A message's id: its producer and its sequence number, which starts at one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MessageId {
    pub producer: u32,
    pub number: u64,
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p{}#{}", self.producer, self.number)
    }
}

/// One violation of a guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Confirmed, but neither settled nor still in the queue (G1).
    Lost { queue: String, message: MessageId, delivered_at: Option<u64> },
    /// Delivered, but nobody published it to this queue, or not with this body (G4).
    Invented { queue: String, offset: u64, what: String },
    /// Refused with a definite error, but delivered (G4, G11).
    RefusedButDelivered { queue: String, message: MessageId },
    /// Its settle was confirmed, and it was delivered again (G3).
    Resurrected {
        queue: String,
        message: MessageId,
        settled_in_epoch: u64,
        delivered_in_epoch: u64,
    },
    /// Stored at two offsets (G7). The first is `None` if the checker has evicted it.
    Duplicated { queue: String, message: MessageId, offsets: (Option<u64>, u64) },
    /// Moved or dead-lettered but still in its source queue, or arrived twice (G7).
    InTwoQueues { message: MessageId, queues: [String; 2] },
    /// Two messages at one offset: two leaders in one epoch, or a log truncated below its high
    /// watermark (G2).
    OffsetTakenTwice { queue: String, message: MessageId, offset: u64 },
    /// Stored out of publish order.
    Reordered { queue: String, earlier: MessageId, later: MessageId, offsets: (u64, u64) },
    /// A first delivery that followed a first delivery of a higher offset (G5).
    DeliveredOutOfOrder { queue: String, message: MessageId, offset: u64, after: u64 },
    /// A later message was dispatched between its requeue and its next delivery (G5).
    RequeueOvertaken { queue: String, message: MessageId, offset: u64, after: u64 },
    /// Delivered again without the `redelivered` flag (G5).
    NotMarkedRedelivered { queue: String, message: MessageId, offset: u64 },
    /// Marked as redelivered, although its queue never had a consumer (G13).
    FalselyMarked { queue: String },
    /// Delivered twice in one epoch with the same requeue count (G5).
    ReturnNotCounted { queue: String, message: MessageId, epoch: u64, returns: u32 },
    /// Held by two consumers at once in one epoch (G6).
    HeldTwice { queue: String, message: MessageId, offset: u64, epoch: u64, by: [Attachment; 2] },
    /// A consumer lost an unsettled message although it stayed attached (G6).
    TakenAway { queue: String, message: MessageId, offset: u64, epoch: u64, from: Attachment },
    /// A consumer got more than it had asked for (G6).
    PrefetchExceeded { queue: String, consumer: Attachment, held: u64, prefetch: u64 },
    /// Two consumers of a single-active-consumer queue held messages delivered in one epoch.
    BothServed { queue: String, epoch: u64, by: [Attachment; 2] },
    /// A group's messages were not delivered one at a time and in order (G14).
    GroupOrder { queue: String, what: String },
    /// Delivered before its due time (G15).
    Early { queue: String, message: MessageId, by: Duration },
    /// A wrong offset, retention (G16) or cursor (G17) in a stream.
    Stream { queue: String, what: String },
    /// A request received something other than its own reply.
    WrongReply { asked: MessageId, got: String },
    /// Neither a reply nor an error within the deadline.
    Overdue { asked: MessageId, waited: Duration, deadline: Duration },
    /// The queue's leader did not apply a set or deleted policy.
    NotInForce { queue: String, what: String },
    /// The queue was deleted and redeclared, and data of the deleted queue reappeared (G8).
    CameBack { queue: String, what: String },
    /// A declared queue does not exist although no client deleted it (G1).
    Missing { queue: String, what: String },
    /// The queue's counts do not add up (G9).
    CountsDiffer { queue: String, what: String },
    /// The queue did not recover or did not drain after the faults ended (G10).
    Stuck { queue: String, what: String },
    /// Confirms or deliveries paused for too long while only one broker was faulty (G18).
    NoProgress { what: String },
    /// A deposed leader wrote a delivery after its lease must have ended (G3).
    StaleDelivery { queue: String, what: String },
    /// A broker did not report corruption or a storage failure (G12).
    Unsaid { what: String },
    /// A broker retried a failed sync (G1). A later success says nothing about the data that the
    /// failed sync lost.
    SyncRetried { what: String },
    /// A broker panicked or exited unexpectedly.
    Crashed { what: String },
    /// Seen by an AMQP client, which knows no offsets. `kind` is that of the native equivalent,
    /// `amqp_error` for a channel error or a cancelled consumer, or `consumer_forgotten` (G13).
    Amqp { kind: &'static str, queue: String, what: String },
    /// Seen by an MQTT client. `kind` is that of the native equivalent, `session_lost`,
    /// `stale_retained`, or `mqtt_error` for a packet that the standard forbids.
    Mqtt { kind: &'static str, workload: String, what: String },
}

impl Violation {
    /// A short name by which violations are counted.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Violation::Lost { .. } => "lost",
            Violation::Invented { .. } => "invented",
            Violation::RefusedButDelivered { .. } => "refused_but_delivered",
            Violation::Resurrected { .. } => "resurrected",
            Violation::Duplicated { .. } => "duplicated",
            Violation::InTwoQueues { .. } => "in_two_queues",
            Violation::OffsetTakenTwice { .. } => "offset_taken_twice",
            Violation::Reordered { .. } => "reordered",
            Violation::DeliveredOutOfOrder { .. } => "delivered_out_of_order",
            Violation::RequeueOvertaken { .. } => "requeue_overtaken",
            Violation::NotMarkedRedelivered { .. } => "not_marked_redelivered",
            Violation::FalselyMarked { .. } => "falsely_marked",
            Violation::ReturnNotCounted { .. } => "return_not_counted",
            Violation::HeldTwice { .. } => "held_twice",
            Violation::TakenAway { .. } => "taken_away",
            Violation::PrefetchExceeded { .. } => "prefetch_exceeded",
            Violation::BothServed { .. } => "both_served",
            Violation::GroupOrder { .. } => "group_order",
            Violation::Early { .. } => "early",
            Violation::Stream { .. } => "stream",
            Violation::WrongReply { .. } => "wrong_reply",
            Violation::Overdue { .. } => "overdue",
            Violation::NotInForce { .. } => "not_in_force",
            Violation::CameBack { .. } => "came_back_after_delete",
            Violation::Missing { .. } => "missing",
            Violation::CountsDiffer { .. } => "counts_differ",
            Violation::Stuck { .. } => "stuck",
            Violation::NoProgress { .. } => "no_progress",
            Violation::StaleDelivery { .. } => "stale_delivery",
            Violation::Unsaid { .. } => "unsaid",
            Violation::SyncRetried { .. } => "sync_retried",
            Violation::Crashed { .. } => "crashed",
            Violation::Amqp { kind, .. } | Violation::Mqtt { kind, .. } => kind,
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::Lost { queue, message, delivered_at: None } => {
                write!(f, "{queue}: {message} was confirmed and never delivered")
            }
            Violation::Lost { queue, message, delivered_at: Some(offset) } => {
                write!(
                    f,
                    "{queue}: {message} was confirmed, delivered from offset {offset}, never settled, and is gone"
                )
            }
            Violation::Invented { queue, offset, what } => {
                write!(f, "{queue}: offset {offset} holds {what}")
            }
            Violation::RefusedButDelivered { queue, message } => {
                write!(f, "{queue}: {message} was refused with a definite error, but was delivered")
            }
            Violation::Resurrected { queue, message, settled_in_epoch, delivered_in_epoch } => {
                write!(
                    f,
                    "{queue}: the settle of {message} was confirmed in epoch {settled_in_epoch}, \
                 and it was delivered again in epoch {delivered_in_epoch}"
                )
            }
            Violation::Duplicated { queue, message, offsets: (None, second) } => {
                write!(f, "{queue}: {message}, settled long ago, is stored at offset {second}, too")
            }
            Violation::Duplicated { queue, message, offsets: (Some(first), second) } => {
                write!(f, "{queue}: {message} is stored at offset {first} and at offset {second}")
            }
            Violation::InTwoQueues { message, queues: [one, other] } if one == other => {
                write!(f, "{one}: {message} arrived twice")
            }
            Violation::InTwoQueues { message, queues: [one, other] } => {
                write!(f, "{message} is in both {one} and {other}")
            }
            Violation::OffsetTakenTwice { queue, message, offset } => {
                write!(
                    f,
                    "{queue}: {message} was delivered from offset {offset}, which another message also has"
                )
            }
            Violation::Reordered { queue, earlier, later, offsets: (first, second) } => {
                write!(
                    f,
                    "{queue}: {earlier} is stored at offset {first}, behind {later} at offset {second}"
                )
            }
            Violation::DeliveredOutOfOrder { queue, message, offset, after } => {
                write!(
                    f,
                    "{queue}: {message} at offset {offset} was first delivered after offset {after}"
                )
            }
            Violation::RequeueOvertaken { queue, message, offset, after } => {
                write!(
                    f,
                    "{queue}: {message} at offset {offset} was requeued, and offset {after} overtook it"
                )
            }
            Violation::NotMarkedRedelivered { queue, message, offset } => {
                write!(
                    f,
                    "{queue}: {message} at offset {offset} was delivered again without the redelivered flag"
                )
            }
            Violation::FalselyMarked { queue } => {
                write!(
                    f,
                    "{queue}: it never had a consumer, but its oldest message is marked as redelivered"
                )
            }
            Violation::ReturnNotCounted { queue, message, epoch, returns } => {
                write!(
                    f,
                    "{queue}: {message} was delivered twice in epoch {epoch} with requeue count {returns}"
                )
            }
            Violation::HeldTwice { queue, message, offset, epoch, by: [first, second] } => {
                write!(
                    f,
                    "{queue}: {message} at offset {offset} was held by {first} when it was \
                     delivered to {second}, in epoch {epoch}"
                )
            }
            Violation::TakenAway { queue, message, offset, epoch, from } => {
                write!(
                    f,
                    "{queue}: {from} held {message} at offset {offset} in epoch {epoch} and stayed \
                     attached, but its settle was refused as stale"
                )
            }
            Violation::PrefetchExceeded { queue, consumer, held, prefetch } => {
                write!(f, "{queue}: {consumer} asked for {prefetch} messages and holds {held}")
            }
            Violation::BothServed { queue, epoch, by: [before, to] } => {
                write!(
                    f,
                    "{queue}: {to} received a message in epoch {epoch} while {before} was active and held messages"
                )
            }
            Violation::Early { queue, message, by } => {
                write!(f, "{queue}: {message} was delivered {by:.1?} before it was due")
            }
            Violation::WrongReply { asked, got } => {
                write!(f, "the request {asked} was answered with {got}")
            }
            Violation::Overdue { asked, waited, deadline } => {
                write!(
                    f,
                    "the request {asked} had a deadline of {deadline:.1?}, but no reply or error after {waited:.1?}"
                )
            }
            Violation::CameBack { queue, what } => {
                write!(f, "{queue} was deleted and redeclared, and {what}")
            }
            Violation::Missing { queue, what }
            | Violation::Amqp { queue, what, .. }
            | Violation::CountsDiffer { queue, what }
            | Violation::GroupOrder { queue, what }
            | Violation::NotInForce { queue, what }
            | Violation::Stream { queue, what }
            | Violation::StaleDelivery { queue, what }
            | Violation::Stuck { queue, what } => write!(f, "{queue}: {what}"),
            Violation::Mqtt { workload, what, .. } => write!(f, "{workload}: {what}"),
            Violation::Unsaid { what }
            | Violation::NoProgress { what }
            | Violation::SyncRetried { what }
            | Violation::Crashed { what } => f.write_str(what),
        }
    }
}
