//! A promise that was broken, with what is needed to find the place in the history.

use std::fmt;
use std::time::Duration;

use super::Attachment;

/// A message: its producer and the number that the producer gave it, from one.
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

/// One broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Confirmed, and neither settled nor there any more (G1).
    Lost { queue: String, message: MessageId, delivered_at: Option<u64> },
    /// Delivered, but nobody published it to this queue, or not with this body (G4).
    Invented { queue: String, offset: u64, what: String },
    /// Refused with a definite error, and delivered all the same (G4, G11).
    RefusedButDelivered { queue: String, message: MessageId },
    /// Its settle was confirmed, and it was delivered again (G3).
    Resurrected {
        queue: String,
        message: MessageId,
        settled_in_epoch: u64,
        delivered_in_epoch: u64,
    },
    /// Stored at two offsets (G7); of one settled long ago, the first is no longer known.
    Duplicated { queue: String, message: MessageId, offsets: (Option<u64>, u64) },
    /// It was moved, or has died, and is still where it was; or it arrived twice (G7).
    InTwoQueues { message: MessageId, queues: [String; 2] },
    /// Two messages at one offset: two leaders in one epoch, or a log that was cut below its high watermark (G2).
    OffsetTakenTwice { queue: String, message: MessageId, offset: u64 },
    /// Stored in another order than it was published in.
    Reordered { queue: String, earlier: MessageId, later: MessageId, offsets: (u64, u64) },
    /// A first delivery that came behind a first delivery of a higher offset (G5).
    DeliveredOutOfOrder { queue: String, message: MessageId, offset: u64, after: u64 },
    /// A later message was dispatched between its requeue and its next delivery (G5).
    RequeueOvertaken { queue: String, message: MessageId, offset: u64, after: u64 },
    /// Delivered again without the mark (G5).
    NotMarkedRedelivered { queue: String, message: MessageId, offset: u64 },
    /// Delivered twice in one epoch with the same count of returns (G5).
    ReturnNotCounted { queue: String, message: MessageId, epoch: u64, returns: u32 },
    /// In one epoch two consumers had it at once (G6).
    HeldTwice { queue: String, message: MessageId, offset: u64, epoch: u64, by: [Attachment; 2] },
    /// A consumer was attached all the time, and what it held and had not settled was not its any more (G6).
    TakenAway { queue: String, message: MessageId, offset: u64, epoch: u64, from: Attachment },
    /// A consumer got more than it had asked for (G6).
    PrefetchExceeded { queue: String, consumer: Attachment, held: u64, prefetch: u64 },
    /// Two consumers had messages of one epoch in hand, of a queue that serves one at a time.
    BothServed { queue: String, epoch: u64, by: [Attachment; 2] },
    /// What came back was not the reply to this request.
    WrongReply { asked: MessageId, got: String },
    /// Neither a reply nor an error within the deadline.
    Overdue { asked: MessageId, waited: Duration, deadline: Duration },
    /// A policy was set, or deleted, and the queue's leader does not go by it.
    NotInForce { queue: String, what: String },
    /// The queue was deleted and declared anew, and something of the deleted one is there (G8).
    CameBack { queue: String, what: String },
    /// It was declared, nobody deleted it, and it is not there (G1).
    Missing { queue: String, what: String },
    /// The queue's counts do not add up (G9).
    CountsDiffer { queue: String, what: String },
    /// When the faults had ended the queue did not come back, or did not drain (G10).
    Stuck { queue: String, what: String },
    /// A broker that could not keep something did not say so (G12).
    Unsaid { what: String },
    /// A sync was tried again after it had failed (G1): its second answer says nothing of what the first one lost.
    SyncRetried { what: String },
    /// A broker panicked, or ended though nobody had asked it to.
    Crashed { what: String },
    /// Seen by an AMQP client, which knows no offsets. `kind` is that of the native equivalent, or
    /// `amqp_error` for a channel error or a cancelled consumer.
    Amqp { kind: &'static str, queue: String, what: String },
}

impl Violation {
    /// A short name, to count by.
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
            Violation::ReturnNotCounted { .. } => "return_not_counted",
            Violation::HeldTwice { .. } => "held_twice",
            Violation::TakenAway { .. } => "taken_away",
            Violation::PrefetchExceeded { .. } => "prefetch_exceeded",
            Violation::BothServed { .. } => "both_served",
            Violation::WrongReply { .. } => "wrong_reply",
            Violation::Overdue { .. } => "overdue",
            Violation::NotInForce { .. } => "not_in_force",
            Violation::CameBack { .. } => "came_back_after_delete",
            Violation::Missing { .. } => "missing",
            Violation::CountsDiffer { .. } => "counts_differ",
            Violation::Stuck { .. } => "stuck",
            Violation::Unsaid { .. } => "unsaid",
            Violation::SyncRetried { .. } => "sync_retried",
            Violation::Crashed { .. } => "crashed",
            Violation::Amqp { kind, .. } => kind,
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
                write!(f, "{queue}: {message} was refused for good and delivered all the same")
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
                write!(f, "{one}: {message} arrived there twice")
            }
            Violation::InTwoQueues { message, queues: [one, other] } => {
                write!(f, "{message} is in {one}, and in {other}, too")
            }
            Violation::OffsetTakenTwice { queue, message, offset } => {
                write!(
                    f,
                    "{queue}: {message} came from offset {offset}, from which another message had come"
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
                    "{queue}: {message} at offset {offset} was delivered a second time without the mark"
                )
            }
            Violation::ReturnNotCounted { queue, message, epoch, returns } => {
                write!(
                    f,
                    "{queue}: {message} was delivered twice in epoch {epoch}, both times with {returns} returns"
                )
            }
            Violation::HeldTwice { queue, message, offset, epoch, by: [first, second] } => {
                write!(
                    f,
                    "{queue}: {message} at offset {offset} was held by {first} when it was delivered to {second}, in epoch {epoch}"
                )
            }
            Violation::TakenAway { queue, message, offset, epoch, from } => {
                write!(
                    f,
                    "{queue}: {from} held {message} at offset {offset} in epoch {epoch}, was refused its settle as stale, and was attached all the time"
                )
            }
            Violation::PrefetchExceeded { queue, consumer, held, prefetch } => {
                write!(f, "{queue}: {consumer} asked for {prefetch} messages and holds {held}")
            }
            Violation::BothServed { queue, epoch, by: [before, to] } => {
                write!(
                    f,
                    "{queue}: {to} was served in epoch {epoch} while {before} was, and had messages in hand"
                )
            }
            Violation::WrongReply { asked, got } => {
                write!(f, "the request {asked} was answered with {got}")
            }
            Violation::Overdue { asked, waited, deadline } => {
                write!(
                    f,
                    "the request {asked} had {deadline:.1?}, and neither a reply nor an error after {waited:.1?}"
                )
            }
            Violation::CameBack { queue, what } => {
                write!(f, "{queue} was deleted and declared anew, and {what}")
            }
            Violation::Missing { queue, what }
            | Violation::Amqp { queue, what, .. }
            | Violation::CountsDiffer { queue, what }
            | Violation::NotInForce { queue, what }
            | Violation::Stuck { queue, what } => write!(f, "{queue}: {what}"),
            Violation::Unsaid { what }
            | Violation::SyncRetried { what }
            | Violation::Crashed { what } => f.write_str(what),
        }
    }
}
