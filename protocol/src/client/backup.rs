//! Requests that save a queue with its state and restore it. Only the queue's leader answers them,
//! and each may be repeated.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::wire::unknown;
use crate::frame::FrameError;
use crate::ids::{Offset, OffsetRange, QueueId};
use crate::names::{CursorName, QueueName};
use crate::saved::SavedPage;
use crate::wire::{Items, Reader, Wire, put_variant, wire_struct};

/// The kind of the request and of its response.
pub(super) const BACKUP: u8 = 59;

/// The holder of every restore's pause. A backup chooses any other number.
pub const RESTORE_HOLDER: u64 = 0;

/// The holders whose pauses let a deduplicating exchange route, and so confirm. Its messages then
/// wait in their targets' backlogs. Export it only under a further pause with another holder.
pub const ROUTING_HOLDERS: std::ops::Range<u64> = (1 << 32)..(1 << 33);
/// The holders of consistent cuts; see [`BackupStep::BeginCut`]. Their pauses let a deduplicating
/// exchange route too.
pub const CUT_HOLDERS: std::ops::Range<u64> = (1 << 31)..(1 << 32);
/// How long a backup's pause lasts without a renewal.
pub const BACKUP_LEASE: Duration = Duration::from_secs(60);
/// How long a restore's pause lasts without a renewal: long enough to repeat the command.
pub const RESTORE_LEASE: Duration = Duration::from_secs(600);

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

/// What a [`BackupRequest`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupStep {
    /// Answered with `Outline`.
    Outline,
    /// Pauses the queue's transfers, retention and auto-delete for this holder. Answered with
    /// `Paused`.
    Pause(u64),
    /// Extends this holder's pause. Fails with `Stale` if the pause has ended.
    Renew(u64),
    /// Ends this holder's pause.
    Resume(u64),
    /// Answered with a `Page`, which is empty after the last message.
    Export {
        /// Whether to read the messages in transfer, by their positions, or all others, by offset.
        in_transfer: bool,
        /// The positions or offsets to read.
        within: OffsetRange,
    },
    /// Gives an empty stream without readers its first offset and its cursors.
    PrepareStream {
        /// The offset of the next message.
        first: Offset,
        /// The cursors to set.
        cursors: Vec<SavedCursor>,
    },
    /// Stores a page if the queue has exactly `stored` messages of this restore. Answered with
    /// `Imported` in any case. Unless the page is empty, it needs the pause of [`RESTORE_HOLDER`].
    Import {
        /// Identifies the restore.
        restore: u64,
        /// The number of messages that precede the page.
        stored: u64,
        /// Whether a stream must store the messages at their saved offsets.
        keeps_offsets: bool,
        /// The messages.
        page: SavedPage,
    },
    /// Reads deduplication keys and publishing ids. Answered with `Keys`. A backup reads them
    /// before its `Outline`, because a key without its message would drop that message's resend.
    ExportKeys {
        /// The default, or the `next` of the previous page.
        from: KeyPosition,
    },
    /// Stores a page of `ExportKeys`, after the messages. It needs the pause of [`RESTORE_HOLDER`].
    ImportKeys {
        /// The page.
        page: Bytes,
    },
    /// Begins a pause for one of [`CUT_HOLDERS`]. Until that pause ends, the queue keeps the
    /// messages that leave it, for `ExportCut`. Answered with `Outline`.
    BeginCut(u64),
    /// Leaves the messages that are stored from now on out of this holder's cut. Answered with
    /// `Outline`.
    EndCut(u64),
    /// Like an `Export` of the messages that are not in transfer, but includes those that have left
    /// since `BeginCut`. Fails with `Changed` if the leader does not have them.
    ExportCut {
        /// The holder of the cut.
        holder: u64,
        /// The offsets to read.
        within: OffsetRange,
    },
}

/// Where an export of keys continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyPosition {
    /// The first and end offsets of the keys that remain. `None` at the start.
    pub keys: Option<(Offset, Offset)>,
    /// The upper 64 bits of the next publisher's name. The publishers follow the keys.
    pub names_from: u64,
}

