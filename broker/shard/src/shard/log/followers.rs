//! Log replication on the leader: streams a queue's log to its followers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_journal::ReadResult;
use bellwether_log::Batch;
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Epoch, Offset, OffsetRange};
use bellwether_protocol::peer::{AppendRun, PeerFrame};
use bellwether_replication::Event;

use super::ReplicatedLog;
use crate::shard::background_io::ReadPurpose;
use crate::shard::context::ShardContext;
use crate::shard::guard::Guard;
use crate::shard::input::LeaseGrants;
use crate::shard::ports::SendOutcome;

/// How much a returning follower may have missed beyond twice the queue's live bytes, and still be
/// sent the log.
const MISSED_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// The followers of one leader term.
#[derive(Default)]
pub(super) struct Followers {
    streams: BTreeMap<BrokerIncarnation, Stream>,
    /// For each follower that started from an empty log, the log end at that time. At most one
    /// entry per broker with a replica.
    rebuild_until: BTreeMap<BrokerId, Offset>,
    /// The offset of the latest snapshot that was served. Its receiver needs the log from there on.
    snapshot_at: Option<Offset>,
    /// The followers must be sent the new high watermark.
    high_watermark_moved: bool,
}

impl Followers {
    pub fn lease_grants(&self, follower: &BrokerIncarnation) -> Option<Arc<LeaseGrants>> {
        self.streams.get(follower)?.lease_grants.clone()
    }

    pub fn contains(&self, follower: &BrokerIncarnation) -> bool {
        self.streams.contains_key(follower)
    }

    /// The ticket of the pending disk read for a follower.
    pub fn read_ticket(&mut self, follower: &BrokerIncarnation) -> Option<&mut Option<u64>> {
        self.streams.get_mut(follower).map(|stream| &mut stream.reading)
    }

    pub fn snapshot_served(&mut self, at: Offset) {
        self.snapshot_at = Some(at);
    }

    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.streams.len()
    }
}

/// The replication progress of one follower.
struct Stream {
    /// The lease grants on the connection that the follower dialed.
    lease_grants: Option<Arc<LeaseGrants>>,
    next: Offset,
    /// Reads below this offset belong to a replica rebuild and are throttled. It is the log end
    /// when the follower started empty, possibly on an earlier connection.
    rebuild_until: Offset,
    /// The follower's outbox is full. Streaming resumes when it drains.
    full: bool,
    /// The ticket of the pending disk read.
    reading: Option<u64>,
    /// The high watermark in the last frame sent.
    sent_high_watermark: Offset,
}

impl ReplicatedLog {
    pub(super) fn begin_stream(
        &mut self,
        ctx: &mut ShardContext,
        to: BrokerIncarnation,
        from: Offset,
    ) -> Option<Event> {
        let prefers_snapshot = self.is_snapshot_cheaper(ctx, from, MISSED_BYTES_MAX);
        let term = self.term.as_mut()?;
        if !ctx.logs.is_batch_boundary(self.id, from) {
            let epoch = term.epoch();
            tracing::error!(
                peer = %to, queue = %self.definition.name, %from,
                "a follower's log ends inside one of the leader's batches; not streaming to it"
            );
            ctx.guards.held(Guard::MidBatchSubscriptionRefused);
            return Some(Event::Unsubscribe { from: to, epoch });
        }
        if prefers_snapshot {
            term.followers.streams.remove(&to);
            let needed = PeerFrame::SnapshotNeeded { queue: self.id, epoch: term.epoch() };
            ctx.send_to_follower(to, needed);
            return None;
        }
        if from == Offset(0) {
            term.followers.rebuild_until.insert(to.broker, ctx.logs.end(self.id));
        }
        let rebuild_until =
            term.followers.rebuild_until.get(&to.broker).copied().unwrap_or_default();
        let stream = Stream {
            lease_grants: ctx.lease_grants_of(to),
            next: from,
            rebuild_until,
            full: false,
            reading: None,
            sent_high_watermark: Offset(0),
        };
        term.followers.streams.insert(to, stream);
        // A restarted follower verifies its log against the high watermark, even in an idle queue.
        term.followers.high_watermark_moved = true;
        ctx.touch(self.id);
        None
    }

    /// Whether the committed log from `from` on is mostly dead, and larger than twice the live bytes
    /// plus `margin`. A follower that has just installed a snapshot is always sent the log, or a busy
    /// queue could send one snapshot after another (G10).
    pub fn is_snapshot_cheaper(&self, ctx: &ShardContext, from: Offset, margin: u64) -> bool {
        let applied = self.machine.applied();
        let follows_snapshot =
            self.term.as_ref().is_some_and(|one| one.followers.snapshot_at == Some(from));
        // The count spares a walk through the index of a log that is mostly live.
        if follows_snapshot || applied.0.saturating_sub(from.0) <= 2 * self.machine.retained() {
            return false;
        }
        let budget =
            usize::try_from(2 * self.machine.counts().bytes + margin).unwrap_or(usize::MAX);
        ctx.logs.end_within_budget(self.id, &[OffsetRange::new(from, applied)], budget) < applied
    }

