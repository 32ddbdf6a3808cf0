//! Prepares an empty stream for a restore, so that its messages get their old offsets and its
//! readers find their cursors.

use bellwether_log::{BackupRecord, Cursor, Record};
use bellwether_protocol::client::{RESTORE_HOLDER, SavedCursor};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, POSITION_MAX};

use super::cursors::Cursors;
use super::service::Readers;
use crate::shard::context::ShardContext;
use crate::shard::log::ReplicatedLog;

/// The highest first offset, which leaves the stream room to grow.
const FIRST_MAX: Offset = Offset(POSITION_MAX / 2);

pub(super) fn prepare(
    log: &mut ReplicatedLog,
    ctx: &mut ShardContext,
    (cursors, readers): (&mut Cursors, &mut Readers),
    first: Offset,
    saved: Vec<SavedCursor>,
) -> Result<(), ErrorBody> {
    log.check_serves_backups(ctx)?;
    log.check_takeover_is_over()?;
    log.check_import_is_committed()?;
    log.renew_pause(ctx, RESTORE_HOLDER)?;
    let name = log.name();
    let machine = log.machine();
    if !readers.is_empty() {
        let text = format!("stream {name} has readers; stop them during the restore");
        return Err(ErrorBody::not_done(ErrorCode::InUse, text));
    }
    // No offset may come to mean another message (G16).
    if machine.has_messages()
        || machine.has_uncommitted_messages()
        || machine.stream_offsets().end > first
    {
        let text = format!(
            "stream {name} has received other messages; delete it, declare it again and start over"
        );
        return Err(ErrorBody::not_done(ErrorCode::InUse, text));
    }
    let cursor =
        |SavedCursor { name, offset, acked }| (name, Cursor { offset, acked, ..Cursor::default() });
    let saved: Vec<_> = saved.into_iter().map(cursor).collect();
    if first > FIRST_MAX || saved.iter().any(|(_, cursor)| !cursor.is_valid()) {
        let text = format!("the saved offsets of stream {name} are too large or out of order");
        return Err(ErrorBody::not_done(ErrorCode::InvalidOption, text));
    }
    cursors.replace(log, saved)?;
    log.append_restored(ctx, &Record::Backup(BackupRecord::SkipTo(first)));
    cursors.store(log, ctx, readers);
    Ok(())
}
