//! Backups on the leader: answers their requests, and keeps the leases of their pauses.
//!
//! A paused queue transfers and trims nothing, so no message can slip from a queue that a backup
//! has yet to read into one that it has read. A pause begins and ends with a record. It therefore
//! survives a failover, and a holder that finds it still in place knows that it never lapsed.

use std::collections::BTreeMap;
use std::time::Instant;

use bellwether_log::{BackupRecord, Cursor, Record};
use bellwether_protocol::client::{
    BACKUP_LEASE, BackupResponse, BackupStep, CUT_HOLDERS, QueueOutline, RESTORE_HOLDER,
    RESTORE_LEASE, ROUTING_HOLDERS, SavedCursor,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::{Offset, OffsetRange};
use bellwether_protocol::names::{CursorName, QueueName};
use bellwether_queue::Queue;

use super::browse::no_lease_error;
use super::{ReplicatedLog, Waiter};
use crate::names::QueueKind;
use crate::shard::context::ShardContext;
use crate::shard::input::BackupInput;
use crate::shard::request::{Reply, send_reply};

/// Maximum concurrent backups of one queue.
const PAUSES_MAX: usize = 16;

/// When each pause ends, as of the appended records.
#[derive(Default)]
pub(super) struct PauseLeases(BTreeMap<u64, Instant>);

/// What a pause is for. One backup may hold a pause of each kind.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PauseKind {
    Transfers,
    Cut,
    /// Also stops a deduplicating exchange's routing.
    Routing,
}

impl PauseKind {
    fn of(holder: u64) -> PauseKind {
        if ROUTING_HOLDERS.contains(&holder) {
            PauseKind::Transfers
        } else if CUT_HOLDERS.contains(&holder) {
            PauseKind::Cut
        } else {
            PauseKind::Routing
        }
    }
}

impl PauseLeases {
    /// A new leader gives every holder a full lease.
    pub fn inherited(machine: &Queue, now: Instant) -> PauseLeases {
        PauseLeases(
            machine.pauses().iter().map(|holder| (*holder, lease_end(*holder, now))).collect(),
        )
    }
}

impl ReplicatedLog {
    /// Whether a pause is appended, or its end is not committed yet.
    pub fn is_paused(&self) -> bool {
        !self.machine.pauses().is_empty()
            || self.term.as_ref().is_some_and(|term| !term.pauses.0.is_empty())
    }

    /// Whether a pause also keeps waiting messages from being routed.
    pub fn is_routing_paused(&self) -> bool {
        let appended = self.term.iter().flat_map(|term| term.pauses.0.keys());
        let mut holders = self.machine.pauses().iter().chain(appended);
        let may_route = self.definition.behavior.is_exchange_cache;
        holders.any(|holder| !may_route || PauseKind::of(*holder) == PauseKind::Routing)
    }

    pub fn is_restoring(&self) -> bool {
        self.term.as_ref().is_some_and(|term| term.pauses.0.contains_key(&RESTORE_HOLDER))
    }

    /// Whether [`Self::end_lapsed_pauses`] is about to end the pause of an unfinished restore.
    pub fn has_restore_lapsed(&self, now: Instant) -> bool {
        let end = self.term.as_ref().and_then(|term| term.pauses.0.get(&RESTORE_HOLDER));
        end.is_some_and(|end| *end <= now) && self.may_append()
    }

    /// When [`Self::end_lapsed_pauses`] next has work.
    pub fn next_pause_end(&self) -> Option<Instant> {
        let earliest = *self.term.as_ref()?.pauses.0.values().min()?;
        self.may_append().then_some(earliest)
    }

    pub fn end_lapsed_pauses(&mut self, ctx: &mut ShardContext) {
        if self.next_pause_end().is_none_or(|at| ctx.now < at) {
            return;
        }
        for (holder, at) in self.term().pauses.0.clone() {
            if at <= ctx.now {
                self.end_pause(ctx, holder);
            }
        }
        if ctx.dead_letter_warning.record(ctx.now).is_some() {
            tracing::warn!(queue = %self.name(), "a backup or restore did not renew its pause; transfers resume");
        }
    }

    /// Ends the pauses of all backups, which then fail, so that the queue can free disk space. A
    /// restore keeps its pause.
    pub fn end_backup_pauses(&mut self, ctx: &mut ShardContext) {
        let Some(term) = self.term.as_ref().filter(|_| self.may_append()) else { return };
        let mut holders = Vec::from_iter(term.pauses.0.keys().copied());
        holders.retain(|holder| *holder != RESTORE_HOLDER);
        if !holders.is_empty() {
            tracing::warn!(queue = %self.name(), "disk space is low; ending the pauses of backups");
        }
        for holder in holders {
            self.end_pause(ctx, holder);
        }
    }

