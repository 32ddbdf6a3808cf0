//! The checkpoint format: a queue's replicated state, serialized for checkpoints and for snapshots
//! sent to other replicas. The types here define the format, so the state machine's own types can
//! change freely.
//!
//! ```text
//! | optional sections, highest version first | base state, version 1 to 6 | delivery window |
//! ```
//!
//! Each section and the base state begin with their version byte. A checkpoint has only the
//! sections that its queue needs, and the oldest base layout that can hold the state, so that
//! earlier builds can read as many checkpoints as possible.
//!
//! In every version, a bounded delivery window follows the state as a big-endian `u16`. Release
//! 0.1.0 ignores those bytes and writes none, which means an unbounded window.

mod annotations;
mod backlogs;
mod backup;
mod clock;
mod cursors;
mod keys;
mod links;
mod producers;
mod read;
mod validate;
mod write;

use bellwether_log::RemovalReason;
use serde::{Deserialize, Serialize};

use crate::dead_letters::REASONS;

/// The newest checkpoint version that this build reads.
pub const CHECKPOINT_VERSION: u8 = 19;
/// The version (first byte) for a queue that uses no later feature, so that earlier builds can read
/// its checkpoint.
const VERSION_BASIC: u8 = 1;
/// Adds message expiry and delivery limits.
const VERSION_EXPIRY: u8 = 2;
/// Adds length limits and dead letters.
const VERSION_DEAD_LETTERS: u8 = 3;
/// Adds priorities and retry delays.
const VERSION_PRIORITIES: u8 = 4;
/// Has the layout of version 4, but its transfer contains moved messages.
const VERSION_MOVES: u8 = 5;
/// Has the layout of version 5, but with priorities above `PRIORITY_MAX`, which earlier builds
/// would report as corruption.
const VERSION_HIGH_PRIORITIES: u8 = 6;
/// Adds the last `Consumers` record, in front of a checkpoint of an earlier version.
const VERSION_CONSUMERS: u8 = 7;

/// Adds scheduled messages and groups, in front of a checkpoint of an earlier version.
const VERSION_SCHEDULES: u8 = 8;

/// Adds the cursors of a stream, in front of a checkpoint of an earlier version.
const VERSION_CURSORS: u8 = 9;

/// Adds the clock offsets, in front of a checkpoint of an earlier version.
const VERSION_CLOCK: u8 = 10;

/// Adds the transfer backlogs, in front of a checkpoint of an earlier version.
const VERSION_BACKLOGS: u8 = 11;

/// Adds the gaps of cursors, in front of a checkpoint of an earlier version.
const VERSION_CURSOR_GAPS: u8 = 12;
/// Adds pauses and restores, in front of a checkpoint of an earlier version.
const VERSION_BACKUP: u8 = 13;
/// Adds the origins of links, in front of a checkpoint of an earlier version.
const VERSION_LINKS: u8 = 14;
/// Adds what remains of forgotten producers, in front of a checkpoint of an earlier version.
const VERSION_PRODUCERS: u8 = 15;
/// Adds the annotations of messages, in front of a checkpoint of an earlier version.
const VERSION_ANNOTATIONS: u8 = 16;
/// Adds the messages that were restored as redelivered, as [`OffsetsV1`] in front of a checkpoint
/// of an earlier version.
const VERSION_REDELIVERED: u8 = 17;
/// Adds deduplication keys and publishing ids, in front of a checkpoint of an earlier version.
const VERSION_KEYS: u8 = 18;
/// Adds the deadlines of kept messages, laid out like retry delays, in front of a checkpoint of an
/// earlier version. The section is also present, perhaps empty, if the queue has messages of steps.
const VERSION_KEPT: u8 = 19;

/// The version of a checkpoint, even if this build cannot read it.
#[must_use]
pub fn checkpoint_version(bytes: &[u8]) -> Option<u8> {
    bytes.first().copied()
}

/// A set of offsets: for each upper 32 bits, a bitmap of the lower 32 bits in Roaring's portable
/// format.
type OffsetsV1 = Vec<(u32, Vec<u8>)>;

