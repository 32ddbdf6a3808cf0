//! Snapshots: a leader serves them, and a follower installs one to replace a log that is too far
//! behind. The follower keeps the messages that it [already has](super::snapshot_holdings).
//!
//! A follower installs a snapshot only while it is waiting for one. A late second snapshot could
//! otherwise remove records that it has already reported durable (guarantee G1).

mod salvage;

use bellwether_log::{Batch, EpochHistory};
use bellwether_protocol::error::ErrorBody;
use bellwether_protocol::ids::{BrokerIncarnation, Epoch, Offset, OffsetRange};
use bellwether_protocol::peer::PeerFrame;
use bellwether_queue::{OffsetSet, Queue};
use bellwether_replication::Event;
use bytes::Bytes;

use super::ReplicatedLog;
use super::snapshot_holdings::{Holdings, Target};
use crate::names::QueueKind;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::ports::{FetchGuard, SnapshotBatches, SnapshotHead, SnapshotPart};

/// Maximum bytes of live batches per read.
const LIVE_BYTES_MAX: usize = 1024 * 1024;

/// How often in a row a follower turns down its leader's log, or an older snapshot, in order to
/// continue an interrupted transfer. That takes a few seconds, after which it accepts either (G10).
const REFUSALS_MAX: u8 = 12;

/// The state of a follower's snapshot fetch.
#[derive(Default)]
pub(super) struct SnapshotFetch {
    /// The ticket of the latest fetch. Parts of earlier fetches are dropped.
    ticket: u64,
    /// Cancels the fetch when dropped.
    guard: Option<FetchGuard>,
    incoming: Option<Box<IncomingSnapshot>>,
}

/// A snapshot being fetched. It is staged in the journal and replaces the log atomically.
struct IncomingSnapshot {
    epoch: Epoch,
    target: Target,
    holdings: Holdings,
    /// The end of the last batch of this fetch. The next one must start at or after it.
    received_to: Offset,
    phase: Phase,
    /// The refusals since a batch was last staged.
    refusals: u8,
    /// Corruption that was found during the install, in a log that the snapshot extends.
    corruption: Option<String>,
    /// The ticket of the salvage that supplies the snapshot in place of a leader.
    salvage: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Receiving,
    /// The fetch has ended, and the staged batches wait for the next one.
    Interrupted,
    /// The snapshot is committed to the journal, and is installed once that is durable.
    Installing,
}

impl IncomingSnapshot {
    /// Counts a refusal, if one is left.
    fn try_refuse(&mut self) -> bool {
        self.refusals = self.refusals.saturating_add(1);
        self.refusals <= REFUSALS_MAX
    }
}

impl SnapshotFetch {
    fn receiving(&mut self) -> Result<&mut IncomingSnapshot, String> {
        let incoming = self.incoming.as_deref_mut().filter(|one| one.phase == Phase::Receiving);
        incoming.ok_or_else(|| "the snapshot has no head".to_owned())
    }
}

