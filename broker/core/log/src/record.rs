//! Log records: the decoded contents of a batch, which the queue state machine applies.

use bellwether_protocol::ids::{BrokerIncarnation, Offset, OffsetRange, QueueId, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{CursorName, ExchangeName, ProducerName, RoutingKey};
use bytes::Bytes;

use crate::backup::BackupRecord;
use crate::cursor::{Cursor, have_gaps};
use crate::keys::{KeyRecord, Screening};
use crate::steps::Steps;

/// The record kind stored in a batch header. An enqueue occupies one offset per message; any other
/// record occupies one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum RecordKind {
    EpochStart = 1,
    Enqueue = 2,
    Settle = 3,
    Requeue = 4,
    Purge = 5,
    /// An enqueue with per-message priority and expiry.
    EnqueueWithAttributes = 6,
    Remove = 7,
    /// An enqueue whose attributes also include message sizes.
    EnqueueWithSizes = 8,
    DeadLetter = 9,
    Transfer = 10,
    CompleteTransfer = 11,
    DelayedRequeue = 12,
    /// A transfer of moved messages rather than dead letters.
    Move = 13,
    /// An enqueue whose messages have their own routing keys. Release 0.1.0 cannot read it.
    EnqueueKeyed = 14,
    /// The leader's consumers. Written only at metadata format 9.
    Consumers = 15,
    /// An enqueue whose attributes include due times or groups. Written only at metadata format 10.
    EnqueueExtended = 16,
    /// Scheduled messages have become due. Written only at metadata format 10.
    Release = 17,
    /// A stream's retention has ended for its oldest messages. Written only at metadata format 10.
    Trim = 18,
    /// Cursors of a stream have changed. Written only at metadata format 10.
    Cursors = 19,
    /// The offset of log time from wall-clock time. Written only at metadata format 11.
    Clock = 20,
    /// How far the targets of transfers have got. Written only at metadata format 11.
    TransferProgress = 21,
    /// `Cursors` of which at least one has gaps. Written only at metadata format 11.
    CursorsWithGaps = 22,
    /// A step of a backup or a restore. Written only at metadata format 11.
    Backup = 23,
    /// Producers leave the producer table. Written only at metadata format 12.
    ForgetProducers = 24,
    /// A consumer has annotated messages. Written only at metadata format 12.
    Annotate = 25,
    /// A `ForgetProducers` record that names deleted queues. Written only at metadata format 13.
    ForgetSources = 26,
    /// An enqueue with a [`Screening`]. Written only at metadata format 13.
    EnqueueScreened = 27,
    /// A [`KeyRecord`]. Written only at metadata format 13.
    Keys = 28,
    /// Until when waiting dead letters are kept. Written only at metadata format 14.
    Keep = 29,
    /// An enqueue with [`Steps`]. Written only at metadata format 14.
    Steps = 30,
}

impl RecordKind {
    /// The highest kind number that this build knows.
    pub const NEWEST: u8 = RecordKind::Steps as u8;

    /// Parses the kind number of a batch header.
    #[must_use]
    pub fn from_number(number: u8) -> Option<RecordKind> {
        match number {
            1 => Some(RecordKind::EpochStart),
            2 => Some(RecordKind::Enqueue),
            3 => Some(RecordKind::Settle),
            4 => Some(RecordKind::Requeue),
            5 => Some(RecordKind::Purge),
            6 => Some(RecordKind::EnqueueWithAttributes),
            7 => Some(RecordKind::Remove),
            8 => Some(RecordKind::EnqueueWithSizes),
            9 => Some(RecordKind::DeadLetter),
            10 => Some(RecordKind::Transfer),
            11 => Some(RecordKind::CompleteTransfer),
            12 => Some(RecordKind::DelayedRequeue),
            13 => Some(RecordKind::Move),
            14 => Some(RecordKind::EnqueueKeyed),
            15 => Some(RecordKind::Consumers),
            16 => Some(RecordKind::EnqueueExtended),
            17 => Some(RecordKind::Release),
            18 => Some(RecordKind::Trim),
            19 => Some(RecordKind::Cursors),
            20 => Some(RecordKind::Clock),
            21 => Some(RecordKind::TransferProgress),
            22 => Some(RecordKind::CursorsWithGaps),
            23 => Some(RecordKind::Backup),
            24 => Some(RecordKind::ForgetProducers),
            25 => Some(RecordKind::Annotate),
            26 => Some(RecordKind::ForgetSources),
            27 => Some(RecordKind::EnqueueScreened),
            28 => Some(RecordKind::Keys),
            29 => Some(RecordKind::Keep),
            30 => Some(RecordKind::Steps),
            _ => None,
        }
    }

