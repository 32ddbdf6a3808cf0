//! Log replication on the leader: streams a queue's log to its followers.

use std::sync::Arc;

use bellwether_journal::ReadResult;
use bellwether_log::Batch;
use bellwether_protocol::ids::{BrokerId, BrokerLife, Epoch, Offset, OffsetRange};
use bellwether_protocol::peer::{AppendRun, PeerFrame};
use bellwether_replication::Event;

use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::LeaseGrants;
use crate::shard::ports::SendOutcome;
use crate::shard::queue::LocalQueue;

/// How much a returning follower may have missed beyond twice the queue's live bytes, and still be
/// sent the log.
const MISSED_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// The replication progress of one follower.
pub(crate) struct Stream {
    /// The lease grants on the connection that the follower dialed.
    pub lease_grants: Option<Arc<LeaseGrants>>,
    next: Offset,
    /// Reads below this offset belong to a replica rebuild and are throttled. It is the log end
    /// when the follower started empty, possibly on an earlier connection.
    rebuild_until: Offset,
    /// The follower's outbox is full. Streaming resumes when it drains.
    full: bool,
    /// The ticket of the pending disk read.
    pub(crate) reading: Option<u64>,
    /// The high watermark in the last frame sent.
    sent_high_watermark: Offset,
}

impl LocalQueue {
    pub(crate) fn begin_stream(&mut self, ctx: &mut ShardContext, to: BrokerLife, from: Offset) {
        let prefers_snapshot = self.is_snapshot_cheaper(ctx, from, MISSED_BYTES_MAX);
        let Some(leader) = &mut self.leader else { return };
        if !ctx.logs.is_batch_boundary(self.id, from) {
            let epoch = leader.epoch;
            tracing::error!(peer = %to, queue = %self.definition.name, %from, "a follower's log ends inside one of the leader's batches; not streaming to it");
            ctx.guards.held(Guard::PartSubscriptionRefused);
            return self.step(ctx, Event::Unsubscribe { from: to, epoch });
        }
        if prefers_snapshot {
            leader.streams.remove(&to);
            let needed = PeerFrame::SnapshotNeeded { queue: self.id, epoch: leader.epoch };
            ctx.send_to_follower(to, needed);
            return;
        }
        if from == Offset(0) {
            leader.rebuild_until.insert(to.broker, ctx.logs.end(self.id));
        }
        let rebuild_until = leader.rebuild_until.get(&to.broker).copied().unwrap_or_default();
        let stream = Stream {
            lease_grants: ctx.lease_grants_of(to),
            next: from,
            rebuild_until,
            full: false,
            reading: None,
            sent_high_watermark: Offset(0),
        };
        leader.streams.insert(to, stream);
        ctx.touch(self.id);
    }

    /// Whether the committed log from `from` on is mostly dead, and larger than twice the live bytes
    /// plus `margin`. A follower that has just installed a snapshot is always sent the log, or a busy
    /// queue could send one snapshot after another (G10).
    pub(crate) fn is_snapshot_cheaper(
        &self,
        ctx: &ShardContext,
        from: Offset,
        margin: u64,
    ) -> bool {
        let applied = self.machine.applied();
        let follows_snapshot =
            self.leader.as_ref().is_some_and(|one| one.snapshot_at == Some(from));
        // The count spares a walk through the index of a log that is mostly live.
        if follows_snapshot || applied.0.saturating_sub(from.0) <= 2 * self.machine.retained() {
            return false;
        }
        let budget =
            usize::try_from(2 * self.machine.counts().bytes + margin).unwrap_or(usize::MAX);
        ctx.logs.end_within_budget(self.id, &[OffsetRange::new(from, applied)], budget) < applied
    }

    /// The lowest offset that a lagging replica still needs from this leader's log.
    pub(crate) fn tail_needed_from(&self, ctx: &ShardContext) -> Option<Offset> {
        let (leader, (state, _)) = self.leader.as_ref().zip(self.replica.state())?;
        let (start, end) = (ctx.logs.start(self.id), self.replica.log().end);
        let needed_by = |broker: &BrokerId| {
            let lag = self.replica.lags(ctx.now).filter(|lag| lag.broker == *broker).last();
            let durable = lag.and_then(|lag| lag.records).map(|behind| Offset(end.0 - behind));
            let snapshot_at = leader.snapshot_at.filter(|at| *at >= start);
            match durable {
                Some(durable) if durable >= start => Some(durable),
                Some(_) => snapshot_at,
                None => snapshot_at.or(Some(start)),
            }
        };
        let others = state.replicas.iter().filter(|one| **one != ctx.environment.member.broker);
        others.filter_map(needed_by).min().filter(|from| *from < self.machine.applied())
    }

