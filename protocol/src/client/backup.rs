//! Requests that save a queue with its state and restore it. Only the queue's leader answers them,
//! and each may be repeated.

use std::time::Duration;

use bytes::Bytes;

use super::rules::Permission::Compound;
use super::rules::Source::Shards;
use super::rules::{Rules, needs};
use crate::ids::{Offset, OffsetRange, QueueId};
use crate::names::{CursorName, QueueName};
use crate::saved::SavedPage;
use crate::wire::{wire_struct, wire_table};

/// The holder of every restore's pause. A backup chooses any other number.
pub const RESTORE_HOLDER: u64 = 0;

/// The holders whose pauses let a deduplicating exchange route, and so confirm. Its messages then
/// wait in their targets' backlogs. Export it only under a further pause with another holder.
pub const ROUTING_HOLDERS: std::ops::Range<u64> = (1 << 32)..(1 << 33);
/// The holders of consistent cuts; see [`BackupStep::BeginCut`]. Their pauses let a deduplicating
/// exchange route too.
pub const CUT_HOLDERS: std::ops::Range<u64> = (1 << 31)..(1 << 32);
/// How long a backup's pause lasts without a renewal.
pub const BACKUP_LEASE: Duration = Duration::from_mins(1);
/// How long a restore's pause lasts without a renewal: long enough to repeat the command.
pub const RESTORE_LEASE: Duration = Duration::from_mins(10);

/// One step of a backup or a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupRequest {
    /// The queue's name.
    pub queue: QueueName,
    /// The queue's id. Another queue of that name refuses the request.
    pub id: QueueId,
    /// What to do.
    pub step: BackupStep,
}

wire_table! {
    /// What a [`BackupRequest`] does. An import is no lookup, but its pages need the same limits.
    pub enum BackupStep("backup step") -> Rules {
        /// Answered with `Outline`.
        Outline = 1 => needs(Compound).lookup(Shards);
        /// Pauses the queue's transfers, retention and auto-delete for this holder. Answered with
        /// `Paused`.
        Pause(holder: u64) = 2 => needs(Compound);
        /// Extends this holder's pause. Fails with `Stale` if the pause has ended.
        Renew(holder: u64) = 3 => needs(Compound);
        /// Ends this holder's pause.
        Resume(holder: u64) = 4 => needs(Compound);
        /// Answered with a `Page`, which is empty after the last message.
        Export {
            /// Whether to read the messages in transfer, by their positions, or all others, by
            /// offset.
            in_transfer: bool,
            /// The positions or offsets to read.
            within: OffsetRange,
        } = 5 => needs(Compound).lookup(Shards);
        /// Gives an empty stream without readers its first offset and its cursors.
        PrepareStream {
            /// The offset of the next message.
            first: Offset,
            /// The cursors to set.
            cursors: Vec<SavedCursor>,
        } = 6 => needs(Compound);
        /// Stores a page if the queue has exactly `stored` messages of this restore. Answered with
        /// `Imported` in any case. Unless the page is empty, it needs the pause of
        /// [`RESTORE_HOLDER`].
        Import {
            /// Identifies the restore.
            restore: u64,
            /// The number of messages that precede the page.
            stored: u64,
            /// Whether a stream must store the messages at their saved offsets.
            keeps_offsets: bool,
            /// The messages.
            page: SavedPage,
        } = 7 => needs(Compound).lookup(Shards);
        /// Reads deduplication keys and publishing ids. Answered with `Keys`. A backup reads them
        /// before its `Outline`, because a key without its message would drop that message's
        /// resend.
        ExportKeys {
            /// The default, or the `next` of the previous page.
            from: KeyPosition,
        } = 8 => needs(Compound).lookup(Shards);
        /// Stores a page of `ExportKeys`, after the messages. It needs the pause of
        /// [`RESTORE_HOLDER`].
        ImportKeys {
            /// The page.
            page: Bytes,
        } = 9 => needs(Compound).lookup(Shards);
        /// Begins a pause for one of [`CUT_HOLDERS`]. Until that pause ends, the queue keeps the
        /// messages that leave it, for `ExportCut`. Answered with `Outline`.
        BeginCut(holder: u64) = 10 => needs(Compound).lookup(Shards);
        /// Leaves the messages that are stored from now on out of this holder's cut. Answered with
        /// `Outline`.
        EndCut(holder: u64) = 11 => needs(Compound).lookup(Shards);
        /// Like an `Export` of the messages that are not in transfer, but includes those that have
        /// left since `BeginCut`. Fails with `Changed` if the leader does not have them.
        ExportCut {
            /// The holder of the cut.
            holder: u64,
            /// The offsets to read.
            within: OffsetRange,
        } = 12 => needs(Compound).lookup(Shards);
    }
}

