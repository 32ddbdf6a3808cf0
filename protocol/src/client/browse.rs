//! Browsing: reading a queue's messages without consuming them.

use std::fmt;
use std::str::FromStr;

use crate::ids::{BrokerId, Epoch, Offset, OffsetRange, QueueId};
use crate::names::QueueName;
use crate::wire::wire_struct;

use super::DeliveredRun;

/// Maximum messages in one response. The client sends further requests for more.
pub const BROWSE_MESSAGES_MAX: u32 = 10_000;

/// Maximum message bytes in one response, unless the first message is larger. At 1 MiB, browsing a
/// long queue uses no more broker memory than consuming it.
pub const BROWSE_BYTES_MAX: u32 = 1024 * 1024;

/// Requests committed messages that are neither settled nor purged, in order. Nothing is consumed
/// or counted as a delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Browse {
    /// The queue to browse. Only its leader responds.
    pub queue: QueueName,
    /// The start offset, inclusive.
    pub from: Offset,
    /// The end offset, exclusive; `None` means the high watermark. To exclude later publishes, pass
    /// the first response's high watermark in all further requests.
    pub until: Option<Offset>,
    /// Maximum number of messages. The broker may send fewer; see [`BROWSE_MESSAGES_MAX`].
    pub messages_max: u32,
    /// Maximum bytes, unless the first message alone is larger; see [`BROWSE_BYTES_MAX`].
    pub bytes_max: u32,
}

/// The response to [`Browse`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Browsed {
    /// The queue's id. A queue redeclared under the same name has a different id.
    pub queue: QueueId,
    /// The responding leader's epoch.
    pub epoch: Epoch,
    /// The messages. One that is settled during the read may or may not be included.
    pub runs: Vec<DeliveredRun>,
    /// The offset to continue from. Browsing is complete when it reaches `until`, or the high
    /// watermark if `until` is unset.
    pub next: Offset,
    /// The high watermark at the time of the read.
    pub high_watermark: Offset,
    /// `None` for a stream, and from older brokers.
    pub states: Option<MessageStates>,
}

/// The browsed messages that are not ready. Each list is in offset order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageStates {
    /// Those that consumers hold.
    pub held: Vec<HeldRun>,
    /// Those that wait for the due time that their producer gave them.
    pub scheduled: Vec<OffsetRange>,
    /// Those that wait for a retry, with its time in Unix milliseconds.
    pub retries: Vec<(OffsetRange, u64)>,
    /// Those that wait behind their group's head, with its offset if the leader knows it yet.
    pub blocked: Vec<(OffsetRange, Option<Offset>)>,
}

impl MessageStates {
    /// The first offset of each entry, list by list.
    pub fn starts(&self) -> impl Iterator<Item = Offset> + '_ {
        let held = self.held.iter().map(|run| run.range.first);
        held.chain(self.scheduled.iter().map(|range| range.first))
            .chain(self.retries.iter().map(|(range, _)| range.first))
            .chain(self.blocked.iter().map(|(range, _)| range.first))
    }

    /// Drops the entries that begin at or after `end`.
    pub fn truncate(&mut self, end: Offset) {
        self.held.retain(|run| run.range.first < end);
        self.scheduled.retain(|range| range.first < end);
        self.retries.retain(|(range, _)| range.first < end);
        self.blocked.retain(|(range, _)| range.first < end);
    }
}

/// Consecutive messages that one consumer holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldRun {
    /// The messages.
    pub range: OffsetRange,
    /// For how long it has held them under this leader. It may be up to a second too long.
    pub held_ms: u64,
    /// A relayed consumer's handle, or a native consumer's key, as in the listing of consumers.
    pub consumer: u64,
    /// The broker of a relayed consumer's connection.
    pub relayed_by: Option<BrokerId>,
}

/// The log that browsed offsets refer to. A queue that was declared again, or that lost the end of
/// its log, has other messages at the same offsets. Its leader then refuses an older basis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Basis {
    /// The queue's id.
    pub queue: QueueId,
    /// The epoch of the leader that served the first page.
    pub epoch: Epoch,
}

/// The text is not a [`Basis`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a basis has the form QUEUE-ID.EPOCH; copy it from the result of a search")]
pub struct InvalidBasis;

impl fmt::Display for Basis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.queue.0, self.epoch.0)
    }
}

impl FromStr for Basis {
    type Err = InvalidBasis;

    fn from_str(text: &str) -> Result<Basis, InvalidBasis> {
        let (queue, epoch) = text.split_once('.').ok_or(InvalidBasis)?;
        Ok(Basis {
            queue: QueueId(queue.parse().map_err(|_| InvalidBasis)?),
            epoch: Epoch(epoch.parse().map_err(|_| InvalidBasis)?),
        })
    }
}

wire_struct!(Basis { queue, epoch });
wire_struct!(Browse { queue, from, until, messages_max, bytes_max });
wire_struct!(Browsed { queue, epoch, runs, next, high_watermark; states });
wire_struct!(MessageStates { held, scheduled, retries, blocked });
wire_struct!(HeldRun { range, held_ms, consumer, relayed_by });
