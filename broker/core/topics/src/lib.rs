//! The state behind MQTT and STOMP topics: sessions, subscriptions, retained messages and wills.
//! This crate does no I/O and reads no clock.
//!
//! # The algorithm
//!
//! The state is a replicated state machine on a shared log, as in Balakrishnan et al., "Tango:
//! Distributed Data Structures over a Shared Log" (2013). Each virtual host has one *topic log*, a
//! replicated stream. A [`Record`] of that stream is a published message or a batch of
//! [`Command`]s: connects, subscriptions, acknowledgements, disconnects and upkeep.
//!
//! Every broker reads the whole log and applies it to a [`Machine`] of its own. Such a reader is a
//! *node*. The log's order decides every race, so all nodes agree on which connection owns a
//! session without asking each other, and a client can resume its session on any broker.
//!
//! ```text
//! connection ──> CommandWriter ──> topic log ──> Machine ──> Inbox ──> connection
//!                                      ^
//!                              published messages
//! ```
//!
//! 1. A node never changes the state directly. Its [`CommandWriter`] numbers a command and packs it
//!    into a batch, and the broker appends the batch to the log.
//! 2. Every node passes each record to [`Machine::apply`]. The record carries the *log time*, the
//!    machine's only clock, so the machine first handles the expiries and wills that are due.
//! 3. The machine emits [`Effect`]s for its own node. The command's sender gets an [`Answer`], so a
//!    broker answers a client only when it has read that client's command back.
//! 4. A delivery goes into the [`Inbox`] of a connection on this node. The inbox assigns packet
//!    ids, and turns the client's acknowledgements into [`Step`]s, which go back to step 1.
//!
//! The I/O around this crate is in `broker/frontends/topics`. One broker there, the *steward*,
//! appends the upkeep: [`Machine::due_commands`], snapshots and the receipts of forwarded wills.
//!
//! ## Sessions and deliveries
//!
//! A [`Command::Connect`] creates or resumes a session, and takes it from its earlier connection.
//! That connection is then *fenced*: the machine refuses its later steps. Another user needs a
//! [`Command::Adopt`], which its broker appends after checking its permissions.
//!
//! A published message is matched against a tree of filters. For a persistent session or a shared
//! subscription, a delivery at QoS 1 or 2 gets a sequence number in the session's *backlog*. The
//! backlog is part of the state, and holds the delivery until its [`Step::Acknowledge`]. A resumed
//! session's inbox is filled from it. Every other delivery exists only in an inbox, until a clean
//! session lags. Its inbox then passes the places of further messages to the backlog with
//! [`Step::Keep`].
//!
//! A lost connection's will is published after its delay, or when its session ends. Subscribers get
//! the will at once. It also stays in the state until [`Command::WillForwarded`] records that the
//! queues have it.
//!
//! ## Messages on disk
//!
//! The state holds a message's [`Place`] in the log, not its content. No change of the state depends
//! on a content that has to be read. A connection that is behind gets its messages in pages:
//! [`Machine::refill`] names those that are not cached, and the broker reads them from the log.
//!
//! The log is trimmed only below [`Machine::needed_from`]. So that one old message cannot keep all
//! later records, the steward appends it again with [`Command::Move`], as a log-structured file
//! system's cleaner does.
//!
//! ## Failed nodes
//!
//! A node starts with [`Command::Join`], which evicts its broker's earlier node. A silent node gets
//! a [`Command::Probe`], and then a [`Command::Evict`] if it still appends nothing. An eviction
//! disconnects the node's clients, which starts their wills' delays and their sessions' expiry.
//!
//! ## Snapshots
//!
//! The steward writes [`Machine::snapshot`] into the log in [`Part`]s, and later trims the records
//! that the snapshot replaces. A new node reads the log twice. Its [`Loader`] first reads only the
//! parts, up to the node's own `Join`, and keeps the newest complete snapshot. The node then
//! applies every record from that snapshot's offset on.
//!
//! ## Unclean leader elections
//!
//! After an unclean election, new records reuse the offsets and sequence numbers of lost ones.
//! Every batch therefore carries a *forced epoch*: that of the last such election that its broker
//! knew when it started the node. The stream's leader reads it with [`forced_epoch_of`], and
//! refuses a batch with an earlier one. An acknowledgement or a snapshot that was in flight thus
//! cannot remove a newer message. A batch's [`Basis`] does the same for a loss that no election
//! has recorded.
//!
//! A salvage is such an election too, and leaves placeholders for the lost records. A machine that
//! reads a placeholder goes on without those records, even if they include the snapshot. It then
//! ignores the acknowledgements from before the salvage, because their sequence numbers may now
//! name other messages.
//!
//! # Invariants
//!
//! - Two machines at the same offset have the same snapshot, whichever nodes run them and whichever
//!   snapshots they started from. The [`Limits`] are part of the state for this reason.
//! - A session has at most one connection, and the machine accepts steps only from that one.
//! - A persistent session's packet ids follow from the state, so a resend from any broker
//!   has the same id. An id is reused only after its acknowledgement is in the log.
//! - A persistent session's PUBREL is sent only after its PUBREC is in the log, so no broker sends
//!   that QoS 2 message again.
//! - The state holds a message once, for as long as a backlog, a retained topic or an unforwarded
//!   will refers to it.
//!
//! # Where to read
//!
//! | File | Contents |
//! |---|---|
//! | `command.rs` | The commands and their stored format. Start here. |
//! | `machine/mod.rs` | The state, and the dispatch of each record to the files beside it |
//! | `machine/sessions.rs`, `session.rs` | Connects, takeovers, expiry and wills; backlogs |
//! | `machine/takeover.rs` | Taking another user's session |
//! | `machine/subscriptions.rs`, `filter_tree.rs` | Subscriptions, shared ones, and matching |
//! | `machine/deliveries.rs` | A message from its publish to its acknowledgement |
//! | `message.rs`, `store/`, `retained.rs` | Messages, their holders, and retained topics |
//! | `entries.rs`, `store/summaries.rs`, `table/` | Waiting messages in a few bytes each |
//! | `inbox/kept.rs`, `machine/eviction/expendable.rs` | Lagging clean sessions; what is evicted first |
//! | `address.rs` | Long topics, the keys of `CC` and `BCC`, and the mark of an admitted message |
//! | `machine/room.rs` | What the leader asks about full sessions |
//! | `machine/will_progress.rs`, `machine/offline.rs` | The queues that have a will; removal by age |
//! | `inbox/`, `machine/refill.rs` | One connection's unsent messages, packet ids and handshakes |
//! | `unreleased.rs` | Telling a resent QoS 2 publish from a new one |
//! | `machine/scans.rs` | Retained messages for a new subscription |
//! | `machine/eviction/`, `machine/space.rs` | What is refused or removed at a limit |
//! | `quota.rs`, `machine/quota.rs`, `machine/share.rs` | The bound on all virtual hosts together |
//! | `machine/disk.rs` | Trimming and compacting the log |
//! | `export.rs`, `machine/imports.rs` | Backups and restores |
//! | `machine/nodes.rs` | Joins, probes and evictions |
//! | `snapshot.rs`, `machine/saved.rs` | Snapshots in the log, and their encoding |
//! | `machine/salvaged.rs` | Commands that follow lost records |
//! | `rules.rs`, `machine/versions/` | The versions of the rules, and the frozen released ones |
//!
//! `docs/internals/topic-log.md` describes the stream itself, and what clients see in a failure.