    /// Whether the record changes no message, so that its loss is no loss (G22).
    #[must_use]
    pub fn is_bookkeeping(self) -> bool {
        matches!(
            self,
            RecordKind::EpochStart | RecordKind::Consumers | RecordKind::Clock | RecordKind::Keep
        )
    }

    /// Whether this is an enqueue kind whose payload holds no other.
    pub(crate) fn is_unwrapped_enqueue(self) -> bool {
        self.holds_messages()
            && !matches!(
                self,
                RecordKind::EnqueueKeyed | RecordKind::EnqueueScreened | RecordKind::Steps
            )
    }

    /// Whether this is one of the enqueue kinds.
    #[must_use]
    pub fn holds_messages(self) -> bool {
        match self {
            RecordKind::Enqueue
            | RecordKind::EnqueueWithAttributes
            | RecordKind::EnqueueWithSizes
            | RecordKind::EnqueueExtended
            | RecordKind::EnqueueScreened
            | RecordKind::Steps
            | RecordKind::EnqueueKeyed => true,
            RecordKind::EpochStart
            | RecordKind::Settle
            | RecordKind::Requeue
            | RecordKind::Purge
            | RecordKind::Remove
            | RecordKind::DeadLetter
            | RecordKind::Transfer
            | RecordKind::CompleteTransfer
            | RecordKind::TransferProgress
            | RecordKind::DelayedRequeue
            | RecordKind::Consumers
            | RecordKind::Release
            | RecordKind::Trim
            | RecordKind::Cursors
            | RecordKind::CursorsWithGaps
            | RecordKind::Clock
            | RecordKind::Backup
            | RecordKind::ForgetProducers
            | RecordKind::ForgetSources
            | RecordKind::Annotate
            | RecordKind::Keys
            | RecordKind::Keep
            | RecordKind::Move => false,
        }
    }
}

/// How a consumer settled messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum SettleKind {
    Ack = 1,
    Reject = 2,
}

/// Why the leader removes messages from the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum RemovalReason {
    /// Their TTL expired.
    Expired = 1,
    /// Poison messages: requeued more often than the queue's delivery limit allows.
    Undeliverable = 2,
    /// The queue exceeded its length limit, and they were the oldest.
    Dropped = 3,
    /// A consumer rejected them. Used only when they become dead letters; otherwise a reject is a
    /// settle record.
    Rejected = 4,
    /// A consumer moved them to another queue. Used only in a [`Transfer`], for messages that were
    /// unsettled until then, or for waiting dead letters that an operator redrives.
    Moved = 5,
    /// A step has published them. Used only in a [`Transfer`], for the messages of a step record.
    Step = 6,
}

/// Attributes that the leader assigns to `count` consecutive messages of an enqueue, so that
/// replicas need not parse the messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageAttributes {
    pub count: u32,
    /// Expiry time on the clock of [`Enqueue::time_ms`]. Never 0.
    pub expires_ms: Option<u64>,
    /// Size of each message, headers and body, or 0 if sizes are not tracked. An enqueue has sizes
    /// for all of its messages or for none.
    pub bytes: u32,
    /// Higher priorities are delivered first. Only queues declared over AMQP use those above
    /// [`bellwether_protocol::message::PRIORITY_MAX`], which release 0.1.0 cannot read.
    pub priority: u8,
    /// The messages are scheduled until this time on the clock of [`Enqueue::time_ms`]. Never 0.
    pub due_ms: Option<u64>,
    /// In a grouped queue, the messages' group. An enqueue has one for all of its messages or for
    /// none.
    pub group: Option<GroupId>,
}

