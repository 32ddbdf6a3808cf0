//! Snapshots: a leader serves them, and a follower installs one to replace a log that is too far
//! behind.
//!
//! A follower installs a snapshot only while it is waiting for one. A late second snapshot could
//! otherwise remove records that it has already reported durable (guarantee G1).

use bellwether_journal::ENTRY_COST;
use bellwether_log::{Batch, EpochHistory};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerLife, Epoch, Offset, OffsetRange};
use bellwether_queue::Queue;
use bellwether_replication::Event;
use bytes::Bytes;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::ports::{FetchGuard, SnapshotBatches, SnapshotHead, SnapshotPart};

/// Maximum bytes of live batches per read.
const LIVE_BYTES_MAX: usize = 1024 * 1024;

/// The state of a follower's snapshot fetch.
#[derive(Default)]
pub(super) struct SnapshotFetch {
    /// The ticket of the latest fetch. Parts of earlier fetches are dropped.
    ticket: u64,
    /// Cancels the fetch when dropped.
    guard: Option<FetchGuard>,
    incoming: Option<IncomingSnapshot>,
}

/// A snapshot being fetched. It is staged in the journal and replaces the log atomically.
struct IncomingSnapshot {
    epoch: Epoch,
    at: Offset,
    epochs: Vec<(Epoch, Offset)>,
    machine: Queue,
    /// The end of the last staged batch. The next one must start at or after it.
    staged_to: Offset,
    /// The disk space of the staged batches.
    staged_bytes: u64,
    /// The number of unsettled messages not yet received.
    missing: u64,
    /// The snapshot is committed to the journal, and is installed once that is durable.
    complete: bool,
}

impl ReplicatedLog {
    /// Builds the head of a snapshot: the state at the applied offset, which is committed.
    pub fn snapshot_head(
        &mut self,
        ctx: &mut ShardContext,
        epoch: Epoch,
    ) -> Result<SnapshotHead, ErrorBody> {
        if self.replica.leader_epoch() != Some(epoch) {
            return Err(self.not_leader(ctx));
        }
        let at = self.machine.applied();
        if let Some(term) = &mut self.term {
            // The tail of this snapshot gets a full allowance of its own.
            term.followers.snapshot_served(at);
            ctx.logs.retain_from(self.id, None);
        }
        let epochs =
            self.replica.log().epochs.starts().iter().copied().filter(|(_, start)| *start < at);
        Ok(SnapshotHead {
            at,
            high_watermark: at,
            state: Bytes::from(self.machine.checkpoint()),
            epochs: epochs.collect(),
            live: self.machine.unsettled_in(OffsetRange::new(Offset(0), at)),
        })
    }

    pub fn snapshot_more(
        &self,
        ctx: &ShardContext,
        ranges: &[OffsetRange],
    ) -> Result<SnapshotBatches, ErrorBody> {
        match ctx.logs.read_live(self.id, ranges, LIVE_BYTES_MAX) {
            bellwether_journal::ReadResult::Ready(batches) => Ok(SnapshotBatches::Ready(batches)),
            bellwether_journal::ReadResult::OnDisk(request) => Ok(SnapshotBatches::OnDisk(request)),
            bellwether_journal::ReadResult::Gone => Err(ErrorBody::not_done(
                bellwether_protocol::error::ErrorCode::NotLeader,
                "the messages were settled while the snapshot was taken; request another",
            )),
        }
    }

    pub(super) fn fetch_snapshot(
        &mut self,
        ctx: &mut ShardContext,
        leader: BrokerLife,
        epoch: Epoch,
    ) {
        tracing::debug!(queue = %self.definition.name, leader = %leader, "fetching a snapshot");
        self.abandon_snapshot(ctx);
        // Use a new ticket, so that late parts of an earlier fetch are dropped.
        self.snapshot.ticket = ctx.next_ticket();
        self.snapshot.guard = Some(ctx.environment.peers.fetch_snapshot(
            leader,
            self.id,
            epoch,
            self.snapshot.ticket,
        ));
    }