mod address;
mod basis;
mod command;
mod entries;
pub mod export;
mod filter_tree;
pub mod headers;
mod inbox;
mod limits;
mod machine;
mod message;
mod quota;
mod retained;
mod rules;
mod session;
mod snapshot;
mod sparkplug;
mod store;
mod subscription;
mod table;
#[cfg(test)]
mod tests;
mod unreleased;
mod usage;

pub use address::Address;
pub use basis::Basis;
pub use command::{
    Answer, Command, CommandWriter, Connect, ConnectionId, DelayedWill, LogError, NodeId, Record,
    Resumed, Step, Will, forced_epoch_of,
};
pub use inbox::{Delivery, End, Event, ITEM_BYTES, Inbox, Item, Kept, Outgoing, STALLED_MS_MAX};
pub use limits::Limits;
pub use machine::{
    Allowance, Count, Effect, ForeignSession, Machine, OfflineSessions, PIN_MS, Recipient, Room,
    SessionInfo, Shortage, Totals,
};
pub use message::{Content, Message};
pub use quota::{Ceilings, Load, Quota, Sharing};
pub use retained::{NameHash, Scan};
pub use rules::Rules;
pub use snapshot::{Loader, Part};
pub use store::{MessageId, Place, Published};
pub use subscription::{Filter, Ids, RetainHandling, Subscription};
pub use unreleased::Unreleased;