    pub(crate) fn end_stream(&mut self, to: BrokerLife) {
        if let Some(leader) = &mut self.leader {
            leader.streams.remove(&to);
        }
    }

    pub(crate) fn on_peer_outbox_drained(&mut self, ctx: &mut ShardContext, peer: BrokerLife) {
        if let Some(stream) = self.leader.as_mut().and_then(|leader| leader.streams.get_mut(&peer))
            && std::mem::take(&mut stream.full)
        {
            ctx.touch(self.id);
        }
    }

    /// Sends each follower the records it lacks, as far as they are in memory and fit its outbox.
    pub(crate) fn stream_to_followers(&mut self, ctx: &mut ShardContext) {
        let Some(leader) = &mut self.leader else { return };
        let tell = std::mem::take(&mut leader.high_watermark_moved);
        let followers: Vec<BrokerLife> = leader.streams.keys().copied().collect();
        for follower in followers {
            self.stream_to(ctx, follower);
            if tell {
                self.send_high_watermark(ctx, follower);
            }
        }
    }

    fn stream_to(&mut self, ctx: &mut ShardContext, to: BrokerLife) {
        let end = ctx.logs.end(self.id);
        let bytes_max = self.read_bytes_max(ctx.stream_bytes_max());
        loop {
            let Some(leader) = &mut self.leader else { return };
            let epoch = leader.epoch;
            let Some(stream) = leader.streams.get_mut(&to) else { return };
            if stream.full || stream.reading.is_some() || stream.next >= end {
                return;
            }
            match ctx.logs.read(self.id, stream.next, bytes_max) {
                ReadResult::Ready(batches) => {
                    if !self.send_batches(ctx, to, &batches) {
                        return;
                    }
                }
                ReadResult::OnDisk(request) => {
                    let ticket = *stream.reading.insert(ctx.next_ticket());
                    let anew = stream.next < stream.rebuild_until;
                    let purpose = ReadPurpose::Stream { to, ticket, anew };
                    return ctx.read_on_disk(self.id, purpose, request);
                }
                ReadResult::Gone => {
                    leader.streams.remove(&to);
                    ctx.guards.held(Guard::GoneNeedsSnapshot);
                    ctx.send_to_follower(to, PeerFrame::SnapshotNeeded { queue: self.id, epoch });
                    return;
                }
            }
        }
    }

    /// Handles a read that hit corruption in a retained log. If it was for a follower, the
    /// resulting lag is not that follower's fault.
    pub(crate) fn on_stream_read_blocked(&mut self, ctx: &mut ShardContext, purpose: &ReadPurpose) {
        let ReadPurpose::Stream { to, ticket, .. } = *purpose else { return };
        let stream = self.leader.as_ref().and_then(|leader| leader.streams.get(&to));
        if let Some(stream) = stream.filter(|stream| stream.reading == Some(ticket)) {
            self.step(ctx, Event::StreamBlocked { to, at: stream.next });
            ctx.touch(self.id);
        }
    }

    /// Streams `batches` to a follower. Returns whether there may be more to send.
    pub(crate) fn send_batches(
        &mut self,
        ctx: &mut ShardContext,
        to: BrokerLife,
        batches: &[Batch],
    ) -> bool {
        let high_watermark = self.replica.log().high_watermark;
        let Some(leader) = &mut self.leader else { return false };
        let epoch = leader.epoch;
        let Some(stream) = leader.streams.get_mut(&to) else { return false };
        let before = stream.next;
        for batch in batches {
            if batch.base() < stream.next {
                continue;
            }
            match ctx.stream(to, append_run(self.id, epoch, high_watermark, batch)) {
                SendOutcome::Sent => {
                    stream.next = batch.end();
                    stream.sent_high_watermark = high_watermark;
                }
                SendOutcome::Full => {
                    stream.full = true;
                    ctx.guards.held(Guard::FullOutboxWaits);
                    return false;
                }
                SendOutcome::Down => {
                    leader.streams.remove(&to);
                    return false;
                }
            }
        }
        stream.next > before
    }

    fn send_high_watermark(&mut self, ctx: &mut ShardContext, to: BrokerLife) {
        let high_watermark = self.replica.log().high_watermark;
        let Some(leader) = &mut self.leader else { return };
        let epoch = leader.epoch;
        if let Some(stream) = leader.streams.get_mut(&to)
            && stream.sent_high_watermark < high_watermark
        {
            stream.sent_high_watermark = high_watermark;
            ctx.report_committed(to, self.id, epoch, high_watermark);
        }
    }
}

fn append_run(
    queue: bellwether_protocol::ids::QueueId,
    epoch: Epoch,
    high_watermark: Offset,
    batch: &Batch,
) -> AppendRun {
    AppendRun { queue, epoch, high_watermark, batches: batch.bytes().clone() }
}