/// ```text
/// | version: u8 = 1 | StateV1 in postcard |
/// ```
#[derive(Serialize, Deserialize)]
struct StateV1 {
    applied: u64,
    enqueued: u64,
    settled: u64,
    purged: u64,
    time_ms: u64,
    producers_forgotten: u64,
    unsettled: OffsetsV1,
    /// Requeue counts as (first offset, end offset, count).
    returns: Vec<(u64, u64, u32)>,
    /// Least recently used first.
    producers: Vec<ProducerV1>,
}

#[derive(Serialize, Deserialize)]
struct ProducerV1 {
    name: String,
    last: u64,
    used: u64,
    time_ms: u64,
}

/// ```text
/// | version: u8 = 2 | StateV2 in postcard |
/// ```
#[derive(Serialize, Deserialize)]
struct StateV2 {
    plain: StateV1,
    expired: u64,
    undeliverable: u64,
    /// Delta-encoded: (gap after the previous run, message count, expiry time minus that of the
    /// previous run).
    deadlines: Vec<(u64, u64, i64)>,
}

/// ```text
/// | version: u8 = 3 | StateV3 in postcard |
/// ```
#[derive(Serialize, Deserialize)]
struct StateV3 {
    limits: StateV2,
    dropped: u64,
    /// (Gap after the previous run, message count, bytes per message).
    sizes: Vec<(u64, u64, u32)>,
    dead: DeadLettersV3,
}

/// ```text
/// | version: u8 = 4, 5 or 6 | StateV4 in postcard |
/// ```
#[derive(Serialize, Deserialize)]
struct StateV4 {
    lengths: StateV3,
    /// Each priority above 0 with its messages, encoded like [`StateV1::unsettled`].
    priorities: Vec<(u8, OffsetsV1)>,
    /// The retry times of requeued messages, encoded like [`StateV2::deadlines`].
    delays: Vec<(u64, u64, i64)>,
}

/// ```text
/// | version: u8 = 7 | ConsumersV7 in postcard | a checkpoint of version 1 to 6 |
/// ```
#[derive(Serialize, Deserialize)]
struct ConsumersV7 {
    native: u32,
    relayed: bool,
    /// (First offset, end offset), ascending.
    delivered: Option<Vec<(u64, u64)>>,
}

/// ```text
/// | version: u8 = 8 | SchedulesV8 in postcard | a checkpoint of version 1 to 7 |
/// ```
/// Due times and groups are not here, but in the enqueue records of the unsettled messages.
#[derive(Default, Serialize, Deserialize)]
struct SchedulesV8 {
    scheduled: OffsetsV1,
    released: OffsetsV1,
    is_grouped: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct DeadLettersV3 {
    dead_lettered: u64,
    next: u64,
    /// One set per reason in [`REASONS`], each encoded like [`StateV1::unsettled`]. Empty if no
    /// dead letters are waiting. The waiting messages of steps, if any, are a further set.
    waiting: Vec<OffsetsV1>,
    transfer: Option<TransferV3>,
}

/// The reason index of a moved message.
const MOVED: usize = REASONS.len();
/// The reason index of a step's message.
const STEP: usize = MOVED + 1;

#[derive(Serialize, Deserialize)]
struct TransferV3 {
    first: u64,
    time_ms: u64,
    routes: Vec<Vec<u128>>,
    /// (First offset, end offset, index into [`REASONS`] or `MOVED` or `STEP`, route index).
    letters: Vec<(u64, u64, u8, u32)>,
}

/// Why a checkpoint could not be restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error(
        "the queue state has version {0}; this build reads versions up to {CHECKPOINT_VERSION}"
    )]
    Version(u8),
    #[error("the queue state cannot be read: {0}")]
    Malformed(String),
    #[error("the queue state is inconsistent: {0}")]
    Contradiction(&'static str),
}

fn encode_reason(why: RemovalReason) -> u8 {
    let other = if why == RemovalReason::Step { STEP } else { MOVED };
    REASONS.iter().position(|known| *known == why).unwrap_or(other) as u8
}

fn decode_reason(index: u8) -> Option<RemovalReason> {
    match usize::from(index) {
        MOVED => Some(RemovalReason::Moved),
        STEP => Some(RemovalReason::Step),
        index => REASONS.get(index).copied(),
    }
}
