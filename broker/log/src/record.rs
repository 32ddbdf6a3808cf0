//! What a batch says: the records of a queue's log.

use bellwether_protocol::ids::{BrokerLife, Offset, OffsetRange, QueueId, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};

/// The kind of a record, as it stands in a batch's header. An enqueue takes as many offsets as it
/// has messages, every other record takes one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum RecordKind {
    EpochStart = 1,
    Enqueue = 2,
    Settle = 3,
    Return = 4,
    Purge = 5,
    /// An enqueue that says something of its messages beside them.
    MarkedEnqueue = 6,
    Remove = 7,
    /// An enqueue that also says how large its messages are.
    SizedEnqueue = 8,
    Die = 9,
    Post = 10,
    Bury = 11,
    Postpone = 12,
    /// A post of messages that are moved.
    Move = 13,
}

impl RecordKind {
    /// The highest number that is known here.
    pub const NEWEST: u8 = RecordKind::Move as u8;

    /// The kind of a number in a header.
    #[must_use]
    pub fn from_number(number: u8) -> Option<RecordKind> {
        match number {
            1 => Some(RecordKind::EpochStart),
            2 => Some(RecordKind::Enqueue),
            3 => Some(RecordKind::Settle),
            4 => Some(RecordKind::Return),
            5 => Some(RecordKind::Purge),
            6 => Some(RecordKind::MarkedEnqueue),
            7 => Some(RecordKind::Remove),
            8 => Some(RecordKind::SizedEnqueue),
            9 => Some(RecordKind::Die),
            10 => Some(RecordKind::Post),
            11 => Some(RecordKind::Bury),
            12 => Some(RecordKind::Postpone),
            13 => Some(RecordKind::Move),
            _ => None,
        }
    }

    /// Whether it is an enqueue.
    #[must_use]
    pub fn holds_messages(self) -> bool {
        match self {
            RecordKind::Enqueue | RecordKind::MarkedEnqueue | RecordKind::SizedEnqueue => true,
            RecordKind::EpochStart
            | RecordKind::Settle
            | RecordKind::Return
            | RecordKind::Purge
            | RecordKind::Remove
            | RecordKind::Die
            | RecordKind::Post
            | RecordKind::Bury
            | RecordKind::Postpone
            | RecordKind::Move => false,
        }
    }
}

/// What becomes of settled messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum SettleKind {
    Ack = 1,
    Reject = 2,
}

/// Why a leader takes messages out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Removal {
    /// Their time had passed.
    Expired = 1,
    /// Consumers gave them back more often than the queue allows.
    Undeliverable = 2,
    /// The queue had more than it may have, and they were the oldest.
    Dropped = 3,
    /// A consumer rejected them. Said only where they become dead letters: elsewhere they are settled.
    Rejected = 4,
    /// A consumer moved them to another queue. Said only of letters in a [`Post`]: they were unsettled before.
    Moved = 5,
}

/// What the leader says of so many consecutive messages of an enqueue. Replicas go by it, and need not look into messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    pub count: u32,
    /// When they expire, on the clock of [`Enqueue::time_ms`]; above 0.
    pub expires_ms: Option<u64>,
    /// How large each of them is, headers and body; 0 where nobody counts that. Of one enqueue it is said of all messages, or of none.
    pub bytes: u32,
    /// From 0 to [`bellwether_protocol::message::PRIORITY_MAX`]: those of a higher one are handed out first.
    pub priority: u8,
}

/// Given back messages with consecutive offsets, and when they may be handed out again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Postponed {
    pub run: OffsetRange,
    /// Not before, on the clock of [`Enqueue::time_ms`].
    pub until_ms: u64,
}

/// Dead messages that go the same way, with consecutive offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Letter {
    pub run: OffsetRange,
    pub why: Removal,
    /// Its place in [`Post::ways`].
    pub way: u32,
}

/// Dead letters that are sent to other queues, or messages that are moved there; never both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Post {
    /// Number of the first message; the others follow one by one. The queues know letters that are sent again by them.
    pub first: Seq,
    /// When they died, as far as that is told; by the leader's clock.
    pub time_ms: u64,
    /// The queues that letters go to. None: the letter went in a circle, and ends here.
    pub ways: Vec<Vec<QueueId>>,
    /// In the order of their offsets.
    pub letters: Vec<Letter>,
}

