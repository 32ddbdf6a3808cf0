//! Consistent cuts on a replica: the requests that begin and end one, and the disk space that it
//! pins. The queue's state machine tracks the messages.
//!
//! Pinned messages count as dead data, so they count toward no limit of a queue or a tenant.
//! Compaction keeps them all the same, until the disk's space becomes scarce.

use bellwether_journal::{LiveMessages, QueueExtent};
use bellwether_log::{BackupRecord, Record};
use bellwether_protocol::client::CUT_HOLDERS;
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::OffsetRange;
use bellwether_protocol::names::QueueName;
use bellwether_queue::{MissingCut, OPEN_CUT_BYTES_MAX, OffsetSet};

use super::ReplicatedLog;
use super::backup::pause_ended_error;
use crate::shard::context::ShardContext;

impl ReplicatedLog {
    /// Adds the pinned messages of `extent` to what compaction keeps, as dead data.
    pub fn keep_pinned(&self, extent: &QueueExtent, live: &mut LiveMessages) {
        let mut kept: OffsetSet = self.machine.pinned_in(extent.offsets).collect();
        if kept.is_empty() {
            return;
        }
        if live.unsettled_now.is_none() {
            let mut now = live.unsettled.clone();
            let applied = self.machine.applied();
            if applied < extent.offsets.end {
                now.push(OffsetRange::new(applied, extent.offsets.end));
            }
            live.unsettled_now = Some(now);
        }
        kept.extend(live.unsettled.iter().copied());
        live.unsettled = kept.iter().collect();
    }

    /// Frees the pinned messages, which fails their backups if this replica is asked for them.
    /// Also ends the pauses that prevent the drop of kept messages.
    pub fn free_space_of_backups(&mut self, ctx: &mut ShardContext) {
        if self.machine.kept_count() > 0 {
            self.end_backup_pauses(ctx);
        }
        if self.machine.abandon_cuts() {
            tracing::warn!(queue = %self.name(), "disk space is low; this replica no longer keeps settled messages for a backup");
        }
    }

    pub(super) fn begin_cut(
        &mut self,
        ctx: &mut ShardContext,
        holder: u64,
    ) -> Result<(), ErrorBody> {
        check_holder(holder)?;
        self.begin_pause(ctx, holder)
    }

    pub(super) fn end_cut(&mut self, ctx: &mut ShardContext, holder: u64) -> Result<(), ErrorBody> {
        check_holder(holder)?;
        self.renew_pause(ctx, holder)?;
        self.append(ctx, &Record::Backup(BackupRecord::Pause(holder)));
        Ok(())
    }
}

pub(super) fn missing_cut_error(queue: &QueueName, why: MissingCut) -> ErrorBody {
    match why {
        MissingCut::Ended => pause_ended_error(queue),
        MissingCut::Lost => {
            let text = format!(
                "the leader of queue {queue} has restarted or was rebuilt since the backup began, \
                 so it lacks the messages that were settled meanwhile"
            );
            ErrorBody::not_done(ErrorCode::Changed, text)
        }
        MissingCut::Abandoned => {
            let text = format!(
                "the leader of queue {queue} is low on disk space, so it has freed the messages \
                 that were settled since the backup began; free some space or stop the queue's \
                 consumers, then run the command again"
            );
            ErrorBody::not_done(ErrorCode::LimitReached, text)
        }
        MissingCut::TooLarge => {
            let text = format!(
                "the requeue counts and annotations of the messages that left queue {queue} while \
                 the backup was pausing the other queues took more than {} MiB; run the command \
                 again",
                OPEN_CUT_BYTES_MAX >> 20
            );
            ErrorBody::not_done(ErrorCode::LimitReached, text)
        }
    }
}

fn check_holder(holder: u64) -> Result<(), ErrorBody> {
    if CUT_HOLDERS.contains(&holder) {
        return Ok(());
    }
    let text = format!("the holder of a cut must be in {CUT_HOLDERS:?}, and not {holder}");
    Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
}