/// Identifies a message group by a hash of its key. Keys that collide merely share their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GroupId(pub u64);

impl GroupId {
    /// The messages of a grouped queue that belong to no group.
    pub const NONE: GroupId = GroupId(0);

    /// The group with this key, by 64-bit FNV-1a. Ids are stored, so this never changes.
    #[must_use]
    pub fn of(key: &[u8]) -> GroupId {
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        GroupId(key.iter().fold(0xcbf2_9ce4_8422_2325, step).max(1))
    }
}

/// Requeued or kept messages with consecutive offsets, and when their wait ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayedRun {
    pub run: OffsetRange,
    /// The earliest time of their redelivery or drop, on the clock of [`Enqueue::time_ms`].
    pub until_ms: u64,
}

/// Transferred messages with consecutive offsets that share a reason and a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransferRun {
    pub run: OffsetRange,
    pub why: RemovalReason,
    /// Index into [`Transfer::routes`].
    pub route: u32,
}

/// A transfer to other queues of dead letters, of moved messages, or of the messages of steps.
/// It never mixes these, because each has its own producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// Sequence number of the first message; the rest are consecutive. Target queues use them to
    /// deduplicate a resent transfer.
    pub first: Seq,
    /// The dead-letter time reported with the messages, as a log time.
    pub time_ms: u64,
    /// The target queues of each route. An empty route discards messages caught in a dead-letter
    /// cycle.
    pub routes: Vec<Vec<QueueId>>,
    /// In offset order.
    pub runs: Vec<TransferRun>,
}

impl Transfer {
    /// The number of messages.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.runs.iter().map(|letter| letter.run.count()).sum()
    }

    /// Whether this transfers moved messages rather than dead letters.
    #[must_use]
    pub fn is_move(&self) -> bool {
        self.runs.first().is_some_and(|letter| letter.why == RemovalReason::Moved)
    }

    /// Whether this transfers the messages of steps.
    #[must_use]
    pub fn is_of_steps(&self) -> bool {
        self.runs.first().is_some_and(|letter| letter.why == RemovalReason::Step)
    }

    /// Each run with the sequence number of its first message.
    pub fn numbered_runs(&self) -> impl Iterator<Item = (Seq, &TransferRun)> {
        self.runs.iter().scan(self.first, |next, letter| {
            let end = Seq(next.0.saturating_add(letter.run.count()));
            Some((std::mem::replace(next, end), letter))
        })
    }

    /// The target queues of a run.
    #[must_use]
    pub fn route_of(&self, letter: &TransferRun) -> &[QueueId] {
        self.routes.get(letter.route as usize).map_or(&[], Vec::as_slice)
    }
}

/// How far one target queue has got with the messages that are transferred to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TargetProgress {
    pub target: QueueId,
    /// The target has stored its messages with lower sequence numbers.
    pub next: Seq,
    /// It will store no more. Messages that reach none of their targets are routed again.
    pub is_deleted: bool,
}

/// The idempotent producer and sequence numbers of an enqueue, for deduplication of retries
/// (guarantee G7).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerSequence {
    pub name: ProducerName,
    /// Counting from here gives the last message its exact sequence number, which is all that the
    /// queue remembers. The other messages' real numbers are lower if the producer published
    /// elsewhere in between, but still above those of all earlier records.
    pub first: Seq,
}

