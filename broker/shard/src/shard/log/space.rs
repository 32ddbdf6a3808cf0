//! A follower on a full disk. It pauses before its appends reach the journal's reserve, drops out of
//! the ISR by the usual rule, and resumes when there is space.
//!
//! A paused follower receives no settles, so it *probes*: it fetches only the head of a snapshot,
//! which lists the messages that the leader still has. If enough of the local ones are gone, it
//! discards its log and is rebuilt as a new member.
//!
//! *Invariants (G1):* a probe is never installed. A log is discarded only if it lacks a committed
//! record. Every member of the committed or a pending ISR holds all committed records, so nobody
//! relies on such a log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bellwether_journal::{Headroom, LogCondition};
use bellwether_log::Batch;
use bellwether_protocol::ids::{BrokerId, Epoch, Offset, OffsetRange};
use bellwether_protocol::peer::PeerFrame;
use bellwether_queue::Queue;
use bellwether_replication::Event;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use bellwether_telemetry::metrics::Metrics;

/// The time between two probes of one queue, if few replicas are paused.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Added for each paused replica, which limits a broker to 50 probes per second.
const PROBE_SPACING: Duration = Duration::from_millis(20);
/// How long a measured message size keeps a snapshot from being tried. Later messages may be smaller.
const ESTIMATE_LIFETIME: Duration = Duration::from_mins(5);

/// What a follower knows about its lack of disk space.
#[derive(Default)]
pub(super) struct SpaceShortage {
    pause: Option<Box<Pause>>,
    /// The average size of the messages that did not fit, and until when it applies.
    message_bytes: Option<(u64, Instant)>,
}

/// Marks a paused follower, and counts it in the metrics until dropped.
struct Pause {
    /// The next leader may not have what did not fit, so a pause ends with its epoch.
    epoch: Epoch,
    needed_bytes: u64,
    /// What did not fit is a record without messages, such as a purge.
    frees_space: bool,
    next_probe: Instant,
    metrics: Arc<Metrics>,
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.metrics.replicas_awaiting_space.subtract(1);
    }
}

impl ReplicatedLog {
    /// Whether [`ReplicatedLog::poll_space`] must be called.
    pub fn awaits_space(&self) -> bool {
        self.space.pause.is_some()
    }

    /// Resumes a paused follower if there is space, or else starts a probe if one is due.
    #[must_use]
    pub fn poll_space(&mut self, ctx: &mut ShardContext) -> Option<Event> {
        let followed = self.replica.followed_leader();
        let Some((leader, epoch)) = followed.filter(|(_, epoch)| self.is_paused_in(*epoch)) else {
            self.space.pause = None;
            return None;
        };
        let Pause { needed_bytes, frees_space, next_probe, .. } = **self.space.pause.as_ref()?;
        if self.can_resume(ctx, needed_bytes) || frees_space && self.is_needed_to_commit(ctx) {
            if !ctx.logs.is_covered_by_reserve(ctx.logs.segment_bytes()) && !self.is_in_isr() {
                return None;
            }
            tracing::info!(queue = %self.definition.name, "there is disk space again; the replica resumes");
            self.space.pause = None;
            self.cancel_snapshot(ctx);
            // This makes the follower subscribe again, whatever its phase.
            return Some(Event::NotLeading { from: leader, epoch, seen: epoch });
        }
        let is_useful = ctx.logs.live_bytes(self.id) > 0 || needed_bytes > resume_bytes_min(ctx);
        // An ISR member stays subscribed, because the leader needs its lease grants.
        if self.is_in_isr() || !is_useful || ctx.now < next_probe {
            return None;
        }
        let paused = ctx.environment.metrics.replicas_awaiting_space.get();
        let spacing = PROBE_SPACING * u32::try_from(paused).unwrap_or(u32::MAX);
        self.space.pause.as_mut()?.next_probe = ctx.now + PROBE_INTERVAL + spacing;
        if self.replica.snapshot_epoch().is_none() {
            ctx.send_to_leader(leader, PeerFrame::Unsubscribe(vec![(self.id, epoch)]));
            return Some(Event::SnapshotNeeded { from: leader, epoch });
        }
        if !self.has_snapshot_fetch() {
            self.fetch_snapshot(ctx, leader, epoch);
        }
        None
    }

