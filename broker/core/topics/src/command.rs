//! Commands: the changes that nodes append to the topic log. This is a stored format, so variants
//! and fields keep their order.
//!
//! A batch of commands is a message with the default exchange and an empty routing key. No client
//! can publish that, because no queue has an empty name. Its body is encoded with postcard:
//!
//! ```text
//! | version: u8 = 1 | forced epoch | node | number of the first command | command | ... |
//! ```
//!
//! The *forced epoch* is the epoch of the last unclean election before the node started, or zero.

use bellwether_protocol::client::{DeliveredRun, PLACEHOLDER_EXCHANGE};
use bellwether_protocol::ids::Epoch;
use bellwether_protocol::message::Properties;
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use serde::{Deserialize, Serialize};

use crate::snapshot::loader_headers;
use crate::{
    Allowance, Content, Filter, Kept, Limits, MessageId, NameHash, OfflineSessions, Part, Place,
    Quota, RetainHandling, Subscription, Unreleased,
};

const VERSION: u8 = 1;

/// A batch takes no further command at this size.
const BATCH_BYTES_MAX: usize = 32 * 1024;

/// One reading of the log by one broker. Random, and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeId(pub u64);

/// A connection within its node: the number of its `Connect` command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConnectionId(pub u64);

/// A change of the state. The commands of a node that has not joined, or was evicted, are refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A node's first command. It evicts the broker's earlier node.
    Join {
        broker: u32,
    },
    /// Only advances the time and shows that the node works.
    Tick,
    /// Asks a node for any command.
    Probe(NodeId),
    /// Disconnects the clients of a node, unless it has answered its probe.
    Evict(NodeId),
    Configure(Limits),
    Connect(Box<Connect>),
    /// Refused once the connection has lost its session, which fences it.
    Session(ConnectionId, Step),
    /// The will with this id has reached its queues.
    WillForwarded(u64),
    RemoveSession(String),
    /// Removes the retained messages that match a topic filter.
    RemoveRetained(String),
    /// A part of a state that includes at least the records below the offset `at`.
    Snapshot {
        at: u64,
        part: Part,
    },
    /// A part of another log's snapshot. The last one adds what this log lacks.
    Import(Part),
    /// Discards a will that has lost its permission, unless the session has another one by now.
    RevokeWill(Box<DelayedWill>),
    /// Discards a will on behalf of a node that has failed. The sender need not have joined.
    DiscardWillOf(NodeId, ConnectionId),
    /// Asks a node for a `Pong`, which follows all commands that it has submitted so far. A node that
    /// names itself announces that it keeps unwanted messages out of the log for a short time.
    Ping(NodeId),
    /// Answers the `Ping` of that node with that command number.
    Pong(NodeId, u64),
    /// Switches to [`crate::Rules::V2`], and limits the bytes of the messages that the log keeps.
    UseDisk(u64),
    /// The will with this id has reached the queue with this id, and waits for others.
    WillReached(u64, u128),
    /// Ends up to [`OfflineSessions::REMOVED_MAX`] sessions.
    RemoveOffline(OfflineSessions),
    /// A message's place is this command now.
    Move(MessageId, Box<Content>),
    /// The log lacks a message at this place. Ignored if the message has another one by now.
    Lose(MessageId, Place),
    /// Keeps the records from this offset on for [`crate::PIN_MS`].
    Pin(u64),
    /// A message of the node's next import, with its id in the export.
    Stage(MessageId, Box<Content>),
    /// Releases the node's staged messages.
    Unstage,
    /// `Connect` that may take another user's session, if that still has this
    /// [`crate::ForeignSession::hash`].
    Adopt(Box<Connect>, NameHash),
    /// Switches to [`crate::Rules::V3`], after a `UseDisk`.
    UseRules3,
    /// Replaces the quota, after a `UseRules3`.
    SetQuota(Quota),
    /// The sender has read records that the log lacks, although no election has recorded a loss.
    /// It follows a `UseRules3`.
    ReportLoss,
    /// Switches to [`crate::Rules::V4`], after a `UseRules3`.
    UseRules4,
    /// Replaces the allowance, after a `UseRules4`.
    SetAllowance(Allowance),
}