/// Which producers a queue forgets before their retention ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForgetProducers {
    /// Broker processes, each with the lowest sequence number that its own producers may still
    /// send to this queue. Those whose last number is lower are forgotten.
    pub floors: Vec<(u64, Seq)>,
    /// Every process that `floors` omits has ended, so its idle producers are forgotten.
    pub others_ended: bool,
    /// Up to this many idle producers of native clients are evicted, because memory is short.
    pub evictions: u32,
    /// A producer is idle if its last message is older than this log time.
    pub idle_before_ms: u64,
    /// Deleted queues that have sent dead letters or moved messages, each by the offset of its last
    /// enqueue.
    pub sources: Vec<Offset>,
}

/// How log time relates to wall-clock time. A log without such a record has an offset of 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockOffset {
    /// The log time from which the offset applies.
    pub from_ms: u64,
    /// Unix time minus log time.
    pub offset_ms: i64,
    /// The leader had only its own clock, so no downtime may be derived from this offset.
    pub is_provisional: bool,
}

/// Published messages that share an exchange, and a routing key unless the block is keyed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enqueue {
    pub producer: Option<ProducerSequence>,
    /// The log time in milliseconds, which never decreases. Its [`ClockOffset`] gives the Unix time.
    pub time_ms: u64,
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    pub messages: MessageBlock,
    /// Covers all messages in order, or is empty if no message has attributes.
    pub attributes: Vec<MessageAttributes>,
    /// Set if the publish had deduplication keys or publishing ids.
    pub screening: Option<Box<Screening>>,
    /// Set if steps have published the messages. They then have their addresses here, and neither
    /// attributes nor a screening.
    pub steps: Option<Box<Steps>>,
}

impl Enqueue {
    /// The expiry time of messages that a queue stores only to dead-letter or keep them. It precedes
    /// their record, which no TTL does. Any release therefore dead-letters them without a delivery,
    /// and no second record is needed that a failover could lose.
    pub const REFUSED_EXPIRY_MS: u64 = 1;

    /// Marks all messages as refused by a full queue.
    pub fn mark_refused(&mut self) {
        if self.attributes.is_empty() {
            let count = self.messages.count();
            self.attributes.push(MessageAttributes { count, ..MessageAttributes::default() });
        }
        for mark in &mut self.attributes {
            (mark.expires_ms, mark.due_ms) = (Some(Enqueue::REFUSED_EXPIRY_MS), None);
        }
    }

    /// Whether [`Enqueue::mark_refused`] has marked the messages.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        let is_marked =
            |mark: &MessageAttributes| mark.expires_ms == Some(Enqueue::REFUSED_EXPIRY_MS);
        !self.attributes.is_empty()
            && self.attributes.iter().all(is_marked)
            && self.time_ms > Enqueue::REFUSED_EXPIRY_MS
    }

    /// How many of its producer's sequence numbers the record takes, dropped duplicates included.
    #[must_use]
    pub fn sequence_count(&self) -> u64 {
        let dropped = self.screening.as_ref().map_or(0, |screening| screening.dropped);
        u64::from(self.messages.count()) + u64::from(dropped)
    }

    /// Whether any message is scheduled.
    #[must_use]
    pub fn has_due_times(&self) -> bool {
        self.attributes.iter().any(|mark| mark.due_ms.is_some())
    }

    /// Each attribute entry with the offsets of its messages, if the record is at `base`.
    pub fn attribute_runs(
        &self,
        base: Offset,
    ) -> impl Iterator<Item = (OffsetRange, &MessageAttributes)> {
        self.attributes.iter().scan(base, |next, mark| {
            let first = std::mem::replace(next, next.plus(u64::from(mark.count)));
            Some((OffsetRange::new(first, *next), mark))
        })
    }

    /// Splits off the first `count` messages, with their attributes and sequence numbers.
    ///
    /// # Panics
    /// If it has fewer than `count` messages.
    #[must_use]
    pub fn split_to(&mut self, count: u32) -> Enqueue {
        let (mut attributes, mut left) = (Vec::new(), count);
        for mark in &mut self.attributes {
            if left == 0 {
                break;
            }
            let count = left.min(mark.count);
            attributes.push(MessageAttributes { count, ..*mark });
            (left, mark.count) = (left - count, mark.count - count);
        }
        self.attributes.drain(..self.attributes.partition_point(|mark| mark.count == 0));
        let front = Enqueue {
            producer: self.producer.clone(),
            time_ms: self.time_ms,
            exchange: self.exchange.clone(),
            routing_key: self.routing_key.clone(),
            messages: self.messages.split_to(count),
            attributes,
            screening: self.screening.as_mut().map(|rest| Box::new(rest.split_to(count))),
            steps: self.steps.as_mut().map(|rest| Box::new(rest.split_to(count))),
        };
        if let Some(rest) = &mut self.producer {
            rest.first.0 += u64::from(count);
        }
        front
    }

    /// The kind whose layout holds everything but the screening.
    pub(crate) fn kind_without_screening(&self) -> RecordKind {
        if self.messages.is_keyed() { RecordKind::EnqueueKeyed } else { self.kind_without_keys() }
    }

    /// The kind whose layout holds everything but the messages' own routing keys.
    pub(crate) fn kind_without_keys(&self) -> RecordKind {
        match self.attributes.first() {
            None => RecordKind::Enqueue,
            Some(first) if first.group.is_some() || self.has_due_times() => {
                RecordKind::EnqueueExtended
            }
            Some(MessageAttributes { bytes: 0, .. }) => RecordKind::EnqueueWithAttributes,
            Some(_) => RecordKind::EnqueueWithSizes,
        }
    }
}