    /// Whether a snapshot is being installed. That cannot be cancelled, and nothing else may change
    /// the log meanwhile, or it would diverge from the journal.
    pub fn is_installing(&self) -> bool {
        self.snapshot.incoming.as_ref().is_some_and(|incoming| incoming.complete)
    }

    /// Whether any part of a snapshot has arrived and is not installed yet.
    pub fn is_receiving_snapshot(&self) -> bool {
        self.snapshot.incoming.is_some()
    }

    #[cfg(test)]
    pub fn fetch_ticket(&self) -> u64 {
        self.snapshot.ticket
    }

    pub(super) fn abandon_snapshot(&mut self, ctx: &mut ShardContext) {
        if !self.is_installing() {
            ctx.logs.abandon_snapshot(self.id);
            self.snapshot.incoming = None;
        }
    }

    /// Ends the fetch, and drops its parts that are still under way.
    pub(super) fn cancel_snapshot(&mut self, ctx: &mut ShardContext) {
        self.abandon_snapshot(ctx);
        (self.snapshot.guard, self.snapshot.ticket) = (None, ctx.next_ticket());
    }

    /// Whether a fetch was started and not cancelled since.
    pub(super) fn has_snapshot_fetch(&self) -> bool {
        self.snapshot.guard.is_some()
    }

    #[must_use]
    pub fn snapshot_part(
        &mut self,
        ctx: &mut ShardContext,
        fetch: u64,
        part: SnapshotPart,
    ) -> Option<Event> {
        if fetch != self.snapshot.ticket || self.is_installing() {
            ctx.guards.held(Guard::OldSnapshotDropped);
            return None;
        }
        let Some(epoch) = self.replica.snapshot_epoch() else {
            ctx.guards.held(Guard::OldSnapshotDropped);
            self.snapshot.guard = None;
            self.abandon_snapshot(ctx);
            return None;
        };
        let taken = match part {
            SnapshotPart::Head { at, high_watermark, epochs, state } => {
                match self.stage_head(ctx, epoch, at, high_watermark, epochs, state) {
                    Ok(event) => return event,
                    Err(why) => Err(why),
                }
            }
            SnapshotPart::Live(batches) => self.stage_live(ctx, batches),
            SnapshotPart::End => self.commit(ctx),
            SnapshotPart::Failed(why) => Err(why),
        };
        let why = taken.err()?;
        ctx.guards.held(Guard::SnapshotRefused);
        tracing::warn!(queue = %self.definition.name, %why, "failed to fetch a snapshot; retrying");
        self.abandon_snapshot(ctx);
        Some(Event::SnapshotFailed { epoch })
    }

    fn stage_head(
        &mut self,
        ctx: &mut ShardContext,
        epoch: Epoch,
        at: Offset,
        high_watermark: Offset,
        epochs: Vec<(Epoch, Offset)>,
        state: Bytes,
    ) -> Result<Option<Event>, String> {
        if at < self.replica.log().high_watermark {
            return Err(format!(
                "the snapshot ends at {at}, below the local high watermark {}",
                self.replica.log().high_watermark
            ));
        }
        let machine = Queue::restore(&state).map_err(|error| error.to_string())?;
        let history = EpochHistory::new(epochs.clone()).map_err(|error| error.to_string())?;
        validate_head(epoch, at, high_watermark, &history, &machine)?;
        if !ctx.logs.snapshot_fits(epochs.len(), state.len()) {
            return Err(format!(
                "the snapshot's state of {} bytes does not fit into a segment",
                state.len()
            ));
        }
        if !self.admit_snapshot(ctx, epoch, &machine) {
            self.cancel_snapshot(ctx);
            return Ok(self.discard_if_obsolete(ctx, &machine));
        }
        let store = self.replica.member().store;
        ctx.logs.stage_snapshot(self.id, store, at, high_watermark, history, state);
        let missing = machine.retained();
        let (staged_to, staged_bytes, complete) = (Offset(0), 0, false);
        self.snapshot.incoming = Some(IncomingSnapshot {
            epoch,
            at,
            epochs,
            machine,
            staged_to,
            staged_bytes,
            missing,
            complete,
        });
        Ok(None)
    }