/// What a connection does with its session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    Subscribe(Vec<(Subscription, RetainHandling)>),
    Unsubscribe(Vec<Filter>),
    /// The delivery with this sequence number is finished.
    Acknowledge(u64),
    /// The client has sent PUBREC for the delivery with this sequence number.
    Received(u64),
    /// Publishes at QoS 2, unless the packet id is in use.
    PublishOnce(u16, Box<Content>),
    /// Frees the packet id of a QoS 2 publish.
    Release(u16),
    /// The connection has sent no delivery from the sequence number `sent_below` on.
    Disconnect {
        with_will: bool,
        expiry_s: Option<u32>,
        sent_below: u64,
    },
    /// The client has sent a normal DISCONNECT, which may still wait behind its other packets.
    DiscardWill,
    /// Gives the unsent delivery with this sequence number another packet id.
    Renumber(u64, u16),
    /// The client has released the stale packet ids of the sequence numbers below this one.
    ClearIds(u64),
    /// Adds these deliveries to a lagging clean session's backlog, after a `UseRules4`.
    Keep(Vec<Kept>),
}

/// A client's request for a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connect {
    /// Empty for an anonymous session, which nobody can list, resume or take over.
    pub client_id: String,
    /// Only [`Command::Adopt`] resumes or replaces a session of another user.
    pub user: String,
    pub clean_start: bool,
    /// How long the session outlives its connection. `u32::MAX` is forever.
    pub expiry_s: u32,
    pub will: Option<Will>,
}

/// A message that is published when a connection is lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Will {
    pub content: Content,
    pub delay_s: u32,
}

/// What decides the permission for a will that can outlast its connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelayedWill {
    pub client_id: String,
    pub user: String,
    pub routing_key: String,
}

/// What a new connection finds in its session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resumed {
    pub is_present: bool,
    pub subscriptions: Vec<Subscription>,
    pub received: Vec<Unreleased>,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Done,
    Connected(Resumed),
    /// For each filter, whether it was subscribed or unsubscribed.
    Each(Vec<bool>),
    /// How many sessions and retained messages were added or removed.
    Changed(u64),
    /// The node was evicted, or the connection has lost its session.
    Fenced,
    /// The state is at its limit.
    Full,
    /// An import is not a valid snapshot.
    Invalid,
    /// The session belongs to another user, and is unchanged.
    OtherUser,
}

/// Why a node cannot go on reading.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    #[error("expected the message at offset {expected}, but got the one at {found}")]
    Gap { expected: u64, found: u64 },
    #[error("format version {0} is unknown; upgrade this broker")]
    Version(u8),
    #[error("a command or a snapshot is malformed")]
    Malformed,
}

/// One message of the topic log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub offset: u64,
    /// The log time, which is the same for every reader.
    pub time_ms: u64,
    pub content: Content,
    /// The leader has confirmed the message under `reject-publish`, so it may exceed a session's cap.
    pub is_admitted: bool,
}

pub(crate) struct Batch {
    pub forced_epoch: u64,
    pub node: NodeId,
    pub first: u64,
    pub commands: Vec<Command>,
}

impl Command {
    /// The message whose place this command can be.
    fn content(&self) -> Option<&Content> {
        let (Command::Move(_, content)
        | Command::Stage(_, content)
        | Command::Session(_, Step::PublishOnce(_, content))) = self
        else {
            return None;
        };
        Some(content)
    }
}

impl DelayedWill {
    /// Whether its user logged in through an identity provider. Such a user is not stored, and is
    /// named by a principal of the form `provider:name`.
    #[must_use]
    pub fn has_outside_user(&self) -> bool {
        self.user.contains(':')
    }
}

impl Record {
    /// The record of a message as the stream stores it, which may be a wrapped copy.
    #[must_use]
    pub fn new(offset: u64, time_ms: u64, stored: Content) -> Record {
        let (content, is_admitted) = stored.with_decision();
        Record { offset, time_ms, content, is_admitted }
    }

    /// The records of a delivery from the stream.
    pub fn of(run: DeliveredRun) -> impl Iterator<Item = Record> {
        let messages = run.messages.iter().zip(run.messages.properties());
        messages.zip(run.first.0..).map(move |((message, properties), offset)| {
            let content = Content {
                exchange: run.exchange.clone(),
                routing_key: run.routing_key.clone(),
                headers: message.headers,
                properties,
                body: message.body,
                address: None,
            };
            Record::new(offset, run.time_ms, content)
        })
    }

    /// The messages that it carries, each at its [`Place::index`].
    ///
    /// # Errors
    /// It cannot be decoded.
    pub fn contents(self) -> Result<Vec<Option<Content>>, LogError> {
        if self.salvage_epoch().is_some() {
            return Ok(Vec::new());
        }
        let Some(batch) = self.batch()? else { return Ok(vec![Some(self.content)]) };
        Ok(batch.commands.iter().map(|command| command.content().cloned()).collect())
    }