/// The consumers that are attached to a leader, which its successor waits for (guarantee G13).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attached {
    /// The number of native consumers.
    pub native: u32,
    /// Whether there are relayed consumers. They need no count, because their brokers can be asked.
    pub relayed: bool,
}

/// What a leader tells its successors about its consumers. It holds until the next such record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consumers {
    pub attached: Attached,
    /// `Some` *seals* the queue: nothing is delivered, and a message outside these ascending ranges
    /// was never delivered, unless it has a requeue count.
    pub delivered: Option<Vec<OffsetRange>>,
}

/// One record of a queue's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The first record of an epoch.
    EpochStart {
        leader: BrokerIncarnation,
        time_ms: u64,
    },
    Enqueue(Enqueue),
    /// Removes settled messages permanently. Ranges ascend and do not overlap. They may span
    /// offsets that are not messages or are already settled.
    Settle {
        kind: SettleKind,
        ranges: Vec<OffsetRange>,
    },
    /// Messages requeued (nacked) by their consumers. Increments each delivery count.
    Requeue {
        ranges: Vec<OffsetRange>,
    },
    /// A requeue in a queue with retry delays: each run is redelivered no earlier than its
    /// deadline. In offset order.
    DelayedRequeue {
        runs: Vec<DelayedRun>,
    },
    /// Removes every unsettled message below `below`, except those in `held`, which consumers held.
    Purge {
        below: Offset,
        held: Vec<OffsetRange>,
    },
    /// The leader removed these messages. They were ready at the time; undeliverable ones had just
    /// been requeued.
    Remove {
        why: RemovalReason,
        ranges: Vec<OffsetRange>,
    },
    /// Like `Remove`, but the messages become dead letters: they are no longer delivered, and are
    /// kept until transferred.
    DeadLetter {
        why: RemovalReason,
        ranges: Vec<OffsetRange>,
    },
    /// Starts a transfer to other queues. At most one is in progress at a time.
    Transfer(Transfer),
    /// Completes the transfer: all target queues have the messages, which are removed here. Those
    /// in `reroute` must be routed again.
    CompleteTransfer {
        reroute: Vec<OffsetRange>,
    },
    /// Removes what `targets` have stored from their backlogs. With `completes`, it first completes
    /// the transfer: its messages for `targets` join their backlogs, and all other targets have
    /// theirs. Targets ascend.
    TransferProgress {
        completes: bool,
        targets: Vec<TargetProgress>,
    },
    Consumers(Consumers),
    /// These scheduled messages are due, or an operator has released them.
    Release {
        ranges: Vec<OffsetRange>,
    },
    /// Removes every message of a stream below this log offset.
    Trim {
        below: Offset,
    },
    /// Sets these cursors of a stream. `None` deletes one.
    Cursors(Vec<(CursorName, Option<Cursor>)>),
    Clock(ClockOffset),
    Backup(BackupRecord),
    ForgetProducers(ForgetProducers),
    /// Replaces the annotations of these messages with these encoded headers.
    Annotate(Vec<(Offset, Bytes)>),
    Keys(KeyRecord),
    /// These waiting dead letters are kept messages, each run until its deadline. In offset order.
    Keep {
        runs: Vec<DelayedRun>,
    },
}

