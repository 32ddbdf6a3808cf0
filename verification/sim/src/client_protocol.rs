//! The simulated client protocol: requests, replies, and message bodies that carry their own id.

use bellwether_log::{Batch, Record};
use bellwether_protocol::client::Settlement;
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::groups::GroupBy;
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, Seq};
use bellwether_protocol::message::{MessageBlock, Properties, Schedule};
use bellwether_protocol::names::{ProducerName, RoutingKey};
use bellwether_protocol::stream::{ReadTerms, ReaderAttached};

/// The header that names a message's group, in a queue that groups by header.
pub const GROUP_HEADER: &str = "g";

/// The body size of a large message. Four of them exceed the 8 KiB at which a leader splits a
/// scheduled publish.
const LARGE_BYTES: usize = 2_100;

/// A message's id, unique within a history. It is also the start of the message's body, and holds
/// its options, so that the checker need not ask a broker for them.
///
/// ```text
/// | bit 62: TTL | bit 61: large | bits 48 to 55: group | 32 to 47: delay | 0 to 31: number |
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(pub u64);

impl MessageId {
    /// The flag bit of a message with a TTL.
    const SHORT_LIVED: u64 = 1 << 62;
    /// The TTL in milliseconds, about as long as a message usually waits.
    const TTL_MS: u64 = 60;
    const LARGE: u64 = 1 << 61;
    const GROUP_SHIFT: u32 = 48;
    const DELAY_SHIFT: u32 = 32;

    /// The id for `number`. If `some` is set, every even-numbered message has a TTL.
    #[must_use]
    pub fn numbered(number: u64, some: bool) -> MessageId {
        let short = some && number.is_multiple_of(2);
        MessageId(if short { number | MessageId::SHORT_LIVED } else { number })
    }

    /// The message's TTL, if it has one.
    #[must_use]
    pub fn ttl_ms(self) -> Option<u64> {
        (self.0 & MessageId::SHORT_LIVED != 0).then_some(MessageId::TTL_MS)
    }

    /// The id with a delay and a group, where 0 means none.
    #[must_use]
    pub fn with(self, delay_ms: u16, group: u8, is_large: bool) -> MessageId {
        let delay = u64::from(delay_ms) << MessageId::DELAY_SHIFT;
        let group = u64::from(group) << MessageId::GROUP_SHIFT;
        MessageId(self.0 | delay | group | if is_large { MessageId::LARGE } else { 0 })
    }

    #[must_use]
    pub fn delay_ms(self) -> Option<u64> {
        Some(u64::from((self.0 >> MessageId::DELAY_SHIFT) as u16)).filter(|ms| *ms > 0)
    }

    #[must_use]
    pub fn group(self) -> Option<u8> {
        Some((self.0 >> MessageId::GROUP_SHIFT) as u8).filter(|group| *group > 0)
    }

    #[must_use]
    pub fn is_large(self) -> bool {
        self.0 & MessageId::LARGE != 0
    }
}

/// The routing key of a publish and its messages, for a queue that is grouped by `group_by`.
#[must_use]
pub fn encode(
    ids: &[MessageId],
    group_by: Option<&GroupBy>,
    with_ids: bool,
) -> (RoutingKey, MessageBlock) {
    let key_of = |id: Option<&MessageId>| {
        let key = match group_by {
            Some(GroupBy::RoutingKey) => id.and_then(|id| id.group()).map(|at| at.to_string()),
            _ => Some("q".to_owned()),
        };
        RoutingKey::new(key.unwrap_or_default()).expect("the key is valid")
    };
    let (common, mut block) = (key_of(ids.first()), MessageBlock::builder());
    for id in ids {
        let mut headers = Headers::default();
        if let Some(group) = id.group().filter(|_| group_by != Some(&GroupBy::RoutingKey)) {
            headers.0.insert(GROUP_HEADER.to_owned(), HeaderValue::UInt(group.into()));
        }
        if with_ids {
            headers.0.insert(crate::resends::ID_HEADER.to_owned(), HeaderValue::UInt(id.0));
        }
        let headers = (!headers.0.is_empty()).then(|| headers.encode().expect("they are valid"));
        let mut body = id.0.to_be_bytes().to_vec();
        if id.is_large() {
            body.resize(LARGE_BYTES, 0);
        }
        let properties = Properties { ttl_ms: id.ttl_ms(), ..Properties::default() };
        block.push_key(&common, &key_of(Some(id)));
        let schedule = id.delay_ms().map(Schedule::After);
        block.push_scheduled(headers.as_deref(), &body, properties, schedule);
    }
    (common, block.finish())
}