/// The response to a [`BackupRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupResponse {
    /// The step is committed.
    Done,
    /// The queue without its messages.
    Outline(QueueOutline),
    /// The pause is committed.
    Paused {
        /// Whether the transfers that were under way have ended. If not, repeat the request.
        is_quiet: bool,
    },
    /// The first of the requested messages.
    Page(SavedPage),
    /// The number of the restore's messages that are committed.
    Imported(u64),
    /// A page of keys or publishing ids.
    Keys {
        /// Opaque, and possibly empty.
        page: Bytes,
        /// `None` after the last page.
        next: Option<KeyPosition>,
    },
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

impl Wire for BackupStep {
    fn put(&self, out: &mut BytesMut) {
        match self {
            BackupStep::Outline => put_variant(out, 1, &[]),
            BackupStep::Pause(holder) => put_variant(out, 2, &[holder]),
            BackupStep::Renew(holder) => put_variant(out, 3, &[holder]),
            BackupStep::Resume(holder) => put_variant(out, 4, &[holder]),
            BackupStep::Export { in_transfer, within } => {
                put_variant(out, 5, &[in_transfer, within])
            }
            BackupStep::PrepareStream { first, cursors } => put_variant(out, 6, &[first, cursors]),
            BackupStep::Import { restore, stored, keeps_offsets, page } => {
                put_variant(out, 7, &[restore, stored, keeps_offsets, page]);
            }
            BackupStep::ExportKeys { from } => put_variant(out, 8, &[from]),
            BackupStep::ImportKeys { page } => put_variant(out, 9, &[page]),
            BackupStep::BeginCut(holder) => put_variant(out, 10, &[holder]),
            BackupStep::EndCut(holder) => put_variant(out, 11, &[holder]),
            BackupStep::ExportCut { holder, within } => put_variant(out, 12, &[holder, within]),
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let step = match items.next("backup step")? {
            1 => BackupStep::Outline,
            2 => BackupStep::Pause(items.next("Pause.holder")?),
            3 => BackupStep::Renew(items.next("Renew.holder")?),
            4 => BackupStep::Resume(items.next("Resume.holder")?),
            5 => BackupStep::Export {
                in_transfer: items.next("Export.in_transfer")?,
                within: items.next("Export.within")?,
            },
            6 => BackupStep::PrepareStream {
                first: items.next("PrepareStream.first")?,
                cursors: items.next("PrepareStream.cursors")?,
            },
            7 => BackupStep::Import {
                restore: items.next("Import.restore")?,
                stored: items.next("Import.stored")?,
                keeps_offsets: items.next("Import.keeps_offsets")?,
                page: items.next("Import.page")?,
            },
            8 => BackupStep::ExportKeys { from: items.next("ExportKeys.from")? },
            9 => BackupStep::ImportKeys { page: items.next("ImportKeys.page")? },
            10 => BackupStep::BeginCut(items.next("BeginCut.holder")?),
            11 => BackupStep::EndCut(items.next("EndCut.holder")?),
            12 => BackupStep::ExportCut {
                holder: items.next("ExportCut.holder")?,
                within: items.next("ExportCut.within")?,
            },
            step => return Err(unknown("backup step", step)),
        };
        items.end()?;
        Ok(step)
    }
}

impl Wire for BackupResponse {
    fn put(&self, out: &mut BytesMut) {
        match self {
            BackupResponse::Done => put_variant(out, 1, &[]),
            BackupResponse::Outline(outline) => put_variant(out, 2, &[outline]),
            BackupResponse::Paused { is_quiet } => put_variant(out, 3, &[is_quiet]),
            BackupResponse::Page(page) => put_variant(out, 4, &[page]),
            BackupResponse::Imported(stored) => put_variant(out, 5, &[stored]),
            BackupResponse::Keys { page, next } => put_variant(out, 6, &[page, next]),
        }
    }

    fn take(reader: &mut Reader) -> Result<Self, FrameError> {
        let mut items = Items::begin(reader)?;
        let response = match items.next("backup result")? {
            1 => BackupResponse::Done,
            2 => BackupResponse::Outline(items.next("Outline.outline")?),
            3 => BackupResponse::Paused { is_quiet: items.next("Paused.is_quiet")? },
            4 => BackupResponse::Page(items.next("Page.page")?),
            5 => BackupResponse::Imported(items.next("Imported.stored")?),
            6 => BackupResponse::Keys {
                page: items.next("Keys.page")?,
                next: items.next("Keys.next")?,
            },
            result => return Err(unknown("backup result", result)),
        };
        items.end()?;
        Ok(response)
    }
}