    /// Takes a step that is the same for every kind of queue. `is_quiet` means that no transfer
    /// awaits its result.
    pub fn answer_backup(&mut self, ctx: &mut ShardContext, input: BackupInput, is_quiet: bool) {
        let BackupInput { step, targets, reply } = input;
        let result = self.check_serves_backups(ctx).and_then(|()| match step {
            BackupStep::Outline => Ok(BackupResponse::Outline(self.outline())),
            BackupStep::Pause(holder) => {
                self.begin_pause(ctx, holder).map(|()| BackupResponse::Paused { is_quiet })
            }
            BackupStep::Renew(holder) => {
                self.renew_pause(ctx, holder).map(|()| BackupResponse::Done)
            }
            BackupStep::Resume(holder) => {
                self.end_pause(ctx, holder);
                Ok(BackupResponse::Done)
            }
            BackupStep::Import { restore, stored, keeps_offsets, page } => self
                .import(ctx, restore, stored, keeps_offsets, page, &targets)
                .map(BackupResponse::Imported),
            BackupStep::ExportKeys { from } => {
                let (page, next) =
                    self.machine.export_keys(from, self.clock_offsets().current().offset_ms);
                Ok(BackupResponse::Keys { page, next })
            }
            BackupStep::ImportKeys { page } => {
                self.import_keys(ctx, page).map(|()| BackupResponse::Done)
            }
            BackupStep::BeginCut(holder) => {
                self.begin_cut(ctx, holder).map(|()| BackupResponse::Outline(self.outline()))
            }
            BackupStep::EndCut(holder) => {
                self.end_cut(ctx, holder).map(|()| BackupResponse::Outline(self.outline()))
            }
            BackupStep::Export { .. }
            | BackupStep::ExportCut { .. }
            | BackupStep::PrepareStream { .. } => {
                let text = format!("this backup step does not apply to queue {}", self.name());
                Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
            }
        });
        self.reply_to_backup(ctx, reply, result);
    }

    /// Sends a response once everything that it may rest on is committed.
    pub fn reply_to_backup(
        &mut self,
        ctx: &mut ShardContext,
        reply: Reply<BackupResponse>,
        result: Result<BackupResponse, ErrorBody>,
    ) {
        match result.map(Box::new) {
            Ok(response) => {
                self.wait_for_commit(ctx, ctx.logs.end(self.id), Waiter::Backup { response, reply })
            }
            Err(error) => send_reply(reply, Err(error)),
        }
    }

    /// Needs the lease, because a deposed leader could vouch for a pause that its successor ended.
    pub fn check_serves_backups(&self, ctx: &ShardContext) -> Result<(), ErrorBody> {
        self.check_leads(ctx)?;
        if !self.term().lease().is_valid(ctx.now) {
            return Err(no_lease_error(self.name().as_str()));
        }
        Ok(())
    }

    /// Extends a pause, or fails if it has ended.
    pub fn renew_pause(&mut self, ctx: &ShardContext, holder: u64) -> Result<(), ErrorBody> {
        let Some(end) = self.leases().get_mut(&holder) else {
            return Err(pause_ended_error(self.name()));
        };
        *end = lease_end(holder, ctx.now);
        Ok(())
    }

    pub(super) fn begin_pause(
        &mut self,
        ctx: &mut ShardContext,
        holder: u64,
    ) -> Result<(), ErrorBody> {
        let leases = self.leases();
        let is_alike = |other: &&u64| PauseKind::of(**other) == PauseKind::of(holder);
        let backups = leases.keys().filter(is_alike).count();
        if backups >= PAUSES_MAX && holder != RESTORE_HOLDER && !leases.contains_key(&holder) {
            let text = format!(
                "queue {} has {PAUSES_MAX} backups running, the limit; wait for one to end",
                self.name()
            );
            return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
        }
        if leases.insert(holder, lease_end(holder, ctx.now)).is_none() {
            self.append(ctx, &Record::Backup(BackupRecord::Pause(holder)));
        }
        Ok(())
    }

    fn end_pause(&mut self, ctx: &mut ShardContext, holder: u64) {
        if self.leases().remove(&holder).is_some() {
            self.append(ctx, &Record::Backup(BackupRecord::Resume(holder)));
        }
    }

    fn leases(&mut self) -> &mut BTreeMap<u64, Instant> {
        &mut self.term.as_mut().expect("only a leader serves backups").pauses.0
    }

    fn outline(&self) -> QueueOutline {
        let OffsetRange { first, end } = if QueueKind::of(self.id).is_stream() {
            self.machine.stream_offsets()
        } else {
            OffsetRange::new(Offset(0), self.machine.applied())
        };
        let saved = |(name, cursor): (&CursorName, &Cursor)| SavedCursor {
            name: name.clone(),
            offset: cursor.offset,
            acked: cursor.acked.clone(),
        };
        QueueOutline {
            first,
            end,
            cursors: self.machine.cursors().iter().map(saved).collect(),
            max_length: self.definition.limits.max_length,
            max_bytes: self.definition.limits.max_bytes,
            max_age_ms: self.definition.behavior.max_age_ms,
            // Filled in by the connection.
            page_bytes_max: 0,
        }
    }
}

pub(super) fn pause_ended_error(queue: &QueueName) -> ErrorBody {
    let text = format!(
        "the pause of queue {queue} has ended, so its messages may have moved. It was not renewed \
         in time, or the leader is low on disk space; check `bellwether cluster status`, then run \
         the command again"
    );
    ErrorBody::not_done(ErrorCode::Stale, text)
}

fn lease_end(holder: u64, now: Instant) -> Instant {
    let lease = if holder == RESTORE_HOLDER { RESTORE_LEASE } else { BACKUP_LEASE };
    now + lease
}