impl Record {
    #[must_use]
    pub fn kind(&self) -> RecordKind {
        match self {
            Record::EpochStart { .. } => RecordKind::EpochStart,
            Record::Enqueue(enqueue) if enqueue.steps.is_some() => RecordKind::Steps,
            Record::Enqueue(enqueue) if enqueue.screening.is_some() => RecordKind::EnqueueScreened,
            Record::Enqueue(enqueue) => enqueue.kind_without_screening(),
            Record::Keys(_) => RecordKind::Keys,
            Record::Keep { .. } => RecordKind::Keep,
            Record::Settle { .. } => RecordKind::Settle,
            Record::Requeue { .. } => RecordKind::Requeue,
            Record::Purge { .. } => RecordKind::Purge,
            Record::Remove { .. } => RecordKind::Remove,
            Record::DeadLetter { .. } => RecordKind::DeadLetter,
            Record::Transfer(transfer) if transfer.is_move() => RecordKind::Move,
            Record::Transfer(_) => RecordKind::Transfer,
            Record::CompleteTransfer { .. } => RecordKind::CompleteTransfer,
            Record::TransferProgress { .. } => RecordKind::TransferProgress,
            Record::DelayedRequeue { .. } => RecordKind::DelayedRequeue,
            Record::Consumers(_) => RecordKind::Consumers,
            Record::Release { .. } => RecordKind::Release,
            Record::Trim { .. } => RecordKind::Trim,
            Record::Cursors(changes) if have_gaps(changes) => RecordKind::CursorsWithGaps,
            Record::Cursors(_) => RecordKind::Cursors,
            Record::Clock(_) => RecordKind::Clock,
            Record::Backup(_) => RecordKind::Backup,
            Record::ForgetProducers(which) if !which.sources.is_empty() => {
                RecordKind::ForgetSources
            }
            Record::ForgetProducers(_) => RecordKind::ForgetProducers,
            Record::Annotate(_) => RecordKind::Annotate,
        }
    }

    /// How many offsets it takes in the log.
    #[must_use]
    pub fn count(&self) -> u32 {
        match self {
            Record::Enqueue(enqueue) => enqueue.messages.count(),
            Record::EpochStart { .. }
            | Record::Settle { .. }
            | Record::Requeue { .. }
            | Record::Purge { .. }
            | Record::Remove { .. }
            | Record::DeadLetter { .. }
            | Record::Transfer(_)
            | Record::TransferProgress { .. }
            | Record::CompleteTransfer { .. }
            | Record::Consumers(_)
            | Record::Release { .. }
            | Record::Trim { .. }
            | Record::Cursors(_)
            | Record::Backup(_)
            | Record::ForgetProducers(_)
            | Record::Annotate(_)
            | Record::Keep { .. }
            | Record::Keys(_)
            | Record::Clock(_)
            | Record::DelayedRequeue { .. } => 1,
        }
    }
}

/// A payload that is not a valid record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("record of kind {kind}: {what}")]
pub struct RecordError {
    pub kind: u8,
    pub what: &'static str,
}
