//! Browsing: reading a queue's messages without consuming them.

use std::fmt;
use std::str::FromStr;

use crate::ids::{Epoch, Offset, OffsetRange, QueueId};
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
    /// The messages among `runs` that consumers hold. Older brokers send none.
    pub unacked: Vec<OffsetRange>,
    /// Those that are scheduled or wait for a retry. Older brokers send none.
    pub delayed: Vec<OffsetRange>,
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
wire_struct!(Browsed { queue, epoch, runs, next, high_watermark; unacked, delayed });