    /// If it is the placeholder of a lost record, the first epoch after the salvage.
    pub(crate) fn salvage_epoch(&self) -> Option<u64> {
        let Content { exchange, routing_key, .. } = &self.content;
        let is_placeholder = exchange.as_str() == PLACEHOLDER_EXCHANGE;
        is_placeholder.then(|| routing_key.as_str().parse().unwrap_or(0))
    }

    /// Its commands, or `None` for a published message.
    pub(crate) fn batch(&self) -> Result<Option<Batch>, LogError> {
        let Content { exchange, routing_key, body, .. } = &self.content;
        if !exchange.is_default() || !routing_key.as_str().is_empty() {
            return Ok(None);
        }
        let mut rest = after_version(body)?;
        let (forced_epoch, node, first) = take(&mut rest)?;
        let mut commands = Vec::new();
        while !rest.is_empty() {
            commands.push(take(&mut rest)?);
        }
        Ok(Some(Batch { forced_epoch, node, first, commands }))
    }
}

/// The forced epoch in the body of a batch of commands, unless that is malformed.
#[must_use]
pub fn forced_epoch_of(batch: &[u8]) -> Option<Epoch> {
    let mut rest = after_version(batch).ok()?;
    let forced_epoch = take(&mut rest).ok()?;
    Some(Epoch(forced_epoch))
}

/// Numbers a node's commands and packs them into messages.
pub struct CommandWriter {
    node: NodeId,
    forced_epoch: Epoch,
    next: u64,
    batches: Vec<EncodedBatch>,
    bytes: u64,
}

/// A batch that was not taken yet.
struct EncodedBatch {
    body: Vec<u8>,
    /// Whether a [`crate::Loader`] needs one of its commands.
    is_for_loaders: bool,
}

impl CommandWriter {
    #[must_use]
    pub fn new(node: NodeId, forced_epoch: Epoch) -> CommandWriter {
        CommandWriter { node, forced_epoch, next: 0, batches: Vec::new(), bytes: 0 }
    }

    /// The number of the next command.
    #[must_use]
    pub fn next_number(&self) -> u64 {
        self.next
    }

    /// The size of the commands that were not taken.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a command, and returns its number.
    pub fn push(&mut self, command: &Command) -> u64 {
        let number = self.next;
        // A large message gets its own batch, which then stays within the limit for a message.
        let carried = command.content().map_or(0, |content| content.body.len());
        let open = self.batches.pop_if(|last| last.body.len() + carried < BATCH_BYTES_MAX);
        let mut batch = open.unwrap_or_else(|| self.new_batch());
        let length_before = batch.body.len();
        batch.body = put(command, batch.body);
        batch.is_for_loaders |= matches!(command, Command::Join { .. } | Command::Snapshot { .. });
        self.bytes += (batch.body.len() - length_before) as u64;
        self.batches.push(batch);
        self.next += 1;
        number
    }

    /// Takes the messages to append. They must be stored once and in order.
    pub fn take(&mut self) -> Vec<Content> {
        self.bytes = 0;
        let batches = std::mem::take(&mut self.batches);
        batches.into_iter().map(EncodedBatch::into_content).collect()
    }

    /// A batch that starts with the next command.
    fn new_batch(&self) -> EncodedBatch {
        let header = (self.forced_epoch.0, self.node, self.next);
        EncodedBatch { body: versioned(&header), is_for_loaders: false }
    }
}

impl EncodedBatch {
    fn into_content(self) -> Content {
        Content {
            exchange: ExchangeName::default(),
            routing_key: RoutingKey::new("").expect("a routing key may be empty"),
            headers: self.is_for_loaders.then(loader_headers),
            properties: Properties::default(),
            body: self.body.into(),
            address: None,
        }
    }
}

fn versioned(value: &impl Serialize) -> Vec<u8> {
    put(value, vec![VERSION])
}

pub(crate) fn put(value: &impl Serialize, mut out: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(value, &mut out).expect("every length is known");
    out
}

fn after_version(bytes: &[u8]) -> Result<&[u8], LogError> {
    match bytes {
        [VERSION, rest @ ..] => Ok(rest),
        [version, ..] => Err(LogError::Version(*version)),
        [] => Err(LogError::Malformed),
    }
}

pub(crate) fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, LogError> {
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(|_| LogError::Malformed)?;
    *bytes = rest;
    Ok(value)
}