    pub(super) fn is_paused_in(&self, epoch: Epoch) -> bool {
        self.space.pause.as_ref().is_some_and(|pause| pause.epoch == epoch)
    }

    /// Whether a streamed batch may be appended. If not, the follower pauses.
    pub(in crate::shard) fn admit_by_space(
        &mut self,
        ctx: &ShardContext,
        epoch: Epoch,
        batch: &Batch,
    ) -> bool {
        let bytes = batch.bytes().len() as u64;
        // Records without messages free space. A follower that the queue cannot do without also takes
        // the messages that its leader has accepted, because no settle could commit behind them (G10).
        let fits = ctx.logs.has_space_for(bytes, Headroom::Ample)
            || match (batch.kind().holds_messages(), self.is_needed_to_commit(ctx)) {
                (true, false) => false,
                (true, true) | (false, false) => ctx.logs.has_space_for(bytes, Headroom::Minimal),
                (false, true) => true,
            };
        if !fits {
            self.pause(ctx, epoch, bytes).frees_space = !batch.kind().holds_messages();
        } else if !ctx.logs.is_covered_by_reserve(bytes) && !self.is_in_isr() {
            // No confirm waits for this replica, so it can receive small segments faster than the
            // journal measures the disk. It resumes once the journal has caught up.
            self.pause_quietly(ctx, epoch, bytes);
            return false;
        }
        fits
    }

    /// Whether a snapshot's `missing` messages may be staged. If not, the follower is paused.
    pub(super) fn admit_snapshot(
        &mut self,
        ctx: &ShardContext,
        epoch: Epoch,
        missing: u64,
    ) -> bool {
        let measured = self.space.message_bytes.filter(|(_, until)| ctx.now < *until);
        let bytes = measured.map_or(0, |(each, _)| missing.saturating_mul(each));
        if let Some(pause) = self.space.pause.as_mut().filter(|pause| pause.epoch == epoch) {
            pause.needed_bytes = pause.needed_bytes.min(bytes);
            return false;
        }
        let fits = self.can_resume(ctx, bytes);
        if !fits {
            self.pause(ctx, epoch, bytes);
        }
        fits
    }

    /// Pauses after a snapshot of `messages` messages of about `each` bytes turned out not to fit.
    pub(super) fn pause_snapshot(
        &mut self,
        ctx: &ShardContext,
        epoch: Epoch,
        messages: u64,
        each: u64,
    ) {
        self.space.message_bytes = Some((each, ctx.now + ESTIMATE_LIFETIME));
        self.pause(ctx, epoch, messages.saturating_mul(each));
    }

    /// The space that a snapshot must leave. Only a snapshot can free a corrupt log.
    pub(super) fn snapshot_headroom(&self, ctx: &ShardContext) -> Headroom {
        if self.is_intact(ctx) { Headroom::Ample } else { Headroom::Minimal }
    }

    /// Discards the log if the committed state `leaders` shows that half of its messages are gone, or
    /// that some are and a snapshot fits in its place.
    #[must_use]
    pub(super) fn discard_if_obsolete(
        &mut self,
        ctx: &mut ShardContext,
        leaders: &Queue,
    ) -> Option<Event> {
        let end = ctx.logs.end(self.id);
        let stored = ctx.logs.live_bytes(self.id);
        if leaders.applied() <= end || self.is_in_isr() || self.force_reply.is_some() {
            return None;
        }
        if stored == 0 || !self.is_intact(ctx) {
            return None;
        }
        let held = self.machine.retained() + end.0.saturating_sub(self.machine.applied().0);
        let kept = leaders.retained_set().count_in(OffsetRange::new(Offset(0), end));
        let each = stored / held.max(1);
        let needed = snapshot_bytes(leaders, each).saturating_add(resume_bytes_min(ctx));
        let fits = needed <= stored || ctx.logs.has_space_for(needed - stored, Headroom::Ample);
        if kept >= held || kept > held / 2 && !fits {
            return None;
        }
        ctx.guards.held(Guard::ObsoleteLogDiscarded);
        let message_bytes = Some((each, ctx.now + ESTIMATE_LIFETIME));
        self.space = SpaceShortage { pause: None, message_bytes };
        self.indexing_from_disk = None;
        let store = ctx.environment.clock_and_ids.new_store();
        ctx.logs.remove(self.id);
        ctx.logs.create_as(self.id, store);
        let why = format!(
            "the disk is full, and the leader needs only {kept} of the {held} messages in this \
             out-of-sync log. The log is discarded, and fetched again when it fits"
        );
        Some(Event::LogLost { store, why })
    }