/// The messages of a publish to a queue without groups.
#[must_use]
pub fn block_of(ids: &[MessageId]) -> MessageBlock {
    encode(ids, None, false).1
}

/// The messages of an enqueue with their offsets; nothing for another record.
#[must_use]
pub fn messages_of(batch: &Batch) -> Vec<(Offset, MessageId)> {
    let Ok(Record::Enqueue(enqueue)) = batch.record() else { return Vec::new() };
    let ids = ids_in(&enqueue.messages).into_iter();
    ids.enumerate().map(|(index, id)| (batch.base().plus(index as u64), id)).collect()
}

/// The messages of a block.
#[must_use]
pub fn ids_in(messages: &MessageBlock) -> Vec<MessageId> {
    let ids = messages.iter().map(|message| message.body.first_chunk().copied());
    ids.map(|id| MessageId(u64::from_be_bytes(id.expect("a body starts with its id")))).collect()
}

/// A client, unique in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub u32);

/// One of three consumer priorities, so that some consumers outrank others.
pub fn priority_of(consumer: u64) -> i16 {
    (consumer % 3) as i16 - 1
}

/// A client's request to a broker.
#[derive(Clone, Debug)]
pub enum Request {
    Publish(Publish),
    Attach {
        consumer: u64,
        prefetch: u32,
        /// The epoch in which the claimed messages were delivered or last claimed.
        epoch: Epoch,
        /// The messages that the consumer held under an earlier leader.
        claim: Vec<OffsetRange>,
    },
    /// Attaches a reader of a stream. Only full brokers receive this.
    Read {
        consumer: u64,
        prefetch: u32,
        terms: Box<ReadTerms>,
        claim: Vec<OffsetRange>,
    },
    Detach {
        consumer: u64,
    },
    Settle {
        consumer: u64,
        number: u64,
        epoch: Epoch,
        settlement: Settlement,
        ranges: Vec<OffsetRange>,
    },
    Purge,
    /// An operator releases or cancels scheduled messages. Only full brokers receive this.
    ChangeScheduled {
        cancel: bool,
        range: OffsetRange,
    },
}

#[derive(Clone, Debug)]
pub struct Publish {
    pub token: u64,
    pub producer: Option<ProducerName>,
    pub previous: Seq,
    pub chained: bool,
    pub first: Seq,
    pub resent: bool,
    pub ids: Vec<MessageId>,
}

/// A broker's reply.
#[derive(Clone, Debug)]
pub enum Reply {
    Published {
        token: u64,
        result: Result<(), ErrorBody>,
    },
    Attached {
        consumer: u64,
        epoch: Epoch,
        held: Vec<OffsetRange>,
        settled: Vec<OffsetRange>,
    },
    ReaderAttached {
        consumer: u64,
        attached: ReaderAttached,
    },
    /// A member of a group must hand its partition over.
    StepDown {
        consumer: u64,
    },
    /// Retention removed these messages of a stream before they were sent.
    Missed {
        consumer: u64,
        range: OffsetRange,
    },
    Deliver {
        consumer: u64,
        epoch: Epoch,
        messages: Vec<(Offset, MessageId)>,
    },
    Settled {
        consumer: u64,
        number: u64,
    },
    /// The settle failed, or its outcome is unknown.
    SettleFailed {
        consumer: u64,
        number: u64,
        error: ErrorBody,
    },
    /// The consumer is not attached (any more).
    Closed {
        consumer: u64,
    },
    /// The connection is lost, and its open requests will not be answered.
    Lost,
}