impl ReplicatedLog {
    /// The disk space of the snapshot that is being fetched.
    pub fn staged_bytes(&self) -> u64 {
        self.snapshot.incoming.as_ref().map_or(0, |incoming| incoming.holdings.staged_bytes())
    }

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
            live: self.machine.retained_set(),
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
        leader: BrokerIncarnation,
        epoch: Epoch,
    ) {
        if self.is_being_salvaged() {
            return;
        }
        tracing::debug!(queue = %self.definition.name, leader = %leader, "fetching a snapshot");
        self.interrupt_snapshot(ctx);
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
        self.snapshot.incoming.as_ref().is_some_and(|incoming| incoming.phase == Phase::Installing)
    }

    /// Whether a snapshot is arriving or being installed.
    pub fn is_receiving_snapshot(&self) -> bool {
        self.snapshot.incoming.as_ref().is_some_and(|incoming| incoming.phase != Phase::Interrupted)
    }

    #[cfg(test)]
    pub fn fetch_ticket(&self) -> u64 {
        self.snapshot.ticket
    }

    #[cfg(test)]
    pub fn needed_from(&self) -> Option<Offset> {
        self.snapshot.guard.as_ref().map(|guard| guard.needed_from.get())
    }

    /// Keeps the staged batches for the next fetch, from whichever leader.
    fn interrupt_snapshot(&mut self, ctx: &mut ShardContext) {
        match &mut self.snapshot.incoming {
            Some(one) if one.phase != Phase::Installing && one.holdings.has_staged() => {
                one.phase = Phase::Interrupted;
            }
            Some(_) | None => self.abandon_snapshot(ctx),
        }
    }

    /// Call this before appending a streamed batch. A new leader may have the log that its predecessor
    /// lacked, and would send the staged messages again. Returns the event that fetches the rest of the
    /// snapshot instead, or else abandons the snapshot.
    #[must_use]
    pub(super) fn prefer_snapshot(
        &mut self,
        ctx: &mut ShardContext,
        high_watermark: Offset,
    ) -> Option<Event> {
        self.snapshot.incoming.as_ref()?;
        let (leader, epoch) = self.replica.followed_leader()?;
        // No leader relies on the reports of a replica that lacks a committed record (G1).
        let is_behind = self.replica.log().end < high_watermark && !self.is_in_isr();
        let incoming = self.snapshot.incoming.as_mut()?;
        if is_behind && incoming.holdings.has_staged() && incoming.try_refuse() {
            ctx.send_to_leader(leader, PeerFrame::Unsubscribe(vec![(self.id, epoch)]));
            return Some(Event::SnapshotNeeded { from: leader, epoch });
        }
        self.cancel_snapshot(ctx);
        None
    }

    /// Discards the staged batches. They depend on the log, so call this before changing it.
    pub(super) fn abandon_snapshot(&mut self, ctx: &mut ShardContext) {
        if !self.is_installing() {
            ctx.logs.abandon_snapshot(self.id);
            self.snapshot.incoming = None;
        }
    }

    /// Ends the fetch, and drops its parts that are still under way.
    pub(super) fn cancel_snapshot(&mut self, ctx: &mut ShardContext) {
        self.abandon_snapshot(ctx);
        self.snapshot.guard = None;
        self.snapshot.ticket = ctx.next_ticket();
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
            self.interrupt_snapshot(ctx);
            return None;
        };
        let taken = match part {
            SnapshotPart::Head { at, high_watermark, epochs, state } => {
                match self.stage_head(ctx, epoch, at, high_watermark, epochs, state) {
                    Ok(event) => return event,
                    Err(why) => Err(why),
                }
            }
            SnapshotPart::Live(batches) => {
                self.stage_live(ctx, batches).inspect_err(|_| self.abandon_snapshot(ctx))
            }
            SnapshotPart::End => self.commit(ctx).inspect_err(|_| self.abandon_snapshot(ctx)),
            SnapshotPart::Failed(why) => Err(why),
        };
        let why = taken.err()?;
        ctx.guards.held(Guard::SnapshotRefused);
        tracing::warn!(queue = %self.definition.name, %why, "failed to fetch a snapshot; retrying");
        self.interrupt_snapshot(ctx);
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
        let target = Target { at, epochs: history, live: machine.retained_set(), machine };
        if !self.set_aside_before_snapshot(ctx, &target) {
            self.cancel_snapshot(ctx);
            return Ok(None);
        }
        let (holdings, refusals) = self.choose_holdings(ctx, &target, state.len())?;
        let missing = target.live.count_in(OffsetRange::new(holdings.end(), at));
        if !self.admit_snapshot(ctx, epoch, missing) {
            self.cancel_snapshot(ctx);
            return Ok(self.discard_if_obsolete(ctx, &target.machine));
        }
        self.stage_state(ctx, &target, &holdings, state);
        if let Some(guard) = &self.snapshot.guard {
            guard.needed_from.set(holdings.end());
        }
        self.snapshot.incoming = Some(Box::new(IncomingSnapshot {
            epoch,
            target,
            holdings,
            received_to: Offset(0),
            phase: Phase::Receiving,
            refusals,
            corruption: None,
            salvage: None,
        }));
        Ok(None)
    }

    /// What `target` builds on: an interrupted transfer, or else the local log, or else nothing. Also
    /// returns the refusals so far.
    fn choose_holdings(
        &mut self,
        ctx: &ShardContext,
        target: &Target,
        state_bytes: usize,
    ) -> Result<(Holdings, u8), String> {
        // A salvage keeps the epochs, but puts placeholders where this log has records (G16).
        let can_extend = !self.replica.awaits_snapshot()
            && !self.replica.is_superseded()
            && ctx.logs.can_extend(self.id, target.epochs.starts().len(), state_bytes);
        let is_usable = |holdings: &Holdings, epochs: &EpochHistory| {
            (can_extend || !holdings.extends_log())
                && holdings.is_worth_keeping(target)
                && holdings.can_serve(target, epochs, &self.machine)
        };
        if let Some(mut earlier) =
            self.snapshot.incoming.take().filter(|one| one.holdings.has_staged())
        {
            if is_usable(&earlier.holdings, &earlier.target.epochs) {
                return Ok((earlier.holdings, earlier.refusals));
            }
            // A new leader learns only with its first commit how far its predecessor had come.
            let at = target.at;
            let earlier_at = earlier.target.at;
            let lags = at < earlier_at && earlier.target.epochs.agrees_below(&target.epochs, at);
            if lags && earlier.try_refuse() {
                self.snapshot.incoming = Some(earlier);
                return Err(format!(
                    "the snapshot ends at {at}, before the interrupted one at {earlier_at}"
                ));
            }
        }
        let log = self.replica.log();
        let of_log = Some(Holdings::of_log(log.end)).filter(|one| is_usable(one, &log.epochs));
        Ok((of_log.unwrap_or_default(), 0))
    }

    fn stage_state(
        &self,
        ctx: &mut ShardContext,
        target: &Target,
        holdings: &Holdings,
        state: Bytes,
    ) {
        let at = target.at;
        let epochs = target.epochs.clone();
        if holdings.has_staged() {
            ctx.guards.held(Guard::SnapshotContinued);
            return ctx.logs.restage_snapshot(self.id, at, epochs, state);
        }
        ctx.logs.stage_snapshot(self.id, self.replica.member().store, at, at, epochs, state);
        if holdings.extends_log() {
            ctx.guards.held(Guard::SnapshotExtendsLog);
            ctx.logs.extend_with_snapshot(self.id);
            // Without a current checkpoint, compaction would keep the log's settled messages as live.
            let applied = self.machine.applied();
            if ctx.logs.checkpointed(self.id).is_none_or(|(last, _)| last < applied) {
                let committed = self.replica.log().high_watermark.max(applied);
                ctx.logs.checkpoint(self.id, applied, committed, self.machine.checkpoint().into());
            }
        }
    }

    fn stage_live(&mut self, ctx: &mut ShardContext, mut batches: Bytes) -> Result<(), String> {
        let headroom = self.snapshot_headroom(ctx);
        let incoming = self.snapshot.receiving()?;
        while !batches.is_empty() {
            let mut batch = Batch::decode(&mut batches).map_err(|error| error.to_string())?;
            let base = batch.base();
            batch
                .validate_received(self.id, incoming.epoch)
                .map_err(|invalid| format!("invalid batch at {base}: {invalid}"))?;
            if base < incoming.received_to || batch.end() > incoming.target.at {
                return Err(format!("the batch at {base} is outside the snapshot or a duplicate"));
            }
            incoming.received_to = batch.end();
            let needed_from = incoming.holdings.end();
            if batch.end() <= needed_from {
                continue;
            }
            if base < needed_from {
                // The last leader's compaction had cut this batch into fragments.
                let rest = batch.slice(OffsetRange::new(needed_from, batch.end()));
                batch = rest.map_err(|error| error.to_string())?;
            }
            incoming.refusals = 0;
            if !ctx.logs.has_space_for(incoming.holdings.add(&batch), headroom) {
                let messages = incoming.holdings.beyond_log(&incoming.target);
                let epoch = incoming.epoch;
                let each = incoming.holdings.message_bytes();
                self.cancel_snapshot(ctx);
                self.pause_snapshot(ctx, epoch, messages, each);
                return Ok(());
            }
            ctx.logs.stage_live(batch);
        }
        Ok(())
    }

    fn commit(&mut self, ctx: &mut ShardContext) -> Result<(), String> {
        let is_intact = self.is_intact(ctx);
        let incoming = self.snapshot.receiving()?;
        let missing = incoming.holdings.missing(&incoming.target, &self.machine).len();
        if missing > 0 {
            return Err(format!(
                "the snapshot lacks {missing} unsettled messages that its state lists"
            ));
        }
        if incoming.holdings.extends_log() && !is_intact {
            return Err("the log that the snapshot extends is damaged".to_owned());
        }
        if self.force_reply.is_some() {
            return Err("an operator has forced this replica to lead with its own log".to_owned());
        }
        incoming.phase = Phase::Installing;
        ctx.logs.commit_snapshot(self.id);
        Ok(())
    }

    /// Remembers corruption that the running install will not remove. It may never be reported again,
    /// and the replica must not join the ISR with it (G1).
    pub fn defer_corruption(&mut self, what: &str) {
        if let Some(incoming) = &mut self.snapshot.incoming
            && incoming.phase == Phase::Installing
            && incoming.holdings.extends_log()
        {
            incoming.corruption = Some(what.to_owned());
        }
    }

    /// Switches to the snapshot's state once it has durably replaced the log. The caller must step the
    /// event, and then report the deferred corruption.
    #[must_use]
    pub fn snapshot_installed(
        &mut self,
        ctx: &mut ShardContext,
        end: Offset,
    ) -> Option<(Event, Option<String>)> {
        let incoming = &mut self.snapshot.incoming;
        let IncomingSnapshot { target, holdings, corruption, .. } =
            *incoming.take_if(|one| one.phase == Phase::Installing && one.target.at == end)?;
        let fetched = holdings.beyond_log(&target);
        tracing::info!(
            queue = %self.definition.name, end = %end, kept = target.live.len() - fetched, fetched,
            "a snapshot replaced the log"
        );
        if QueueKind::of(self.id).is_stream() {
            // Retention removes a prefix, however many runs it has.
            let first = target.live.first().unwrap_or(end);
            ctx.logs.mark_settled(self.id, OffsetRange::new(Offset(0), first));
        } else {
            for run in holdings.obsolete(&target, &self.machine).iter().flat_map(OffsetSet::iter) {
                ctx.logs.mark_settled(self.id, run);
            }
        }
        self.machine = target.machine;
        self.last_checkpoint = Default::default();
        self.corruption.clear();
        self.set_aside = None;
        (self.applying_from_disk, self.indexing_from_disk) = (None, None);
        let epochs = target.epochs.starts().to_vec();
        Some((Event::SnapshotInstalled { at: end, epochs }, corruption))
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
            "the snapshot ends at {at}, its state at {applied} and its high watermark at \
             {high_watermark}; all three must be equal"
        ));
    }
    match epochs.starts().last() {
        Some((last, start)) if *last > epoch || *start >= at => Err(format!(
            "the snapshot's last epoch {last}, starting at {start}, does not fit its end {at} or \
             the leader's epoch {epoch}"
        )),
        None if at > Offset(0) => Err(format!("the snapshot ends at {at} but lists no epoch")),
        _ => Ok(()),
    }
}