    fn pause(&mut self, ctx: &ShardContext, epoch: Epoch, needed_bytes: u64) -> &mut Pause {
        tracing::warn!(
            queue = %self.definition.name, needed_bytes,
            "the disk is full; the replica pauses until there is space"
        );
        self.pause_quietly(ctx, epoch, needed_bytes)
    }

    fn pause_quietly(&mut self, ctx: &ShardContext, epoch: Epoch, needed_bytes: u64) -> &mut Pause {
        let metrics = ctx.environment.metrics.clone();
        metrics.replicas_awaiting_space.add(1);
        let pause = Pause { epoch, needed_bytes, frees_space: false, next_probe: ctx.now, metrics };
        self.space.pause.insert(Box::new(pause))
    }

    fn can_resume(&self, ctx: &ShardContext, bytes: u64) -> bool {
        if self.is_quarantined(ctx) {
            // Nothing else frees this log's space, so take any snapshot that fits. One without
            // messages is a checkpoint, which the reserve is for (G10).
            return bytes == 0 || ctx.logs.has_space_for(bytes, Headroom::Minimal);
        }
        if self.is_needed_to_commit(ctx) {
            return ctx.logs.has_space_for(bytes, Headroom::Minimal);
        }
        ctx.logs.has_space_for(bytes.max(resume_bytes_min(ctx)), self.snapshot_headroom(ctx))
    }

    /// Whether this follower is in the ISR, and nothing could commit without it.
    fn is_needed_to_commit(&self, ctx: &ShardContext) -> bool {
        self.replica.is_needed_to_commit()
            || self.is_in_isr()
                && self.lacks_second_rack_with_space(ctx, self.replica.member().broker)
    }

    /// Whether the rack floor needs a follower whose disk is full, such as the one on `full`. The
    /// leader removes none of them then, so each must make room for settles (G10).
    pub(super) fn lacks_second_rack_with_space(&self, ctx: &ShardContext, full: BrokerId) -> bool {
        let Some((state, _)) = self.replica.state() else { return false };
        let has_space = |broker: &BrokerId| {
            let mut live = ctx.brokers.brokers.iter();
            state.leader.is_some_and(|leader| leader.broker == *broker)
                || *broker != full
                    && live.any(|one| one.incarnation.broker == *broker && !one.disk_full)
        };
        let in_sync = state.isr.iter().map(|member| member.broker);
        self.definition.needs_two_racks() && !ctx.brokers.racks.span_two(in_sync.filter(has_space))
    }

    fn is_quarantined(&self, ctx: &ShardContext) -> bool {
        matches!(ctx.logs.condition(self.id), Some(LogCondition::Corrupt(_)))
    }

    pub(super) fn is_intact(&self, ctx: &ShardContext) -> bool {
        ctx.logs.condition(self.id) == Some(&LogCondition::Ok) && !self.is_retained_corrupt()
    }

    pub(super) fn is_in_isr(&self) -> bool {
        self.replica.state().is_some_and(|(state, _)| state.isr.contains(&self.replica.member()))
    }
}

/// The least space for which a follower resumes. Each pause of an ISR member stalls its queue for the
/// lag limit, so it must not rejoin for a single message.
fn resume_bytes_min(ctx: &ShardContext) -> u64 {
    ctx.logs.segment_bytes() / 4
}

/// The size of a snapshot whose messages take about `each` bytes.
fn snapshot_bytes(state: &Queue, each: u64) -> u64 {
    state.retained().saturating_mul(each)
}