/// Where an export of keys continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyPosition {
    /// The first and end offsets of the keys that remain. `None` at the start.
    pub keys: Option<(Offset, Offset)>,
    /// The upper 64 bits of the next publisher's name. The publishers follow the keys.
    pub names_from: u64,
}

wire_table! {
    /// The response to a [`BackupRequest`].
    pub enum BackupResponse("backup result") {
        /// The step is committed.
        Done = 1;
        /// The queue without its messages.
        Outline(outline: QueueOutline) = 2;
        /// The pause is committed.
        Paused {
            /// Whether the transfers that were under way have ended. If not, repeat the request.
            is_quiet: bool,
        } = 3;
        /// The first of the requested messages.
        Page(page: SavedPage) = 4;
        /// The number of the restore's messages that are committed.
        Imported(stored: u64) = 5;
        /// A page of keys or publishing ids.
        Keys {
            /// Opaque, and possibly empty.
            page: Bytes,
            /// `None` after the last page.
            next: Option<KeyPosition>,
        } = 6;
    }
}

/// What a backup and a restore need to know about a queue, apart from its messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueOutline {
    /// In a stream, the offset of the oldest message, or `end`. Otherwise 0.
    pub first: Offset,
    /// Every message so far has a lower offset.
    pub end: Offset,
    /// A stream's cursors.
    pub cursors: Vec<SavedCursor>,
    /// The length limit in effect.
    pub max_length: Option<u64>,
    /// The byte limit in effect.
    pub max_bytes: Option<u64>,
    /// A stream's age limit in effect.
    pub max_age_ms: Option<u64>,
    /// The size of the largest page that the broker is sure to accept.
    pub page_bytes_max: u64,
}

/// A stream's cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedCursor {
    /// Its name.
    pub name: CursorName,
    /// The first message that is not acknowledged.
    pub offset: Offset,
    /// The acknowledged messages beyond that.
    pub acked: Vec<OffsetRange>,
}

impl BackupStep {
    /// Whether only a restore takes this step.
    #[must_use]
    pub fn is_of_restore(&self) -> bool {
        match self {
            BackupStep::Outline
            | BackupStep::Export { .. }
            | BackupStep::ExportKeys { .. }
            | BackupStep::BeginCut(_)
            | BackupStep::EndCut(_)
            | BackupStep::ExportCut { .. } => false,
            BackupStep::Pause(holder) | BackupStep::Renew(holder) | BackupStep::Resume(holder) => {
                *holder == RESTORE_HOLDER
            }
            BackupStep::PrepareStream { .. }
            | BackupStep::Import { .. }
            | BackupStep::ImportKeys { .. } => true,
        }
    }
}

wire_struct!(BackupRequest { queue, id, step });
wire_struct!(QueueOutline {
    first,
    end,
    cursors,
    max_length,
    max_bytes,
    max_age_ms,
    page_bytes_max
});
wire_struct!(KeyPosition { keys, names_from });
wire_struct!(SavedCursor { name, offset, acked });