    /// The lowest offset that a lagging replica still needs from this leader's log.
    pub fn tail_needed_from(&self, ctx: &ShardContext) -> Option<Offset> {
        let (term, (state, _)) = self.term.as_ref().zip(self.replica.state())?;
        let (start, end) = (ctx.logs.start(self.id), self.replica.log().end);
        let needed_by = |broker: &BrokerId| {
            let lag = self.replica.lags(ctx.now).filter(|lag| lag.broker == *broker).last();
            let durable = lag.and_then(|lag| lag.records).map(|behind| Offset(end.0 - behind));
            let snapshot_at = term.followers.snapshot_at.filter(|at| *at >= start);
            match durable {
                Some(durable) if durable >= start => Some(durable),
                Some(_) => snapshot_at,
                None => snapshot_at.or(Some(start)),
            }
        };
        let others = state.replicas.iter().filter(|one| **one != ctx.environment.member.broker);
        others.filter_map(needed_by).min().filter(|from| *from < self.machine.applied())
    }

    pub(super) fn on_high_watermark_moved(&mut self) {
        if let Some(term) = &mut self.term {
            term.followers.high_watermark_moved = true;
        }
    }

    pub(super) fn end_stream(&mut self, to: BrokerIncarnation) {
        if let Some(term) = &mut self.term {
            term.followers.streams.remove(&to);
        }
    }

    pub fn on_peer_outbox_drained(&mut self, ctx: &mut ShardContext, peer: BrokerIncarnation) {
        if let Some(stream) =
            self.term.as_mut().and_then(|term| term.followers.streams.get_mut(&peer))
            && std::mem::take(&mut stream.full)
        {
            ctx.touch(self.id);
        }
    }

    /// Sends each follower the records it lacks, as far as they are in memory and fit its outbox.
    pub fn stream_to_followers(&mut self, ctx: &mut ShardContext) {
        let Some(term) = &mut self.term else { return };
        let tell = std::mem::take(&mut term.followers.high_watermark_moved);
        let followers: Vec<BrokerIncarnation> = term.followers.streams.keys().copied().collect();
        for follower in followers {
            self.stream_to(ctx, follower);
            if tell {
                self.send_high_watermark(ctx, follower);
            }
        }
    }

    fn stream_to(&mut self, ctx: &mut ShardContext, to: BrokerIncarnation) {
        let end = ctx.logs.end(self.id);
        let bytes_max = self.read_bytes_max(ctx.stream_bytes_max());
        loop {
            let Some(term) = &mut self.term else { return };
            let epoch = term.epoch();
            let Some(stream) = term.followers.streams.get_mut(&to) else { return };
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
                    term.followers.streams.remove(&to);
                    ctx.guards.held(Guard::CompactedRecordsNeedSnapshot);
                    ctx.send_to_follower(to, PeerFrame::SnapshotNeeded { queue: self.id, epoch });
                    return;
                }
            }
        }
    }

    /// Handles a read that hit corruption in a retained log. If it was for a follower, the
    /// resulting lag is not that follower's fault.
    #[must_use]
    pub fn on_stream_read_blocked(&self, purpose: &ReadPurpose) -> Option<Event> {
        let ReadPurpose::Stream { to, ticket, .. } = *purpose else { return None };
        let stream = self.term.as_ref()?.followers.streams.get(&to)?;
        (stream.reading == Some(ticket)).then_some(Event::StreamBlocked { to, at: stream.next })
    }

    /// Streams `batches` to a follower. Returns whether there may be more to send.
    pub fn send_batches(
        &mut self,
        ctx: &mut ShardContext,
        to: BrokerIncarnation,
        batches: &[Batch],
    ) -> bool {
        let high_watermark = self.replica.log().high_watermark;
        let Some(term) = &mut self.term else { return false };
        let epoch = term.epoch();
        let Some(stream) = term.followers.streams.get_mut(&to) else { return false };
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
                    term.followers.streams.remove(&to);
                    return false;
                }
            }
        }
        stream.next > before
    }

    fn send_high_watermark(&mut self, ctx: &mut ShardContext, to: BrokerIncarnation) {
        let high_watermark = self.replica.log().high_watermark;
        let Some(term) = &mut self.term else { return };
        let epoch = term.epoch();
        if let Some(stream) = term.followers.streams.get_mut(&to)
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