    fn stage_live(&mut self, ctx: &mut ShardContext, mut batches: Bytes) -> Result<(), String> {
        let headroom = self.snapshot_headroom(ctx);
        let Some(incoming) = &mut self.snapshot.incoming else {
            return Err("the snapshot has no head".to_owned());
        };
        while !batches.is_empty() {
            let batch = Batch::decode(&mut batches).map_err(|error| error.to_string())?;
            let base = batch.base();
            batch
                .validate_received(self.id, incoming.epoch)
                .map_err(|invalid| format!("invalid batch at {base}: {invalid}"))?;
            if base < incoming.staged_to || batch.end() > incoming.at {
                return Err(format!("the batch at {base} is outside the snapshot or a duplicate"));
            }
            let brought = incoming.machine.unsettled_in(batch.offsets()).into_iter();
            incoming.missing -= brought.map(OffsetRange::count).sum::<u64>();
            incoming.staged_to = batch.end();
            let bytes = batch.bytes().len() as u64 + ENTRY_COST;
            incoming.staged_bytes += bytes;
            if !ctx.logs.has_space_for(bytes, headroom) {
                let (epoch, messages) = (incoming.epoch, incoming.machine.retained());
                let each = incoming.staged_bytes / (messages - incoming.missing).max(1);
                self.cancel_snapshot(ctx);
                self.pause_snapshot(ctx, epoch, messages, each);
                return Ok(());
            }
            ctx.logs.stage_live(batch);
        }
        Ok(())
    }

    fn commit(&mut self, ctx: &mut ShardContext) -> Result<(), String> {
        let Some(incoming) = &mut self.snapshot.incoming else {
            return Err("the snapshot has no head".to_owned());
        };
        if incoming.missing > 0 {
            let missing = incoming.missing;
            return Err(format!(
                "the snapshot lacks {missing} unsettled messages that its state lists"
            ));
        }
        if self.force_reply.is_some() {
            return Err("an operator has forced this replica to lead with its own log".to_owned());
        }
        incoming.complete = true;
        ctx.logs.commit_snapshot(self.id);
        Ok(())
    }

    /// Switches to the snapshot's state once it has durably replaced the log.
    #[must_use]
    pub fn snapshot_installed(&mut self, end: Offset) -> Option<Event> {
        let incoming =
            self.snapshot.incoming.take_if(|incoming| incoming.complete && incoming.at == end)?;
        tracing::info!(queue = %self.definition.name, end = %end, "a snapshot replaced the log");
        self.machine = incoming.machine;
        self.corruption.clear();
        (self.applying_from_disk, self.indexing_from_disk) = (None, None);
        let IncomingSnapshot { at, epochs, .. } = incoming;
        Some(Event::SnapshotInstalled { at, epochs })
    }
}

/// Checks that the fields of a snapshot head are consistent.
fn validate_head(
    epoch: Epoch,
    at: Offset,
    high_watermark: Offset,
    epochs: &EpochHistory,
    machine: &Queue,
) -> Result<(), String> {
    if machine.applied() != at || high_watermark != at {
        let applied = machine.applied();
        return Err(format!(
            "the snapshot ends at {at}, its state at {applied} and its high watermark at {high_watermark}; all three must be equal"
        ));
    }
    match epochs.starts().last() {
        Some((last, start)) if *last > epoch || *start >= at => Err(format!(
            "the snapshot's last epoch {last}, starting at {start}, does not fit its end {at} or the leader's epoch {epoch}"
        )),
        None if at > Offset(0) => Err(format!("the snapshot ends at {at} but lists no epoch")),
        _ => Ok(()),
    }
}