impl Post {
    /// How many messages.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.letters.iter().map(|letter| letter.run.count()).sum()
    }

    /// Whether it is of messages that somebody moved, and not of dead letters.
    #[must_use]
    pub fn moves(&self) -> bool {
        self.letters.first().is_some_and(|letter| letter.why == Removal::Moved)
    }

    /// The queues that a letter goes to.
    #[must_use]
    pub fn way_of(&self, letter: &Letter) -> &[QueueId] {
        self.ways.get(letter.way as usize).map_or(&[], Vec::as_slice)
    }
}

/// Who sent the messages of an enqueue, for the recognition of retries (promise G7).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerMark {
    pub name: ProducerName,
    /// Counted on from here, the last message has its number, which is all that a queue remembers. The others have theirs, too, unless the
    /// producer sent messages elsewhere between them: then theirs are lower, and still above all before this record.
    pub first: Seq,
}

/// Messages with one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enqueue {
    pub producer: Option<ProducerMark>,
    /// By the leader's clock, milliseconds since 1970; never goes back within a queue.
    pub time_ms: u64,
    pub exchange: ExchangeName,
    pub routing_key: RoutingKey,
    pub messages: MessageBlock,
    /// Of all messages, in order; none when there is nothing to say of any.
    pub marks: Vec<Mark>,
}

/// One record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The first record of an epoch.
    EpochStart {
        leader: BrokerLife,
        time_ms: u64,
    },
    Enqueue(Enqueue),
    /// These are gone for good. Ranges ascend and do not overlap; they may span offsets that are not
    /// messages or are settled already.
    Settle {
        kind: SettleKind,
        ranges: Vec<OffsetRange>,
    },
    /// Given back by their consumers: the delivery count of each goes up by one.
    Return {
        ranges: Vec<OffsetRange>,
    },
    /// The same, in a queue that tries again later: they are handed out no sooner than each says. In the order of their offsets.
    Postpone {
        runs: Vec<Postponed>,
    },
    /// Every unsettled message below is gone, except those in `held`, which were with consumers.
    Purge {
        below: Offset,
        held: Vec<OffsetRange>,
    },
    /// The leader took these out. They were ready when it did; those that are undeliverable had just been given back.
    Remove {
        why: Removal,
        ranges: Vec<OffsetRange>,
    },
    /// The same where they become dead letters: they are handed out no more, and kept.
    Die {
        why: Removal,
        ranges: Vec<OffsetRange>,
    },
    /// Dead letters are sent. There is one post at a time.
    Post(Post),
    /// The post is over: all queues have the letters, which are gone here. Those in `back` have to be sent another way.
    Bury {
        back: Vec<OffsetRange>,
    },
}

impl Record {
    #[must_use]
    pub fn kind(&self) -> RecordKind {
        match self {
            Record::EpochStart { .. } => RecordKind::EpochStart,
            Record::Enqueue(enqueue) => match enqueue.marks.first() {
                None => RecordKind::Enqueue,
                Some(Mark { bytes: 0, .. }) => RecordKind::MarkedEnqueue,
                Some(_) => RecordKind::SizedEnqueue,
            },
            Record::Settle { .. } => RecordKind::Settle,
            Record::Return { .. } => RecordKind::Return,
            Record::Purge { .. } => RecordKind::Purge,
            Record::Remove { .. } => RecordKind::Remove,
            Record::Die { .. } => RecordKind::Die,
            Record::Post(post) if post.moves() => RecordKind::Move,
            Record::Post(_) => RecordKind::Post,
            Record::Bury { .. } => RecordKind::Bury,
            Record::Postpone { .. } => RecordKind::Postpone,
        }
    }

    /// How many offsets it takes in the log.
    #[must_use]
    pub fn count(&self) -> u32 {
        match self {
            Record::Enqueue(enqueue) => enqueue.messages.count(),
            Record::EpochStart { .. }
            | Record::Settle { .. }
            | Record::Return { .. }
            | Record::Purge { .. }
            | Record::Remove { .. }
            | Record::Die { .. }
            | Record::Post(_)
            | Record::Bury { .. }
            | Record::Postpone { .. } => 1,
        }
    }
}

/// A payload that does not say a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("record of kind {kind}: {what}")]
pub struct RecordError {
    pub kind: u8,
    pub what: &'static str,
}
